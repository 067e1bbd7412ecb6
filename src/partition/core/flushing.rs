//! The flush, which turns the events since the last one into effects.
//!
//! It has two steps, so that the disk writes new entries while the state machine applies older ones. A follower usually
//! gets both kinds of work from one message. Messages wait for the second step: a new member needs its connection
//! first, and each peer gets one frame.

use std::sync::Arc;

use bytes::Bytes;

use super::{Core, Members, applying};
use crate::hlc::Hlc;
use crate::machine::Row;
use crate::partition::failure::Failure;
use crate::partition::log_clock::{Now, Passed};
use crate::partition::observer::Applied;
use crate::partition::snapshots::{self, Step};
use crate::raft::{Fetch, Message, Persist, Position, Ready};
use crate::storage::StateMark;
use crate::types::{Index, LogTime};

/// A flush that has begun. It must stay small, because a loop has one for each of its partitions at the same time.
#[must_use = "pass it to `Core::end_flush`"]
pub struct Flush {
    now: Now,
}

/// The effects of a batch of events, to be executed by the actor.
#[derive(Default)]
pub struct Effects {
    /// Further writes to the log, in order, after that of [`Core::begin_flush`].
    pub late_writes: Vec<Persist>,
    /// Messages to peers.
    pub send: Vec<Message>,
    /// Entries to read from the disk for followers.
    pub fetch: Vec<Fetch>,
    /// Rows to save.
    pub save: Option<(StateMark, Vec<Row>)>,
    /// The log entries up to here may be removed.
    pub compact: Option<Position>,
    /// Steps for snapshots, in order.
    pub snapshots: Vec<Step>,
    /// The received snapshot that must replace the durable state.
    pub install: Option<StateMark>,
    /// The current memberships, if they have changed.
    pub members: Option<Members>,
    /// The latest hybrid time of an entry that was created here. `None` unless it is ahead of the node's clock.
    pub stamped: Option<Hlc>,
    /// The applied entries, for the observer.
    pub applied: Vec<Applied>,
    /// The applied entries with commands, for event subscribers.
    pub entries: Vec<AppliedEntry>,
    /// A snapshot was installed, with the state up to this entry.
    pub installed: Option<Index>,
    /// The role, the term or the leader has changed.
    pub role_changed: bool,
    /// The node must stop, or its state would differ from other replicas. The write of [`Core::begin_flush`] has
    /// started by then, so a failure that must leave the disk unchanged belongs in `Raft::take_persist`.
    pub failure: Option<Failure>,
}

/// An applied entry with commands.
pub struct AppliedEntry {
    /// Its position.
    pub position: Position,
    /// The log time of its commands.
    pub log_time: LogTime,
    /// The hybrid time at which its leader created it.
    pub hlc: Option<Hlc>,
    /// Its commands.
    pub commands: Arc<[Bytes]>,
}

impl Core {
    /// Proposes the waiting commands at the time `now`, and returns the next write to the log. The next call on this
    /// core must be [`Core::end_flush`].
    pub fn begin_flush(&mut self, now: Now) -> (Option<Persist>, Flush) {
        if self.began.is_none() {
            self.began = Some(now.monotonic);
            self.passed = Passed::since(now.monotonic);
        }
        self.expire_callers(now);
        self.propose_commands(now);
        self.stamp_for_new_voter(now);
        self.begin_reads(now);
        self.answer_removal_checks(now);
        let write = self.raft.take_persist().inspect(|write| self.note_write(write, now));
        (write, Flush { now })
    }

    /// Applies the committed entries, and returns all other effects of the events since the last flush.
    pub fn end_flush(&mut self, Flush { now }: Flush) -> Effects {
        let mut effects = Effects {
            failure: self.fetch_error.take().map(|error| Failure::Storage(*error)),
            ..Effects::default()
        };
        self.drain_raft(now, &mut effects);
        if self.bring_time_forward(now) {
            self.drain_raft(now, &mut effects);
        }
        if effects.failure.is_some() {
            return effects;
        }
        self.answer_reads(now);
        self.share.set(self.machine.bytes() + self.pending.growth());
        if !self.snapshots.is_installing() {
            self.save_state(&mut effects);
            self.compact(&mut effects);
            self.begin_install(&mut effects);
        }
        self.carry_snapshots(&mut effects);
        effects.members = self.changed_members();
        let stamped = self.clock.and_then(|clock| clock.stamped());
        effects.stamped = stamped.filter(|stamped| *stamped > now.hybrid);
        self.check();
        effects
    }

    fn carry_snapshots(&mut self, effects: &mut Effects) {
        if std::mem::take(&mut self.installed_now) && self.raft.has_state() {
            effects.installed = Some(self.applied.index);
            effects
                .applied
                .extend(self.has_observer.then(|| self.applied_now(self.hlc, true)));
        }
        effects.snapshots.append(&mut self.snapshots.steps);
        let raft = &self.raft;
        let messages = self.snapshots.send.drain(..);
        effects
            .send
            .extend(messages.map(|(to, body)| snapshots::message(raft, to, body)));
    }

    fn drain_raft(&mut self, now: Now, effects: &mut Effects) {
        loop {
            let ready = self.raft.ready();
            if ready.is_empty() || effects.failure.is_some() {
                return;
            }
            self.process_ready(ready, now, effects);
        }
    }

    fn process_ready(&mut self, ready: Ready, now: Now, effects: &mut Effects) {
        let Ready {
            persist,
            mut send,
            apply,
            role_change,
            reads_confirmed,
            reads_failed,
            mut fetch,
            behind,
            offered,
            conflict,
        } = ready;
        if let Some(conflict) = conflict {
            effects.failure = Some(Failure::Conflict(self.partition, conflict));
            return;
        }
        let write = persist.inspect(|write| self.note_write(write, now));
        effects.late_writes.extend(write);
        match effects.send.is_empty() {
            // The usual case needs no allocation.
            true => effects.send = send,
            false => effects.send.append(&mut send),
        }
        effects.fetch.append(&mut fetch);
        self.snapshots.offer(behind, &mut self.raft);
        if let Some((from, at)) = offered {
            self.snapshots.offered(from, at);
        }
        if role_change.is_some() {
            effects.role_changed = true;
            self.change_role(now.monotonic);
        }
        for entry in apply {
            let hlc = match self.apply(&entry, now, &mut effects.entries) {
                Ok(hlc) => hlc,
                Err(reason) => {
                    effects.failure = Some(Failure::Unreadable(reason));
                    return;
                }
            };
            effects
                .applied
                .extend(self.has_observer.then(|| self.applied_now(hlc, false)));
        }
        if self.clock.is_none() && self.raft.may_serve() {
            self.start_serving(now);
        }
        reads_confirmed.into_iter().for_each(|read| self.pending.confirm(read));
        for context in reads_failed {
            let refusal = self.not_leader();
            self.pending.fail_read(context, &refusal.into());
        }
    }

    /// Records when the stamps of this write have arrived, and whether it replaces entries that were on the disk at the
    /// start.
    fn note_write(&mut self, persist: &Persist, now: Now) {
        if persist.entries.iter().any(applying::has_stamp) {
            self.stamp_arrived = now.monotonic;
        }
        let kept = match (persist.reset, persist.entries.first()) {
            (Some(_), _) => Index(0),
            (None, Some(first)) => first.index.prev(),
            (None, None) => return,
        };
        self.recovered = self.recovered.min(kept);
    }
}
