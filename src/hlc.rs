//! Hybrid logical time: timestamps for display and audit that respect the order of cause and effect.
//!
//! A timestamp is the wall clock time if that is greater than all earlier timestamps. Otherwise, if the wall clock
//! stops, jumps back, or is behind a timestamp of another node, a counter is incremented (Kulkarni et al., "Logical
//! Physical Clocks", 2014). So timestamps are near the time of day, and an event has a later timestamp than the events
//! that caused it.
//!
//! No decision of a running node depends on hybrid time. Leases are measured in log time, and the log determines the
//! order. If a wall clock is wrong by an hour, only these timestamps are wrong.

mod shared;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use crate::date::precise_date;
use crate::limits;

pub use shared::SharedHybridClock;

/// The number of bits of the counter.
const COUNTER_BITS: u32 = 16;

/// A hybrid timestamp: 48 bits of milliseconds since the Unix epoch, then 16 bits of a counter within the millisecond.
///
/// The order of the numbers is the order in time. The greatest timestamp is in the year 10889; there is no later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The first timestamp of the millisecond `wall` of a wall clock, counted from the Unix epoch.
    #[must_use]
    pub fn of_wall(wall: Duration) -> Self {
        const MILLIS_MAX: u64 = u64::MAX >> COUNTER_BITS;
        let millis = u64::try_from(wall.as_millis()).unwrap_or(MILLIS_MAX);
        Self(millis.min(MILLIS_MAX) << COUNTER_BITS)
    }

    /// Milliseconds since the Unix epoch.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// The counter within the millisecond.
    #[must_use]
    pub const fn counter(self) -> u64 {
        self.0 & ((1 << COUNTER_BITS) - 1)
    }

    /// The next timestamp. After the last one of a millisecond, it is the first one of the next millisecond.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The difference to a wall clock in milliseconds; zero if the timestamp is not ahead.
    #[must_use]
    pub fn ms_ahead_of(self, wall: Duration) -> u64 {
        self.millis().saturating_sub(Self::of_wall(wall).millis())
    }
}

impl fmt::Display for Hlc {
    /// RFC 3339 in UTC, followed by the counter: `2026-11-26T10:00:00.123Z+7`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}+{}", precise_date(self.millis()), self.counter())
    }
}

/// A timestamp is too far ahead of the local wall clock to be followed: one of the two clocks is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the timestamp is {by_ms} ms ahead; the limit is {limit} ms")]
pub struct TooFarAhead {
    /// The difference in milliseconds.
    pub by_ms: u64,
    /// The limit in milliseconds.
    pub limit: u64,
}

/// A hybrid logical clock, which combines the local wall clock with the timestamps of other nodes.
///
/// - `now` returns a timestamp that is greater than all that were returned or observed before.
/// - It is at most [`limits::HLC_AHEAD_MS_MAX`] ahead of the highest time that the local wall clock has shown, plus the
///   number of its own events.
#[derive(Clone, Copy, Debug, Default)]
pub struct HybridClock {
    last: Hlc,
}

impl HybridClock {
    /// The timestamp of an event on this node, if its wall clock shows `wall`.
    pub fn now(&mut self, wall: Duration) -> Hlc {
        self.last = self.last.next().max(Hlc::of_wall(wall));
        self.last
    }

    /// Observes a timestamp of another node, if the local wall clock shows `wall`. All later timestamps of this clock
    /// are greater.
    ///
    /// # Errors
    /// [`TooFarAhead`] if the timestamp is more than [`limits::HLC_AHEAD_MS_MAX`] ahead. It is ignored, because
    /// otherwise one wrong clock would advance all others, and they could not go back.
    pub fn observe(&mut self, remote: Hlc, wall: Duration) -> Result<(), TooFarAhead> {
        let (by_ms, limit) = (remote.ms_ahead_of(wall), limits::HLC_AHEAD_MS_MAX);
        if by_ms > limit {
            return Err(TooFarAhead { by_ms, limit });
        }
        self.last = self.last.max(remote);
        Ok(())
    }
}
