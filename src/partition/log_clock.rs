//! Log time, which measures leases, and hybrid time.
//!
//! The leader stamps entries with log time. Each replica measures on its own monotonic clock how much time has passed
//! since it got the last stamp, and continues from there when it becomes leader ([`Passed`]). So a jump of a wall
//! clock does not end a lease, and a change of leader does not extend one. Only the drift between the monotonic clocks
//! of two nodes has an effect.
//!
//! After a restart, a replica knows only the stamps in its log. So while leases are held and no commands are proposed,
//! the leader writes a stamp at intervals ([`stamp_due`]).
//!
//! Hybrid time is for display and audit. It comes from the node's hybrid clock, but it strictly grows along a log, even
//! if the wall clock of a new leader is far behind that of the previous one.

use std::time::Duration;

use crate::hlc::Hlc;
use crate::limits;
use crate::types::LogTime;

/// The current time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock by which log time advances. It includes the time in which the machine was suspended.
    pub monotonic: Duration,
    /// The node's hybrid clock.
    pub hybrid: Hlc,
}

/// The time that has passed since the last applied stamp.
///
/// A stamp arrives after it was created. So the stamp plus the time since then is never ahead of the log time of the
/// leader, and a new leader that continues from there ends no lease too early. Each stamp restarts the measurement,
/// even if the sum was already greater: the leases of that entry are measured from its stamp.
#[derive(Clone, Copy, Debug, Default)]
pub struct Passed {
    /// `None` until the clock is read for the first time after a stamp.
    since: Option<Duration>,
}

impl Passed {
    /// The last stamp was created before the monotonic time `since`.
    pub const fn since(since: Duration) -> Self {
        Self { since: Some(since) }
    }

    /// The log time at the monotonic time `now`, if `stamp` is the last applied stamp.
    pub fn log_time(&mut self, stamp: LogTime, now: Duration) -> LogTime {
        after(stamp, *self.since.get_or_insert(now), now)
    }
}

/// `stamp` plus the time between two monotonic times.
fn after(stamp: LogTime, since: Duration, now: Duration) -> LogTime {
    let passed = now.saturating_sub(since).as_millis();
    stamp.after(u64::try_from(passed).unwrap_or(u64::MAX))
}

/// The log time at which a leader writes a stamp although no command is proposed. `stamped` is the last stamp,
/// `commanded` the log time of the last applied command, and `deadline` the end of the first lease.
///
/// If the next leader has restarted, the time since the last stamp is lost, and leases become longer by it. That may be
/// up to 1 % of a lease, within limits. The time from the last command to the first end of a lease is a lower bound for
/// all held leases: each of them existed when that command was applied, and has not ended.
#[must_use]
pub fn stamp_due(stamped: LogTime, commanded: LogTime, deadline: LogTime) -> LogTime {
    let shortest_ms = commanded.until(deadline);
    let pause_ms = (shortest_ms / 100).clamp(limits::STAMP_PAUSE_MS_MIN, limits::STAMP_PAUSE_MS_MAX);
    deadline.min(stamped.after(pause_ms))
}

/// Stamps the entries of a leader.
///
/// - The returned log time never decreases; hybrid time strictly grows.
/// - It exists only while this replica serves as leader.
#[derive(Clone, Copy, Debug)]
pub struct LogClock {
    from: LogTime,
    started: Duration,
    last: LogTime,
    stamped: Option<Hlc>,
}

impl LogClock {
    /// Starts at the monotonic time `now`. Log time continues from `from`, and hybrid time after `hybrid`, the last one
    /// in the log.
    #[must_use]
    pub fn start(from: LogTime, hybrid: Option<Hlc>, now: Duration) -> Self {
        Self {
            from,
            started: now,
            last: from,
            stamped: hybrid,
        }
    }

    /// The log time at the monotonic time `now`.
    pub fn stamp(&mut self, now: Duration) -> LogTime {
        self.last = self.last.max(after(self.from, self.started, now));
        self.last
    }

    /// The monotonic time at which log time reaches `time`.
    #[must_use]
    pub const fn time_of(&self, time: LogTime) -> Duration {
        self.started
            .saturating_add(Duration::from_millis(self.from.until(time)))
    }

    /// The hybrid time of the next entry; `now` is the time of the node's hybrid clock.
    pub fn stamp_hybrid(&mut self, now: Hlc) -> Hlc {
        let stamp = self.stamped.map_or(now, |last| now.max(last.next()));
        self.stamped = Some(stamp);
        stamp
    }

    /// The latest hybrid time that was used, or the one from which the clock started.
    #[must_use]
    pub const fn stamped(&self) -> Option<Hlc> {
        self.stamped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goes_on_from_the_last_stamp_at_its_own_rate() {
        let mut clock = LogClock::start(LogTime(500), None, Duration::from_secs(1000));
        assert_eq!(clock.stamp(Duration::from_secs(1000)), LogTime(500));
        assert_eq!(clock.stamp(Duration::from_millis(1_000_250)), LogTime(750));
    }

    #[test]
    fn a_replica_counts_the_time_since_the_last_stamp() {
        let (ms, mut passed) = (Duration::from_millis, Passed::default());
        assert_eq!(passed.log_time(LogTime(500), ms(1000)), LogTime(500));
        assert_eq!(passed.log_time(LogTime(500), ms(1300)), LogTime(800));
    }

    #[test]
    fn stamps_are_as_far_apart_as_the_shortest_lease_allows() {
        let due = |lease_ms| stamp_due(LogTime(7), LogTime(0), LogTime(lease_ms)).0 - 7;
        assert_eq!(due(30_000), limits::STAMP_PAUSE_MS_MIN);
        assert_eq!(due(1_000_000), 10_000);
        assert_eq!(due(limits::TTL_MS_MAX), limits::STAMP_PAUSE_MS_MAX);
        assert_eq!(
            stamp_due(LogTime(90), LogTime(0), LogTime(100)),
            LogTime(100),
            "a lease ends"
        );
    }

    #[test]
    fn never_goes_back_when_the_clock_does() {
        let mut clock = LogClock::start(LogTime(500), None, Duration::from_secs(10));
        let later = clock.stamp(Duration::from_secs(12));
        assert_eq!(clock.stamp(Duration::from_secs(3)), later);
    }

    #[test]
    fn hybrid_time_grows_though_the_node_is_behind() {
        let mut clock = LogClock::start(LogTime(0), Some(Hlc(900)), Duration::ZERO);
        assert_eq!(clock.stamp_hybrid(Hlc(100)), Hlc(901));
        assert_eq!(clock.stamp_hybrid(Hlc(101)), Hlc(902));
        assert_eq!(clock.stamp_hybrid(Hlc(1000)), Hlc(1000));
        assert_eq!(clock.stamp_hybrid(Hlc(1000)), Hlc(1001), "two entries of one flush");
        assert_eq!(clock.stamped(), Some(Hlc(1001)));
    }
}
