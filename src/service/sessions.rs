//! The locks that sessions have asked for in one partition, for the limit per session.
//!
//! The table counts a lock only after its command is applied. Until then, the leader counts it here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::types::{Owner, Resource};

/// The number of commands for each lock. A session has only one hold or place there, so the lock counts once.
type Commands = BTreeMap<Resource, usize>;

/// The requests that the leader has accepted and not applied yet, by session. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SessionRequests(Arc<Mutex<BTreeMap<Owner, Commands>>>);

impl SessionRequests {
    /// Counts a request of `session` for `resource`, until the result is dropped. `None` if the session would then ask
    /// for more than `room` locks.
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
            requests: self.clone(),
            session: session.clone(),
            resource: resource.clone(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Owner, Commands>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts as a lock of its session.
#[derive(Debug)]
pub struct Reservation {
    requests: SessionRequests,
    session: Owner,
    resource: Resource,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut sessions = self.requests.lock();
        let locks = sessions.get_mut(&self.session).expect("it was counted");
        let commands = locks.get_mut(&self.resource).expect("it was counted");
        *commands -= 1;
        if *commands == 0 {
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
    fn a_lock_counts_once_until_its_last_request_is_done() {
        let (requests, session) = (SessionRequests::default(), Owner::new(b".session/0/s").unwrap());
        let reserve = |name| requests.reserve(&session, &Resource::new(name).unwrap(), 1);
        let (first, repeated) = (reserve("a").unwrap(), reserve("a").unwrap());
        drop(first);
        assert!(reserve("b").is_none());
        drop(repeated);
        assert!(reserve("b").is_some());
        assert!(requests.lock().is_empty());
    }
}
