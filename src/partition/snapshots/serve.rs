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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::mailbox::{Letter, Queues};
    use crate::storage::StateMark;

    /// Has as many rows as the reader allows bytes.
    struct Endless(StateMark);

    impl StateSnapshot for Endless {
        fn mark(&self) -> &StateMark {
            &self.0
        }

        fn rows(&self, _: Option<&[u8]>, bytes_max: usize) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
            Ok(vec![(Bytes::from_static(b"k"), Bytes::new()); bytes_max])
        }
    }

    /// A follower behind a slow link requests few rows, so that heartbeats do not wait for them.
    #[tokio::test]
    async fn the_lower_of_the_limits_of_follower_and_leader_counts() {
        for (bytes_max, expected) in [(3, 3), (usize::MAX, 10)] {
            let mut queues = Queues::new(1, 1);
            let (sender, wanted) = mpsc::channel(1);
            let (to, after) = (NodeId(2), Bytes::new());
            sender.send(Wanted { to, after, bytes_max }).await.unwrap();
            drop(sender);
            let snapshot = Box::new(Endless(StateMark::default()));
            run(snapshot, wanted, queues.mailboxes.remove(0), 10).await.unwrap();
            let mut letters = Vec::new();
            queues.inboxes[0].take(&mut letters, 2).await;
            let Some(Letter::Event(_, Event::SnapshotRead { rows, .. })) = letters.pop() else {
                panic!("no rows were read");
            };
            assert_eq!(rows.rows.len(), expected);
        }
    }
}
