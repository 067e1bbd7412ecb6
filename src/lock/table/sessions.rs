//! Sessions: locks that own other locks, for clients that renew one lease and not each hold.
//!
//! A session is an exclusive hold of a lock whose name begins with [`SESSION_PREFIX`](crate::types::SESSION_PREFIX). So
//! it is opened, renewed, closed and saved like any other hold. A request whose owner is the name of a session takes a
//! lock for that session.
//!
//! - A hold or a waiter of a session has exactly the lease of the session. It cannot be extended alone.
//! - All of them end with the session, in the same call.
//! - A session has at most one hold or one waiter for each lock.
//! - A session cannot own another session.
//! - Only the identity that has opened a session takes locks for it.

use super::Table;
use crate::lock::command::{Acquire, HoldId};
use crate::lock::event::EventKind;
use crate::lock::holds::Hold;
use crate::lock::waiters::{Turn, Waiter};
use crate::types::{AcquisitionId, LogTime, Permits, Resource};

impl Table {
    /// Whether any session has a hold or a waiter.
    pub(in crate::lock) fn has_session_locks(&self) -> bool {
        !self.holds.by_session.is_empty() || !self.waiters.by_session.is_empty()
    }

    /// The number of holds and waiters of the session with this name.
    #[must_use]
    pub fn session_locks(&self, session: &str) -> usize {
        self.holds.by_session.count(session) + self.waiters.by_session.count(session)
    }

    /// Returns the request with the lease of its session; `None` if there is no such session, or if the lock is the
    /// session itself.
    ///
    /// A new acquisition continues with the hold or the place that the session already has, and replaces its
    /// information: its client may be repeating a call at another node. After that, the `Unlock` with which the earlier
    /// acquisition gives up has no effect.
    pub(super) fn join_session(&mut self, session: &str, wanted: &Acquire) -> Option<Acquire> {
        let is_session =
            |hold: &&Hold| !hold.is_lost && hold.permits == Permits::EXCLUSIVE && hold.owner.session().is_none();
        let opened = self.holds.of(session).iter().find(is_session)?;
        let (lease_end, is_foreign) = (opened.lease_end, opened.owner.identity() != wanted.owner.identity());
        let (resource, owner, mut acquisition) = (&wanted.resource, &wanted.owner, wanted.acquisition);
        if is_foreign || resource.as_str() == session {
            return None;
        }
        let mut holds = self.holds.of(resource.as_str()).iter();
        if let Some(hold) = holds.find(|hold| hold.is_meant(owner, HoldId::Any) && hold.acquisition != acquisition) {
            // Both acquisitions may use the hold now, so neither may end it by giving up.
            acquisition = AcquisitionId::default();
            let hold = self.change_hold(resource, hold.slot, |hold| hold.acquisition = acquisition);
            if hold.info != wanted.info {
                self.set_info(resource, owner, hold.fencing_token, &wanted.info);
            }
        } else if wanted.waits
            && let Some(turn) = self.waiters.find_meant(resource, owner, HoldId::Any)
        {
            self.change_waiter(turn, |waiter| {
                (waiter.acquisition, waiter.info) = (acquisition, wanted.info.clone())
            });
        }
        Some(Acquire {
            acquisition,
            ttl_ms: self.now.until(lease_end),
            ..wanted.clone()
        })
    }

    /// Gives the new lease of a lock to its holds and waiters, if it is a session.
    pub(super) fn renew_session(&mut self, session: &Resource, lease_end: LogTime) {
        for (resource, slot) in self.holds.by_session.of(session.as_str()) {
            self.set_lease_end(&resource, slot, lease_end, true);
        }
        for turn in self.waiters.by_session.of(session.as_str()) {
            self.change_waiter(turn, |waiter| waiter.lease_end = lease_end);
        }
    }

    /// Ends the holds and waiters of a lock that was `Released` or `Forced`, if it is a session. An expiry needs no
    /// call, because their leases end at the same time.
    pub(super) fn close_session(&mut self, session: &Resource, kind: EventKind) {
        if !self.has_session_locks() {
            return;
        }
        let turns = self.waiters.by_session.of(session.as_str());
        let mut freed: Vec<_> = turns.into_iter().map(|turn| self.leave(turn)).collect();
        for (resource, slot) in self.holds.by_session.of(session.as_str()) {
            let hold = self.remove_hold(&resource, |hold| hold.slot == slot);
            let hold = Hold {
                lease_end: self.now,
                ..hold.expect("the index has only holds")
            };
            match kind {
                EventKind::Released => self.report(kind, &resource, &hold),
                _ => self.lose(kind, &resource, hold),
            }
            freed.push(resource);
        }
        freed.iter().for_each(|resource| self.grant_waiting(resource));
    }

    /// Ends all sessions. Their locks stay closed for the rest of their leases. The table must have no waiters.
    pub(super) fn lose_sessions(&mut self) {
        let holds = self
            .holds
            .iter()
            .filter(|(resource, hold)| hold.is_of_session(resource));
        for (resource, slot) in Vec::from_iter(holds.map(|(resource, hold)| (resource.clone(), hold.slot))) {
            self.change_hold(&resource, slot, |hold| *hold = hold.clone().into_lost());
        }
    }

    fn change_waiter(&mut self, turn: Turn, change: impl FnOnce(&mut Waiter)) {
        let mut waiter = self.remove_waiter(turn);
        change(&mut waiter);
        self.waiters.insert(turn, waiter);
    }
}
