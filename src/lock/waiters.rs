//! The waiters of all locks, in the order of their arrival.
//!
//! A waiter is an acquisition for which a lock has no room. It has a lease like a holder: the lease begins anew with
//! each of its requests, and when it ends, the waiter has left. So a client that disappears leaves the line by itself.
//! If it gets the lock before its lease ends, its hold ends with that lease.
//!
//! All operations take O(log n) of the waiters, and `ahead` counts up to 1,000 of them. The indexes are flat, because a
//! map for each line would take more memory than its waiters.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::by_session::BySession;
use super::command::HoldId;
use super::holds::{Change, OwnerChanges};
use crate::limits;
use crate::machine::Ticket;
use crate::types::{AcquisitionId, Info, LogTime, Owner, Permits, Resource};

/// The position of a waiter in the order of arrival, over all locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn(pub u64);

impl Turn {
    /// After all waiters.
    pub const END: Self = Self(u64::MAX);
}

/// An acquisition that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Waiter {
    /// The lock.
    pub resource: Resource,
    /// The owner.
    pub owner: Owner,
    /// The acquisition; zero if the request had none.
    pub acquisition: AcquisitionId,
    /// The first log time at which it does not wait any more; or at which its hold ends, if it gets the lock before.
    pub lease_end: LogTime,
    /// How many holders it allows.
    pub permits: Permits,
    /// What the owner tells about itself.
    pub info: Info,
    /// How long the lock stays closed if it gets the lock and loses it.
    pub lock_delay_ms: u32,
    /// The last request, which gets the answer. Not part of the state: a replica that was restored does not know it,
    /// and has no callers.
    pub request: WaitingRequest,
}

impl Waiter {
    /// The time after `now` for which it can keep the lock closed if it gets it, in milliseconds.
    pub fn left_with_delay_ms(&self, now: LogTime) -> u64 {
        now.until(self.lease_end).saturating_add(self.lock_delay_ms.into())
    }

    fn key(&self) -> (Resource, Owner, AcquisitionId) {
        (self.resource.clone(), self.owner.clone(), self.acquisition)
    }
}

/// The request of a waiter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WaitingRequest {
    /// Identifies the caller.
    pub ticket: Ticket,
    /// The log time of the request. The client counts its lease from there.
    pub at: LogTime,
}

/// The approximate memory of a waiter for `resource`, in bytes. A leader keeps a copy of its request.
pub(super) fn cost(resource: &Resource, owner: &Owner, info: &Info) -> usize {
    let texts = resource.as_str().len() + owner.size() + info.as_str().len();
    limits::WAITER_COST_BYTES + 2 * texts
}

/// All waiters.
///
/// - An acquisition has at most one turn in a line.
/// - The turn of a new waiter is greater than all others. It depends only on the waiters, so that a restored table
///   continues in the same way.
#[derive(Clone, Debug, Default)]
pub(super) struct Waiters {
    by_turn: BTreeMap<Turn, Waiter>,
    lines: BTreeSet<(Resource, Turn)>,
    /// The number of waiters in each line.
    lengths: BTreeMap<Resource, u64>,
    by_acquisition: BTreeMap<(Resource, Owner, AcquisitionId), Turn>,
    by_lease_end: BTreeSet<(LogTime, Turn)>,
    pub by_session: BySession<Turn>,
    bytes: usize,
    /// The owners that began or ended to wait.
    pub owner_changes: OwnerChanges,
}

impl Waiters {
    pub fn count(&self) -> usize {
        self.by_turn.len()
    }

    /// The turn for the next new waiter.
    pub fn next_turn(&self) -> Turn {
        let last = self.by_turn.last_key_value();
        last.map_or(Turn(1), |(last, _)| {
            Turn(last.0.checked_add(1).expect("2^64 waiters outlast the cluster"))
        })
    }

    /// Whether `waiter` can be added: it does not wait yet, and the turn is free.
    pub fn admits(&self, turn: Turn, waiter: &Waiter) -> bool {
        !self.by_turn.contains_key(&turn) && self.find(&waiter.resource, &waiter.owner, waiter.acquisition).is_none()
    }

    /// Adds a waiter.
    pub fn insert(&mut self, turn: Turn, waiter: Waiter) {
        assert!(self.admits(turn, &waiter), "an acquisition waits once");
        self.lines.insert((waiter.resource.clone(), turn));
        *self.lengths.entry(waiter.resource.clone()).or_default() += 1;
        self.by_session.insert(&waiter.owner, || turn);
        self.by_acquisition.insert(waiter.key(), turn);
        self.by_lease_end.insert((waiter.lease_end, turn));
        self.bytes += cost(&waiter.resource, &waiter.owner, &waiter.info);
        self.owner_changes.add(&waiter.owner, Change::Began);
        self.by_turn.insert(turn, waiter);
        self.assert_paired();
    }

    /// The waiter with this turn.
    pub fn get(&self, turn: Turn) -> Option<&Waiter> {
        self.by_turn.get(&turn)
    }

    /// The turn of an acquisition of `owner` in the line of `resource`.
    pub fn find(&self, resource: &Resource, owner: &Owner, acquisition: AcquisitionId) -> Option<Turn> {
        if self.by_turn.is_empty() {
            return None;
        }
        let key = (resource.clone(), owner.clone(), acquisition);
        self.by_acquisition.get(&key).copied()
    }

    /// The turn that a request of `owner` for `hold` refers to. If it names no hold, it is the first one of the owner.
    pub fn find_meant(&self, resource: &Resource, owner: &Owner, hold: HoldId) -> Option<Turn> {
        match hold {
            HoldId::Token(_) => None,
            HoldId::Acquisition(acquisition) => self.find(resource, owner, acquisition),
            HoldId::Any => {
                let key = |acquisition| (resource.clone(), owner.clone(), AcquisitionId(acquisition));
                let all = self.by_acquisition.range(key(0)..=key(u64::MAX));
                all.map(|(_, turn)| *turn).min()
            }
        }
    }

    /// Replaces the request of a waiter, and returns the earlier one. The lease never becomes shorter, and the waiter
    /// never allows more holders than any of its requests.
    pub fn renew(
        &mut self,
        turn: Turn,
        request: WaitingRequest,
        lease_end: LogTime,
        permits: Permits,
    ) -> WaitingRequest {
        let waiter = self.by_turn.get_mut(&turn).expect("only a waiter is renewed");
        let earlier = std::mem::replace(&mut waiter.request, request);
        waiter.permits = waiter.permits.min(permits);
        if lease_end > waiter.lease_end {
            self.by_lease_end.remove(&(waiter.lease_end, turn));
            self.by_lease_end.insert((lease_end, turn));
            waiter.lease_end = lease_end;
        }
        self.assert_paired();
        earlier
    }

    /// The first turn in the line of `resource`.
    pub fn first(&self, resource: &Resource) -> Option<Turn> {
        if self.by_turn.is_empty() {
            return None;
        }
        self.line(resource, Turn::END).next()
    }

    /// The first turn of all lines.
    pub fn any(&self) -> Option<Turn> {
        self.by_turn.first_key_value().map(|(turn, _)| *turn)
    }

    /// The first turn whose lease ends at or before `now`.
    pub fn first_ended(&self, now: LogTime) -> Option<Turn> {
        let (lease_end, turn) = self.by_lease_end.first()?;
        (*lease_end <= now).then_some(*turn)
    }

    /// Removes the waiter with this turn.
    pub fn remove(&mut self, turn: Turn) -> Waiter {
        let waiter = self.by_turn.remove(&turn).expect("only a waiter is removed");
        self.by_lease_end.remove(&(waiter.lease_end, turn));
        self.lines.remove(&(waiter.resource.clone(), turn));
        let length = self.lengths.get_mut(&waiter.resource).expect("a line has a length");
        *length -= 1;
        if *length == 0 {
            self.lengths.remove(&waiter.resource);
        }
        self.by_session.remove(&waiter.owner, || turn);
        self.by_acquisition.remove(&waiter.key());
        self.bytes -= cost(&waiter.resource, &waiter.owner, &waiter.info);
        self.owner_changes.add(&waiter.owner, Change::Ended);
        self.assert_paired();
        waiter
    }

    /// The number of waiters in the line of `resource` that come before `turn`, counted up to [`limits::AHEAD_MAX`].
    pub fn ahead(&self, resource: &Resource, turn: Turn) -> u64 {
        self.line(resource, turn).take(limits::AHEAD_MAX).count() as u64
    }

    /// The number of waiters in the line of `resource`.
    pub fn of(&self, name: &str) -> u64 {
        self.lengths.get(name).copied().unwrap_or_default()
    }

    /// All waiters, ordered by the names of their locks and then by their turns, from `first` on.
    pub fn from(&self, first: Bound<(Resource, Turn)>) -> impl Iterator<Item = (Turn, &Waiter)> {
        let lines = self.lines.range((first, Bound::Unbounded));
        lines.map(|(_, turn)| (*turn, self.get(*turn).expect("a line consists of waiters")))
    }

    /// The turns in the line of `resource` before `end`, in order.
    fn line(&self, resource: &Resource, end: Turn) -> impl Iterator<Item = Turn> {
        let range = (resource.clone(), Turn::default())..(resource.clone(), end);
        self.lines.range(range).map(|(_, turn)| *turn)
    }

    /// The earliest end of a lease.
    pub fn first_lease_end(&self) -> Option<LogTime> {
        self.by_lease_end.first().map(|(end, _)| *end)
    }

    /// The approximate memory of all waiters, in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// All waiters, in the order of their arrival.
    pub fn iter(&self) -> impl Iterator<Item = (&Turn, &Waiter)> {
        self.by_turn.iter()
    }

    fn assert_paired(&self) {
        let waiters = self.by_turn.len();
        let indexes = [self.lines.len(), self.by_acquisition.len(), self.by_lease_end.len()];
        assert_eq!(indexes, [waiters; 3], "each waiter is once in each index");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter(name: &str, owner: &str, acquisition: u64, lease_end: u64) -> Waiter {
        Waiter {
            resource: Resource::new(name).unwrap(),
            owner: Owner::new(owner.as_bytes()).unwrap(),
            acquisition: AcquisitionId(acquisition),
            lease_end: LogTime(lease_end),
            permits: Permits::EXCLUSIVE,
            info: Info::default(),
            lock_delay_ms: 0,
            request: WaitingRequest::default(),
        }
    }

    fn waiters(all: &[Waiter]) -> Waiters {
        let mut waiters = Waiters::default();
        for waiter in all {
            waiters.insert(waiters.next_turn(), waiter.clone());
        }
        waiters
    }

    #[test]
    fn each_lock_has_a_line_of_its_own() {
        let mut waiters = waiters(&[waiter("a", "x", 1, 9), waiter("b", "x", 1, 9), waiter("a", "y", 1, 9)]);
        let (a, b) = (Resource::new("a").unwrap(), Resource::new("b").unwrap());
        assert_eq!((waiters.first(&a), waiters.first(&b)), (Some(Turn(1)), Some(Turn(2))));
        assert_eq!((waiters.ahead(&a, Turn(3)), waiters.ahead(&b, Turn(2))), (1, 0));
        waiters.remove(Turn(1));
        waiters.remove(Turn(2));
        assert_eq!((waiters.first(&a), waiters.first(&b)), (Some(Turn(3)), None));
        waiters.remove(Turn(3));
        assert_eq!(waiters.bytes(), 0);
    }

    #[test]
    fn a_request_without_a_hold_means_the_first_turn_of_its_owner() {
        let waiters = waiters(&[waiter("a", "x", 9, 9), waiter("a", "x", 2, 9), waiter("a", "y", 1, 9)]);
        let (resource, owner) = (Resource::new("a").unwrap(), Owner::new(b"x").unwrap());
        let find = |hold| waiters.find_meant(&resource, &owner, hold);
        assert_eq!(find(HoldId::Any), Some(Turn(1)));
        assert_eq!(find(HoldId::Acquisition(AcquisitionId(2))), Some(Turn(2)));
        assert_eq!(find(HoldId::Acquisition(AcquisitionId(1))), None);
        assert_eq!(find(HoldId::Token(crate::types::FencingToken(1))), None);
    }

    #[test]
    fn a_renewed_waiter_keeps_its_turn_and_the_longer_lease() {
        let mut waiters = waiters(&[waiter("a", "x", 1, 10), waiter("a", "y", 1, 11)]);
        waiters.renew(Turn(1), WaitingRequest::default(), LogTime(30), Permits(3));
        waiters.renew(Turn(1), WaitingRequest::default(), LogTime(15), Permits(1));
        assert_eq!(waiters.first_ended(LogTime(29)), Some(Turn(2)));
        assert_eq!(waiters.get(Turn(1)).unwrap().lease_end, LogTime(30));
        assert_eq!(waiters.first(&Resource::new("a").unwrap()), Some(Turn(1)));
    }

    #[test]
    #[should_panic(expected = "an acquisition waits once")]
    fn a_second_turn_of_an_acquisition_is_refused() {
        waiters(&[waiter("a", "x", 1, 10), waiter("a", "x", 1, 10)]);
    }
}
