//! The commands that change the cluster map, and their outcomes.

use std::collections::BTreeMap;

use super::MapNode;
use crate::limits;
use crate::types::{ClusterId, FeatureLevel, NodeId, PartitionId};

/// A change of the cluster map. All commands are idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MapCommand {
    /// Founds the cluster. Only the first such command has an effect.
    Found {
        /// The id of the cluster.
        cluster: ClusterId,
        /// The number of partitions, without the system partition.
        partitions: u32,
        /// The first nodes.
        nodes: BTreeMap<NodeId, MapNode>,
    },
    /// Adds a node. If its disk was admitted before, it gets the same id again.
    Admit {
        /// The id, if the operator has chosen one; otherwise the cluster assigns the next one.
        id: Option<NodeId>,
        /// The node.
        node: MapNode,
    },
    /// Updates a node after it has sent new information about itself.
    Update {
        /// The node.
        id: NodeId,
        /// The new information.
        node: MapNode,
    },
    /// Starts the removal of a node: the partitions will remove it.
    Remove {
        /// The node.
        id: NodeId,
    },
    /// Moves all replicas away from a node, which stays a member.
    Drain {
        /// The node.
        id: NodeId,
    },
    /// Changes placements, unless the map has changed since they were planned.
    Place {
        /// The revision of the map for which they were planned.
        revision: u64,
        /// The partitions that have completed their moves.
        moved: Vec<PartitionId>,
        /// The new voters of partitions, the leader first.
        voters: Vec<(PartitionId, Vec<NodeId>)>,
    },
    /// Cancels the removal or the draining of a node. It gets replicas again.
    Keep {
        /// The node.
        id: NodeId,
    },
    /// Completes the removal of a node after all partitions have removed it. Its id is never used again.
    Forget {
        /// The node.
        id: NodeId,
        /// Identifies the removal: the value in `ClusterMap::leaving`.
        since: u64,
    },
    /// Turns the cluster into a new one with this node as its only member.
    Recover {
        /// The node.
        id: NodeId,
        /// The id of the new cluster.
        cluster: ClusterId,
    },
    /// Raises the feature level, if all nodes support the new one.
    Raise {
        /// The new level.
        level: FeatureLevel,
    },
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MapOutcome {
    /// The map matches the command, because of this command or an earlier one.
    Done,
    /// The node is a member with this id.
    Admitted(NodeId),
    /// The map was not changed.
    Refused(MapRefusal),
}

/// Why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapRefusal {
    /// The cluster is not founded yet.
    #[error("the cluster is not founded yet; try again")]
    NotFounded,
    /// The id belongs to another node.
    #[error("node id {0} is used by another node; start without --node-id, and the cluster assigns an id")]
    IdInUse(NodeId),
    /// The id belonged to a node that was removed.
    #[error("node id {0} belonged to a node that was removed; start without --node-id, and the cluster assigns an id")]
    IdRemoved(NodeId),
    /// The id is so high that it is probably a typing error.
    #[error(
        "node id {id} is too high: the highest id so far is {highest}, and a new one may be at most {max} greater; start without --node-id, and \
         the cluster assigns an id",
        max = limits::NODE_ID_AHEAD_MAX
    )]
    IdTooHigh {
        /// The id.
        id: NodeId,
        /// The highest id so far.
        highest: NodeId,
    },
    /// The disk belongs to a node with another id.
    #[error("this data directory belongs to node {0}; start it with that id, or choose an empty directory")]
    DiskInUse(NodeId),
    /// Another node has the same peer address.
    #[error(
        "node {id} has the peer address {address}. If the disk of that node is lost, remove it first: `kapu node remove {id}`. Otherwise use another peer address"
    )]
    AddressInUse {
        /// The other node.
        id: NodeId,
        /// The address.
        address: String,
    },
    /// The number of nodes is at the limit.
    #[error("the cluster has {max} nodes, which is the maximum; remove one first", max = limits::NODES_MAX)]
    Full,
    /// The node was never a member of the cluster.
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    /// The node was removed.
    #[error("node {0} was permanently removed; start a new node with an empty data directory")]
    Removed(NodeId),
    /// The node is being removed.
    #[error("node {0} is being removed; `kapu node keep {0}` cancels the removal")]
    Leaving(NodeId),
    /// The other nodes cannot take all replicas.
    #[error(
        "node {0} cannot be drained: each partition needs {1} other nodes that are not drained or being removed. Add a node first. To restart a node, \
         you need not drain it"
    )]
    NoRoom(NodeId, usize),
    /// Partitions would lose replicas, although a drained node could take them.
    #[error(
        "without node {id}, partitions would have too few replicas, because node {drained} is drained; first run `kapu node keep {drained}` or `kapu node remove {drained}`"
    )]
    NeedsDrained {
        /// The node to remove.
        id: NodeId,
        /// The drained node.
        drained: NodeId,
    },
    /// The new node could not read the logs.
    #[error(transparent)]
    TooOld(TooOld),
    /// The cluster would have no nodes.
    #[error("node {0} is the last voter and cannot be removed")]
    LastNode(NodeId),
}

/// A node does not support the feature level of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses feature level {cluster} and cannot go back, but this node supports only level {node}; start a newer kapu, or remove --feature-level"
)]
pub struct TooOld {
    /// The level of the node.
    pub node: FeatureLevel,
    /// The level of the cluster.
    pub cluster: FeatureLevel,
}
