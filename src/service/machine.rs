//! The lock table as a state machine: commands are bytes, and each answer is an [`Outcome`](crate::lock::Outcome).
//!
//! Requests from clients are decoded before they enter the log. So a command in the log that cannot be decoded was
//! written by a newer version, and stops the node.

use std::collections::VecDeque;
use std::num::NonZeroUsize;

use bytes::Bytes;

use super::audit;
use super::metrics::TableMetrics;
use super::owners::{Owners, Reservation};
use crate::clock::millis;
use crate::limits;
use crate::lock::succession::tokens_skipped;
use crate::lock::{Acquire, Command, Succession, Table};
use crate::machine::{Answer, AppliedAs, Growth, Outbox, Recovery, RestoreError, Row, StateMachine, Ticket};
use crate::trace::{Side, Span, Trace};
use crate::types::{FeatureLevel, FencingToken, Full, Info, LogTime, PartitionId};
use crate::wire::lock::{self, Logged};

/// If at least this much memory is free, the leader need not decode a command to check the memory: one command always
/// takes less.
const ROOM_AMPLE_BYTES: usize = 1024 * 1024;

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

    /// Whether `command` is a request that waits, and the line of its lock will be full after the commands in
    /// `earlier`.
    fn joins_full_line(&self, command: &[u8], earlier: &VecDeque<Bytes>) -> bool {
        let waiters_max = self.limits.waiters_max.get();
        if !self.table.has_waiters() && earlier.len() < waiters_max {
            return false;
        }
        let Some((name, true)) = lock::wanted(command) else {
            return false;
        };
        let waiters = usize::try_from(self.table.waiters(name)).unwrap_or(usize::MAX);
        if waiters.saturating_add(earlier.len()) < waiters_max {
            return false;
        }
        let joining = earlier.iter().filter(|other| lock::wanted(other) == Some((name, true)));
        // One of them gets the lock if it is free.
        let joining = joining.count().saturating_sub(usize::from(!self.table.is_held(name)));
        waiters + joining >= waiters_max
    }

    /// Reserves one more lock for the owner of `wanted`, if that has a limit.
    fn reserve(&self, wanted: &Acquire) -> Result<Option<Reservation>, Full> {
        match (wanted.owner.session(), &self.limits.owners) {
            (Some(session), _) => {
                let in_table = self.table.session_locks(session) as u64;
                self.sessions.reserve(wanted, in_table).map_err(Full::Session)
            }
            (None, Some(owners)) => owners.reserve(wanted, 0).map_err(Full::Owner),
            (None, None) => Ok(None),
        }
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

/// Whether a command in `earlier` may end the hold or the place that `wanted` repeats, or its session.
fn may_end(wanted: &Acquire, earlier: &VecDeque<Bytes>) -> bool {
    let (name, session) = (wanted.resource.as_str(), wanted.owner.session());
    let ends = |command| match command {
        Command::ForceRelease { resource, .. } => resource == wanted.resource || session == Some(resource.as_str()),
        Command::Unlock { resource, owner, .. }
        | Command::Leave { resource, owner, .. }
        | Command::Extend {
            resource,
            owner,
            is_final: true,
            ..
        } => (resource == wanted.resource && owner == wanted.owner) || session == Some(resource.as_str()),
        _ => false,
    };
    // Most commands need not be decoded.
    let is_related = |other: &&Bytes| {
        let affects = |name| lock::may_affect(other, name, &wanted.owner);
        affects(name) || session.is_some_and(affects)
    };
    let related = earlier.iter().filter(is_related);
    related.filter_map(|other| decode(other)).any(ends)
}

/// By how many bytes `new` is longer than `old`; zero if it is not.
fn longer_by(new: &Info, old: &Info) -> usize {
    new.as_str().len().saturating_sub(old.as_str().len())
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
                "the fencing tokens of partition {} are below this node's --first-token {}, because its leader did not have that value. Start each node with it",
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

    /// Refuses only commands that may add a hold, a waiter or information. Holders and waiters can always extend and
    /// unlock. They can repeat their requests as long as they keep their hold or their place.
    fn admit(
        &self,
        now: LogTime,
        command: &[u8],
        earlier: &VecDeque<Bytes>,
        bytes_left: usize,
    ) -> Result<Growth, Full> {
        let is_line_full = self.joins_full_line(command, earlier);
        let may_need_reservation = self.limits.owners.is_some() || lock::is_lock_request_of_session(command);
        if !is_line_full && !may_need_reservation && bytes_left > ROOM_AMPLE_BYTES {
            return Ok((limits::WAITER_COST_BYTES + 2 * command.len()).into());
        }
        // Earlier commands may end any hold, or shorten its information, and others can then take that memory. So a
        // command reserves all that it may store, also if it needs less free memory to be accepted.
        let take_memory = |bytes: usize, needed| match needed <= bytes_left {
            true => Ok(Growth::from(bytes)),
            false => Err(Full::Node(self.limits.bytes_max as u64)),
        };
        match decode(command) {
            Some(Command::Lock(wanted)) => {
                let bytes = self.table.cost(&wanted);
                if let Some(old) = self.table.earlier_info(now, &wanted) {
                    let needed = match wanted.owner.session() {
                        _ if bytes <= bytes_left || may_end(&wanted, earlier) => bytes,
                        Some(_) => longer_by(&wanted.info, old),
                        // Only a session stores the information of a repetition.
                        None => 0,
                    };
                    return take_memory(bytes, needed);
                }
                if is_line_full {
                    return Err(Full::Line(self.limits.waiters_max.get() as u64));
                }
                let mut growth = take_memory(bytes, bytes)?;
                if let Some(reservation) = self.reserve(&wanted)? {
                    growth.reserved.push(Box::new(reservation));
                }
                Ok(growth)
            }
            Some(Command::SetInfo {
                resource,
                fencing_token,
                info,
                ..
            }) => {
                let bytes = info.as_str().len();
                match self.table.info_of(&resource, fencing_token) {
                    Some(old) => take_memory(bytes, longer_by(&info, old)),
                    // The token may be granted before the command is applied.
                    None if fencing_token > self.table.last_token() => take_memory(bytes, bytes),
                    None => Ok(Growth::default()),
                }
            }
            _ => Ok(Growth::default()),
        }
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
