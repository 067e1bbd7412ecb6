//! A simple model of the lock table, which is compared with the real table on random histories.
//!
//! The model is as simple as possible: lists that are searched from start to end, after all ended leases are removed.
//! It has no snapshots; the real table is saved and restored during the comparison.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::referee::Referee;
use super::steps::{Step, command, step};
use super::{Acquire, Command, HoldId, Holder, Outcome, Query, Table};
use crate::machine::{Row, Ticket};
use crate::types::{AcquisitionId, FencingToken, Index, Info, LogTime, Owner, Resource};

#[derive(Clone)]
struct Held {
    name: Resource,
    slot: u32,
    owner: Owner,
    acquisition: AcquisitionId,
    token: u64,
    since: u64,
    end: u64,
    permits: u32,
    info: Info,
    delay: u64,
    is_confirmed: bool,
    /// The owner has lost it, and `end` is the end of the delay.
    is_lost: bool,
}

/// An acquisition that waits. `token` and `slot` are zero.
struct Waits {
    wanted: Held,
    ticket: Ticket,
    asked_at: u64,
}

/// The model: the holds in no order, the waiters in the order of their arrival, and the number of grants.
#[derive(Default)]
struct Model {
    held: Vec<Held>,
    waiting: Vec<Waits>,
    grants: u64,
    answers: Vec<(Ticket, Outcome)>,
}

impl Model {
    fn apply(&mut self, now: u64, ticket: Ticket, command: &Command) -> Option<Outcome> {
        self.end_leases(now);
        let name = command.resource();
        let outcome = match command {
            Command::Lock(wanted) => return self.lock(now, ticket, wanted),
            Command::Extend {
                owner,
                ttl_ms,
                hold,
                is_final,
                ..
            } => match self.find(name, |held| held.owner == *owner && held.is_named_by(*hold)) {
                Some(held) => {
                    let end = now + ttl_ms;
                    held.end = if *is_final { end } else { end.max(held.end) };
                    held.delay *= u64::from(!is_final);
                    held.is_confirmed = true;
                    Outcome::Extended {
                        fencing_token: FencingToken(held.token),
                        expires_in_ms: held.end - now,
                        waiters: self.line(name).count() as u64,
                    }
                }
                None => self.not_held(name),
            },
            Command::Unlock { owner, hold, .. } => self.unlock(now, name, owner, *hold),
            Command::Leave { .. } | Command::SetInfo { .. } => {
                unreachable!("only the histories with sessions have these")
            }
            Command::KeepAlive { holds, ttl_ms, .. } => {
                let (mut lost, mut wanted) = (Vec::new(), Vec::new());
                for (place, (name, token)) in holds.iter().enumerate() {
                    let waiters = self.line(name).count() as u64;
                    match self.find(name, |held| held.token == token.0) {
                        None => lost.push(place),
                        Some(held) => {
                            held.end = held.end.max(now + ttl_ms);
                            held.is_confirmed = true;
                            wanted.extend((waiters > 0).then_some((place, waiters)));
                        }
                    }
                }
                Outcome::KeptAlive {
                    lost,
                    wanted,
                    failed: Vec::new(),
                }
            }
            Command::ForceRelease {
                fencing_token,
                skips_delay,
                ..
            } => self.force_release(now, name, fencing_token.0, *skips_delay),
        };
        Some(outcome)
    }

    /// A hold of the owner that is not lost comes first.
    fn unlock(&mut self, now: u64, name: &Resource, owner: &Owner, hold: HoldId) -> Outcome {
        let meant = self
            .of(name)
            .filter(|held| held.owner == *owner && held.is_named_by(hold));
        match meant
            .min_by_key(|held| (held.is_lost, held.slot))
            .map(|held| held.token)
        {
            Some(token) => {
                self.held.retain(|held| held.token != token);
                self.grant_waiting(now, name);
                Outcome::Unlocked
            }
            None => {
                self.withdraw(now, name, owner, hold);
                self.not_held(name)
            }
        }
    }

    fn force_release(&mut self, now: u64, name: &Resource, token: u64, skips_delay: bool) -> Outcome {
        let mut held = self.held.iter();
        let Some(place) = held.position(|held| held.name == *name && held.token == token) else {
            return self.not_held(name);
        };
        if skips_delay || !self.held[place].is_lost {
            let held = self.held.remove(place);
            if !skips_delay {
                self.close(now, Held { end: now, ..held });
            }
            self.grant_waiting(now, name);
        }
        Outcome::Unlocked
    }

    fn lock(&mut self, now: u64, ticket: Ticket, request: &Acquire) -> Option<Outcome> {
        let Acquire {
            resource: name,
            owner,
            acquisition,
            ttl_ms,
            ..
        } = request;
        let is_own = |held: &Held| held.owner == *owner && [AcquisitionId(0), held.acquisition].contains(acquisition);
        let own = self.find(name, is_own);
        let is_stricter = own.as_ref().is_some_and(|held| held.permits > request.permits.0);
        if let Some(held) = own.filter(|_| !is_stricter) {
            held.end = held.end.max(now + ttl_ms);
            let outcome = held.locked(held.end - now);
            self.withdraw(now, name, owner, HoldId::Acquisition(*acquisition));
            return Some(outcome);
        }
        let mut wanted = Held {
            name: name.clone(),
            slot: 0,
            owner: owner.clone(),
            acquisition: *acquisition,
            token: 0,
            since: now,
            end: now + ttl_ms,
            permits: request.permits.0,
            info: request.info.clone(),
            delay: request.lock_delay_ms.into(),
            is_confirmed: false,
            is_lost: false,
        };
        if !is_stricter && self.line(name).next().is_none() && self.has_room(&wanted) {
            return Some(self.grant(wanted, now));
        }
        let busy = Outcome::Busy(self.holder(now, name).unwrap());
        if !request.waits || is_stricter {
            return Some(busy);
        }
        let place = self.waiting.iter_mut().find(|waits| {
            let other = &waits.wanted;
            other.name == *name && other.owner == *owner && other.acquisition == *acquisition
        });
        let waits = Waits {
            wanted: wanted.clone(),
            ticket,
            asked_at: now,
        };
        match place {
            None => self.waiting.push(waits),
            Some(earlier) => {
                wanted.end = wanted.end.max(earlier.wanted.end);
                wanted.permits = wanted.permits.min(earlier.wanted.permits);
                wanted.info = earlier.wanted.info.clone();
                self.answers.push((earlier.ticket, busy));
                *earlier = Waits { wanted, ..waits };
            }
        }
        None
    }

    /// The first hold that `is_meant`, by slot. Not one that is lost.
    fn find(&mut self, name: &Resource, is_meant: impl Fn(&Held) -> bool) -> Option<&mut Held> {
        let holds = self
            .held
            .iter_mut()
            .filter(|held| held.name == *name && !held.is_lost && is_meant(held));
        holds.min_by_key(|held| held.slot)
    }

    fn of<'a>(&'a self, name: &'a Resource) -> impl Iterator<Item = &'a Held> {
        self.held.iter().filter(move |held| held.name == *name)
    }

    fn line<'a>(&'a self, name: &'a Resource) -> impl Iterator<Item = &'a Waits> {
        self.waiting.iter().filter(move |waits| waits.wanted.name == *name)
    }

    fn has_room(&self, wanted: &Held) -> bool {
        let count = self.of(&wanted.name).count() as u32;
        let permits = self.of(&wanted.name).map(|held| held.permits);
        permits.chain([wanted.permits]).all(|permits| count < permits)
    }

    fn holder(&self, now: u64, name: &Resource) -> Option<Holder> {
        let first = self.of(name).min_by_key(|held| (held.is_lost, held.slot))?;
        Some(Holder {
            owner: first.owner.clone(),
            info: first.info.clone(),
            fencing_token: FencingToken(first.token),
            held_for_ms: now - first.since,
            expires_in_ms: first.end.saturating_sub(now),
            is_lost: first.is_lost,
        })
    }

    fn not_held(&self, name: &Resource) -> Outcome {
        match self.of(name).next() {
            None => Outcome::LockDoesNotExist,
            Some(_) => Outcome::InvalidOwner,
        }
    }

    /// Keeps the lock closed after a loss, if the owner asked for that.
    fn close(&mut self, now: u64, held: Held) {
        let end = held.end + held.delay * u64::from(held.is_confirmed);
        if !held.is_lost && end > now {
            let is_lost = true;
            self.held.push(Held { end, is_lost, ..held });
        }
    }

    /// The first waiter that the request refers to leaves. A token refers to no waiter.
    fn withdraw(&mut self, now: u64, name: &Resource, owner: &Owner, hold: HoldId) {
        let is_meant = |waits: &Waits| {
            let wanted = &waits.wanted;
            let is_named = !matches!(hold, HoldId::Token(_)) && wanted.is_named_by(hold);
            wanted.name == *name && wanted.owner == *owner && is_named
        };
        if let Some(place) = self.waiting.iter().position(is_meant) {
            let waits = self.waiting.remove(place);
            self.refuse(now, &waits);
            self.grant_waiting(now, name);
        }
    }

    /// The holder may have ended at the same time.
    fn refuse(&mut self, now: u64, waits: &Waits) {
        let holder = self.holder(now, &waits.wanted.name).unwrap();
        self.answers.push((waits.ticket, Outcome::Busy(holder)));
    }

    fn end_leases(&mut self, now: u64) {
        let (mut ended, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|waits| waits.wanted.end <= now);
        self.waiting = waiting;
        ended.sort_by_key(|waits| waits.wanted.end);
        ended.iter().for_each(|waits| self.refuse(now, waits));
        let (mut holds, held): (Vec<_>, Vec<_>) = std::mem::take(&mut self.held)
            .into_iter()
            .partition(|held| held.end <= now);
        self.held = held;
        holds.sort_by_key(|held| (held.end, held.token));
        holds.iter().for_each(|held| self.close(now, held.clone()));
        let ended = ended.iter().map(|waits| &waits.wanted).chain(&holds);
        ended.for_each(|ended| self.grant_waiting(now, &ended.name));
    }

    fn grant_waiting(&mut self, now: u64, name: &Resource) {
        while let Some(place) = self.waiting.iter().position(|waits| waits.wanted.name == *name)
            && self.has_room(&self.waiting[place].wanted)
        {
            let Waits {
                wanted,
                ticket,
                asked_at,
            } = self.waiting.remove(place);
            let since = now;
            let locked = self.grant(Held { since, ..wanted }, asked_at);
            self.answers.push((ticket, locked));
        }
    }

    /// The answers since the last call, by their tickets.
    fn take_answers(&mut self) -> BTreeMap<Ticket, Outcome> {
        std::mem::take(&mut self.answers).into_iter().collect()
    }

    fn grant(&mut self, mut wanted: Held, asked_at: u64) -> Outcome {
        self.grants += 1;
        wanted.token = self.grants;
        let slots: Vec<_> = self.of(&wanted.name).map(|held| held.slot).collect();
        wanted.slot = (0..).find(|slot| !slots.contains(slot)).unwrap();
        let locked = wanted.locked(wanted.end - asked_at);
        self.held.push(wanted);
        locked
    }

    fn get(&self, now: u64, name: &Resource) -> Outcome {
        match self.holder(now, name) {
            None => Outcome::LockDoesNotExist,
            Some(holder) => Outcome::Got {
                holder,
                holders: self.of(name).count() as u64,
                waiters: self.line(name).count() as u64,
            },
        }
    }
}

impl Held {
    fn locked(&self, expires_in_ms: u64) -> Outcome {
        Outcome::Locked {
            fencing_token: FencingToken(self.token),
            expires_in_ms,
            slot: self.slot,
        }
    }

    fn is_named_by(&self, hold: HoldId) -> bool {
        match hold {
            HoldId::Any => true,
            HoldId::Token(token) => token.0 == self.token,
            HoldId::Acquisition(acquisition) => acquisition == self.acquisition,
        }
    }
}

/// The rows, as a state store keeps them.
#[derive(Default)]
pub(super) struct Saved(BTreeMap<Vec<u8>, Vec<u8>>);

impl Saved {
    pub fn write(&mut self, rows: Vec<Row>) {
        for row in rows {
            match row.value {
                Some(value) => self.0.insert(row.key.to_vec(), value.to_vec()),
                None => self.0.remove(&row.key[..]),
            };
        }
    }

    pub fn load(&self, now: LogTime) -> Table {
        let mut table = Table::default();
        for (key, value) in &self.0 {
            table.restore(key, value).unwrap();
        }
        table.advance(now);
        table
    }
}

/// One history: a table that is saved and restored, a replica that is not, the model and the referee.
#[derive(Default)]
pub(super) struct History {
    now: u64,
    pub table: Table,
    replica: Table,
    model: Model,
    referee: Referee,
    saved: Saved,
    /// The commands that may be answered later, with their log times. The number in the ticket is the position here.
    asked: Vec<(u64, Command)>,
}

impl History {
    pub fn run(&mut self, step: &Step) -> Result<(), TestCaseError> {
        let now = LogTime(self.now);
        match step {
            Step::Wait(ms) => self.now += ms,
            Step::Apply(command) => self.apply(now, command)?,
            Step::Advance => self.advance(now)?,
            Step::Get(resource, ahead) => {
                let query = Query::Get {
                    resource: resource.clone(),
                };
                let expected = self.model.get(self.now + ahead, resource);
                prop_assert_eq!(self.table.query(now.after(*ahead), &query), expected);
            }
            Step::Save => self.saved.write(self.table.take_changes()),
            Step::Restart => {
                self.saved.write(self.table.take_changes());
                self.table = self.saved.load(LogTime::default());
            }
        }
        self.compare()
    }

    fn advance(&mut self, now: LogTime) -> Result<(), TestCaseError> {
        self.table.advance(now);
        self.replica.advance(now);
        self.model.end_leases(now.0);
        self.compare_answers()
    }

    fn apply(&mut self, now: LogTime, command: &Command) -> Result<(), TestCaseError> {
        // So the referee sees first what ended, and then what the command did.
        self.advance(now)?;
        let ticket = Ticket {
            index: Index(1),
            number: self.asked.len(),
        };
        self.asked.push((now.0, command.clone()));
        let refusal = match command {
            Command::Lock(wanted) => self.table.refusal(now, wanted),
            _ => None,
        };
        let outcome = self.table.apply(now, ticket, command);
        if refusal.is_some() {
            prop_assert_eq!(&outcome, &refusal, "the lock could be refused without an entry");
        }
        prop_assert_eq!(&outcome, &self.model.apply(now.0, ticket, command));
        prop_assert_eq!(&outcome, &self.replica.apply(now, ticket, command));
        if let Command::Lock(wanted @ Acquire { waits: true, .. }) = command {
            // A refused upgrade has an outcome, although an earlier request of the acquisition may still wait.
            let is_same = |other: &Held| other.owner == wanted.owner && other.acquisition == wanted.acquisition;
            let is_in_line = self.model.line(&wanted.resource).any(|waits| is_same(&waits.wanted));
            prop_assert_eq!(is_in_line, self.table.waiting(now, wanted).is_some());
            prop_assert!(outcome.is_some() || is_in_line, "a request without an outcome waits");
        }
        if let Some(outcome) = outcome {
            self.referee.judge((now.0, now.0), command, &outcome)?;
        }
        self.compare_answers()
    }

    /// A table that was restored gives the same answers, but does not know to whom.
    fn compare_answers(&mut self) -> Result<(), TestCaseError> {
        let answers = self.replica.take_answers();
        prop_assert_eq!(self.table.take_answers().len(), answers.len());
        for (ticket, outcome) in &answers {
            let (asked_at, command) = &self.asked[ticket.number];
            self.referee.judge((self.now, *asked_at), command, outcome)?;
        }
        let answers: BTreeMap<_, _> = answers.into_iter().collect();
        prop_assert_eq!(answers, self.model.take_answers());
        Ok(())
    }

    fn compare(&self) -> Result<(), TestCaseError> {
        prop_assert_eq!(self.table.digest(), self.replica.digest());
        let waiting = self.model.waiting.iter().map(|waits| &waits.wanted);
        let first_end = self
            .model
            .held
            .iter()
            .chain(waiting)
            .map(|held| LogTime(held.end))
            .min();
        prop_assert_eq!(self.table.next_deadline(), first_end);
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_histories_agree_with_the_model_and_the_referee(steps in prop::collection::vec(step(), 1..150)) {
        let mut history = History::default();
        for step in &steps {
            history.run(step)?;
        }
    }

    /// A comparison of digests proves something only if different states have different digests.
    #[test]
    fn the_digest_changes_with_the_state(commands in prop::collection::vec(command(), 1..20)) {
        let (mut table, mut saved) = (Table::default(), Saved::default());
        for command in &commands {
            let (rows, digest) = (saved.0.clone(), table.digest());
            table.apply(LogTime(0), Ticket::default(), command);
            saved.write(table.take_changes());
            prop_assert_eq!(saved.0 == rows, table.digest() == digest);
        }
    }
}
