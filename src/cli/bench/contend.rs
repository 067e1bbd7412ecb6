//! The benchmark of busy locks: all workers want the same few locks, wait in their lines, and release them at once.
//!
//! A hand-over is the time from the release by one worker to the grant to the next one, as the two see it.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::cli::bench::cycle::{Phase, measure};
use crate::cli::bench::report::{ContendReport, Errors, Latencies, rate};
use crate::cli::bench::{Names, kind};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Output;
use crate::client::{Client, ClientError};
use crate::clock::{Clock, SystemClock};

/// How long a worker waits for its lock.
const WAIT: Duration = Duration::from_secs(3600);

/// The state that all workers share.
struct Shared {
    client: Client,
    names: Names,
    ttl: Duration,
    phase: Arc<Phase>,
    /// When the last release of each lock began, in microseconds. Zero before the first one.
    released_us: Vec<AtomicU64>,
    tally: Mutex<Tally>,
}

#[derive(Default)]
struct Tally {
    wait: Latencies,
    hand_over: Latencies,
    errors: Errors,
    last_error: Option<ClientError>,
}

/// Measures for `length` and prints the result.
pub(super) async fn run(
    client: Client,
    names: Names,
    (workers, locks): (usize, usize),
    length: Duration,
    ttl: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let phase = Arc::<Phase>::default();
    let shared = Arc::new(Shared {
        client,
        names,
        ttl,
        phase: Arc::clone(&phase),
        released_us: (0..locks).map(|_| AtomicU64::default()).collect(),
        tally: Mutex::default(),
    });
    let mut tasks = JoinSet::new();
    for number in 0..workers {
        tasks.spawn(Arc::clone(&shared).work(number % locks));
    }
    let (cycles, took) = measure(&phase, length).await;
    let served = tasks.join_all().await;
    let tally = std::mem::take(&mut *shared.tally.lock().unwrap_or_else(PoisonError::into_inner));
    if let (0, Some(error)) = (cycles, tally.last_error) {
        return Err(error.into());
    }
    output.print(&ContendReport {
        workers,
        locks,
        seconds: took.as_secs_f64(),
        cycles,
        cycles_per_s: rate(cycles, took),
        hand_over: tally.hand_over.summary(),
        wait: tally.wait.summary(),
        least_served: served.iter().copied().min().unwrap_or_default(),
        most_served: served.iter().copied().max().unwrap_or_default(),
        errors: tally.errors,
    })?;
    Ok(if cycles == 0 { Exit::No } else { Exit::Yes })
}

impl Shared {
    /// Takes and releases a lock until the measurement is over. Returns the number of measured cycles.
    async fn work(self: Arc<Self>, lock: usize) -> u64 {
        let resource = self.names.resource(lock as u64);
        let mut cycles = 0;
        while !self.phase.is_stopped() {
            let start = SystemClock.now();
            let lock_builder = self.client.lock(resource.as_str()).ttl(self.ttl).wait(WAIT);
            let result = lock_builder.without_renewal().acquire_or_none().await;
            let granted = SystemClock.now();
            let released = self.released_us[lock].load(Relaxed);
            let result = match result {
                Ok(Some(guard)) => {
                    self.released_us[lock].store(micros(SystemClock.now()), Relaxed);
                    guard.release().await.map(|_| ())
                }
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
            match result {
                Ok(()) if self.phase.add_cycle() => {
                    cycles += 1;
                    tally.wait.record(granted - start);
                    if released > 0 {
                        let hand_over = micros(granted).saturating_sub(released);
                        tally.hand_over.record(Duration::from_micros(hand_over));
                    }
                }
                Ok(()) => {}
                Err(error) => {
                    *tally.errors.entry(kind(&error)).or_default() += 1;
                    tally.last_error = Some(error);
                }
            }
        }
        cycles
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
