//! The interfaces to the outside world: clock, tasks and random numbers, and for a node also network and disk.
//!
//! All other modules use clocks, threads, files, sockets and random numbers only through them. The interfaces are trait
//! objects, so public types need no type parameters.

#[cfg(feature = "node")]
mod node;
mod refusal;

use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::clock::SystemClock;
pub use crate::clock::{BoxFuture, Clock};
#[cfg(feature = "node")]
pub use node::{Disk, DiskFile, Env, FrameHandler, FrameSink, Network, NetworkError};
pub use refusal::{Refusal, RefusalReason};

/// What to do if the system refuses a thread.
pub(crate) const THREAD_LIMIT_ADVICE: &str =
    "Raise the limit of threads (`ulimit -u`, `TasksMax` of systemd, or the PID limit of the container)";
const THREAD_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The random number generator of `seed` for `purpose`.
#[must_use]
pub fn rng(seed: u64, purpose: &str) -> StdRng {
    StdRng::seed_from_u64(xxhash_rust::xxh3::xxh3_64_with_seed(purpose.as_bytes(), seed))
}

/// Starts tasks.
pub trait Spawn: Send + Sync {
    /// Runs `future` as a task.
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>);
    /// Runs `future`, which may block: on its own thread in production, and as a task in the simulation and with
    /// `Env::memory`.
    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>);
}

/// Starts tasks on the current tokio runtime. Futures that may block run on their own thread with a small runtime.
/// If the system refuses the thread, they wait until it starts.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioSpawn;

impl Spawn for TokioSpawn {
    #[expect(clippy::disallowed_methods, reason = "only the production environment starts tasks")]
    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) {
        tokio::spawn(future);
    }

    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        match start_thread(name) {
            Ok(thread) => drop(thread.send(future)),
            Err(error) => self.spawn(name, Box::pin(run_when_a_thread_is_free(name, future, error))),
        }
    }
}

/// Starts a thread that runs the first future that it gets.
#[expect(
    clippy::disallowed_methods,
    reason = "only the production environment starts threads"
)]
fn start_thread(name: &str) -> io::Result<mpsc::Sender<BoxFuture<'static, ()>>> {
    let (sender, future) = mpsc::channel();
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || future.recv().map(block_on))?;
    Ok(sender)
}

/// To the node, this wait looks like a slow disk. ARCHITECTURE.md says why the node does not end.
async fn run_when_a_thread_is_free(name: &str, future: BoxFuture<'static, ()>, error: io::Error) {
    static WAITING: AtomicUsize = AtomicUsize::new(0);
    if WAITING.fetch_add(1, Ordering::Relaxed) == 0 {
        tracing::warn!("cannot start the thread {name}, so its work waits: {error}. {THREAD_LIMIT_ADVICE}");
    }
    let thread = loop {
        SystemClock.sleep(THREAD_RETRY_AFTER).await;
        if let Ok(thread) = start_thread(name) {
            break thread;
        }
    };
    WAITING.fetch_sub(1, Ordering::Relaxed);
    drop(thread.send(future));
}

/// Runs one future on this thread. It may await channels, but not timers or sockets.
fn block_on(future: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("a runtime without drivers needs nothing from the system")
        .block_on(future);
}
