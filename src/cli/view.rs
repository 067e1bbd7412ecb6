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
use crate::status::{NodeInfo, NodeStatus, PartitionStatus};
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
        .any(|(_, answer)| answer.as_ref().is_err_and(|error| error.unauthenticated().is_some()));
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
                },
            );
        }
        let strangers = silent.into_iter().map(|(address, reason)| NodeView {
            node: None,
            address,
            state: Err(reason),
        });
        Self {
            nodes: nodes.into_values().chain(strangers).collect(),
            ..Self::default()
        }
    }

    /// The same view with the status of the nodes that did not reply, if the first endpoint of `client` reaches them.
    pub async fn completed(&self, client: &Client) -> Self {
        let (mut view, administrator) = (self.clone(), client.administrator());
        let complete = async |silent: &mut NodeView| {
            if let Some(node) = silent.node
                && let Some(status) = administrator.status_of(node).await
            {
                silent.state = Ok(status);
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
            Exit::Unreachable,
            format_args!("no node replied: {reasons}{advice}"),
        ))
    }

    /// The status of each node that replied.
    pub fn statuses(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter_map(|view| view.state.as_ref().ok())
    }

    /// Whether `node` has replied.
    #[must_use]
    pub fn has_replied(&self, node: NodeId) -> bool {
        self.statuses().any(|status| status.node_id == node)
    }

    /// All partitions of locks, in order.
    #[must_use]
    pub fn partitions(&self) -> BTreeSet<PartitionId> {
        let partitions = self.statuses().flat_map(|status| &status.partitions);
        partitions.map(|replica| replica.partition).collect()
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

    /// The node that says that it leads `partition`, in the highest term of all leaders and followers.
    #[must_use]
    pub fn leader(&self, partition: PartitionId) -> Option<NodeId> {
        let mine = || {
            self.statuses()
                .filter_map(|status| Some((status.node_id, status.replica(partition)?)))
        };
        // The requests of a candidate may never arrive, if its disk hangs or it is cut off. If they do, its voters
        // have its term too.
        let others = mine().filter(|(_, replica)| matches!(replica.role, Role::Leader | Role::Follower));
        let term = others.map(|(_, replica)| replica.term).max()?;
        mine()
            .find(|(_, replica)| replica.role == Role::Leader && replica.term == term)
            .map(|(node, _)| node)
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
pub(super) mod tests {
    use super::*;
    use crate::hlc::Hlc;
    use crate::types::{Index, Term};

    /// The status of a node in a cluster of three, with a role and a term for each partition.
    pub fn status(node: u64, partitions: &[(Role, u64)]) -> NodeStatus {
        let address = |node| format!("h{node}:1");
        let info = |node| NodeInfo {
            node: NodeId(node),
            client_address: address(node),
            peer_address: format!("h{node}:2"),
            priority: 1,
            ..NodeInfo::default()
        };
        let replica = |(id, &(role, term))| PartitionStatus {
            partition: PartitionId(u32::try_from(id).unwrap()),
            role,
            term: Term(term),
            leader: (role == Role::Leader).then_some(NodeId(node)),
            last: Index(9),
            commit: Index(8),
            applied: Index(7),
            durable: Index(9),
            base: Index(0),
            membership: std::sync::Arc::default(),
            followers: std::sync::Arc::new([]),
            applied_at: Some(Hlc(1_795_687_200_123 << 16 | 7)),
            state_bytes: 1_500_000,
            pause_ms: 0,
        };
        NodeStatus {
            cluster: "kapu".into(),
            replication: 3,
            node_id: NodeId(node),
            client_address: address(node),
            nodes: (1..=3).map(info).collect(),
            partitions: partitions.iter().enumerate().map(replica).collect(),
            clocks_ahead: Vec::new(),
            state_bytes_max: 1024 * 1024 * 1024,
            version: "0.1.0".to_owned(),
            ..NodeStatus::default()
        }
    }

    fn said(node: u64, partitions: &[(Role, u64)]) -> Answer {
        (format!("h{node}:1"), Ok(status(node, partitions)))
    }

    fn silent(endpoint: &str) -> Answer {
        (endpoint.into(), Err("connection refused".into()))
    }

    #[test]
    fn each_node_is_listed_once_and_a_silent_one_by_its_id() {
        let follower = &[(Role::Follower, 1)];
        let view = ClusterView::of(vec![
            said(2, follower),
            silent("http://h1:1"),
            said(3, follower),
            said(2, follower),
        ]);
        let nodes: Vec<_> = view
            .nodes
            .iter()
            .map(|view| (view.node, view.address.as_str(), view.state.is_ok()))
            .collect();
        assert_eq!(
            nodes,
            [
                (Some(NodeId(1)), "h1:1", false),
                (Some(NodeId(2)), "h2:1", true),
                (Some(NodeId(3)), "h3:1", true)
            ]
        );
    }

    /// Symptom: `kapu node list` mixed two clusters when one endpoint was stale.
    #[test]
    fn what_a_node_of_another_cluster_says_is_left_out_by_name() {
        let of = |cluster, node| {
            let (endpoint, answer) = said(node, &[(Role::Leader, 1)]);
            let cluster_id = ClusterId(cluster);
            (endpoint, answer.map(|status| NodeStatus { cluster_id, ..status }))
        };
        let mut answers = vec![of(7, 1), of(2, 2), of(0, 3)];
        let lines = leave_out_others(Some(ClusterId(2)), false, &mut answers);
        assert_eq!(
            lines,
            ["h1:1 is ignored: it belongs to another cluster, kapu (0000000000000007)"]
        );
        let counted: Vec<_> = statuses(&answers).map(|(endpoint, _)| endpoint).collect();
        assert_eq!(counted, ["h2:1", "h3:1"]);
        assert!(leave_out_others(None, false, &mut answers)[0].contains("choose a cluster"));
    }

    #[test]
    fn an_unknown_endpoint_is_listed_without_an_id() {
        let view = ClusterView::of(vec![silent("nowhere:1")]);
        assert_eq!(view.nodes.len(), 1);
        assert_eq!(
            (view.nodes[0].node, view.nodes[0].address.as_str()),
            (None, "nowhere:1")
        );
        assert!(!view.is_ready());
    }

    /// Symptom: `kapu status` said that the address of a node is not known, beside that address.
    #[test]
    fn a_node_with_the_address_of_another_one_is_listed_with_that_node() {
        let (endpoint, answer) = said(1, &[(Role::Leader, 1)]);
        let mut status = answer.unwrap();
        status.nodes[2].client_address.clone_from(&endpoint);
        let view = ClusterView::of(vec![(endpoint, Ok(status))]);
        let reasons: Vec<_> = view.nodes.iter().filter_map(|view| view.state.as_ref().err()).collect();
        assert_eq!(
            reasons,
            [
                "no other node knows its address yet",
                "it has the same address as node 1"
            ]
        );
    }

    #[test]
    fn the_status_of_nodes_in_replies_is_requested_too() {
        let follower = &[(Role::Follower, 1)];
        let others: Vec<_> = unknown_addresses(&[said(1, follower), silent("h2:1")])
            .into_iter()
            .collect();
        assert_eq!(others, ["h3:1"]);
        assert!(unknown_addresses(&[said(1, follower), said(2, follower), said(3, follower)]).is_empty());
    }

    #[test]
    fn a_partition_has_a_leader_when_one_says_so_itself() {
        let view = ClusterView::of(vec![
            said(1, &[(Role::Leader, 4), (Role::Follower, 2)]),
            said(2, &[(Role::Follower, 4), (Role::Follower, 2)]),
        ]);
        assert_eq!(view.leader(PartitionId(0)), Some(NodeId(1)));
        assert_eq!(view.leader(PartitionId(1)), None);
        assert_eq!((view.led(), view.is_ready()), (1, false));
    }

    /// Symptom: `kapu status` said that partitions had no leader, while they granted locks.
    /// Cause: a node whose disk hung was asked to take over, and stayed a candidate in a term that it never stored.
    #[test]
    fn the_term_of_a_candidate_alone_does_not_hide_the_leader() {
        for role in [Role::Candidate, Role::PreCandidate] {
            let view = ClusterView::of(vec![
                said(1, &[(Role::Leader, 4)]),
                said(2, &[(Role::Follower, 4)]),
                said(3, &[(role, 5)]),
            ]);
            assert_eq!(view.leader(PartitionId(0)), Some(NodeId(1)), "{role:?}");
        }
    }

    #[test]
    fn a_leader_of_an_earlier_term_does_not_count() {
        let deposed = said(1, &[(Role::Leader, 4)]);
        let voter = said(2, &[(Role::Follower, 5)]);
        let elected = said(3, &[(Role::Leader, 5)]);
        assert_eq!(
            ClusterView::of(vec![deposed.clone(), voter.clone()]).leader(PartitionId(0)),
            None
        );
        let view = ClusterView::of(vec![deposed, voter, elected]);
        assert_eq!(view.leader(PartitionId(0)), Some(NodeId(3)));
        assert!(view.is_ready());
    }
}
