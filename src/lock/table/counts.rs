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

    /// The longest time that a lease has left, with its lock delay. This reads all holds and all waiters.
    #[must_use]
    pub fn longest_lease_ms(&self, now: LogTime) -> u64 {
        let of_holds = self.holds.iter().map(|(_, hold)| hold.left_with_delay_ms(now));
        let of_waiters = self.waiters.iter().map(|(_, waiter)| waiter.left_with_delay_ms(now));
        of_holds.chain(of_waiters).max().unwrap_or_default()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::{Acquire, Command};
    use crate::machine::Ticket;
    use crate::types::{AcquisitionId, Index, Owner, Resource};

    /// Symptom: `kapu recover` did not count a waiter, which may have got the lock on the lost nodes.
    #[test]
    fn the_longest_lease_includes_delays_and_waiters() {
        let mut table = Table::default();
        for (number, owner, ttl_ms, expected) in [(0, b"a", 1_000, 1_030), (1, b"b", 5_000, 5_030)] {
            let (resource, owner) = (Resource::new("x").unwrap(), Owner::new(owner).unwrap());
            let wanted = Acquire {
                lock_delay_ms: 50,
                ..Acquire::new(resource, owner, ttl_ms, AcquisitionId(1)).waiting()
            };
            let index = Index(1);
            table.apply(LogTime(0), Ticket { index, number }, &Command::Lock(wanted));
            assert_eq!(table.longest_lease_ms(LogTime(20)), expected);
        }
        assert_eq!(table.waiter_count(), 1);
    }
}
