//! Receives the rows of a snapshot: stores them durably and builds the state machine, on a thread beside the partition.
//!
//! Rows that were stored before a restart are read first, so the transfer continues from there.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::Finished;
use crate::limits;
use crate::machine::{NewMachine, StateMachine};
use crate::partition::event::Event;
use crate::partition::mailbox::Mailbox;
use crate::raft::{Position, SnapshotRows};
use crate::storage::{StageWrite, StateStore, StorageError};
use crate::types::PartitionId;

/// The parameters of a transfer.
pub struct Receiver {
    /// The partition.
    pub partition: PartitionId,
    /// The position of the state.
    pub at: Position,
    /// The store for the rows.
    pub state: Arc<dyn StateStore>,
    /// Receives the progress events.
    pub mailbox: Mailbox,
}

impl Receiver {
    /// Receives rows until the last ones have arrived, or until all senders are dropped.
    ///
    /// # Errors
    /// [`StorageError`] if stored rows cannot be read.
    pub async fn run(
        self,
        new_machine: NewMachine,
        mut arriving: mpsc::UnboundedReceiver<SnapshotRows>,
    ) -> Result<(), StorageError> {
        let (mut machine, after) = self.resume(&new_machine)?;
        self.report(after, None);
        let mut writes = VecDeque::new();
        while let Some(rows) = arriving.recv().await {
            if let Err(error) = restore(&mut *machine, &rows) {
                tracing::error!(partition = %self.partition, error, "cannot restore the rows of a snapshot");
                self.mailbox.push(Event::SnapshotDropped(self.at));
                break;
            }
            let SnapshotRows { after, rows, end, .. } = rows;
            let after = rows.last().map_or(after, |(key, _)| key.clone());
            writes.push_back(self.keep(rows));
            let left = if end.is_some() {
                0
            } else {
                limits::SNAPSHOT_WRITES_MAX - 1
            };
            if !await_writes(&mut writes, left).await {
                return Ok(());
            }
            if let Some(end) = end {
                self.report(after, Some(Finished { machine, end }));
                return Ok(());
            }
            self.report(after, None);
        }
        // The next transfer reads the stored rows.
        await_writes(&mut writes, 0).await;
        Ok(())
    }

    /// A state machine with the stored rows of this state, and the last key.
    fn resume(&self, new_machine: &NewMachine) -> Result<(Box<dyn StateMachine>, Bytes), StorageError> {
        let (mut machine, mut last) = (new_machine(self.partition), Bytes::new());
        let kept = self.state.staged(self.partition, &mut |key, value| {
            last = Bytes::copy_from_slice(key);
            machine.restore(key, value).map_err(|error| error.to_string())
        })?;
        Ok(if kept == Some(self.at) {
            (machine, last)
        } else {
            (new_machine(self.partition), Bytes::new())
        })
    }

    /// Begins to store rows.
    fn keep(&self, rows: Vec<(Bytes, Bytes)>) -> oneshot::Receiver<()> {
        let (done, kept) = oneshot::channel();
        self.state.stage(StageWrite {
            partition: self.partition,
            at: self.at,
            rows,
            done: Box::new(move || done.send(()).unwrap_or_default()),
        });
        kept
    }

    fn report(&self, after: Bytes, finished: Option<Finished>) {
        let (at, finished) = (self.at, finished.map(Box::new));
        self.mailbox.push(Event::SnapshotStaged { at, after, finished });
    }
}

/// Waits until at most `left` writes are not durable. Returns false if the store has failed.
async fn await_writes(writes: &mut VecDeque<oneshot::Receiver<()>>, left: usize) -> bool {
    for write in writes.drain(..writes.len().saturating_sub(left)) {
        if write.await.is_err() {
            return false;
        }
    }
    true
}

fn restore(machine: &mut dyn StateMachine, rows: &SnapshotRows) -> Result<(), String> {
    let mut rows = rows.rows.iter();
    rows.try_for_each(|(key, value)| machine.restore(key, value).map_err(|error| error.to_string()))
}
