//! The number of locks of each owner, for `--owner-locks-max` and `--session-locks-max`.
//!
//! A lock counts from the moment at which a leader accepts its request: first as a reservation, then as a hold or a
//! place in a line.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::lock::{Acquire, Change};
use crate::types::{AcquisitionId, Owner, Resource};

/// The number of locks by owner. Clones share them.
#[derive(Clone, Debug)]
pub struct Owners {
    locks_max: u64,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// Includes the reservations.
    counts: BTreeMap<Owner, u64>,
    reserved: BTreeSet<Key>,
}

/// Requests with the same key get the same hold.
type Key = (Owner, Resource, AcquisitionId);

impl State {
    fn count(&mut self, owner: &Owner, change: Change) {
        let count = self.counts.entry(owner.clone()).or_default();
        match change {
            Change::Began => *count += 1,
            Change::Ended => *count -= 1,
        }
        if *count == 0 {
            self.counts.remove(owner);
        }
    }
}

impl Owners {
    /// Limits each owner to `locks_max` locks.
    pub fn new(locks_max: u64) -> Self {
        let state = Arc::default();
        Self { locks_max, state }
    }

    /// Updates the numbers after holds have begun or ended, in one step: a hold that is changed ends and begins, and
    /// its owner must not get another lock in between.
    pub fn count(&self, changes: impl IntoIterator<Item = (Owner, Change)>) {
        let mut state = self.lock();
        for (owner, change) in changes {
            state.count(&owner, change);
        }
    }

    /// Ends one hold of each of these owners. It takes the mutex for each: a replaced state has millions of holds, and
    /// all event loops of the node need this mutex.
    pub fn forget<'o>(&self, owners: impl Iterator<Item = &'o Owner>) {
        owners.for_each(|owner| self.count([(owner.clone(), Change::Ended)]));
    }

    /// Reserves one more lock for the owner of `wanted`, until the reservation is dropped. The owner has `uncounted`
    /// further locks. A copy of a request that has a reservation needs none: its client repeats it after a timeout.
    ///
    /// # Errors
    /// The limit, if the owner has reached it.
    pub fn reserve(&self, wanted: &Acquire, uncounted: u64) -> Result<Option<Reservation>, u64> {
        let owner = &wanted.owner;
        // All acquisitions of a session share one hold.
        let acquisition = owner.session().map_or(wanted.acquisition, |_| AcquisitionId::default());
        let key = (owner.clone(), wanted.resource.clone(), acquisition);
        let mut state = self.lock();
        if state.reserved.contains(&key) {
            return Ok(None);
        }
        if state.counts.get(owner).unwrap_or(&0) + uncounted >= self.locks_max {
            return Err(self.locks_max);
        }
        state.count(owner, Change::Began);
        state.reserved.insert(key.clone());
        let owners = self.clone();
        Ok(Some(Reservation { owners, key }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts as a held lock of its owner.
#[derive(Debug)]
pub struct Reservation {
    owners: Owners,
    key: Key,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.owners.lock();
        state.reserved.remove(&self.key);
        state.count(&self.key.0, Change::Ended);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: an owner that changed its information got a lock above its limit. And while another thread freed a
    /// large old state, the event loops waited for the mutex.
    #[test]
    fn the_mutex_is_held_during_a_change_and_free_between_forgotten_holds() {
        let (owners, owner) = (Owners::new(2), Owner::new(b"a").unwrap());
        let is_free = || owners.state.try_lock().is_ok();
        let changes = std::iter::repeat_n((owner.clone(), Change::Began), 2);
        owners.count(changes.inspect(|_| assert!(!is_free())));
        assert_eq!(owners.reserve(&wanted("a", 0), 0).err(), Some(2));
        owners.forget(std::iter::repeat_n(&owner, 2).inspect(|_| assert!(is_free())));
        assert!(owners.lock().counts.is_empty());
    }

    /// Symptom: a client repeated a request after a timeout, and was refused although it got the lock.
    #[test]
    fn a_copy_of_a_request_needs_no_reservation() {
        for (owner, has_one_hold) in [("a", false), (".session/0/s", true)] {
            let owners = Owners::new(1);
            let first = owners.reserve(&wanted(owner, 1), 0).unwrap();
            let copy = owners.reserve(&wanted(owner, 1), 0).unwrap();
            assert!(first.is_some() && copy.is_none());
            assert_eq!(owners.reserve(&wanted(owner, 2), 0).is_ok(), has_one_hold);
            drop(first);
            let state = owners.lock();
            assert!(state.counts.is_empty() && state.reserved.is_empty());
        }
    }

    fn wanted(owner: &str, acquisition: u64) -> Acquire {
        let (name, owner) = (Resource::new("x").unwrap(), Owner::new(owner.as_bytes()).unwrap());
        Acquire::new(name, owner, 1, AcquisitionId(acquisition))
    }
}
