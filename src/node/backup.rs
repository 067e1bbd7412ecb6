//! The open copies of partitions, which backups read.
//!
//! A copy is a snapshot of the saved rows, so the partition goes on meanwhile. It keeps disk space in use, and is
//! closed when its reader has the last part or has gone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::{mpsc, oneshot, watch};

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
            copies: Mutex::default(),
        }
    }

    /// Adds a copy. Its number contains the number of `starts`, so that no reader continues in a copy of a later start.
    fn add(&self, starts: u64) -> Result<(u64, mpsc::Receiver<Read>), AdminError> {
        let (mut copies, limit) = (self.lock(), limits::BACKUP_COPIES_MAX);
        copies.open.retain(|_, task| !task.is_closed());
        if copies.open.len() >= limit {
            return Err(AdminError::NotNow(format!(
                "{limit} other backups read from this node; try again later"
            )));
        }
        copies.opened += 1;
        let (copy, (task, reads)) = (starts << 40 | copies.opened, mpsc::channel(1));
        copies.open.insert(copy, task);
        Ok((copy, reads))
    }

    /// Runs `work`, which may wait for the disk.
    async fn on_thread<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.spawn
            .spawn_blocking("kapu-backup", Box::pin(async move { drop(sender.send(work())) }));
        result.await.ok()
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
        let (copy, reads) = backups.add(self.starts())?;
        let (node, mut stopped) = (self.clone(), backups.stopped.clone());
        let serve = async move {
            tokio::select! {
                biased;
                _ = stopped.changed() => {}
                () = node.0.clock.sleep(limits::BACKUP_AGE_MAX) => {}
                _ = node.serve_copy(partition, reads) => {}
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
    async fn serve_copy(&self, partition: PartitionId, mut reads: mpsc::Receiver<Read>) -> Option<()> {
        let (backups, bytes_max) = (&self.0.backups, self.0.config.keeping.snapshot_bytes_max);
        let fail = |error: StorageError| self.0.failure.set(error.into());
        self.checkpoint(partition).await.ok()?;
        let state = backups.state.upgrade()?;
        let opened = backups.on_thread(move || state.snapshot(partition)).await?;
        let mut snapshot = opened.map_err(fail).ok()?;
        // If the replica has just moved away, its rows are deleted.
        snapshot.mark().membership.standing(self.id())?;
        loop {
            let (cursor, reply) = tokio::select! {
                biased;
                read = reads.recv() => read?,
                () = self.0.clock.sleep(limits::BACKUP_IDLE_MAX) => return None,
            };
            let part;
            (part, snapshot) = backups
                .on_thread(move || (read(&*snapshot, cursor, bytes_max), snapshot))
                .await?;
            let part = part.map_err(fail).ok()?;
            let is_last = part.next.is_none();
            if reply.send(part).is_ok() && is_last {
                return Some(());
            }
        }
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
