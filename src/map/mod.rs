//! The cluster map: the members and settings of the cluster, replicated in the system partition.
//!
//! It contains the id of the cluster, all nodes with their disks and addresses, all node ids that were ever used,
//! the feature level, and the [`Placement`] of each partition. [`plan`] chooses new placements.
//! The memberships of all partitions follow the map: the leader of a partition compares its members with
//! the map and changes them step by step. [`ClusterMap::apply`] is a pure function of the log, so all replicas have the
//! same map.
//!
//! # Guarantees
//! - **A node id is used once.** The id of a removed node is never assigned again, so a new node cannot be confused
//!   with a removed one.
//! - **All commands are idempotent.** A lost reply does no harm: the same disk is admitted once, and gets the same id
//!   each time.
//! - **`revision` grows with each change**, and only then. Of two maps, the one with the greater revision is newer.
//! - **The feature level never decreases.**
//!
//! # Not included
//! The actual members and the leader of each partition ([`crate::raft::Membership`]), and whether a node can be removed
//! safely: the leaders of the partitions check that before each change.

mod apply;
mod command;
mod ids;
mod placement;
mod planner;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[cfg(doc)]
use crate::limits;
use crate::types::{ClusterId, FeatureLevel, Incarnation, NodeId, StorageId};

pub use command::{MapCommand, MapOutcome, MapRefusal, TooOld};
pub use ids::GivenIds;
pub use placement::{Assignment, Placement};
pub use planner::{Health, Report, plan};

/// The information that a node sends about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MapNode {
    /// Its data directory. Zero until the node has contacted the cluster.
    pub storage_id: StorageId,
    /// The latest start on that directory that the cluster knows.
    pub incarnation: Incarnation,
    /// The address for clients.
    pub client_address: String,
    /// The address for its peers.
    pub peer_address: String,
    /// If possible, a voter with the highest priority leads.
    pub priority: u8,
    /// The newest feature level that it supports.
    pub level: FeatureLevel,
    /// Nodes that may fail together have the same zone. Empty if none was given.
    pub zone: String,
    /// The number of replicas in its settings, if it was given.
    pub replication: Option<usize>,
}

/// The cluster map. The default is the map of a cluster that is not founded yet, with revision zero and no nodes.
///
/// - Each key of `leaving` is in `nodes`, and at least one node is not leaving.
/// - The ids of all nodes are in `given`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMap {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The clusters that this one was recovered from, the latest first. Above [`limits::PREDECESSORS_MAX`], the oldest
    /// are removed.
    pub predecessors: Vec<ClusterId>,
    /// Grows by one with each change. Zero until the cluster is founded.
    pub revision: u64,
    /// The commands and formats that the cluster uses.
    pub level: FeatureLevel,
    /// The number of partitions, without the system partition.
    pub partitions: u32,
    /// All nodes, including those that are being removed.
    pub nodes: BTreeMap<NodeId, MapNode>,
    /// The nodes that are being removed, each with the revision in which its removal began.
    pub leaving: BTreeMap<NodeId, u64>,
    /// All ids that were ever used.
    pub given: GivenIds,
    /// The nodes that give their replicas away, or have done so, and stay members.
    pub draining: BTreeSet<NodeId>,
    /// The number of replicas of each partition with keys, if there are enough nodes.
    pub replication: usize,
    /// By partition, the system partition last.
    pub placements: Vec<Arc<Placement>>,
}

impl ClusterMap {
    /// Whether the cluster is founded.
    #[must_use]
    pub const fn is_founded(&self) -> bool {
        self.revision > 0
    }

    /// The level for new commands. A node may have returned with its old version just when the level rose.
    #[must_use]
    pub fn usable_level(&self) -> FeatureLevel {
        self.level.min(self.lowest_level())
    }

    /// The newest feature level that all nodes support.
    #[must_use]
    pub fn lowest_level(&self) -> FeatureLevel {
        self.nodes.values().map(|node| node.level).min().unwrap_or_default()
    }

    /// Whether `node` is a member that is not being removed.
    #[must_use]
    pub fn stays(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node) && !self.leaving.contains_key(&node)
    }

    /// Whether `node` was a member, and all partitions except the system partition have removed it. The system
    /// partition removes it next.
    #[must_use]
    pub fn has_forgotten(&self, node: NodeId) -> bool {
        self.given.contains(node) && !self.nodes.contains_key(&node)
    }
}
