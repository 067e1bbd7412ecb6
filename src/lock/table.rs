//! The state of all locks in one partition: the holds with their leases and fencing tokens, and the lines of waiters.
//!
//! It changes only by committed commands and by the advance of log time. It records which rows have changed, so that
//! storage need not write the whole table. It does not know the wire format and never waits.

mod changing;
mod cost;
mod counts;
mod ending;
mod line;
mod listing;
mod saving;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::{mem, vec};

use super::command::{Acquire, Command};
use super::event::{Event, EventKind};
use super::holds::{Change, Hold, Holds, Slot, free_slot};
use super::outcome::Outcome;
use super::succession::Succession;
use super::waiters::{Turn, Waiters};
use crate::machine::Ticket;
use crate::types::{AcquisitionId, FencingToken, LogTime, Owner, Resource};
pub use cost::Repetition;
pub use counts::Counts;

/// The locks of one partition.
///
/// - A lock never has more holders than any of them allows: one, if it is exclusive.
/// - Fencing tokens start at one and strictly grow with each grant of the partition.
/// - Log time never decreases.
/// - After each call, no hold and no waiter has a lease that ended before the current log time.
/// - A lock has no room for its first waiter: it is granted to the waiter in the call that makes room. So a free lock
///   has no waiters.
///
/// Each operation takes O(log n) of the held locks and waiters; `advance` takes that for each lease that ends. A held
/// lock with a name of 20 bytes and an owner of 16 takes about 320 bytes on a 64-bit machine, and 40 more until its row
/// is saved.
#[derive(Clone, Debug, Default)]
pub struct Table {
    now: LogTime,
    /// The grant counter: the last token that was granted.
    last_token: FencingToken,
    /// No new hold is granted before this time.
    paused_until: LogTime,
    holds: Holds,
    waiters: Waiters,
    /// The outcomes of earlier commands that have waited, since the last call of [`Table::take_answers`].
    answers: Vec<(Ticket, Outcome)>,
    /// What has happened since the last call of [`Table::take_events`].
    events: Vec<Event>,
    keeps_events: bool,
    /// The holds that were added since the last call of [`Table::take_changes`], and still exist. Most holds end before
    /// that call, and their tokens are much faster to compare than their names.
    unsaved: BTreeSet<(FencingToken, Resource, Slot)>,
    /// The saved holds that have changed or ended since that call.
    changed: BTreeSet<(Resource, Slot)>,
    /// The waiters that have changed since that call, and whether they may have a saved row.
    changed_turns: BTreeMap<Turn, bool>,
    counter_changed: bool,
    counts: Counts,
}

impl Table {
    /// Applies one committed command at log time `now` and returns its outcome. `None` if the command waits for a lock:
    /// a later call answers its `ticket`, and [`Table::take_answers`] returns that.
    ///
    /// # Panics
    /// If `now` is before the log time of an earlier call.
    pub fn apply(&mut self, now: LogTime, ticket: Ticket, command: &Command) -> Option<Outcome> {
        self.advance(now);
        let outcome = match command {
            Command::Lock(wanted) => match wanted.owner.session() {
                None => self.lock_or_wait(ticket, wanted)?,
                Some(session) => match self.join_session(session, wanted) {
                    Some(wanted) => self.lock_or_wait(ticket, &wanted)?,
                    None => Outcome::LockDoesNotExist,
                },
            },
            Command::Leave {
                resource,
                owner,
                acquisition,
            } => self.stop_waiting(resource, owner, *acquisition),
            Command::SetInfo {
                resource,
                owner,
                fencing_token,
                info,
            } => self.set_info(resource, owner, *fencing_token, info),
            Command::Extend {
                resource,
                owner,
                ttl_ms,
                hold,
                is_final,
            } => self.extend(resource, owner, *hold, (*ttl_ms, *is_final)),
            Command::Unlock { resource, owner, hold } => self.unlock(resource, owner, *hold),
            Command::KeepAlive { holds, ttl_ms, by } => self.keep_alive(holds, *ttl_ms, by),
            Command::ForceRelease {
                resource,
                fencing_token,
                skips_delay,
                ..
            } => self.force_release(resource, *fencing_token, *skips_delay),
        };
        self.assert_no_overdue_lease();
        Some(outcome)
    }

    /// Returns the outcomes of earlier commands that have waited.
    pub fn take_answers(&mut self) -> Vec<(Ticket, Outcome)> {
        mem::take(&mut self.answers)
    }

    /// Sets whether [`Table::take_events`] returns what happens from now on. At first it does not.
    pub const fn keep_events(&mut self, keeps_events: bool) {
        self.keeps_events = keeps_events;
    }

    /// Returns what has happened since the last call, in order. Keeps the buffer, because most commands need it.
    pub fn take_events(&mut self) -> vec::Drain<'_, Event> {
        self.events.drain(..)
    }

    /// The place of `wanted` in its line, at log time `now`. `None` if it does not wait.
    #[must_use]
    pub fn waiting(&self, now: LogTime, wanted: &Acquire) -> Option<Outcome> {
        let resource = &wanted.resource;
        let turn = self.waiters.find(resource, &wanted.owner, wanted.acquisition)?;
        let ahead = self.waiters.ahead(resource, turn);
        assert!(
            ahead > 0 || free_slot(self.holds.of(resource.as_str()), self.waiters.get(turn)?.permits).is_none(),
            "the first waiter gets the lock as soon as there is room"
        );
        Some(Outcome::Waiting {
            ahead,
            holder: self.holder(resource, now)?,
        })
    }

    /// Whether the lock with this name is held.
    #[must_use]
    pub fn is_held(&self, name: &str) -> bool {
        !self.holds.of(name).is_empty()
    }

    /// Whether anyone waits for a lock.
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        self.waiters.any().is_some()
    }

    /// The number of waiters for the lock with this name.
    #[must_use]
    pub fn waiters(&self, name: &str) -> u64 {
        self.waiters.of(name)
    }

    /// The outcome of `wanted` at log time `now` if it does not change the table: its caller does not wait, and the
    /// lock has no room for it. `now` may be ahead of the log. During the pause, only the log decides.
    #[must_use]
    pub fn refusal(&self, now: LogTime, wanted: &Acquire) -> Option<Outcome> {
        if wanted.owner.session().is_some() || self.is_paused() {
            return None;
        }
        let now = self.now.max(now);
        let holds = self.holds.of(wanted.resource.as_str());
        let may_change = |hold: &Hold| hold.is_of(&wanted.owner, wanted.acquisition) || hold.lease_end <= now;
        if wanted.waits || holds.is_empty() || holds.iter().any(may_change) || self.room(holds, wanted).is_some() {
            return None;
        }
        self.holder(&wanted.resource, now).map(Outcome::Busy)
    }

    /// Continues after a table whose last grants may be missing here.
    ///
    /// # Panics
    /// If `now` is before the log time of an earlier call.
    pub fn succeed(&mut self, now: LogTime, succession: &Succession) {
        self.advance(now);
        let skipped = self.last_token.0.saturating_add(succession.tokens_skipped);
        let last = FencingToken(skipped.max(succession.first_token.0.saturating_sub(1)));
        if last > self.last_token {
            self.last_token = last;
            self.counter_changed = true;
        }
        let earlier = match succession.ends_pause {
            true => LogTime::default(),
            false => self.paused_until,
        };
        let paused_until = match succession.pause_ms {
            0 => earlier,
            pause_ms => earlier.max(now.after(pause_ms)),
        };
        self.counter_changed |= paused_until != self.paused_until;
        self.paused_until = paused_until;
        // A lock that is released during the pause must stay free.
        while (self.is_paused() || succession.ends_sessions)
            && let Some(turn) = self.waiters.any()
        {
            self.leave(turn);
        }
        if succession.ends_sessions {
            self.lose_sessions();
        }
    }

    /// The greatest token that was granted here, or may have been granted by a predecessor.
    #[must_use]
    pub const fn last_token(&self) -> FencingToken {
        self.last_token
    }

    /// Sets log time to `now` and removes all leases that end at or before it. Locks that become free are granted to
    /// their next waiters.
    ///
    /// # Panics
    /// If `now` is before the log time of an earlier call.
    pub fn advance(&mut self, now: LogTime) {
        assert!(now >= self.now, "log time went back from {} to {now}", self.now);
        self.now = now;
        // First everything ends, because an ended waiter must not get the lock.
        let mut freed = Vec::new();
        while let Some(turn) = self.waiters.first_ended(now) {
            freed.push(self.leave(turn));
        }
        while let Some((resource, hold)) = self.holds.pop_ended(now) {
            self.note_ended(&resource, &hold);
            if !hold.is_lost {
                self.lose(EventKind::Expired, &resource, hold);
            }
            freed.push(resource);
        }
        freed.iter().for_each(|resource| self.grant_waiting(resource));
    }

    /// The log time at which [`Table::advance`] will end the next lease.
    #[must_use]
    pub fn next_deadline(&self) -> Option<LogTime> {
        let ends = [self.holds.first_lease_end(), self.waiters.first_lease_end()];
        ends.into_iter().flatten().min()
    }

    /// The approximate memory of the held locks and the waiters, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.holds.bytes() + self.waiters.bytes()
    }

    /// Starts to record the owners that begin or end to hold or to wait, for [`Table::take_owner_changes`].
    pub fn watch_owners(&mut self) {
        self.holds.owner_changes.watch();
        self.waiters.owner_changes.watch();
    }

    /// Returns the owners that began or ended to hold or to wait since the last call.
    pub fn take_owner_changes(&mut self) -> Vec<(Owner, Change)> {
        let mut changes = self.holds.owner_changes.take();
        changes.append(&mut self.waiters.owner_changes.take());
        changes
    }

    /// The owner of each held lock, and of each waiter.
    pub fn owners(&self) -> impl Iterator<Item = &Owner> {
        let holders = self.holds.iter().map(|(_, hold)| &hold.owner);
        holders.chain(self.waiters.iter().map(|(_, waiter)| &waiter.owner))
    }

    /// `None` if the request waits in the line.
    fn lock_or_wait(&mut self, ticket: Ticket, wanted: &Acquire) -> Option<Outcome> {
        match self.lock(wanted) {
            Outcome::Busy(_) if wanted.waits && !self.has_hold(wanted) => {
                self.wait(ticket, wanted);
                None
            }
            outcome => Some(outcome),
        }
    }

    /// Grants the lock if there is room. If this acquisition already has it, sets the lease to at least `ttl_ms` from
    /// now: a delayed retry never shortens it. Another acquisition of the same owner counts as another owner, so two
    /// guards never share a hold.
    fn lock(&mut self, wanted: &Acquire) -> Outcome {
        let Acquire {
            resource,
            owner,
            acquisition,
            ..
        } = wanted;
        let lease_end = self.now.after(wanted.ttl_ms);
        let is_uncertain = self.is_uncertain(*acquisition == AcquisitionId::default());
        let holds = self.holds.of(resource.as_str());
        let own = holds
            .iter()
            .find(|hold| !is_uncertain && hold.is_of(owner, *acquisition))
            .map(|hold| (hold.slot, hold.fencing_token, hold.lease_end, hold.permits));
        if let Some((slot, fencing_token, earlier_end, permits)) = own {
            if permits > wanted.permits {
                // It shares the lock already, and now wants it for fewer. It does not wait for itself.
                return Outcome::Busy(self.holder(resource, self.now).expect("it is a holder"));
            }
            let lease_end = earlier_end.max(lease_end);
            self.set_lease_end(resource, slot, lease_end, false);
            // A request without an acquisition may also be in the line, and does not need a second hold.
            if let Some(turn) = self.waiters.find(resource, owner, *acquisition) {
                self.leave(turn);
                self.grant_waiting(resource);
            }
            return Outcome::Locked {
                fencing_token,
                expires_in_ms: self.now.until(lease_end),
                slot,
            };
        }
        // Also for a held lock: its hold may have ended in the old cluster, so `Busy` could name a wrong holder.
        if self.is_paused() {
            return self.paused();
        }
        match self.room(holds, wanted) {
            None => Outcome::Busy(self.holder(resource, self.now).expect("only a held lock has no room")),
            Some(slot) => {
                let hold = Hold {
                    slot,
                    owner: owner.clone(),
                    acquisition: *acquisition,
                    fencing_token: self.next_token(),
                    since: self.now,
                    lease_end,
                    permits: wanted.permits,
                    info: wanted.info.clone(),
                    lock_delay_ms: wanted.lock_delay_ms,
                    is_confirmed: false,
                    is_lost: false,
                };
                let fencing_token = hold.fencing_token;
                self.grant(resource, hold);
                Outcome::Locked {
                    fencing_token,
                    expires_in_ms: self.now.until(lease_end),
                    slot,
                }
            }
        }
    }

    /// Whether this acquisition holds the lock.
    fn has_hold(&self, wanted: &Acquire) -> bool {
        let mut holds = self.holds.of(wanted.resource.as_str()).iter();
        holds.any(|hold| hold.is_of(&wanted.owner, wanted.acquisition))
    }

    /// The slot for `wanted` if it may have the lock with these holds now. Nobody may overtake the line.
    fn room(&self, holds: &[Hold], wanted: &Acquire) -> Option<Slot> {
        let is_first = self.waiters.first(&wanted.resource).is_none();
        free_slot(holds, wanted.permits).filter(|_| is_first)
    }

    /// Whether free locks are not granted at the moment. Then there are no waiters either.
    fn is_paused(&self) -> bool {
        self.now < self.paused_until
    }

    fn paused(&self) -> Outcome {
        let ends_in_ms = self.now.until(self.paused_until);
        Outcome::Paused { ends_in_ms }
    }

    /// Whether a request that names only an owner, and no hold, might refer to a hold that has already ended. This is
    /// possible after a recovery: the lost nodes may have released the lock, and granted it to another owner.
    fn is_uncertain(&self, names_only_owner: bool) -> bool {
        names_only_owner && self.is_paused()
    }

    fn next_token(&self) -> FencingToken {
        FencingToken(
            self.last_token
                .0
                .checked_add(1)
                .expect("2^64 grants outlast the cluster"),
        )
    }

    /// Adds a hold with the next token.
    fn grant(&mut self, resource: &Resource, hold: Hold) {
        self.last_token = hold.fencing_token;
        self.counter_changed = true;
        self.report(EventKind::Granted, resource, &hold);
        self.insert_hold(resource, hold);
    }

    fn insert_hold(&mut self, resource: &Resource, hold: Hold) {
        self.unsaved.insert((hold.fencing_token, resource.clone(), hold.slot));
        self.holds.insert(resource.clone(), hold);
    }

    fn note_ended(&mut self, resource: &Resource, hold: &Hold) {
        if !self.unsaved.remove(&(hold.fencing_token, resource.clone(), hold.slot)) {
            self.changed.insert((resource.clone(), hold.slot));
        }
    }

    fn report(&mut self, kind: EventKind, resource: &Resource, hold: &Hold) {
        self.counts.add(kind);
        if self.keeps_events {
            self.events.push(Event::of_hold(kind, resource, hold, self.now));
        }
    }

    /// This is also true for a ttl of zero: such requests are refused earlier, and here such a lease would end with the
    /// next call.
    fn assert_no_overdue_lease(&self) {
        let first = self.next_deadline();
        assert!(first.is_none_or(|end| end >= self.now), "an ended lease is still held");
    }
}
