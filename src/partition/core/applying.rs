//! Applying committed entries: the state machine changes, and answers its callers and watchers.

use super::{AppliedEntry, Core};
use crate::hlc::Hlc;
use crate::machine::{AppliedAs, Outbox, Ticket};
use crate::partition::log_clock::{Now, Passed};
use crate::partition::observer::Applied;
use crate::raft::{Entry, Position, is_membership};
use crate::wire::batch::{self, Batch};

pub(super) fn has_stamp(entry: &Entry) -> bool {
    !entry.payload.is_empty() && !is_membership(&entry.payload)
}

impl Core {
    /// Applies the next entry, and returns its hybrid time, if it has one.
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        now: Now,
        entries: &mut Vec<AppliedEntry>,
    ) -> Result<Option<Hlc>, String> {
        assert_eq!(
            entry.index,
            self.applied.index.next(),
            "entries are applied in order, each once"
        );
        let role = self.applied_as(entry, now);
        let callers = self.pending.take_entry(entry.index);
        self.applied = Position {
            term: entry.term,
            index: entry.index,
        };
        self.watches.applied(self.applied);
        if !has_stamp(entry) {
            return Ok(None);
        }
        let batch = batch::decode_batch(&entry.payload).map_err(|error| {
            format!(
                "cannot decode entry {} of partition {}: {error}",
                entry.index, self.partition
            )
        })?;
        self.log_time = self.log_time.max(batch.log_time);
        self.passed = match self.began {
            Some(began) if entry.index <= self.recovered => Passed::since(began),
            // It may be applied much later than it arrived, after an election.
            _ => Passed::since(self.stamp_arrived),
        };
        self.hlc = self.hlc.max(batch.hlc);
        let mut out = match callers.is_empty() && !self.pending.has_unanswered() {
            true => Outbox::discarding(),
            false => Outbox::default(),
        }
        .with_events(batch.keeps_events)
        .with_time(batch.hlc.map_or(0, Hlc::millis));
        self.machine.advance(self.log_time, &mut out);
        if !batch.commands.is_empty() {
            self.commanded = self.log_time;
        }
        if self.has_subscribers && !batch.commands.is_empty() {
            entries.push(self.describe_entry(entry, &batch));
        }
        for (number, command) in batch.commands.into_iter().enumerate() {
            let index = entry.index;
            self.machine
                .apply(self.log_time, Ticket { index, number }, command, &mut out);
        }
        if let Some(reason) = out.take_unreadable() {
            return Err(format!("partition {}: {reason}", self.partition));
        }
        self.machine.applied(role);
        if role == AppliedAs::Follower && entry.term == self.raft.term() {
            self.machine.followed();
        }
        if batch.keeps_events {
            self.watches.add(self.applied, batch.hlc, out.take_events());
        } else {
            self.watches.forget(self.applied);
        }
        self.pending.answer(entry.index, callers, out);
        Ok(batch.hlc)
    }

    fn applied_as(&self, entry: &Entry, now: Now) -> AppliedAs {
        match self.pending.proposed_at(entry.index) {
            Some(at) => AppliedAs::Leader {
                commit_time: now.monotonic.saturating_sub(at),
            },
            None if entry.index <= self.recovered => AppliedAs::Replay,
            None => AppliedAs::Follower,
        }
    }

    /// The event data of an entry that is being applied.
    fn describe_entry(&self, entry: &Entry, batch: &Batch<'_>) -> AppliedEntry {
        let commands = batch.commands.iter().map(|command| entry.payload.slice_ref(command));
        AppliedEntry {
            position: self.applied,
            log_time: self.log_time,
            hlc: batch.hlc,
            commands: commands.collect(),
        }
    }

    pub(super) fn applied_now(&self, hlc: Option<Hlc>, is_snapshot: bool) -> Applied {
        Applied {
            position: self.applied,
            log_time: self.log_time,
            hlc,
            digest: self.machine.digest(),
            is_snapshot,
        }
    }
}
