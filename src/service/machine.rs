//! The lock table as a state machine: commands are bytes, and each answer is an [`Outcome`](crate::lock::Outcome).
//!
//! Requests from clients are decoded before they enter the log. So a command in the log that cannot be decoded was
//! written by a newer version, and stops the node.

mod admission;

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;

use bytes::Bytes;

use super::audit;
use super::limit_warnings::LimitWarnings;
use super::metrics::TableMetrics;
use super::owners::Owners;
use crate::clock::millis;
use crate::lock::succession::tokens_skipped;
use crate::lock::{Command, Succession, Table};
use crate::machine::{Answer, AppliedAs, Growth, Outbox, Recovery, RestoreError, Row, StateMachine, Ticket};
use crate::trace::{Side, Span, Trace};
use crate::types::{FeatureLevel, FencingToken, Full, LogTime, PartitionId};
use crate::wire::lock::{self, Logged};
use admission::Admission;

/// The state machine of a lock partition.
pub struct LockMachine {
    partition: PartitionId,
    table: Table,
    /// Tokens below this one are not granted. It is a setting of one node, so it takes effect through a command in the
    /// log.
    first_token: FencingToken,
    has_warned_of_low_token: bool,
    limits: Limits,
    /// Only the reservations of sessions. The table counts their holds and waiters.
    sessions: Owners,
    /// The table comes from saved rows, and the audit log does not say that yet.
    is_restored: bool,
    metrics: Option<TableMetrics>,
    /// The traced commands of the entry that is being applied.
    traced: Vec<(Trace, Ticket)>,
}

/// The limits that an operator has set. They never change the outcome of a command in the log.
#[derive(Clone)]
pub struct Limits {
    /// The memory for the locks of all partitions on this node.
    pub bytes_max: usize,
    /// The number of waiters for one lock.
    pub waiters_max: NonZeroUsize,
    /// The number of holds and waiters of one session.
    pub session_locks_max: usize,
    /// The number of locks of each owner in all partitions of this node, if that is limited.
    pub owners: Option<Owners>,
    /// `None` if no limit can be reached.
    pub warnings: Option<Arc<LimitWarnings>>,
    /// A newer command stops the node, as it would stop a version with this level.
    pub level: FeatureLevel,
}

impl LockMachine {
    /// An empty state machine that grants no token below `first_token` after this node has become leader.
    pub fn new(
        partition: PartitionId,
        limits: Limits,
        first_token: FencingToken,
        metrics: Option<TableMetrics>,
    ) -> Self {
        let mut table = Table::default();
        if limits.owners.is_some() {
            table.watch_owners();
        }
        Self {
            partition,
            is_restored: false,
            traced: Vec::new(),
            metrics,
            table,
            first_token,
            has_warned_of_low_token: false,
            sessions: Owners::new(limits.session_locks_max as u64),
            limits,
        }
    }

    /// Whether the next grant would get a token below `first_token`.
    fn is_below_first_token(&self) -> bool {
        self.table.last_token().0 + 1 < self.first_token.0
    }

    /// After each change of the table: answers the callers that have waited, reports the events, and counts the owners.
    fn finish(&mut self, sender: &str, out: &mut Outbox) {
        for event in self.table.take_events() {
            audit::event(self.partition, out.at_ms(), &event, sender);
            out.event(event);
        }
        for (ticket, outcome) in self.table.take_answers() {
            out.answer(ticket, outcome);
        }
        if let Some(owners) = &self.limits.owners {
            owners.count(self.table.take_owner_changes());
        }
    }
}

/// A command of a client that this node has encoded; `None` if it is a succession.
fn decode(command: &[u8]) -> Option<Command> {
    match lock::decode_logged(command).expect("this node encoded the command") {
        Logged::Command(command) => Some(command),
        Logged::Succession(_) => None,
    }
}

/// Removes the locks of a machine that was replaced by a snapshot from the counts.
impl Drop for LockMachine {
    fn drop(&mut self) {
        if let Some(owners) = &self.limits.owners {
            owners.count(self.table.take_owner_changes());
            owners.forget(self.table.owners());
        }
    }
}

impl StateMachine for LockMachine {
    fn advance(&mut self, now: LogTime, out: &mut Outbox) {
        if std::mem::take(&mut self.is_restored) {
            audit::restored(self.partition, &self.table);
        }
        self.table.keep_events(out.keeps_events() || crate::audit::is_enabled());
        self.table.advance(now);
        // Also here, because an idle partition applies no entry after a snapshot.
        if let Some(metrics) = &self.metrics {
            metrics.record_size(&self.table);
        }
        self.finish("", out);
    }

    fn apply(&mut self, now: LogTime, ticket: Ticket, bytes: &[u8], out: &mut Outbox) {
        if lock::level_of(bytes) > self.limits.level {
            return out.stop_at(ticket, "it is newer than --feature-level");
        }
        if let Some((trace, _)) = lock::split_trace(bytes) {
            self.traced.push((trace, ticket));
        }
        match lock::decode_logged(bytes) {
            Err(error) => out.stop_at(ticket, error),
            Ok(Logged::Command(command)) => {
                match self.table.apply(now, ticket, &command) {
                    Some(outcome) => out.answer(ticket, outcome),
                    None => out.wait(ticket, bytes),
                }
                self.finish(command.identity(), out);
            }
            Ok(Logged::Succession(succession)) => {
                self.table.succeed(now, &succession);
                out.answer(ticket, ());
                self.finish("", out);
            }
        }
    }

    /// A leader with the setting raises the tokens before its first command. So the leader of this entry lacked it.
    fn followed(&mut self) {
        if self.is_below_first_token() && !std::mem::replace(&mut self.has_warned_of_low_token, true) {
            tracing::warn!(
                "the fencing tokens of partition {} are below this node's --first-token {}, because its leader did not have that value. If the value is right, start each node with it",
                self.partition,
                self.first_token
            );
        }
    }

    fn applied(&mut self, by: AppliedAs) {
        for (trace, ticket) in self.traced.drain(..).filter(|_| by != AppliedAs::Replay) {
            let mut span = Span::start(trace, Side::Replica, "apply");
            span.set(
                "kapu.role",
                if by == AppliedAs::Follower {
                    "follower"
                } else {
                    "leader"
                },
            );
            span.set("kapu.partition", self.partition);
            span.set("kapu.index", ticket.index);
        }
        if let Some(metrics) = &self.metrics {
            metrics.record_entry(&mut self.table, by);
        }
    }

    fn bytes(&self) -> usize {
        self.table.bytes()
    }

    fn admit(
        &self,
        now: LogTime,
        command: &[u8],
        earlier: &VecDeque<Bytes>,
        bytes_left: usize,
    ) -> Result<Growth, Full> {
        let admission = Admission {
            machine: self,
            now,
            earlier,
            bytes_left,
        };
        admission.check(command).inspect_err(|full| {
            if let Some(warnings) = &self.limits.warnings {
                warnings.report(*full, || decode(command));
            }
        })
    }

    /// Requests for a lock that has no room for them.
    fn preview(&self, now: LogTime, command: &[u8], earlier: &VecDeque<Bytes>) -> Option<Answer> {
        lock::wanted(command).filter(|(name, waits)| !waits && self.table.is_held(name))?;
        let Some(Command::Lock(wanted)) = decode(command) else {
            return None;
        };
        let outcome = self.table.refusal(now, &wanted)?;
        let is_affected = |earlier: &Bytes| lock::may_affect(earlier, wanted.resource.as_str(), &wanted.owner);
        (!earlier.iter().any(is_affected)).then(|| Answer::new(outcome))
    }

    fn query(&self, now: LogTime, query: &[u8]) -> Answer {
        let query = lock::decode_query(query).expect("this node encoded the query");
        Answer::new(self.table.query(now, &query))
    }

    fn interim(&self, now: LogTime, command: &[u8]) -> Answer {
        let Some(Command::Lock(wanted)) = decode(command) else {
            unreachable!("only requests for a lock wait");
        };
        Answer::new(self.table.waiting(now, &wanted).expect("an unanswered command waits"))
    }

    fn next_deadline(&self) -> Option<LogTime> {
        // Log time must advance during a pause, so that the status shows its end.
        self.table
            .next_deadline()
            .into_iter()
            .chain(self.table.pause().map(|pause| pause.end))
            .min()
    }

    fn pause_ms(&self) -> u64 {
        self.table.pause().map_or(0, |pause| pause.start.until(pause.end))
    }

    fn last_token(&self) -> u64 {
        self.table.last_token().0
    }

    fn longest_grant_ms(&self, now: LogTime) -> u64 {
        self.table.longest_lease_ms(now)
    }

    fn opening(&self) -> Option<Bytes> {
        let succession = Succession {
            first_token: self.first_token,
            tokens_skipped: 0,
            pause_ms: 0,
            ends_pause: false,
            ends_sessions: false,
        };
        self.is_below_first_token()
            .then(|| lock::encode_succession(&succession))
    }

    fn succession(&self, recovery: &Recovery) -> Option<Bytes> {
        Some(lock::encode_succession(&Succession {
            first_token: FencingToken(0),
            tokens_skipped: tokens_skipped(recovery.wall_ms),
            pause_ms: millis(recovery.pause),
            ends_pause: recovery.ends_pause,
            ends_sessions: recovery.level >= FeatureLevel::SUCCESSORS,
        }))
    }

    fn changes(&self) -> usize {
        self.table.changes()
    }

    fn take_changes(&mut self) -> Vec<Row> {
        self.table.take_changes()
    }

    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        self.is_restored = true;
        // Owners are counted by the first `advance`: until then, another machine may still be in use.
        self.table.restore(key, value)
    }

    fn digest(&self) -> u64 {
        self.table.digest()
    }
}

#[cfg(test)]
mod tests;
