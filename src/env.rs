//! The interfaces to the outside world: clock, tasks and random numbers, and for a node also network and disk.
//!
//! All other modules use clocks, threads, files, sockets and random numbers only through them. The interfaces are trait
//! objects, so public types need no type parameters.

#[cfg(feature = "node")]
mod node;
mod refusal;

use std::future::Future;

use rand::SeedableRng;
use rand::rngs::StdRng;

pub use crate::clock::{BoxFuture, Clock};
#[cfg(feature = "node")]
pub use node::{Disk, DiskFile, Env, FrameHandler, FrameSink, Network, NetworkError};
pub use refusal::{Refusal, RefusalReason};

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
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioSpawn;

impl Spawn for TokioSpawn {
    #[expect(clippy::disallowed_methods, reason = "only the production environment starts tasks")]
    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) {
        tokio::spawn(future);
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "only the production environment starts threads"
    )]
    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread
            .spawn(move || block_on(future))
            .expect("the system starts a thread");
    }
}

/// Runs one future on this thread. It may await channels, but not timers or sockets.
fn block_on(future: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("a runtime without drivers needs nothing from the system")
        .block_on(future);
}
