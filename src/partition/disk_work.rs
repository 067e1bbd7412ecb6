//! Times the work on the disk, and notices if it hangs. Raft itself sees only the writes to the log.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::clock::Clock;
use crate::limits;
use crate::raft::Position;
use crate::storage::{
    Completion, InstallWrite, Loaded, Remember, StageWrite, StateSnapshot, StateStore, StateWrite, StorageError,
    VisitRow,
};
use crate::types::PartitionId;

/// How long some completed writes to the log have taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteTimes {
    count: u32,
    total: Duration,
}

impl WriteTimes {
    /// The time of one write.
    #[must_use]
    pub const fn one(took: Duration) -> Self {
        Self { count: 1, total: took }
    }

    /// Adds further writes.
    pub fn add(&mut self, other: Self) {
        self.count += other.count;
        self.total += other.total;
    }

    /// `None` without writes.
    #[must_use]
    pub const fn mean(self) -> Option<Duration> {
        self.total.checked_div(self.count)
    }
}

/// The reads or the writes that are in progress.
pub struct DiskWork {
    clock: Arc<dyn Clock>,
    limit: Duration,
    in_flight: Mutex<InFlight>,
}

#[derive(Default)]
struct InFlight {
    count: usize,
    /// The time of the last completion, or of the last `begin` while idle.
    last_progress: Duration,
}

impl DiskWork {
    /// Work that hangs if it makes no progress for longer than `limit`.
    pub(super) fn new(clock: &Arc<dyn Clock>, limit: Duration) -> Arc<Self> {
        let (clock, in_flight) = (Arc::clone(clock), Mutex::default());
        Arc::new(Self {
            clock,
            limit,
            in_flight,
        })
    }

    pub(super) fn begin(&self) {
        let mut in_flight = self.lock();
        if in_flight.count == 0 {
            in_flight.last_progress = self.clock.now();
        }
        in_flight.count += 1;
    }

    pub(super) fn end(&self) {
        let mut in_flight = self.lock();
        in_flight.count -= 1;
        in_flight.last_progress = self.clock.now();
    }

    /// Begins a write that ends with the returned completion.
    fn timed(self: &Arc<Self>, done: Completion) -> Completion {
        let writes = Arc::clone(self);
        writes.begin();
        Box::new(move || {
            writes.end();
            done();
        })
    }

    /// The time since the last progress; zero if idle.
    pub(super) fn stalled_for(&self) -> Duration {
        match *self.lock() {
            InFlight { count: 0, .. } => Duration::ZERO,
            InFlight { last_progress, .. } => self.clock.now().saturating_sub(last_progress),
        }
    }

    /// Whether it has made no progress for longer than its limit.
    pub fn hangs(&self) -> bool {
        self.stalled_for() > self.limit
    }

    fn lock(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Replaces `remember` with a wrapper that times its writes. Returns the timer. Earlier clones are not timed.
#[must_use]
pub fn time_fact_writes(remember: &mut Remember, clock: &Arc<dyn Clock>) -> Arc<DiskWork> {
    let writes = DiskWork::new(clock, limits::FACT_WRITE_TIME_MAX);
    let (write, work) = (Arc::clone(remember), Arc::clone(&writes));
    *remember = Arc::new(move |fact, done| write(fact, work.timed(done)));
    writes
}

/// A store that passes all calls to `store`, and its writes in progress. No request waits for them, but if they hang,
/// the log grows.
#[must_use]
pub fn time_state_writes(store: Arc<dyn StateStore>, clock: &Arc<dyn Clock>) -> (Arc<dyn StateStore>, Arc<DiskWork>) {
    let writes = DiskWork::new(clock, limits::STATE_WRITE_TIME_MAX);
    (
        Arc::new(TimedStateStore {
            store,
            writes: Arc::clone(&writes),
        }),
        writes,
    )
}

/// Returns a function to call periodically. It logs once when the `writes` of [`time_state_writes`] start to hang, and
/// once when they complete again.
pub fn state_store_logger(writes: Arc<DiskWork>) -> impl FnMut() {
    let mut has_hung = false;
    move || {
        let hangs = writes.hangs();
        match (std::mem::replace(&mut has_hung, hangs), hangs) {
            (false, true) => tracing::warn!(
                "a write to the state store takes more than {:?}; this node still grants locks, but its Raft log grows. See \"A disk hangs\" in OPERATIONS.md",
                writes.limit
            ),
            (true, false) => tracing::info!("the writes to the state store complete again"),
            _ => {}
        }
    }
}

struct TimedStateStore {
    store: Arc<dyn StateStore>,
    writes: Arc<DiskWork>,
}

impl StateStore for TimedStateStore {
    fn load(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Loaded, StorageError> {
        self.store.load(partition, row)
    }

    fn write(&self, write: StateWrite) {
        let done = self.writes.timed(write.done);
        self.store.write(StateWrite { done, ..write });
    }

    fn snapshot(&self, partition: PartitionId) -> Result<Box<dyn StateSnapshot>, StorageError> {
        self.store.snapshot(partition)
    }

    fn stage(&self, write: StageWrite) {
        let done = self.writes.timed(write.done);
        self.store.stage(StageWrite { done, ..write });
    }

    fn staged(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Option<Position>, StorageError> {
        self.store.staged(partition, row)
    }

    fn install(&self, write: InstallWrite) {
        let done = self.writes.timed(write.done);
        self.store.install(InstallWrite { done, ..write });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::paused;

    #[tokio::test(start_paused = true)]
    async fn only_the_time_without_progress_counts() {
        let work = DiskWork::new(&paused::clock(), Duration::from_secs(1));
        let a_second_later = async || {
            work.clock.sleep(Duration::from_secs(1)).await;
            (work.stalled_for().as_secs(), work.hangs())
        };
        work.begin();
        assert_eq!(a_second_later().await, (1, false), "at the limit");
        work.begin();
        assert_eq!(a_second_later().await, (2, true), "more work is no progress");
        work.end();
        assert_eq!(a_second_later().await, (1, false), "a completion is progress");
        work.end();
        assert_eq!(a_second_later().await, (0, false), "idle");
        work.begin();
        assert_eq!(a_second_later().await, (1, false), "idle time does not count");
    }
}
