//! The committer: the only writer of the logs, which combines the writes of all partitions into one sync.
//!
//! It encodes all waiting writes as one blob, makes it durable with one commit, and then calls the completions in the
//! order of the writes. New writes collect during the sync and form the next batch, so this group commit needs no
//! timer. The queue has no limit of its own, because each partition stops proposing at
//! [`limits::UNCOMMITTED_BYTES_MAX`].
//!
//! It never retries: after the first error it stops permanently.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{mpsc, oneshot};

use super::collect::Collector;
use super::index::LogIndex;
use super::record::{Encoder, Span};
use crate::env::Disk;
use crate::limits;
use crate::raft::{Persist, Position};
use crate::storage::panic_watch::PanicWatch;
use crate::storage::redb::log_file::{LogFile, slot};
use crate::storage::{Completion, FailureHandler, LogWrite, StorageError};
use crate::types::{Index, PartitionId};

/// A request of the log store to its committer.
pub(super) enum Job {
    /// Make these writes durable.
    Write(Vec<LogWrite>, Completion),
    /// Remove the entries up to this position.
    Compact(PartitionId, Position),
}

/// The number of the last durable commit. It grows by one with each commit, and continues after a restart. Zero if the
/// store does not count commits.
#[derive(Debug, Default)]
pub struct LastCommit(AtomicU64);

impl LastCommit {
    /// The number.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// The first and the last position of a log.
#[derive(Clone, Copy)]
struct Ends {
    base: Position,
    last: Index,
}

impl Ends {
    fn of(index: &LogIndex) -> Self {
        Self {
            base: index.base(),
            last: index.last().index,
        }
    }

    /// The positions after `persist`, or the reason why it cannot follow.
    fn after(self, persist: &Persist) -> Result<Self, String> {
        let Self { base, last } = persist.reset.map_or(Ok(self), |position| self.reset(position))?;
        let (Some(first_new), Some(last_new)) = (persist.entries.first(), persist.entries.last()) else {
            return Ok(Self { base, last });
        };
        let first = first_new.index;
        if first <= base.index || first > last.next() {
            return Err(format!(
                "entries from {first} do not follow the log, which goes from {} to {last}",
                base.index
            ));
        }
        let last = last_new.index;
        Ok(Self { base, last })
    }

    /// The positions after a reset to a later start, or to the same one to remove all entries.
    fn reset(self, base: Position) -> Result<Self, String> {
        if base.index <= self.base.index && base != self.base {
            let was = self.base.index;
            return Err(format!(
                "a log that starts at {was} cannot be replaced by one that starts at {}",
                base.index
            ));
        }
        let last = base.index;
        Ok(Self { base, last })
    }
}

/// The task. Fields are dropped in order, so the file is closed before `_closed` notifies its receiver.
pub(super) struct Committer {
    file: Arc<LogFile>,
    disk: Arc<dyn Disk>,
    queue: mpsc::UnboundedReceiver<Job>,
    on_failure: FailureHandler,
    last_commit: Arc<LastCommit>,
    collector: Collector,
    /// The positions of each partition's log, including the writes in the batch.
    ends: Vec<Ends>,
    encoder: Encoder,
    /// The writes of the next blob, each with the position of its entries.
    batch: Vec<(LogWrite, Span)>,
    /// The completions of the jobs whose last write is in the batch.
    completions: Vec<Completion>,
    /// A job from the queue that belongs to the next batch.
    held: Option<Job>,
    _closed: Arc<oneshot::Sender<()>>,
}

impl Committer {
    pub(super) fn new(
        file: Arc<LogFile>,
        disk: Arc<dyn Disk>,
        queue: mpsc::UnboundedReceiver<Job>,
        on_failure: FailureHandler,
        collector: Collector,
        closed: Arc<oneshot::Sender<()>>,
    ) -> Self {
        let ends = file.indexes().iter().map(Ends::of).collect();
        Self {
            file,
            disk,
            queue,
            on_failure,
            last_commit: Arc::new(LastCommit(AtomicU64::new(collector.next_blob() - 1))),
            collector,
            ends,
            encoder: Encoder::new(),
            batch: Vec::new(),
            completions: Vec::new(),
            held: None,
            _closed: closed,
        }
    }

    pub(super) fn last_commit(&self) -> Arc<LastCommit> {
        Arc::clone(&self.last_commit)
    }

    /// Commits writes until all handles of the store are dropped and the queue is empty, then closes the file. After an
    /// error it calls no more completions, and only waits for the handles to be dropped.
    pub(super) async fn run(mut self) {
        let _watch = PanicWatch::new(self.file.database().file(), &self.on_failure);
        if let Err(error) = self.commit_all().await {
            (self.on_failure)(error);
            self.batch.clear();
            self.completions.clear();
            while self.queue.recv().await.is_some() {}
        } else if let Err(error) = self.file.record_stop() {
            tracing::warn!(%error, "cannot record the clean stop; no data is lost");
        }
        if let Some(file) = Arc::into_inner(self.file) {
            file.close_or_warn();
        }
    }

    async fn commit_all(&mut self) -> Result<(), StorageError> {
        while let Some(job) = self.next_job().await {
            self.turn(job).await?;
        }
        Ok(())
    }

    async fn next_job(&mut self) -> Option<Job> {
        match self.held.take() {
            Some(job) => Some(job),
            None => self.queue.recv().await,
        }
    }

    /// Collects the jobs that wait behind `job` and commits them. Removes old blobs if necessary.
    async fn turn(&mut self, job: Job) -> Result<(), StorageError> {
        self.take(job)?;
        while self.held.is_none() && self.encoder.len() < limits::GROUP_COMMIT_BYTES_MAX {
            let Ok(job) = self.queue.try_recv() else { break };
            self.take(job)?;
        }
        if !self.batch.is_empty() {
            self.commit().await?;
        }
        self.completions.drain(..).for_each(|done| done());
        if self.collector.is_due() {
            self.disk.pace().await;
            self.collector.step(&self.file)?;
        }
        Ok(())
    }

    fn take(&mut self, job: Job) -> Result<(), StorageError> {
        match job {
            Job::Write(writes, done) => self.take_writes(writes, done),
            // The positions depend on writes that are not published yet, so commit those first.
            Job::Compact(partition, _) if self.batch.iter().any(|(write, _)| write.partition == partition) => {
                self.held = Some(job);
                Ok(())
            }
            Job::Compact(partition, through) => self.compact(partition, through),
        }
    }

    /// Adds writes to the batch until it is full.
    fn take_writes(&mut self, writes: Vec<LogWrite>, done: Completion) -> Result<(), StorageError> {
        let mut writes = writes.into_iter();
        while self.encoder.len() < limits::GROUP_COMMIT_BYTES_MAX
            && let Some(write) = writes.next()
        {
            self.take_write(write)?;
        }
        if writes.len() == 0 {
            self.completions.push(done);
        } else {
            self.held = Some(Job::Write(writes.collect(), done));
        }
        Ok(())
    }

    fn take_write(&mut self, write: LogWrite) -> Result<(), StorageError> {
        let LogWrite { partition, persist } = &write;
        let refused = |reason: &str| refused(&self.file, *partition, reason);
        let ends = self.ends.get_mut(slot(*partition));
        let ends = ends.ok_or_else(|| refused("it does not exist"))?;
        *ends = ends.after(persist).map_err(|reason| refused(&reason))?;
        if let Some(hard_state) = persist.hard_state {
            self.encoder.hard_state(*partition, hard_state);
        }
        if let Some(position) = persist.reset {
            self.encoder.reset(*partition, position);
        }
        let span = self.encoder.entries(*partition, &persist.entries);
        self.batch.push((write, span));
        Ok(())
    }

    /// Raises the base in memory. It becomes durable when old blobs are removed; until then, an older base is valid
    /// too.
    fn compact(&mut self, partition: PartitionId, through: Position) -> Result<(), StorageError> {
        let mut indexes = self.file.indexes_mut();
        let (Some(index), Some(ends)) = (indexes.get_mut(slot(partition)), self.ends.get_mut(slot(partition))) else {
            return Err(refused(&self.file, partition, "it does not exist"));
        };
        if !index.compact(through) {
            let (Position { term, index: at }, last) = (through, index.last().index);
            let reason = format!(
                "it cannot be compacted up to entry {at} of term {term}, because its log up to {last} does not contain that entry"
            );
            return Err(refused(&self.file, partition, &reason));
        }
        *ends = Ends::of(index);
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), StorageError> {
        self.disk.pace().await;
        let (seq, last) = (self.collector.next_blob(), self.last_commit.get());
        assert!(seq > last, "commit {seq} would repeat the number of commit {last}");
        while !self.file.blobs().has_room(self.encoder.len()) {
            self.collector.step(&self.file)?;
        }
        self.file.append(seq, self.encoder.seal(seq))?;
        self.disk.linger().await;
        self.collector.push(self.encoder.len());
        self.encoder.clear();
        self.file.publish(seq, &self.batch);
        self.last_commit.0.store(seq, Ordering::Release);
        self.batch.clear();
        Ok(())
    }
}

/// The error for an invalid write, which is a bug of the caller.
fn refused(file: &LogFile, partition: PartitionId, reason: &str) -> StorageError {
    StorageError::Io {
        file: file.database().file().to_owned(),
        reason: format!("a write to partition {partition} is refused: {reason}"),
    }
}
