//! Why a node refuses the frames of another node.
//!
//! Decisions depend only on these values, never on their texts. Each refusal contains the refusing node and its
//! cluster, so that the sender can judge whether it applies.

use std::fmt;

use crate::types::{ClusterId, NodeId, StorageId};

/// The reply of a node to a sender whose frames it refuses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The refusing node.
    pub by: NodeId,
    /// Its cluster; zero if it belongs to none yet.
    pub cluster: ClusterId,
    /// The client address of the refusing node.
    pub client_address: String,
    /// The refused sender; zero if the frame does not contain it.
    pub sender: NodeId,
    /// The reason.
    pub reason: RefusalReason,
}

/// Why a node refuses a sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// The frame cannot be decoded, with the reason.
    Unreadable(String),
    /// The two clusters have different names.
    OtherName,
    /// The two nodes belong to different clusters.
    OtherCluster,
    /// The sender belongs to a cluster, but the refusing node to none yet, because its disk is new.
    NoCluster,
    /// The sender's disk is new, but the cluster is already founded.
    Founded {
        /// The peer address of another running node with the id of the sender, if there is one.
        id_used_at: Option<String>,
    },
    /// The frame is for this node, but another node has the address.
    OtherNode(NodeId),
    /// The sender has the same id as the refusing node.
    SameId,
    /// The sender was removed from the cluster.
    Removed,
    /// The sender previously had a different disk.
    OtherDisk {
        /// The previous disk.
        known: StorageId,
        /// The current disk.
        found: StorageId,
    },
    /// The sender's disk is an old copy of its previous one.
    OldDisk {
        /// The known number of starts.
        known: u64,
        /// The number of starts on the current disk.
        found: u64,
    },
    /// The frame does not contain the earlier incarnations of the sender's disk, and the refusing node must check them.
    /// The sender connects again: the first frames of a connection contain them.
    NoHistory,
    /// Another process with the sender's disk or a copy of it was active a moment ago. The refusal ends some time after
    /// that process has stopped.
    DiskInUse,
    /// The refusing node belongs to a cluster that was recovered from the sender's cluster.
    Recovered,
}

impl Refusal {
    /// Whether the sender's disk is the reason: it may have lost a vote or an acknowledgement.
    #[must_use]
    pub const fn is_about_disk(&self) -> bool {
        matches!(
            self.reason,
            RefusalReason::OtherDisk { .. } | RefusalReason::OldDisk { .. }
        )
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            by, cluster, sender, ..
        } = self;
        match &self.reason {
            RefusalReason::Unreadable(reason) => write!(f, "node {by} cannot decode the frame: {reason}"),
            RefusalReason::OtherName => {
                write!(f, "node {by} and node {sender} belong to clusters with different names")
            }
            RefusalReason::OtherCluster => {
                write!(
                    f,
                    "node {by} belongs to cluster {cluster}, but node {sender} belongs to another one"
                )
            }
            RefusalReason::NoCluster => write!(f, "node {by} belongs to no cluster yet: its disk is new"),
            RefusalReason::Founded { id_used_at: None } => write!(
                f,
                "node {by} already belongs to cluster {cluster}, but the disk of node {sender} is new"
            ),
            RefusalReason::Founded {
                id_used_at: Some(address),
            } => write!(
                f,
                "node {sender} of cluster {cluster} is running at {address}, and another node was started with its id"
            ),
            RefusalReason::OtherNode(meant) => write!(
                f,
                "this is node {by}, but the frame is for node {meant}: check the peer addresses of node {sender}"
            ),
            RefusalReason::SameId => write!(f, "two nodes have the id {by}: give each node a different id"),
            RefusalReason::Removed => write!(f, "node {sender} was removed from the cluster of node {by}"),
            RefusalReason::OtherDisk { known, found } => write!(
                f,
                "node {sender} had disk {:016x} when node {by} last saw it, and now has disk {:016x}: the disk was replaced or wiped",
                known.0, found.0
            ),
            RefusalReason::OldDisk { .. } => write!(
                f,
                "the disk of node {sender} is an old copy: data is missing that it had when node {by} last saw it"
            ),
            RefusalReason::NoHistory => write!(
                f,
                "node {by} does not know the earlier incarnations of node {sender} yet, which will send them again"
            ),
            RefusalReason::DiskInUse => write!(
                f,
                "another process of node {sender} was connected to node {by} a moment ago. That is normal for a moment after a crash or \
                 with a new IP address. If it lasts, two processes use this disk or a copy of it; stop one of them"
            ),
            RefusalReason::Recovered => write!(
                f,
                "the cluster of node {sender} was recovered or restored as cluster {cluster}, and node {sender} still runs: both clusters may grant \
                 the same locks. Keep the cluster that your clients have used last, and stop the other one. Delete no data directory \
                 until you are sure. See \"Two clusters have run\" in OPERATIONS.md"
            ),
        }
    }
}
