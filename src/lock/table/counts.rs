//! The numbers that a table provides for metrics and for the status.

use std::ops::Range;

use super::Table;
use crate::lock::EventKind;
use crate::types::LogTime;

/// What has happened in a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// New holds.
    pub grants: u64,
    /// Those of them that went to waiters.
    pub hand_overs: u64,
    /// Holds that ended with their leases.
    pub expiries: u64,
    /// Holds that were ended by force.
    pub forced_releases: u64,
}

impl Counts {
    pub(super) fn add(&mut self, kind: EventKind) {
        self.grants += u64::from(kind == EventKind::Granted);
        self.expiries += u64::from(kind == EventKind::Expired);
        self.forced_releases += u64::from(kind == EventKind::Forced);
    }
}

impl Table {
    /// Returns the counts since the last call.
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    /// The rest of the time in which no free lock is granted.
    #[must_use]
    pub fn pause(&self) -> Option<Range<LogTime>> {
        self.is_paused().then_some(self.now..self.paused_until)
    }

    /// The longest time that a lease has left, with its lock delay. This reads all holds.
    #[must_use]
    pub fn longest_lease_ms(&self, now: LogTime) -> u64 {
        let left = self.holds.iter().map(|(_, hold)| hold.left_with_delay_ms(now));
        left.max().unwrap_or_default()
    }

    /// The number of holds.
    #[must_use]
    pub const fn held(&self) -> usize {
        self.holds.count()
    }

    /// The number of waiters for all locks.
    #[must_use]
    pub fn waiter_count(&self) -> usize {
        self.waiters.count()
    }
}
