//! The ticker: one task for the work at each tick of a node, above all the ticks of its event loops.
//!
//! All partitions tick at the same time, so that their heartbeats to a peer share a frame. Their election timeouts are
//! random, so that elections do not start at the same time. Missed ticks are not repeated: after a suspension, a node
//! must not conclude that its leaders are dead.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::clock::{BoxFuture, Clock};

/// Calls `on_tick` every `tick`, until `stop` is dropped.
pub fn run(
    clock: Arc<dyn Clock>,
    mut on_tick: impl FnMut() + Send + 'static,
    tick: Duration,
    mut stop: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut next = clock.now() + tick;
        loop {
            let sleep = clock.sleep(next.saturating_sub(clock.now()));
            tokio::select! {
                biased;
                _ = stop.changed() => return,
                () = sleep => {}
            }
            on_tick();
            next = (next + tick).max(clock.now());
        }
    })
}
