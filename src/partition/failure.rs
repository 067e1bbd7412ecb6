//! The reasons why a partition stops its node.

use crate::partition::actor::OnFailure;
use crate::raft::Conflict;
use crate::storage::StorageError;
use crate::types::PartitionId;

/// Why a partition stops its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// An invariant does not hold.
    Panicked(PartitionId),
    /// The state or the log cannot be read.
    Storage(StorageError),
    /// The log contains an entry that this version cannot decode.
    Unreadable(String),
    /// The leader does not have the committed entries of this replica.
    Conflict(PartitionId, Conflict),
}

/// Fails the node if it is dropped during a panic: to continue without the task that has ended could break a guarantee.
/// It names the partition for which the task has worked last.
pub(super) struct PanicWatch(pub PartitionId, pub OnFailure);

impl Drop for PanicWatch {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (self.1)(Failure::Panicked(self.0));
        }
    }
}
