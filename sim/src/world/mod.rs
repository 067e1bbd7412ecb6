//! The simulated world: the implementations of `kapu::env` for a run.
//!
//! Each file implements one interface of `kapu::env`, with the faults that the real one has. The nemesis decides which
//! faults happen and when.

pub mod clock;
pub mod disk;
pub mod links;
pub mod network;
pub mod spawn;

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use madsim::time::TimeHandle;
use tokio::sync::oneshot;

/// True time since the start of the run. Nodes and clients cannot read it. None once the run is over.
#[must_use]
pub fn true_time() -> Option<Duration> {
    TimeHandle::try_current().map(|time| time.elapsed())
}

/// True time in nanoseconds; the maximum once the run is over.
#[must_use]
pub fn true_ns() -> u64 {
    true_time().map_or(u64::MAX, |time| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
}

/// Waits for true time, exact to the nanosecond.
///
/// madsim's own sleep takes at least a millisecond. It also sets another timer at each poll, and these timers wake the
/// task even after the sleep was dropped. Such wake-ups cost time, and they would hide one that kapu has lost.
pub async fn true_sleep(duration: Duration) {
    let (sender, receiver) = oneshot::channel();
    after(duration, move || {
        // The send fails if the sleep was dropped.
        let _ = sender.send(());
    });
    let _ = receiver.await;
}

/// Calls `action` after this true time, outside of any task. `action` must not start a timer, because madsim holds the
/// mutex of its timers during the call.
fn after(duration: Duration, action: impl FnOnce() + Send + Sync + 'static) {
    let time = TimeHandle::current();
    let mut sleep = pin!(time.sleep(duration));
    sleep.as_mut().reset(time.now_instant() + duration);
    let waker = Waker::from(Arc::new(Action(action)));
    if sleep.poll(&mut Context::from_waker(&waker)).is_ready() {
        waker.wake();
    }
}

/// A waker that calls a function. Its timer has the only reference to it.
struct Action<F>(F);

impl<F: FnOnce()> Wake for Action<F> {
    fn wake(self: Arc<Self>) {
        let Self(action) = Arc::into_inner(self).expect("only one timer has this waker");
        action();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    /// A task that kapu forgets to wake must stay asleep, so that a run finds the fault.
    #[test]
    fn a_dropped_sleep_wakes_no_task() {
        madsim::runtime::Runtime::new().block_on(async {
            let mut short = Box::pin(true_sleep(Duration::from_micros(10)));
            assert!(futures_util::future::poll_immediate(&mut short).await.is_none());
            drop(short);
            let (mut long, mut polls) = (pin!(true_sleep(Duration::from_micros(20))), 0);
            poll_fn(|context| {
                polls += 1;
                long.as_mut().poll(context)
            })
            .await;
            assert_eq!((polls, true_ns() / 1_000), (2, 20));
        });
    }
}
