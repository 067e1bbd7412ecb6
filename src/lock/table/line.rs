//! The lines of waiters: who joins, who leaves, and who gets the lock.

use super::Table;
use crate::lock::command::Acquire;
use crate::lock::event::{Event, EventKind};
use crate::lock::holds::{Hold, free_slot};
use crate::lock::outcome::Outcome;
use crate::lock::waiters::{Turn, Waiter, WaitingRequest};
use crate::machine::Ticket;
use crate::types::{AcquisitionId, Owner, Resource};

impl Table {
    /// Puts an acquisition at the end of the line, or renews its lease there. From now on, `ticket` gets the answer,
    /// and an earlier request of the acquisition is told that the lock is busy.
    pub(super) fn wait(&mut self, ticket: Ticket, wanted: &Acquire) {
        let lease_end = self.now.after(wanted.ttl_ms);
        let request = WaitingRequest { ticket, at: self.now };
        if let Some(turn) = self.waiters.find(&wanted.resource, &wanted.owner, wanted.acquisition) {
            let earlier = self.waiters.renew(turn, request, lease_end, wanted.permits);
            self.changed_turns.entry(turn).or_insert(true);
            self.answer_busy(earlier.ticket, &wanted.resource);
            return;
        }
        let turn = self.waiters.next_turn();
        let waiter = Waiter {
            resource: wanted.resource.clone(),
            owner: wanted.owner.clone(),
            acquisition: wanted.acquisition,
            lease_end,
            permits: wanted.permits,
            info: wanted.info.clone(),
            lock_delay_ms: wanted.lock_delay_ms,
            request,
        };
        self.report_waiter(EventKind::Queued, &waiter);
        self.waiters.insert(turn, waiter);
        self.changed_turns.entry(turn).or_insert(false);
    }

    /// Grants the lock to the next waiters, as long as there is room for them, each for the rest of its lease. The
    /// reply has the lease from the time of the request, because the client counts it from there.
    pub(super) fn grant_waiting(&mut self, resource: &Resource) {
        while !self.is_paused()
            && let Some(turn) = self.waiters.first(resource)
            && let permits = self.waiters.get(turn).expect("it is the first").permits
            && let Some(slot) = free_slot(self.holds.of(resource.as_str()), permits)
        {
            let waiter = self.remove_waiter(turn);
            let hold = Hold {
                slot,
                owner: waiter.owner,
                acquisition: waiter.acquisition,
                fencing_token: self.next_token(),
                since: self.now,
                lease_end: waiter.lease_end,
                permits,
                info: waiter.info,
                lock_delay_ms: waiter.lock_delay_ms,
                is_confirmed: false,
                is_lost: false,
            };
            let locked = Outcome::Locked {
                fencing_token: hold.fencing_token,
                expires_in_ms: waiter.request.at.until(waiter.lease_end),
                slot,
            };
            self.grant(resource, hold);
            self.counts.hand_overs += 1;
            self.answers.push((waiter.request.ticket, locked));
        }
    }

    /// Takes an acquisition out of the line. A hold that it already has stays.
    pub(super) fn stop_waiting(&mut self, resource: &Resource, owner: &Owner, acquisition: AcquisitionId) -> Outcome {
        let Some(turn) = self.waiters.find(resource, owner, acquisition) else {
            return Outcome::LockDoesNotExist;
        };
        let freed = self.leave(turn);
        self.grant_waiting(&freed);
        Outcome::Unlocked
    }

    /// Ends the waiting of one acquisition, which does not get the lock. Returns the lock. The caller must then call
    /// [`Table::grant_waiting`] for it, because there may be room for the next waiters.
    pub(super) fn leave(&mut self, turn: Turn) -> Resource {
        let waiter = self.remove_waiter(turn);
        self.report_waiter(EventKind::Left, &waiter);
        self.answer_busy(waiter.request.ticket, &waiter.resource);
        waiter.resource
    }

    fn report_waiter(&mut self, kind: EventKind, waiter: &Waiter) {
        if self.keeps_events {
            self.events.push(Event::of_waiter(kind, waiter));
        }
    }

    pub(super) fn remove_waiter(&mut self, turn: Turn) -> Waiter {
        self.changed_turns.entry(turn).or_insert(true);
        self.waiters.remove(turn)
    }

    pub(super) fn answer_busy(&mut self, ticket: Ticket, resource: &Resource) {
        let holder = self.holder(resource, self.now).expect("a free lock has no waiters");
        self.answers.push((ticket, Outcome::Busy(holder)));
    }
}
