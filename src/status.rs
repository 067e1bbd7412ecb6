//! The status of a node, for display and for clients.

use std::sync::Arc;
use std::time::Duration;

use crate::hlc::Hlc;
use crate::raft::{FollowerStatus, Membership, Role};
use crate::types::{ClusterId, FeatureLevel, Index, NodeId, PartitionId, Term};

/// What users read about a node with [`NodeStatus::disk_is_slow`].
pub const SLOW_DISK_WARNING: &str =
    "it avoids leading, because its disk is slow; see \"A disk is slow\" in OPERATIONS.md";

/// The part of the status that `kapu serve` adds to that of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// A hash of the access file, the CAs and the revocation lists in use. It should be equal on all nodes.
    pub security_hash: u64,
    /// The highest `--first-token` that the node has stored; 1 if there is none, and zero in earlier versions.
    pub first_token: u64,
    /// At most one for each topic, the most urgent first.
    pub warnings: Vec<Warning>,
}

/// Something that an operator must repair, although the node works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The name of a [`Topic`]. A newer node may have other ones.
    pub topic: String,
    /// What is wrong, for users.
    pub text: String,
}

/// What a warning is about, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The node has found a second cluster with its name.
    SecondCluster,
    /// Its data directory was deleted, moved or replaced.
    DataDirectory,
    /// Other nodes refuse its certificate.
    RefusedCertificate,
    /// It has refused a new certificate or access file.
    RefusedFile,
    /// It trusts a CA, but lacks the list of the certificates that this CA has revoked.
    RevocationList,
    /// Its audit log loses lines, or hangs.
    AuditLog,
    /// Its certificate ends soon.
    CertificateEnds,
}

impl Topic {
    /// All topics.
    pub const ALL: [Self; 7] = [
        Self::SecondCluster,
        Self::DataDirectory,
        Self::RefusedCertificate,
        Self::RefusedFile,
        Self::RevocationList,
        Self::AuditLog,
        Self::CertificateEnds,
    ];

    /// Its name in the status and in the metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::SecondCluster => "second_cluster",
            Self::DataDirectory => "data_directory",
            Self::RefusedCertificate => "refused_certificate",
            Self::RefusedFile => "refused_file",
            Self::RevocationList => "revocation_list",
            Self::AuditLog => "audit_log",
            Self::CertificateEnds => "certificate_ends",
        }
    }
}

/// The status of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id; zero until this node knows it.
    pub cluster_id: ClusterId,
    /// The clusters that this one was recovered from, the latest first. Their clients can continue.
    pub predecessors: Vec<ClusterId>,
    /// A text for users: why the node does not take part in its cluster, or not completely. Empty if all is well.
    pub waits_for: String,
    /// Its warnings, and settings that are compared between nodes.
    pub findings: Findings,
    /// The revision of the cluster map on this node: of two replies, the one with the greater revision is newer.
    pub map_revision: u64,
    /// The commands and formats that the cluster uses.
    pub level: FeatureLevel,
    /// The number of replicas of each partition, if there are enough nodes.
    pub replication: u32,
    /// The id of the node.
    pub node_id: NodeId,
    /// The version of its program.
    pub version: String,
    /// How it stores its logs.
    pub log_engine: String,
    /// Whether it avoids leading, because its disk is much slower than those of most nodes.
    pub disk_is_slow: bool,
    /// Its client address.
    pub client_address: String,
    /// The members of all partitions.
    pub nodes: Vec<NodeInfo>,
    /// All partitions with keys, in order. Of those that it does not [hold](PartitionStatus::has_state), the node knows
    /// only the leaders.
    pub partitions: Vec<PartitionStatus>,
    /// The system partition, which replicates the cluster map.
    pub system: Option<PartitionStatus>,
    /// Peers whose wall clock is too far ahead to be followed, with the difference in milliseconds in their latest
    /// frame.
    pub clocks_ahead: Vec<(NodeId, u64)>,
    /// The memory limit for the state of all partitions, in bytes.
    pub state_bytes_max: u64,
    /// Its election timeout, before slow disks extend it. Zero in earlier versions.
    pub election_timeout_ms: u64,
    /// The size of the rows that it has received in snapshots since its start.
    pub snapshot_bytes: u64,
}

impl NodeStatus {
    /// The text of `waits_for`, if there is one.
    #[must_use]
    pub fn trouble(&self) -> Option<&str> {
        Some(self.waits_for.as_str()).filter(|text| !text.is_empty())
    }

    /// The memory of the locks in all replicas of this node, in bytes.
    #[must_use]
    pub fn state_bytes(&self) -> u64 {
        self.partitions.iter().map(|replica| replica.state_bytes).sum()
    }

    /// What users read if replicas of this node [lag](PartitionStatus::is_catching_up).
    #[must_use]
    pub fn lag_warning(&self) -> Option<String> {
        let partitions = match self.replicas().filter(|replica| replica.is_catching_up).count() {
            0 => return None,
            1 => "1 partition".to_owned(),
            count => format!("{count} partitions"),
        };
        let snapshots = match self.snapshot_bytes / 1024 {
            0 => String::new(),
            kib => format!(" ({kib} KiB of snapshots received since its start)"),
        };
        Some(format!("it must still catch up in {partitions}{snapshots}"))
    }

    /// For how many milliseconds some partition of this node still grants nothing.
    #[must_use]
    pub fn pause_ms(&self) -> u64 {
        let pauses = self.partitions.iter().map(|replica| replica.pause_ms);
        pauses.max().unwrap_or_default()
    }

    /// The same as a text for users, if there is a pause.
    #[must_use]
    pub fn pause_warning(&self) -> Option<String> {
        Some(self.pause_ms()).filter(|ms| *ms > 0).map(describe_pause)
    }

    /// All replicas of this node, with that of the system partition last.
    pub fn replicas(&self) -> impl Iterator<Item = &PartitionStatus> {
        self.partitions.iter().chain(&self.system)
    }

    /// This node's replica of `partition`.
    #[must_use]
    pub fn replica(&self, partition: PartitionId) -> Option<&PartitionStatus> {
        let replica = self.partitions.get(partition.0 as usize).or(self.system.as_ref());
        replica.filter(|replica| replica.partition == partition)
    }
}

/// The node that says that it leads `partition`, with its replica. Only the highest term of all leaders and followers
/// counts, because a replaced leader may not know that yet.
pub fn find_leader<'a>(
    statuses: impl Iterator<Item = &'a NodeStatus>,
    partition: PartitionId,
) -> Option<(NodeId, &'a PartitionStatus)> {
    statuses
        .filter_map(|status| Some((status.node_id, status.replica(partition)?)))
        // The requests of a candidate may never arrive, if its disk hangs or it is cut off. If they do, its voters
        // have its term too.
        .filter(|(_, replica)| matches!(replica.role, Role::Leader | Role::Follower))
        .max_by_key(|(_, replica)| (replica.term, replica.role == Role::Leader))
        .filter(|(_, replica)| replica.role == Role::Leader)
}

/// The information of a node about a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node.
    pub node: NodeId,
    /// The address for clients; empty if it is not known yet.
    pub client_address: String,
    /// The address for its peers, from the membership.
    pub peer_address: String,
    /// If possible, a voter with the highest priority leads.
    pub priority: u8,
    /// Whether it is being removed according to the cluster map.
    pub is_leaving: bool,
    /// Whether it gives its replicas away, or has done so.
    pub is_draining: bool,
    /// Its zone; empty if none was given.
    pub zone: String,
    /// The number of replicas that are moving to it or away from it.
    pub moves: u32,
    /// The recent requests per second in the partitions that it leads.
    pub load: u64,
    /// The number of partitions with keys that the cluster map places on it.
    pub replicas: u32,
    /// How many of them have no leader.
    pub leaderless: u32,
    /// The newest feature level that it supports; zero if that is not known.
    pub level: FeatureLevel,
    /// Whether the node that replies gets no heartbeats from it.
    pub is_unheard: bool,
}

impl NodeInfo {
    /// Whether it is neither drained nor being removed.
    #[must_use]
    pub const fn takes_replicas(&self) -> bool {
        !self.is_draining && !self.is_leaving
    }

    /// Whether it has given all replicas with keys away.
    #[must_use]
    pub const fn is_drained(&self) -> bool {
        self.is_draining && self.replicas == 0 && self.moves == 0
    }
}

/// The status of one partition on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionStatus {
    /// The partition.
    pub partition: PartitionId,
    /// The role of this node's replica.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The last entry.
    pub last: Index,
    /// The last committed entry.
    pub commit: Index,
    /// The last applied entry.
    pub applied: Index,
    /// The last durable entry.
    pub durable: Index,
    /// The last compacted entry.
    pub base: Index,
    /// The members, as this replica knows them.
    pub membership: Arc<Membership>,
    /// The state of the other replicas, if this one is the leader.
    pub followers: Arc<[FollowerStatus]>,
    /// The hybrid time at which the leader created the last applied entry; `None` if no entry has one.
    pub applied_at: Option<Hlc>,
    /// The memory of the state on this node, in bytes.
    pub state_bytes: u64,
    /// For this time it grants nothing, after a recovery or a restore.
    pub pause_ms: u64,
    /// The highest fencing token that it has granted or skipped; zero in the system partition and in earlier versions.
    pub last_token: u64,
    /// Whether it is a voter that lacks entries which were committed seconds ago, or while the node was away. Until it
    /// has them, it does not help to commit new ones.
    pub is_catching_up: bool,
}

impl PartitionStatus {
    /// The number of committed entries that a follower of this leader lacks.
    #[must_use]
    pub const fn lag(&self, follower: &FollowerStatus) -> u64 {
        self.commit.0.saturating_sub(follower.matched.0)
    }

    /// Whether the node has a replica of this partition.
    #[must_use]
    pub fn has_state(&self) -> bool {
        self.membership.has_state(self.last)
    }
}

/// What users are told during the pause after a recovery or a restore. The time is rounded up to seconds.
pub(crate) fn describe_pause(left_ms: u64) -> String {
    let left = humantime::format_duration(Duration::from_secs(left_ms.div_ceil(1000)));
    format!("no locks are granted for another {left}, because the cluster was recovered or restored")
}
