//! The open copies of partitions, which backups read.
//!
//! A copy is a snapshot of the saved rows, so the partition goes on meanwhile. It keeps disk space in use, and is
//! closed when its reader has the last part or has gone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use crate::admin::{BackupCursor, BackupPart};
use crate::env::Spawn;
use crate::error::AdminError;
use crate::limits;
use crate::node::NodeHandle;
use crate::partition::Shared;
use crate::storage::{StateSnapshot, StateStore, StorageError};
use crate::types::PartitionId;

type Read = (BackupCursor, oneshot::Sender<BackupPart>);

pub struct Backups {
    /// Weak, because handles must not keep the files of a stopped node open.
    state: Weak<dyn StateStore>,
    spawn: Arc<dyn Spawn>,
    stopped: watch::Receiver<bool>,
    /// One permit per copy, held by its thread: a hung disk can block that thread after the copy is closed.
    slots: Arc<Semaphore>,
    copies: Mutex<Copies>,
}

#[derive(Default)]
struct Copies {
    opened: u64,
    /// Each copy has a task, which receives the requests for it.
    open: BTreeMap<u64, mpsc::Sender<Read>>,
}

impl Backups {
    pub fn new(shared: &Shared, stopped: watch::Receiver<bool>) -> Self {
        Self {
            state: Arc::downgrade(&shared.state),
            spawn: Arc::clone(&shared.spawn),
            stopped,
            slots: Semaphore::new(limits::BACKUP_COPIES_MAX).into(),
            copies: Mutex::default(),
        }
    }

    fn take_slot(&self) -> Result<OwnedSemaphorePermit, AdminError> {
        let limit = limits::BACKUP_COPIES_MAX;
        let full = |_| {
            AdminError::NotNow(format!(
                "{limit} copies for backups are still open on this node; try again later"
            ))
        };
        Arc::clone(&self.slots).try_acquire_owned().map_err(full)
    }

    /// Adds a copy. Its number contains the number of `starts`, so that no reader continues in a copy of a later start.
    fn add(&self, starts: u64) -> (u64, mpsc::Receiver<Read>) {
        let mut copies = self.lock();
        copies.open.retain(|_, task| !task.is_closed());
        copies.opened += 1;
        let (copy, (task, reads)) = (starts << 40 | copies.opened, mpsc::channel(1));
        copies.open.insert(copy, task);
        (copy, reads)
    }

    fn lock(&self) -> MutexGuard<'_, Copies> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeHandle {
    /// Returns before the rows are saved, because a slow disk may need longer than one attempt of the caller.
    pub(super) async fn open_copy(&self, partition: PartitionId) -> Result<BackupPart, AdminError> {
        self.confirm(partition).await?;
        let backups = &self.0.backups;
        let slot = backups.take_slot()?;
        let (copy, reads) = backups.add(self.starts());
        let (node, mut stopped) = (self.clone(), backups.stopped.clone());
        let serve = async move {
            tokio::select! {
                biased;
                _ = stopped.changed() => {}
                () = node.0.clock.sleep(limits::BACKUP_AGE_MAX) => {}
                _ = node.serve_copy(partition, slot, reads) => {}
            }
        };
        backups.spawn.spawn("backup", Box::pin(serve));
        let next = Some(BackupCursor {
            node: self.id(),
            copy,
            after: bytes::Bytes::new(),
        });
        Ok(BackupPart {
            next,
            ..BackupPart::default()
        })
    }

    pub(super) async fn read_copy(&self, cursor: BackupCursor) -> Result<BackupPart, AdminError> {
        let closed = || {
            AdminError::Refused(format!(
                "node {} has closed its copy: it was read too slowly, the partition has moved, or the node has restarted",
                self.id()
            ))
        };
        let task = self.0.backups.lock().open.get(&cursor.copy).cloned();
        let (reply, part) = oneshot::channel();
        task.ok_or_else(closed)?
            .send((cursor, reply))
            .await
            .map_err(|_| closed())?;
        part.await.map_err(|_| closed())
    }

    /// Returns `None` if the copy is closed before its last part.
    async fn serve_copy(
        &self,
        partition: PartitionId,
        slot: OwnedSemaphorePermit,
        mut reads: mpsc::Receiver<Read>,
    ) -> Option<()> {
        self.checkpoint(partition).await.ok()?;
        let view = self.open_view(partition, slot)?;
        loop {
            let (cursor, reply) = tokio::select! {
                biased;
                read = reads.recv() => read?,
                () = self.0.clock.sleep(limits::BACKUP_IDLE_MAX) => return None,
            };
            let (sender, part) = oneshot::channel();
            view.send((cursor, sender)).await.ok()?;
            let part = part.await.ok()?;
            let is_last = part.next.is_none();
            if reply.send(part).is_ok() && is_last {
                return Some(());
            }
        }
    }

    /// Starts a thread that owns a view of the rows, until the sender is dropped. Even the drop of a view may block.
    fn open_view(&self, partition: PartitionId, slot: OwnedSemaphorePermit) -> Option<mpsc::Sender<Read>> {
        let (state, failure) = (self.0.backups.state.upgrade()?, self.0.failure.clone());
        let (own, bytes_max) = (self.id(), self.0.config.keeping.snapshot_bytes_max);
        let (view, mut reads) = mpsc::channel::<Read>(1);
        let serve = async move {
            let snapshot = state.snapshot(partition)?;
            // If the replica has just moved away, its rows are deleted.
            let has_rows = snapshot.mark().membership.standing(own).is_some();
            while has_rows && let Some((cursor, reply)) = reads.recv().await {
                drop(reply.send(read(&*snapshot, cursor, bytes_max)?));
            }
            Ok::<_, StorageError>(())
        };
        let run = async move {
            serve.await.unwrap_or_else(|error| failure.set(error.into()));
            drop(slot);
        };
        self.0.backups.spawn.spawn_blocking("kapu-backup", Box::pin(run));
        Some(view)
    }
}

fn read(snapshot: &dyn StateSnapshot, cursor: BackupCursor, bytes_max: usize) -> Result<BackupPart, StorageError> {
    let rows = snapshot.rows(Some(&cursor.after[..]).filter(|after| !after.is_empty()), bytes_max)?;
    Ok(BackupPart {
        log_time: snapshot.mark().log_time,
        next: rows.last().map(|(key, _)| BackupCursor {
            after: key.clone(),
            ..cursor
        }),
        rows,
    })
}
