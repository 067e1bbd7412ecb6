//! Reads the rows of an open snapshot, on a thread beside the partition, because reads may wait for the disk.

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::partition::event::Event;
use crate::partition::mailbox::Mailbox;
use crate::raft::{SnapshotEnd, SnapshotRows};
use crate::storage::{StateSnapshot, StorageError};
use crate::types::NodeId;

/// The rows that a follower has requested.
pub struct Wanted {
    /// The follower.
    pub to: NodeId,
    /// The last key that it has.
    pub after: Bytes,
    /// The maximum size of the rows that it wants in one message.
    pub bytes_max: usize,
}

/// Reports that `snapshot` is open. Then reads the requested rows, at most `bytes_max` bytes at a time, until all
/// senders are dropped.
///
/// # Errors
/// [`StorageError`] if a row cannot be read.
pub async fn run(
    snapshot: Box<dyn StateSnapshot>,
    mut wanted: mpsc::Receiver<Wanted>,
    mailbox: Mailbox,
    bytes_max: usize,
) -> Result<(), StorageError> {
    mailbox.push(Event::SnapshotOpened(snapshot.mark().applied));
    while let Some(wanted) = wanted.recv().await {
        let rows = Box::new(read(&*snapshot, wanted.after, wanted.bytes_max.min(bytes_max))?);
        mailbox.push(Event::SnapshotRead { to: wanted.to, rows });
    }
    Ok(())
}

fn read(snapshot: &dyn StateSnapshot, after: Bytes, bytes_max: usize) -> Result<SnapshotRows, StorageError> {
    let mark = snapshot.mark();
    let from = Some(&after[..]).filter(|after| !after.is_empty());
    let rows = snapshot.rows(from, bytes_max)?;
    let is_last = match rows.last() {
        Some((key, _)) => snapshot.rows(Some(key), 1)?.is_empty(),
        None => true,
    };
    let end = is_last.then(|| SnapshotEnd {
        log_time: mark.log_time,
        hlc: mark.hlc,
        membership: mark.membership.clone(),
    });
    let mut rows = SnapshotRows {
        at: mark.applied,
        after,
        rows,
        checksum: 0,
        end,
    };
    rows.checksum = rows.computed_checksum();
    Ok(rows)
}
