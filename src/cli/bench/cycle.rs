//! The lock and unlock benchmark: each worker locks and unlocks its own name in a loop.
//!
//! The first second is warm-up and not measured. A cycle counts if it ends within the measured time.

use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::cli::bench::report::{CycleReport, Errors, Latencies, add_errors, rate};
use crate::cli::bench::{Names, kind};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, progress, progress_end};
use crate::client::{Client, ClientError};
use crate::clock::{Clock, SystemClock, millis};
use crate::lock::{Acquire, Command, HoldId, Outcome, Request};
use crate::types::{AcquisitionId, Owner, Resource};

/// The warm-up: the client connects and learns the leaders.
const WARM_UP: Duration = Duration::from_secs(1);
const SECOND: Duration = Duration::from_secs(1);

/// The number of tallies that the workers share: enough that two workers rarely wait for the same one.
const TALLIES: usize = 64;

/// The state that the workers share with the measuring task.
#[derive(Debug, Default)]
pub(super) struct Phase {
    measuring: AtomicBool,
    stopped: AtomicBool,
    cycles: AtomicU64,
}

impl Phase {
    /// Whether the workers must end.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Counts a cycle that has just ended, if it is in the measured time.
    pub fn add_cycle(&self) -> bool {
        let is_measured = self.measuring.load(Ordering::Relaxed);
        if is_measured {
            self.cycles.fetch_add(1, Ordering::Relaxed);
        }
        is_measured
    }
}

/// The results of several workers. They share one, because its histograms take 300 KB.
#[derive(Default)]
struct Tally {
    lock: Latencies,
    unlock: Latencies,
    errors: Errors,
    last_error: Option<ClientError>,
}

/// Measures for `length` and prints the result.
pub(super) async fn run(
    clients: &[Client],
    names: &Names,
    workers: usize,
    length: Duration,
    ttl: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let phase = Arc::new(Phase::default());
    let tallies: Vec<_> = (0..TALLIES).map(|_| Arc::<Mutex<Tally>>::default()).collect();
    let mut tasks = JoinSet::new();
    for (number, client) in (0..workers as u64).zip(clients.iter().cycle()) {
        let worker = Worker {
            client: client.clone(),
            phase: phase.clone(),
            resource: names.resource(number),
            owner: client.new_owner(),
            ttl_ms: millis(ttl),
        };
        let tally = &tallies[usize::try_from(number).unwrap_or_default() % TALLIES];
        tasks.spawn(worker.run(Arc::clone(tally)));
    }
    let (cycles, took) = measure(&phase, length).await;
    let mut all = Tally::default();
    tasks.join_all().await;
    for tally in tallies {
        all.add(mem::take(&mut *lock(&tally)));
    }
    if let (0, Some(error)) = (cycles, all.last_error) {
        return Err(error.into());
    }
    output.print(&CycleReport {
        workers,
        seconds: took.as_secs_f64(),
        cycles,
        cycles_per_s: rate(cycles, took),
        lock: all.lock.summary(),
        unlock: all.unlock.summary(),
        errors: all.errors,
    })?;
    Ok(if cycles == 0 { Exit::No } else { Exit::Yes })
}

/// Runs the warm-up and the measurement, and then stops the workers. Returns the number of cycles within the measured
/// time, and that time.
pub(super) async fn measure(phase: &Phase, length: Duration) -> (u64, Duration) {
    let clock = SystemClock;
    progress("warming up");
    clock.sleep(WARM_UP).await;
    phase.measuring.store(true, Ordering::Relaxed);
    let start = clock.now();
    let mut before = 0;
    while let Some(left) = length.checked_sub(clock.now() - start).filter(|left| !left.is_zero()) {
        clock.sleep(left.min(SECOND)).await;
        let cycles = phase.cycles.load(Ordering::Relaxed);
        let seconds = (clock.now() - start).as_secs();
        progress(format_args!(
            "{seconds} of {} s: {} cycles/s",
            length.as_secs(),
            cycles - before
        ));
        before = cycles;
    }
    phase.measuring.store(false, Ordering::Relaxed);
    let took = clock.now() - start;
    phase.stopped.store(true, Ordering::Relaxed);
    progress_end();
    (phase.cycles.load(Ordering::Relaxed), took)
}

struct Worker {
    client: Client,
    phase: Arc<Phase>,
    resource: Resource,
    owner: Owner,
    ttl_ms: u64,
}

impl Worker {
    async fn run(self, tally: Arc<Mutex<Tally>>) {
        while !self.phase.is_stopped() {
            let start = SystemClock.now();
            let answer = self.client.request(self.lock()).await;
            let locked = lock(&tally).sort(answer);
            let middle = SystemClock.now();
            // Unlock also after a failure: the lock request may have taken effect.
            let answer = self.client.request(self.unlock()).await;
            let unlocked = lock(&tally).sort(answer);
            if locked && unlocked && self.phase.add_cycle() {
                let mut tally = lock(&tally);
                tally.lock.record(middle - start);
                tally.unlock.record(SystemClock.now() - middle);
            }
        }
    }

    fn lock(&self) -> Request {
        let (resource, owner) = (self.resource.clone(), self.owner.clone());
        Acquire::new(resource, owner, self.ttl_ms, AcquisitionId::default()).into()
    }

    fn unlock(&self) -> Request {
        let (resource, owner) = (self.resource.clone(), self.owner.clone());
        let hold = HoldId::Any;
        Request::Command(Command::Unlock { resource, owner, hold })
    }
}

fn lock(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tally {
    /// Returns whether the outcome is the expected one; counts it as an error if not.
    fn sort(&mut self, answer: Result<Outcome, ClientError>) -> bool {
        let kind = match answer {
            Ok(Outcome::Locked { .. } | Outcome::Unlocked) => return true,
            Ok(Outcome::Busy(_) | Outcome::Paused { .. }) => "busy",
            Ok(Outcome::LockDoesNotExist) => "lock_does_not_exist",
            Ok(_) => "other_outcome",
            Err(error) => {
                let kind = kind(&error);
                self.last_error = Some(error);
                kind
            }
        };
        *self.errors.entry(kind).or_default() += 1;
        false
    }

    fn add(&mut self, other: Self) {
        self.lock.merge(&other.lock);
        self.unlock.merge(&other.unlock);
        add_errors(&mut self.errors, &other.errors);
        self.last_error = other.last_error.or_else(|| self.last_error.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_wanted_is_counted_by_kind() {
        let mut tally = Tally::default();
        assert!(tally.sort(Ok(Outcome::Unlocked)));
        assert!(!tally.sort(Ok(Outcome::Paused { ends_in_ms: 1 })));
        assert!(!tally.sort(Ok(Outcome::LockDoesNotExist)));
        for _ in 0..2 {
            assert!(!tally.sort(Err(ClientError::Unknown { last: String::new() })));
        }
        let mut all = Tally::default();
        all.add(tally);
        assert_eq!(
            all.errors,
            Errors::from([("busy", 1), ("lock_does_not_exist", 1), ("unknown", 2)])
        );
        assert!(all.last_error.is_some());
    }

    #[tokio::test]
    async fn cycles_of_the_warm_up_are_not_measured() {
        let phase = Phase::default();
        let (cycles, took) = measure(&phase, Duration::from_millis(1)).await;
        assert_eq!(cycles, 0);
        assert!(took >= Duration::from_millis(1));
        assert!(phase.stopped.into_inner() && !phase.measuring.into_inner());
    }
}
