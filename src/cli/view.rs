//! The state of a cluster, combined from the status replies of its nodes.
//!
//! A node counts as the leader of a partition only if it says so itself, and no follower or leader has a higher term. A
//! replaced leader may not know yet that it was replaced, and followers may still name a leader that has died.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use crate::cli::exit::{Exit, Failure, advice};
use crate::client::Client;
use crate::error::CallError;
use crate::limits;
use crate::raft::Role;
use crate::status::{NodeInfo, NodeStatus, PartitionStatus, find_leader};
use crate::types::{ClusterId, NodeId, PartitionId};

/// An endpoint with its status, or the reason why there is none.
pub type Answer = (String, Result<NodeStatus, String>);

/// The state of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// The node id; `None` for an endpoint that did not reply and belongs to no known node.
    pub node: Option<NodeId>,
    /// The address; empty if it is not known.
    pub address: String,
    /// The status, or the reason why there is none.
    pub state: Result<NodeStatus, String>,
    /// Why the direct request failed, if the status came through another node.
    pub direct_error: Option<String>,
}

/// The state of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// All nodes, ordered by id; then the endpoints that belong to no known node.
    pub nodes: Vec<NodeView>,
    /// The cluster id; zero if no node knows it yet.
    pub cluster: ClusterId,
    /// One line for each endpoint that was ignored because it belongs to another cluster.
    pub foreign: Vec<String>,
    /// Whether an endpoint has not accepted the credentials of the client.
    pub is_denied: bool,
}

/// Requests the status of the client's endpoints, then of the nodes that these know, and so on: a node that has just
/// started may know only its leaders, which know the other nodes. Ignores nodes of other clusters.
pub async fn look(client: &Client, timeout: std::time::Duration) -> ClusterView {
    let first = client.administrator().status().await;
    let is_denied = first
        .iter()
        .any(|(_, answer)| answer.as_ref().is_err_and(|error| error.is_unauthenticated()));
    let mut answers = with_texts(first);
    let (mut cluster, mut foreign) = (None, Vec::new());
    for _ in 0..limits::NODES_MAX {
        cluster = cluster.or_else(|| client.shown_cluster(statuses(&answers)));
        foreign.extend(leave_out_others(cluster, client.has_configured_cluster(), &mut answers));
        let others = unknown_addresses(&answers);
        if others.is_empty() {
            break;
        }
        let Ok(client) = client.at(others) else {
            break;
        };
        answers.extend(with_texts(client.with_timeout(timeout).administrator().status().await));
    }
    ClusterView {
        cluster: cluster.unwrap_or_default(),
        foreign,
        is_denied,
        ..ClusterView::of(answers)
    }
}

/// A client for all nodes that replied, because any of them may be a leader. Other clusters refuse the requests.
pub fn client_for_replying_nodes(client: &Client, view: &ClusterView) -> Result<Client, Failure> {
    let addresses = view.nodes.iter().filter(|node| node.state.is_ok());
    let client = client.at(addresses.map(|node| node.address.clone()))?;
    if view.cluster != ClusterId::default() {
        client.use_cluster(view.cluster);
    }
    Ok(client)
}

fn statuses(answers: &[Answer]) -> impl Iterator<Item = (&str, &NodeStatus)> {
    answers
        .iter()
        .filter_map(|(endpoint, answer)| Some((endpoint.as_str(), answer.as_ref().ok()?)))
}

/// Replaces the status of nodes of other clusters than `cluster` with an error, and returns one line for each. Nodes
/// that belong to no cluster yet are kept. If `cluster` is `None`, it is not clear which cluster to show, so all nodes
/// that belong to one are replaced. `is_named` says whether the user has set the cluster.
fn leave_out_others(cluster: Option<ClusterId>, is_named: bool, answers: &mut [Answer]) -> Vec<String> {
    let mut lines = Vec::new();
    for (endpoint, answer) in answers {
        let Ok(status) = answer else { continue };
        if status.cluster_id == ClusterId::default() || Some(status.cluster_id) == cluster {
            continue;
        }
        let what_to_do = match cluster {
            Some(_) => "",
            None if is_named => ", and not to the one in --cluster or KAPU_CLUSTER",
            None => "; choose a cluster with --cluster or KAPU_CLUSTER",
        };
        let reason = format!(
            "it belongs to another cluster, {} ({}){what_to_do}",
            status.cluster, status.cluster_id
        );
        lines.push(format!("{endpoint} is ignored: {reason}"));
        *answer = Err(reason);
    }
    lines
}

fn with_texts(answers: Vec<(String, Result<NodeStatus, CallError>)>) -> Vec<Answer> {
    answers
        .into_iter()
        .map(|(endpoint, answer)| (endpoint, answer.map_err(|error| error.to_string())))
        .collect()
}

/// The addresses of nodes that appear in a reply, but have not replied themselves.
fn unknown_addresses(answers: &[Answer]) -> BTreeSet<String> {
    let said: Vec<&NodeStatus> = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).collect();
    let answered = |node: NodeId| said.iter().any(|status| status.node_id == node);
    let asked = |address: &str| answers.iter().any(|(endpoint, _)| host_port(endpoint) == address);
    let known = said.iter().flat_map(|status| &status.nodes);
    let others = known.filter(|info| {
        let address = &info.client_address;
        !address.is_empty() && !answered(info.node) && !asked(address)
    });
    others.map(|info| info.client_address.clone()).collect()
}

fn host_port(endpoint: &str) -> &str {
    endpoint
        .split_once("://")
        .map_or(endpoint, |(_, rest)| rest)
        .trim_end_matches('/')
}

/// All nodes that appear in a reply, with their addresses if known.
fn known_addresses(answers: &[Answer]) -> BTreeMap<NodeId, String> {
    let mut addresses: BTreeMap<NodeId, String> = BTreeMap::new();
    let said = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    for info in said.flat_map(|status| &status.nodes) {
        let known = addresses.entry(info.node).or_default();
        if known.is_empty() {
            known.clone_from(&info.client_address);
        }
    }
    addresses
}

impl ClusterView {
    /// Combines replies. Each node appears once.
    #[must_use]
    pub fn of(answers: Vec<Answer>) -> Self {
        let mut known = known_addresses(&answers);
        let mut nodes = BTreeMap::new();
        let mut silent: BTreeMap<String, String> = BTreeMap::new();
        for (endpoint, answer) in answers {
            let address = host_port(&endpoint).to_owned();
            match answer {
                Ok(status) => {
                    known.remove(&status.node_id);
                    let node = Some(status.node_id);
                    nodes.insert(
                        status.node_id,
                        NodeView {
                            node,
                            address,
                            state: Ok(status),
                            direct_error: None,
                        },
                    );
                }
                Err(reason) => {
                    silent.insert(address, reason);
                }
            }
        }
        for (node, address) in known {
            let has_address = |view: &&NodeView| !address.is_empty() && view.address == address;
            let reason = match (silent.remove(&address), nodes.values().find(has_address)) {
                (Some(reason), _) => reason,
                (None, Some(NodeView { node: Some(twin), .. })) => format!("it has the same address as node {twin}"),
                (None, _) => "no other node knows its address yet".to_owned(),
            };
            nodes.insert(
                node,
                NodeView {
                    node: Some(node),
                    address,
                    state: Err(reason),
                    direct_error: None,
                },
            );
        }
        let strangers = silent.into_iter().map(|(address, reason)| NodeView {
            node: None,
            address,
            state: Err(reason),
            direct_error: None,
        });
        Self {
            nodes: nodes.into_values().chain(strangers).collect(),
            ..Self::default()
        }
    }

    /// The same view with the status of the nodes that did not reply, if an endpoint of `client` reaches them.
    pub async fn ask_through_others(&self, client: &Client) -> Self {
        let (mut view, administrator) = (self.clone(), client.administrator());
        let complete = async |silent: &mut NodeView| {
            if let Some(node) = silent.node
                && let Some(status) = administrator.status_of(node).await
            {
                silent.direct_error = std::mem::replace(&mut silent.state, Ok(status)).err();
            }
        };
        join_all(view.nodes.iter_mut().filter(|node| node.state.is_err()).map(complete)).await;
        view
    }

    /// Checks that at least one node has replied.
    ///
    /// # Errors
    /// [`Failure`] with the reason of each endpoint.
    pub fn check_replies(&self) -> Result<(), Failure> {
        if self.statuses().next().is_some() {
            return Ok(());
        }
        let reasons = self.nodes.iter().filter_map(|node| node.state.as_ref().err()).cloned();
        let addresses = self.nodes.iter().map(|node| node.address.as_str());
        let advice = advice(&addresses.collect::<Vec<_>>().join(","));
        let mut reasons: Vec<_> = reasons.collect();
        reasons.dedup();
        let reasons = reasons.join("; ");
        if self.is_denied {
            return Err(Failure::new(Exit::Denied, reasons));
        }
        Err(Failure::new(
            Exit::Unavailable,
            format_args!("no node replied: {reasons}{advice}"),
        ))
    }

    /// The status of each node that replied.
    pub fn statuses(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter_map(|view| view.state.as_ref().ok())
    }

    /// The status of `node`, if it has replied.
    #[must_use]
    pub fn status(&self, node: NodeId) -> Option<&NodeStatus> {
        self.statuses().find(|status| status.node_id == node)
    }

    /// Whether a node that has replied belongs to a cluster.
    #[must_use]
    pub fn is_founded(&self) -> bool {
        self.statuses().any(|status| status.cluster_id.known().is_some())
    }

    /// Whether `node` has replied.
    #[must_use]
    pub fn has_replied(&self, node: NodeId) -> bool {
        self.status(node).is_some()
    }

    /// All partitions of locks, in order.
    #[must_use]
    pub fn partitions(&self) -> BTreeSet<PartitionId> {
        let partitions = self.statuses().flat_map(|status| &status.partitions);
        partitions.map(|replica| replica.partition).collect()
    }

    /// The number of replicas that each partition with keys should have.
    #[must_use]
    pub fn replication(&self) -> Option<usize> {
        Some(self.statuses().next()?.replication as usize)
    }

    /// The partition of the cluster map.
    #[must_use]
    pub fn system(&self) -> Option<PartitionId> {
        let mut systems = self.statuses().filter_map(|status| status.system.as_ref());
        Some(systems.next()?.partition)
    }

    /// All replicas with their nodes.
    pub fn replicas(&self) -> impl Iterator<Item = (NodeId, &PartitionStatus)> {
        self.statuses()
            .flat_map(|status| status.replicas().map(|replica| (status.node_id, replica)))
    }

    /// The leader of `partition`, as [`find_leader`] chooses it.
    #[must_use]
    pub fn leader(&self, partition: PartitionId) -> Option<NodeId> {
        find_leader(self.statuses(), partition).map(|(node, _)| node)
    }

    /// The status of each partition from its leader.
    pub fn leaders(&self) -> impl Iterator<Item = (NodeId, &PartitionStatus)> {
        self.replicas()
            .filter(|(node, replica)| replica.role == Role::Leader && self.leader(replica.partition) == Some(*node))
    }

    /// Whether the system partition is known, but has no leader.
    pub fn lacks_system_leader(&self) -> bool {
        self.system().is_some_and(|system| self.leader(system).is_none())
    }

    /// The members according to the newest cluster map.
    pub fn members(&self) -> impl Iterator<Item = &NodeInfo> {
        self.statuses()
            .max_by_key(|status| status.map_revision)
            .into_iter()
            .flat_map(|status| &status.nodes)
    }

    /// Whether `node` is drained, so that it may be stopped.
    #[must_use]
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.members().any(|info| info.node == node && info.is_drained())
    }

    /// The number of lock partitions that have a leader.
    #[must_use]
    pub fn led(&self) -> usize {
        self.partitions()
            .into_iter()
            .filter(|&partition| self.leader(partition).is_some())
            .count()
    }

    /// Whether all partitions have a leader, the system partition included, and there is at least one.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let partitions = self.partitions().len();
        partitions > 0 && self.led() == partitions && !self.lacks_system_leader()
    }
}

#[cfg(test)]
pub(super) mod tests;
