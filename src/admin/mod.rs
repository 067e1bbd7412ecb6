//! The administration of a cluster by operators and new nodes: admission, removal, transfer of leadership, backup.
//!
//! An [`Administrator`] sends the requests. It knows nothing of locks, so it works for any replicated state machine.

mod administrator;
mod backup;

pub(crate) use administrator::ADMIN_TIMEOUT_MAX;
pub use administrator::{AdminCaller, Administrator};
pub use backup::{BackupCursor, BackupHeader, BackupPart, BackupStep};

use crate::map::MapNode;
use crate::status::NodeStatus;
use crate::types::{ClusterId, NodeId, PartitionId};

/// A request that only one node can execute, usually the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminRequest {
    /// Adds a node to the cluster. Executed by the leader of the system partition.
    Admit {
        /// The id, if the operator has chosen one; otherwise the cluster assigns one.
        id: Option<NodeId>,
        /// The node.
        node: MapNode,
    },
    /// Executes a step of the removal of a node.
    Remove(NodeId, RemovalStep),
    /// Transfers the leadership of a partition to this voter, or to the best one.
    TransferLeader(PartitionId, Option<NodeId>),
    /// Returns the status of a node, for an operator who reaches only other nodes. Executed by that node.
    Status(NodeId),
    /// Executes a step of the backup of a partition.
    Backup(BackupStep),
}

impl AdminRequest {
    /// Whether a second execution changes nothing more.
    const fn is_idempotent(&self) -> bool {
        !matches!(self, Self::TransferLeader(_, None))
    }

    /// Whether the request changes the cluster. If not, a lost reply leaves nothing unknown.
    const fn is_change(&self) -> bool {
        match self {
            Self::Admit { .. }
            | Self::Remove(_, RemovalStep::Begin | RemovalStep::Cancel | RemovalStep::Drain)
            | Self::TransferLeader(..) => true,
            Self::Remove(_, RemovalStep::Check(_) | RemovalStep::Watch | RemovalStep::WatchDrain)
            | Self::Status(_)
            | Self::Backup(_) => false,
        }
    }
}

/// The steps of a removal, in order. All except the first are executed by the leader of the system partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalStep {
    /// Checks whether the node could be removed from this partition now, without any change. Executed by the leader of
    /// that partition.
    Check(PartitionId),
    /// Starts the removal: all partitions remove the node as soon as possible.
    Begin,
    /// Checks whether all partitions have removed the node, without any change.
    Watch,
    /// Cancels the removal or the draining.
    Cancel,
    /// Starts to move all replicas away from the node. Unlike in a removal, it stays a member.
    Drain,
    /// Checks whether it has done so, without any change.
    WatchDrain,
}

/// The reply to an administration request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminReply {
    /// The request is completed and committed.
    Done,
    /// The request has started.
    Begun,
    /// The node could be removed from the partition.
    Removable {
        /// The number of partitions to check, including the system partition.
        of: u32,
    },
    /// The node is a member of the cluster.
    Admitted(Admission),
    /// The leadership is being transferred to this node.
    HandingOverTo(NodeId),
    /// The status of the node.
    Status(Box<NodeStatus>),
    /// A part of a backup.
    Backup(BackupPart),
}

/// The information about the cluster that a new node needs before it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The id of the new node.
    pub node_id: NodeId,
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The name of the cluster.
    pub cluster: String,
    /// The number of partitions of the cluster.
    pub partitions: u32,
}
