//! The logs of all partitions. [`Logs`] reads the files itself, and sends writes to the tasks that write.

mod collect;
mod committer;
mod facts;
pub mod index;
pub mod record;

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use self::collect::Collector;
pub use self::collect::{CollectBounds, Saved};
pub use self::committer::LastCommit;
use self::committer::{Committer, Job};
use self::facts::FactWriter;
use super::redb::log_file::{LogFile, slot};
use super::redb::scan::Scanned;
use crate::config::LogEngine;
use crate::env::Env;
use crate::raft::{Entry, Position};
use crate::storage::{Completion, Fact, FailureHandler, LogStore, LogWrite, Recovered, Remember, StorageError};
use crate::types::{Index, PartitionId};

/// The logs of all partitions of a node.
///
/// Fields are dropped in order: the tasks, which end with their queues, hold the last references to the file and close
/// it.
pub struct Logs {
    engine: LogEngine,
    file: Arc<LogFile>,
    queue: mpsc::UnboundedSender<Job>,
    facts: mpsc::UnboundedSender<(Fact, Completion)>,
    last_commit: Arc<LastCommit>,
}

impl Logs {
    /// Starts the tasks that write. The returned receiver completes when the file is closed.
    pub fn start(
        env: &Env,
        engine: LogEngine,
        (file, scanned): (LogFile, Scanned),
        bounds: CollectBounds,
        on_failure: FailureHandler,
    ) -> (Self, oneshot::Receiver<()>) {
        let collector = Collector::new(bounds, scanned);
        let file = Arc::new(file);
        let (queue, jobs) = mpsc::unbounded_channel();
        let (facts, new_facts) = mpsc::unbounded_channel();
        let (closing, closed) = oneshot::channel();
        let closing = Arc::new(closing);
        let fact_writer = FactWriter {
            file: Arc::clone(&file),
            disk: Arc::clone(&env.disk),
            queue: new_facts,
            on_failure: Arc::clone(&on_failure),
            _closed: Arc::clone(&closing),
        };
        env.spawn.spawn_blocking("kapu-facts", Box::pin(fact_writer.run()));
        let committer = Committer::new(
            Arc::clone(&file),
            Arc::clone(&env.disk),
            jobs,
            on_failure,
            collector,
            closing,
        );
        let last_commit = committer.last_commit();
        env.spawn.spawn_blocking("kapu-committer", Box::pin(committer.run()));
        (
            Self {
                engine,
                file,
                queue,
                facts,
                last_commit,
            },
            closed,
        )
    }

    /// The number of the last durable commit.
    #[must_use]
    pub fn last_commit(&self) -> Arc<LastCommit> {
        Arc::clone(&self.last_commit)
    }

    /// Returns the function that makes facts durable. It works as long as the store is in use.
    #[must_use]
    pub fn remember(&self) -> Remember {
        let facts = self.facts.downgrade();
        Arc::new(move |fact, done| {
            if let Some(facts) = facts.upgrade() {
                drop(facts.send((fact, done)));
            }
        })
    }

    /// Sends a job to the committer. If that task was stopped from outside, as in a simulated crash, the job is never
    /// completed.
    fn submit(&self, job: Job) {
        drop(self.queue.send(job));
    }
}

impl LogStore for Logs {
    fn engine(&self) -> &'static str {
        self.engine.name()
    }

    fn recover(&self, partition: PartitionId) -> Result<Recovered, StorageError> {
        let indexes = self.file.indexes();
        let index = indexes.get(slot(partition));
        let count = indexes.len();
        index.map(index::LogIndex::recovered).ok_or_else(|| {
            self.file
                .database()
                .mismatch(format!("has {count} partitions, so there is no partition {partition}"))
        })
    }

    fn write(&self, writes: Vec<LogWrite>, done: Completion) {
        self.submit(Job::Write(writes, done));
    }

    fn read(
        &self,
        partition: PartitionId,
        first: Index,
        last: Index,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        self.file.read(partition, first, last, bytes_max)
    }

    fn compact(&self, partition: PartitionId, through: Position) {
        self.submit(Job::Compact(partition, through));
    }
}
