//! The tasks for the snapshots of a partition, started and stopped by the steps of the core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{Step, receive, serve};
use crate::clock::BoxFuture;
use crate::limits;
use crate::machine::NewMachine;
use crate::partition::actor::Shared;
use crate::partition::event::Event;
use crate::partition::failure::Failure;
use crate::partition::mailbox::Mailbox;
use crate::raft::{Position, SnapshotRows};
use crate::storage::StorageError;
use crate::types::PartitionId;

/// The objects that all partitions of a node share for snapshots.
#[derive(Clone)]
pub struct SnapshotShared {
    /// Creates the state machine for a received state.
    pub new_machine: NewMachine,
    /// The maximum size of the rows in one message.
    bytes_max: usize,
    /// Limits the number of snapshots that the node receives at the same time.
    receiving: Arc<Semaphore>,
    received_bytes: Arc<AtomicU64>,
}

impl SnapshotShared {
    /// `bytes_max` limits the rows in one message.
    #[must_use]
    pub fn new(new_machine: NewMachine, bytes_max: usize) -> Self {
        Self {
            new_machine,
            bytes_max,
            receiving: Arc::new(Semaphore::new(limits::SNAPSHOTS_RECEIVED_MAX)),
            received_bytes: Arc::default(),
        }
    }

    /// The size of all keys and values that the node has received.
    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }
}

/// The tasks of one partition. A task ends when its sender is dropped.
#[derive(Default)]
pub struct SnapshotTasks {
    serving: Option<mpsc::Sender<serve::Wanted>>,
    receiving: Option<mpsc::UnboundedSender<SnapshotRows>>,
    /// Completes when the latest receiving task has ended. The next one waits for it, so that two tasks never store
    /// rows at the same time.
    ended: Option<oneshot::Receiver<()>>,
}

impl SnapshotTasks {
    /// Executes a step of the core.
    pub fn carry_out(&mut self, step: Step, partition: PartitionId, shared: &Shared, mailbox: &Mailbox) {
        match step {
            Step::Open => self.open(partition, shared, mailbox),
            Step::Close => self.serving = None,
            // If the request is dropped here, the follower sends it again.
            Step::Read(wanted) => drop(self.serving.as_ref().map(|serving| serving.try_send(wanted))),
            Step::Receive(at) => self.receive(at, partition, shared, mailbox),
            Step::Stage(rows) => {
                let bytes = rows
                    .rows
                    .iter()
                    .map(|(key, value)| (key.len() + value.len()) as u64)
                    .sum();
                shared.snapshots.received_bytes.fetch_add(bytes, Ordering::Relaxed);
                if let Some(receiving) = &self.receiving {
                    // An error means that the task has ended and has already reported it.
                    let _ = receiving.send(rows);
                }
            }
            Step::Abandon => self.receiving = None,
            Step::Discard(machine) => {
                let free = Box::pin(async move { drop(machine) });
                shared.spawn.spawn_blocking("kapu-snapshot-discard", free);
            }
        }
    }

    fn open(&mut self, partition: PartitionId, shared: &Shared, mailbox: &Mailbox) {
        let (serving, wanted) = mpsc::channel(limits::SNAPSHOT_REQUESTS_MAX);
        self.serving = Some(serving);
        let (state, mailbox, bytes_max) = (Arc::clone(&shared.state), mailbox.clone(), shared.snapshots.bytes_max);
        spawn(shared, "kapu-snapshot-serve", async move {
            serve::run(state.snapshot(partition)?, wanted, mailbox, bytes_max).await
        });
    }

    fn receive(&mut self, at: Position, partition: PartitionId, shared: &Shared, mailbox: &Mailbox) {
        self.receiving = None;
        let Ok(permit) = Arc::clone(&shared.snapshots.receiving).try_acquire_owned() else {
            return mailbox.push(Event::SnapshotDropped(at));
        };
        let (receiving, arriving) = mpsc::unbounded_channel();
        self.receiving = Some(receiving);
        let receiver = receive::Receiver {
            partition,
            at,
            state: Arc::clone(&shared.state),
            mailbox: mailbox.clone(),
        };
        let new_machine = Arc::clone(&shared.snapshots.new_machine);
        let (ending, ended) = oneshot::channel::<()>();
        let earlier = self.ended.replace(ended);
        spawn(shared, "kapu-snapshot-receive", async move {
            let _while_running = (permit, ending);
            if let Some(earlier) = earlier {
                // An error means that the earlier task has ended.
                let _ = earlier.await;
            }
            receiver.run(new_machine, arriving).await
        });
    }
}

fn spawn(shared: &Shared, name: &'static str, task: impl Future<Output = Result<(), StorageError>> + Send + 'static) {
    let on_failure = Arc::clone(&shared.on_failure);
    let task: BoxFuture<'static, ()> = Box::pin(async move {
        if let Err(error) = task.await {
            on_failure(Failure::Storage(error));
        }
    });
    shared.spawn.spawn_blocking(name, task);
}
