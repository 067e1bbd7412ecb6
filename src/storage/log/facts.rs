//! The task that stores facts: what a node must remember of itself and its peers.
//!
//! It has its own syncs, in another file than the recent group commits. So a log entry waits for it only while old
//! blobs are removed. Otherwise, each grant would take much longer with a slow disk.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::env::Disk;
use crate::storage::panic_watch::PanicWatch;
use crate::storage::redb::log_file::LogFile;
use crate::storage::{Completion, Fact, FailureHandler, StorageError};

/// The task. Fields are dropped in order, so the file is closed before `_closed` notifies its receiver.
pub(super) struct FactWriter {
    pub file: Arc<LogFile>,
    pub disk: Arc<dyn Disk>,
    pub queue: mpsc::UnboundedReceiver<(Fact, Completion)>,
    pub on_failure: FailureHandler,
    pub _closed: Arc<oneshot::Sender<()>>,
}

impl FactWriter {
    /// Stores facts until all handles of the store are dropped. After an error it calls no more completions, and only
    /// waits for the handles to be dropped.
    pub(super) async fn run(mut self) {
        let _watch = PanicWatch::new(self.file.database().file(), &self.on_failure);
        while let Some(first) = self.queue.recv().await {
            let mut facts = vec![first];
            while let Ok(next) = self.queue.try_recv() {
                facts.push(next);
            }
            if let Err(error) = self.store(facts).await {
                (self.on_failure)(error);
                while self.queue.recv().await.is_some() {}
                break;
            }
        }
        if let Some(file) = Arc::into_inner(self.file) {
            file.close_or_warn();
        }
    }

    /// Stores facts with one commit, in the order in which they arrived.
    async fn store(&self, facts: Vec<(Fact, Completion)>) -> Result<(), StorageError> {
        // This commit has two syncs.
        self.disk.pace().await;
        self.disk.pace().await;
        self.file.remember(facts.iter().map(|(fact, _)| fact))?;
        self.disk.linger().await;
        facts.into_iter().for_each(|(_, done)| done());
        Ok(())
    }
}
