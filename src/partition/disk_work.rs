//! Notices work on the disk that hangs. Raft itself sees only the writes to the log.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::clock::Clock;
use crate::limits;
use crate::raft::Position;
use crate::storage::{
    Completion, InstallWrite, Loaded, StageWrite, StateSnapshot, StateStore, StateWrite, StorageError, VisitRow,
};
use crate::types::PartitionId;

/// Reads or writes that have begun, and have not ended.
pub(super) struct DiskWork {
    clock: Arc<dyn Clock>,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    count: usize,
    /// When the last one has ended, or when the first one has begun after a time without work.
    since: Duration,
}

impl DiskWork {
    pub fn new(clock: &Arc<dyn Clock>) -> Arc<Self> {
        let (clock, open) = (Arc::clone(clock), Mutex::default());
        Arc::new(Self { clock, open })
    }

    pub fn begin(&self) {
        let mut open = self.lock();
        if open.count == 0 {
            open.since = self.clock.now();
        }
        open.count += 1;
    }

    pub fn end(&self) {
        let mut open = self.lock();
        (open.count, open.since) = (open.count - 1, self.clock.now());
    }

    /// For how long there has been work, and none of it has ended.
    pub fn stalled_for(&self) -> Duration {
        match *self.lock() {
            Open { count: 0, .. } => Duration::ZERO,
            Open { since, .. } => self.clock.now().saturating_sub(since),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Passes all calls to a state store, and notices if its writes hang. No request waits for them, but the log grows.
pub struct WatchedState {
    store: Arc<dyn StateStore>,
    writes: Arc<DiskWork>,
}

impl WatchedState {
    /// Wraps `store`.
    #[must_use]
    pub fn new(store: Arc<dyn StateStore>, clock: &Arc<dyn Clock>) -> Self {
        let writes = DiskWork::new(clock);
        Self { store, writes }
    }

    pub(super) fn hangs(&self) -> bool {
        self.writes.stalled_for() > limits::STATE_WRITE_TIME_MAX
    }

    fn watch(&self, done: Completion) -> Completion {
        let writes = Arc::clone(&self.writes);
        writes.begin();
        Box::new(move || {
            writes.end();
            done();
        })
    }
}

impl StateStore for WatchedState {
    fn load(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Loaded, StorageError> {
        self.store.load(partition, row)
    }

    fn write(&self, write: StateWrite) {
        let done = self.watch(write.done);
        self.store.write(StateWrite { done, ..write });
    }

    fn snapshot(&self, partition: PartitionId) -> Result<Box<dyn StateSnapshot>, StorageError> {
        self.store.snapshot(partition)
    }

    fn stage(&self, write: StageWrite) {
        let done = self.watch(write.done);
        self.store.stage(StageWrite { done, ..write });
    }

    fn staged(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Option<Position>, StorageError> {
        self.store.staged(partition, row)
    }

    fn install(&self, write: InstallWrite) {
        let done = self.watch(write.done);
        self.store.install(InstallWrite { done, ..write });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::paused;

    #[tokio::test(start_paused = true)]
    async fn only_the_time_without_progress_counts() {
        let work = DiskWork::new(&paused::clock());
        let (begin, end) = (DiskWork::begin as fn(&DiskWork), DiskWork::end as fn(&DiskWork));
        for (step, seconds) in [(begin, 1), (begin, 2), (end, 1), (end, 0), (begin, 1)] {
            step(&work);
            work.clock.sleep(Duration::from_secs(1)).await;
            assert_eq!(work.stalled_for().as_secs(), seconds);
        }
    }
}
