//! How holds end: by their owner, by force, or with their lease.

use super::Table;
use crate::lock::command::HoldId;
use crate::lock::event::EventKind;
use crate::lock::holds::Hold;
use crate::lock::outcome::Outcome;
use crate::types::{FencingToken, Owner, Resource};

impl Table {
    /// Ends the hold that the request refers to. If the reply to an unlock was lost, the retry finds no lock or other
    /// holds, and changes nothing.
    ///
    /// An acquisition that still waits leaves the line. The outcome is `InvalidOwner`, because the lock belongs to
    /// another owner.
    pub(super) fn unlock(&mut self, resource: &Resource, owner: &Owner, hold: HoldId) -> Outcome {
        let outcome = self
            .end(resource, |held| held.is_meant(owner, hold))
            // The owner has finished, so a lock that it has lost need not stay closed.
            .or_else(|_| self.end(resource, |held| held.is_named(owner, hold)));
        let outcome = match outcome {
            Ok(()) => return Outcome::Unlocked,
            Err(outcome) => outcome,
        };
        if let Some(turn) = self.waiters.find_meant(resource, owner, hold) {
            self.leave(turn);
            self.grant_waiting(resource);
        }
        outcome
    }

    /// Ends the first hold that `is_meant`, because its owner has finished.
    fn end(&mut self, resource: &Resource, is_meant: impl Fn(&Hold) -> bool) -> Result<(), Outcome> {
        let hold = self.remove_hold(resource, is_meant)?;
        self.report(EventKind::Released, resource, &hold);
        self.close_session(resource, EventKind::Released);
        self.grant_waiting(resource);
        Ok(())
    }

    /// Ends the hold with this token, whoever has it. A retry does not end the delay that the first attempt has begun.
    pub(super) fn force_release(
        &mut self,
        resource: &Resource,
        fencing_token: FencingToken,
        skips_delay: bool,
    ) -> Outcome {
        match self.remove_hold(resource, |held| held.fencing_token == fencing_token) {
            Err(outcome) => return outcome,
            Ok(hold) if hold.is_lost && !skips_delay => self.insert_hold(resource, hold),
            Ok(hold) => {
                let lock_delay_ms = if skips_delay { 0 } else { hold.lock_delay_ms };
                let lease_end = hold.lease_end.min(self.now);
                let ended = Hold {
                    lock_delay_ms,
                    lease_end,
                    ..hold
                };
                self.lose(EventKind::Forced, resource, ended);
                self.close_session(resource, EventKind::Forced);
            }
        }
        self.grant_waiting(resource);
        Outcome::Unlocked
    }

    pub(super) fn remove_hold(
        &mut self,
        resource: &Resource,
        is_meant: impl Fn(&Hold) -> bool,
    ) -> Result<Hold, Outcome> {
        let hold = self.holds.remove(resource, is_meant)?;
        self.note_ended(resource, &hold);
        Ok(hold)
    }

    /// Reports a hold that has ended without a release. If its owner wants a delay after that, it returns as a lost
    /// hold, and keeps the lock closed. The delay counts from the end of the lease.
    pub(super) fn lose(&mut self, kind: EventKind, resource: &Resource, hold: Hold) {
        let lost = hold.into_lost();
        self.report(kind, resource, &lost);
        if lost.lease_end > self.now {
            self.insert_hold(resource, lost);
        }
    }
}
