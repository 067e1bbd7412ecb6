//! The interface for time, and the system clock.
//!
//! Outside of this module, time is read only through `env::Env`. No lease, timeout or order may depend on the
//! wall clock. A recovery and a restore use it to skip tokens.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// A boxed future that owns its data.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The longest sleep of code that watches a lease: timers stop while the machine is suspended, but leases do not.
pub const SUSPEND_CHECK: Duration = Duration::from_millis(500);

/// The duration in whole milliseconds.
#[must_use]
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A source of time.
///
/// - `now` never decreases, and may stop while the machine is suspended.
/// - `now` and `now_with_suspend` run at the rate of the machine's oscillator, with an error below 0.1 %. No time
///   service changes their rate.
/// - `now_with_suspend` never decreases, and includes the time in which the machine is suspended.
/// - `wall` may be wrong by any amount, and may jump in any direction at any time.
pub trait Clock: Send + Sync {
    /// Time since an arbitrary start, for timers.
    fn now(&self) -> Duration;
    /// Time since an arbitrary start, including suspended time, for leases. After a suspension, a client must detect
    /// that its lease has ended, and a leader must not report that more of it is left than the next leader would grant.
    fn now_with_suspend(&self) -> Duration;
    /// The time of day according to this machine, since the Unix epoch. It is for [`crate::hlc`], and for the tokens
    /// that a recovery skips. No lease, timeout or order may depend on it.
    fn wall(&self) -> Duration;
    /// Completes after `duration` of [`Clock::now`].
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

/// The clock of the operating system, with tokio's timers.
///
/// chronyd and ntpd slew `CLOCK_MONOTONIC` and `CLOCK_BOOTTIME` by up to 8.3 %, which is more than the allowance of
/// leases. So on Linux, time is read from `CLOCK_MONOTONIC_RAW`, which is never slewed. Tokio's timers use
/// `CLOCK_MONOTONIC`, so `sleep` checks the raw clock after each timer.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

/// A timer on a clock that is slewed by 8.3 % may be late by a twelfth of its duration. Sleeps above this length use a
/// separate timer for the last tenth.
const TIMER_MAX: Duration = Duration::from_millis(100);

/// The duration of the next timer, if `left` remains of a sleep. A long timer is shortened by a tenth, so that it is
/// not late even if its clock is slewed. Another timer then covers the rest.
#[must_use]
pub fn next_timer(left: Duration) -> Duration {
    if left > TIMER_MAX { left - left / 10 } else { left }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        #[cfg(target_os = "linux")]
        return read_clock(rustix::time::ClockId::MonotonicRaw);
        #[cfg(not(target_os = "linux"))]
        return read_clock(rustix::time::ClockId::Monotonic);
    }

    fn now_with_suspend(&self) -> Duration {
        #[cfg(target_os = "linux")]
        return self.now() + suspended();
        #[cfg(not(target_os = "linux"))]
        return self.now();
    }

    fn wall(&self) -> Duration {
        read_clock(rustix::time::ClockId::Realtime)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "only the production clock uses timers directly"
    )]
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let until = self.now().saturating_add(duration);
        Box::pin(async move {
            loop {
                let left = until.saturating_sub(Self.now());
                if left.is_zero() {
                    return;
                }
                tokio::time::sleep(next_timer(left)).await;
            }
        })
    }
}

/// The total time in which this machine was suspended since its start. `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC` are
/// slewed in the same way, so their difference is correct.
///
/// If the thread is interrupted between the two readings, the difference is too small. So the greatest difference so
/// far is used.
#[cfg(target_os = "linux")]
fn suspended() -> Duration {
    use std::sync::atomic::{AtomicU64, Ordering};
    static GREATEST_NS: AtomicU64 = AtomicU64::new(0);
    let with_suspend = read_clock(rustix::time::ClockId::Boottime);
    let difference = with_suspend.saturating_sub(read_clock(rustix::time::ClockId::Monotonic));
    let nanoseconds = u64::try_from(difference.as_nanos()).unwrap_or(u64::MAX);
    let before = GREATEST_NS.fetch_max(nanoseconds, Ordering::Relaxed);
    Duration::from_nanos(before.max(nanoseconds))
}

/// Reads a clock. A time before the epoch is returned as zero.
fn read_clock(id: rustix::time::ClockId) -> Duration {
    let time = rustix::time::clock_gettime(id);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    let nanoseconds = u32::try_from(time.tv_nsec).unwrap_or_default();
    Duration::new(seconds, nanoseconds)
}

/// The time of tokio, for tests. With `start_paused`, it jumps to the next timer whenever all tasks wait.
#[expect(clippy::disallowed_methods, reason = "this is a clock")]
pub mod paused {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::time::Instant;

    use crate::clock::{BoxFuture, Clock};

    struct PausedClock(Instant);

    /// A clock that starts at zero.
    #[must_use]
    pub fn clock() -> Arc<dyn Clock> {
        Arc::new(PausedClock(Instant::now()))
    }

    impl Clock for PausedClock {
        fn now(&self) -> Duration {
            self.0.elapsed()
        }

        fn now_with_suspend(&self) -> Duration {
            self.now()
        }

        fn wall(&self) -> Duration {
            self.now()
        }

        fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
            Box::pin(tokio::time::sleep(duration))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_sleep_ends_in_time_though_its_timers_are_slow() {
        for seconds in [1, 30, 86_400] {
            let (mut left, mut timers) = (Duration::from_secs(seconds), 0);
            while left > TIMER_MAX {
                // A clock that is slewed by 8.3 % needs 1.09 s for a second.
                left = left.saturating_sub(next_timer(left) * 109 / 100);
                assert!(!left.is_zero(), "a timer of a sleep of {seconds} s ended too late");
                timers += 1;
            }
            assert!(timers <= 6, "a sleep of {seconds} s needs {timers} timers");
        }
    }

    #[test]
    fn the_time_with_suspension_never_goes_back() {
        let mut last = SystemClock.now_with_suspend();
        for _ in 0..100_000 {
            let now = SystemClock.now_with_suspend();
            assert!(now >= last, "from {last:?} to {now:?}");
            last = now;
        }
    }
}
