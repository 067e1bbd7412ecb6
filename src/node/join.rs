//! Adding a new node to a running cluster: the cluster admits it before it starts, and then the partitions add it.
//!
//! The cluster identifies the node by its data directory. So if a reply is lost, the node sends the same request again
//! and gets the same id. After the admission is stored, the node can start without the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::admin::{Administrator, Admission};
use crate::config::{NodeConfig, check_reachable};
use crate::env::Env;
use crate::error::AdminError;
use crate::map::{ClusterMap, Health, MapNode, Placement};
use crate::node::{Node, NodeBuilder, NodeHandle, StartError, stored_cluster};
use crate::storage::{self, Home};
use crate::types::{ClusterId, Incarnation, NodeId, PartitionId, StorageId};

/// Receives progress messages for users.
pub type OnProgress<'a> = &'a (dyn Fn(String) + Send + Sync);

/// Why a node could not join a cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The data directory does not belong to the cluster to join.
    #[error(
        "the data directory belongs to node {} of cluster {}, but --join leads to cluster {other}; choose an empty data directory to join that cluster, or start without \
         --join",
        home.node_id, home.cluster_id
    )]
    OtherCluster {
        /// The cluster of the data directory.
        home: Box<Home>,
        /// The cluster to join.
        other: ClusterId,
    },
    /// The cluster to join was recovered or restored from the cluster of the data directory.
    #[error(
        "the data directory belongs to node {} of cluster {}, which was recovered or restored as cluster {successor}. Both clusters could grant the same \
         locks; keep the one that your clients have used last. If that is the new one, do not start this data directory again, also not without --join; \
         join with an empty data directory. If it is the old one, stop the new one, and start this node again",
        home.node_id, home.cluster_id
    )]
    Replaced {
        /// The cluster of the data directory.
        home: Box<Home>,
        /// The cluster to join.
        successor: ClusterId,
    },
    /// The cluster refused the node.
    #[error("the cluster refuses this node: {0}")]
    Refused(AdminError),
    /// The node cannot start.
    #[error(transparent)]
    Start(#[from] StartError),
}

impl NodeBuilder {
    /// Adds the node to the running cluster that `cluster` connects to, and starts it. A node that was added before
    /// starts at once. The cluster provides its name and the number of partitions, and the node id if
    /// [`NodeConfig::node_id`] is zero. Retries without a time limit.
    ///
    /// The node gets its replicas after that; [`NodeHandle::settled`] waits for it.
    ///
    /// # Errors
    /// [`JoinError`] if the cluster refuses the node, or the node cannot start.
    pub async fn join(mut self, cluster: &Administrator, note: OnProgress<'_>) -> Result<Node, JoinError> {
        let (storage_id, home) = storage::prepare(&self.env).map_err(StartError::from)?;
        let home = match home {
            Some(home) => {
                self.config.known_members =
                    find_members(&self.env, &self.config, storage_id, &home, cluster, note).await?;
                home
            }
            None => wait_for_admission(&self.env, &self.config, storage_id, cluster, note).await?,
        };
        if self.config.node_id == NodeId(0) {
            self.config.node_id = home.node_id;
        }
        (self.config.cluster, self.config.partitions) = (home.cluster, home.partitions);
        Ok(self.start().await?)
    }

    /// The first half of [`NodeBuilder::join`], for a node without a cluster: waits until `cluster` has admitted it.
    /// The future may be dropped, to try again with other addresses of the same cluster.
    ///
    /// # Errors
    /// As [`NodeBuilder::join`].
    pub async fn request_admission(&self, cluster: &Administrator, note: OnProgress<'_>) -> Result<(), JoinError> {
        if let (storage_id, None) = storage::prepare(&self.env).map_err(StartError::from)? {
            wait_for_admission(&self.env, &self.config, storage_id, cluster, note).await?;
        }
        Ok(())
    }
}

/// The interval at which a new node looks at its progress.
const SETTLE_PAUSE: Duration = Duration::from_millis(100);
/// How long a node that was already admitted waits for the cluster before it starts.
const LOOK_MAX: Duration = Duration::from_secs(2);

/// Contacts the cluster of a node that was already admitted. The node can start without a reply. If there is one, this
/// checks that it comes from the right cluster, and sends the current address of this node. Returns the addresses of
/// the members, because those that this node knows may all have been replaced.
async fn find_members(
    env: &Env,
    config: &NodeConfig,
    storage_id: StorageId,
    home: &Home,
    cluster: &Administrator,
    note: OnProgress<'_>,
) -> Result<BTreeMap<NodeId, String>, JoinError> {
    let cluster = cluster.with_timeout(LOOK_MAX);
    let answers = cluster.status().await;
    let known = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let clusters: Vec<_> = known().filter_map(|status| status.cluster_id.known()).collect();
    let members = known().filter(|status| status.cluster_id == home.cluster_id);
    let newest = members.max_by_key(|status| status.map_revision);
    let others = newest.iter().flat_map(|status| &status.nodes);
    let others = others.filter(|other| other.node != home.node_id && !other.peer_address.is_empty());
    let others: BTreeMap<_, _> = others.map(|other| (other.node, other.peer_address.clone())).collect();
    check_reachable(&config.peer_address, others.values()).map_err(StartError::from)?;
    // Also if other nodes of the old cluster reply: with this one, they could be a majority again.
    if let Some(status) = known().find(|status| status.predecessors.contains(&home.cluster_id)) {
        let (home, successor) = (Box::new(home.clone()), status.cluster_id);
        return Err(JoinError::Replaced { home, successor });
    }
    match clusters.first() {
        None => {}
        Some(_) if clusters.contains(&home.cluster_id) => {
            // The result is ignored: if the cluster refuses the node, its peers report the reason.
            let node = map_node(config, storage_id, Incarnation::default());
            drop(cluster.admit(Some(home.node_id), node).await);
        }
        // The address may belong to another cluster by now, or a member has lost its data directory and has founded
        // one.
        Some(other) if has_members(env, home).await => note(format!(
            "--join leads to cluster {other}, but this node is a member of cluster {}, and continues there. Correct --join. If that node was a member, \
             too, and has lost its data directory, stop it",
            home.cluster_id
        )),
        Some(other) => {
            let (home, other) = (Box::new(home.clone()), *other);
            return Err(JoinError::OtherCluster { home, other });
        }
    }
    Ok(others)
}

/// Whether the cluster of the data directory has other nodes.
async fn has_members(env: &Env, home: &Home) -> bool {
    stored_cluster(env, home)
        .await
        .is_ok_and(|cluster| !cluster.others.is_empty())
}

async fn wait_for_admission(
    env: &Env,
    config: &NodeConfig,
    storage_id: StorageId,
    cluster: &Administrator,
    note: OnProgress<'_>,
) -> Result<Home, JoinError> {
    let node = map_node(config, storage_id, Incarnation::default());
    let id = (config.node_id != NodeId(0)).then_some(config.node_id);
    let admission = loop {
        match cluster.admit(id, node.clone()).await {
            Ok(admission) => break admission,
            Err(error) if error.is_retryable() => note(format!("waiting for the cluster to join: {error}")),
            Err(error) => return Err(JoinError::Refused(error)),
        }
    };
    let Admission {
        node_id,
        cluster_id,
        cluster,
        partitions,
    } = admission;
    note(format!("node {node_id} of cluster {cluster} ({cluster_id})"));
    let home = Home {
        cluster_id,
        cluster,
        node_id,
        partitions,
    };
    storage::admit(env, &home).map_err(StartError::from)?;
    Ok(home)
}

/// The entry of a node with these settings in the cluster map.
pub(super) fn map_node(config: &NodeConfig, storage_id: StorageId, incarnation: Incarnation) -> MapNode {
    MapNode {
        storage_id,
        incarnation,
        client_address: config.client_address.clone(),
        peer_address: config.peer_address.clone(),
        priority: config.priority,
        level: config.level,
        zone: config.zone.clone(),
        replication: config.replication,
    }
}

impl NodeHandle {
    /// Whether the cluster knows the current address and priority of this node, and no partition waits for its vote.
    /// More replicas may follow, to balance the load.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let ((own, address, priority), map) = (self.own_address(), self.map());
        // The leader may know that a silent node is lost.
        let health = |node| if self.is_live(node) { Health::Live } else { Health::Lost };
        let mut awaited = map.each_placement().filter(|(partition, placement)| {
            let wanted = map.voters_wanted(*partition, health);
            let has_room = placement.voters.len() < wanted && map.takes_replicas(own);
            placement.incoming.contains(&own) || has_room && !placement.voters.contains(&own)
        });
        self.0.roster.is_current(own, &address, priority) && awaited.next().is_none()
    }

    /// Whether this node has joined the cluster, and partitions with too few voters still wait for its vote.
    pub(super) fn is_joining(&self) -> bool {
        let (own, map) = (self.id(), self.map());
        let votes_in = |partition: PartitionId| {
            let view = self.0.partitions.get(partition.0 as usize);
            view.is_some_and(|view| view.status().membership.has_vote(own))
        };
        self.0.config.voters.is_empty() && (!map.nodes.contains_key(&own) || is_awaited(&map, own, votes_in))
    }

    /// Waits for [`NodeHandle::is_settled`]. If the node stops before, this never completes.
    pub async fn settled(&self) {
        while !self.is_settled() {
            self.0.clock.sleep(SETTLE_PAUSE).await;
        }
    }
}

/// Whether a partition with keys has too few voters, and waits for `node`. False for an old voter of such a
/// partition: otherwise all nodes would be unready at once while the replication rises.
fn is_awaited(map: &ClusterMap, node: NodeId, votes_in: impl Fn(PartitionId) -> bool) -> bool {
    let has_room = |placement: &Placement| placement.voters.len() < map.replication;
    let grows = |placement: &Placement| placement.incoming.len() > placement.outgoing.len();
    let short = || {
        map.each_placement()
            .filter(|(partition, placement)| *partition != map.system() && (has_room(placement) || grows(placement)))
    };
    let is_old = short().any(|(_, placement)| placement.voters.contains(&node) && !placement.incoming.contains(&node));
    // A node stays in `incoming` until the other new voters have their votes, too. They may be dead.
    let is_missing = short().any(|(partition, placement)| match placement.incoming.contains(&node) {
        true => !votes_in(partition),
        false => has_room(placement),
    });
    is_missing && !is_old && map.takes_replicas(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The awaited ones of nodes 1 to 4. Each placement has its voters, incoming and outgoing nodes.
    fn awaited(replication: usize, placements: &[[&[u64]; 3]], votes: bool) -> Vec<u64> {
        let nodes = |ids: &[u64]| Vec::from_iter(ids.iter().copied().map(NodeId));
        let placement = |[voters, incoming, outgoing]: &[&[u64]; 3]| Placement {
            voters: nodes(voters),
            incoming: nodes(incoming).into_iter().collect(),
            outgoing: nodes(outgoing).into_iter().collect(),
            revision: 1,
        };
        let system: [&[u64]; 3] = [&[1], &[], &[]];
        let map = ClusterMap {
            nodes: (1..=4).map(|id| (NodeId(id), MapNode::default())).collect(),
            placements: placements
                .iter()
                .chain([&system])
                .map(|ids| placement(ids).into())
                .collect(),
            partitions: placements.len().try_into().unwrap(),
            replication,
            ..ClusterMap::default()
        };
        (1..=4).filter(|id| is_awaited(&map, NodeId(*id), |_| votes)).collect()
    }

    #[test]
    fn only_a_missing_voter_is_awaited() {
        assert_eq!(awaited(3, &[[&[1, 2, 3], &[3], &[]]], false), [3]);
        assert_eq!(awaited(3, &[[&[1, 2], &[], &[]]], false), [3, 4], "not planned yet");
        assert!(awaited(3, &[[&[1, 2, 4], &[4], &[3]]], false).is_empty(), "a move");
    }

    /// Symptom: a node that voted everywhere stayed unready, because another new node had died.
    #[test]
    fn a_node_with_a_vote_does_not_wait_for_other_new_voters() {
        assert!(awaited(3, &[[&[1, 2, 3], &[2, 3], &[]]], true).is_empty());
    }

    /// Symptom: all nodes were unready after a restart with a higher replication.
    #[test]
    fn the_old_voters_of_growing_partitions_are_not_awaited() {
        assert_eq!(
            awaited(
                3,
                &[[&[1, 2, 3], &[2, 3], &[]], [&[2], &[], &[]], [&[3], &[], &[]]],
                false
            ),
            [4]
        );
    }
}
