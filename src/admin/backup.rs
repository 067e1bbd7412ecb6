//! The caller's side of a backup: the leader of a partition opens a copy of its rows, and the caller reads it in parts.

use bytes::Bytes;

use super::administrator::{ADMIN_TIMEOUT_MAX, wrong_reply};
use super::{AdminReply, AdminRequest, Administrator};
use crate::error::AdminError;
use crate::limits;
use crate::status::NodeStatus;
use crate::types::{LogTime, NodeId, PartitionId};

/// A request of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupStep {
    /// Opens a copy. Executed by the leader; the reply has no rows.
    Open(PartitionId),
    /// Reads the next part. Executed by the node that has the copy, also if it does not lead any more.
    Read(BackupCursor),
}

/// A position in an open copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupCursor {
    /// The node that has the copy.
    pub node: NodeId,
    /// Identifies the copy on that node.
    pub copy: u64,
    /// The last key that the caller has; empty at first.
    pub after: Bytes,
}

/// Some rows of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupPart {
    /// The log time of the copy.
    pub log_time: LogTime,
    /// Keys and values, in order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// `None` in the last part.
    pub next: Option<BackupCursor>,
}

/// Where and when a backup was made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupHeader {
    /// Milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// The number of partitions.
    pub partitions: u32,
    /// The cluster and its nodes, without the partitions.
    pub status: NodeStatus,
}

impl Administrator {
    /// The rows of a partition at one log entry. They contain all commands that were acknowledged before this call.
    ///
    /// # Errors
    /// As [`Administrator::admit`]. The timeout is for each part.
    pub async fn back_up_partition(
        &self,
        partition: PartitionId,
        mut on_part: impl FnMut(&BackupPart),
    ) -> Result<Vec<BackupPart>, AdminError> {
        let (mut parts, mut restarts) = (Vec::new(), 0);
        let open = async || {
            self.step(BackupStep::Open(partition))
                .await?
                .next
                .ok_or_else(wrong_reply)
        };
        // If the node is dead or cut off, its copy is gone after this time. But it may also have a slow disk, so later
        // copies get the whole timeout.
        let first = self.with_timeout(self.timeout.min(limits::BACKUP_IDLE_MAX + ADMIN_TIMEOUT_MAX));
        let mut next = Some(open().await?);
        while let Some(cursor) = next {
            let reader = if restarts == 0 { &first } else { self };
            match reader.step(BackupStep::Read(cursor)).await {
                Ok(part) => {
                    on_part(&part);
                    next = part.next.clone();
                    parts.push(part);
                }
                Err(error) if restarts == limits::BACKUP_RESTARTS_MAX => return Err(error),
                Err(error) => {
                    tracing::warn!("the backup begins partition {partition} again: {error}");
                    restarts += 1;
                    parts.clear();
                    next = Some(open().await?);
                }
            }
        }
        Ok(parts)
    }

    async fn step(&self, step: BackupStep) -> Result<BackupPart, AdminError> {
        match self.administer(AdminRequest::Backup(step), |_| true).await? {
            AdminReply::Backup(part) => Ok(part),
            _ => Err(wrong_reply()),
        }
    }
}
