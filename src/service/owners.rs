//! The number of locks that each owner holds in all partitions of this node, for the limit per owner.
//!
//! The numbers come from the commands that the replicas of this node have applied, and from those that its leaders have
//! accepted and not applied yet. Without a limit, nothing is counted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::lock::Change;
use crate::types::{Full, Owner};

/// The number of held locks by owner. Clones share them.
#[derive(Clone, Debug)]
pub struct Owners {
    locks_max: u64,
    held: Arc<Mutex<BTreeMap<Owner, u64>>>,
}

impl Owners {
    /// Limits each owner to `locks_max` locks.
    pub fn new(locks_max: u64) -> Self {
        let held = Arc::default();
        Self { locks_max, held }
    }

    /// Updates the numbers after holds have begun or ended, in one step: a hold that is changed ends and begins, and
    /// its owner must not get another lock in between.
    pub fn count(&self, changes: impl IntoIterator<Item = (Owner, Change)>) {
        let mut held = self.lock();
        for (owner, change) in changes {
            let count = held.entry(owner.clone()).or_default();
            match change {
                Change::Began => *count += 1,
                Change::Ended => *count -= 1,
            }
            if *count == 0 {
                held.remove(&owner);
            }
        }
    }

    /// Ends one hold of each of these owners. It takes the mutex for each: a replaced state has millions of holds, and
    /// all event loops of the node need this mutex.
    pub fn forget<'o>(&self, owners: impl Iterator<Item = &'o Owner>) {
        owners.for_each(|owner| self.count([(owner.clone(), Change::Ended)]));
    }

    /// Reserves one more lock for `owner`, until the reservation is dropped.
    ///
    /// # Errors
    /// [`Full::Owner`] if the owner has reached the limit.
    pub fn reserve(&self, owner: &Owner) -> Result<Reservation, Full> {
        let mut held = self.lock();
        let count = held.entry(owner.clone()).or_default();
        if *count >= self.locks_max {
            return Err(Full::Owner(self.locks_max));
        }
        *count += 1;
        let (owners, owner) = (self.clone(), owner.clone());
        Ok(Reservation { owners, owner })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Owner, u64>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts as a held lock of its owner.
#[derive(Debug)]
pub struct Reservation {
    owners: Owners,
    owner: Owner,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.owners.count([(self.owner.clone(), Change::Ended)]);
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
        let is_free = || owners.held.try_lock().is_ok();
        let changes = std::iter::repeat_n((owner.clone(), Change::Began), 2);
        owners.count(changes.inspect(|_| assert!(!is_free())));
        assert_eq!(owners.reserve(&owner).err(), Some(Full::Owner(2)));
        owners.forget(std::iter::repeat_n(&owner, 2).inspect(|_| assert!(is_free())));
        assert!(owners.lock().is_empty());
    }
}
