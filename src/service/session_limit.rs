//! Reservations for `--session-locks-max` in one partition.
//!
//! The table counts a lock only after its command is applied. Until then, the leader counts it here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::types::{Owner, Resource};

/// The number of reservations for each lock. A lock counts once towards the limit, because a session has at most one
/// hold or place for it.
type CountByLock = BTreeMap<Resource, usize>;

/// The reservations of each session. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SessionReservations(Arc<Mutex<BTreeMap<Owner, CountByLock>>>);

impl SessionReservations {
    /// Reserves `resource` for `session`, until the result is dropped. `None` if the session has reserved `room` other
    /// locks already.
    pub fn reserve(&self, session: &Owner, resource: &Resource, room: usize) -> Option<Reservation> {
        let mut sessions = self.lock();
        let others = sessions
            .get(session)
            .map_or(0, |locks| locks.len() - usize::from(locks.contains_key(resource)));
        if others >= room {
            return None;
        }
        let locks = sessions.entry(session.clone()).or_default();
        *locks.entry(resource.clone()).or_default() += 1;
        Some(Reservation {
            reservations: self.clone(),
            session: session.clone(),
            resource: resource.clone(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Owner, CountByLock>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts as a lock of its session.
#[derive(Debug)]
pub struct Reservation {
    reservations: SessionReservations,
    session: Owner,
    resource: Resource,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut sessions = self.reservations.lock();
        let locks = sessions.get_mut(&self.session).expect("it was counted");
        let count = locks.get_mut(&self.resource).expect("it was counted");
        *count -= 1;
        if *count == 0 {
            locks.remove(&self.resource);
        }
        if locks.is_empty() {
            sessions.remove(&self.session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_counts_once_until_its_last_reservation_ends() {
        let (reservations, session) = (SessionReservations::default(), Owner::new(b".session/0/s").unwrap());
        let reserve = |name| reservations.reserve(&session, &Resource::new(name).unwrap(), 1);
        let (first, repeated) = (reserve("a").unwrap(), reserve("a").unwrap());
        drop(first);
        assert!(reserve("b").is_none());
        drop(repeated);
        assert!(reserve("b").is_some());
        assert!(reservations.lock().is_empty());
    }
}
