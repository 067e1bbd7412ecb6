//! The interface of the replicated state machine.
//!
//! A partition replicates any deterministic `StateMachine`. Commands, queries and rows are opaque bytes for it. Answers
//! are values of any type, because they never leave the node. Log time is passed with each entry; a state machine must
//! not read a clock.

use std::any::Any;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::types::{ClusterId, FeatureLevel, Full, Index, LogTime, PartitionId};

/// One row of the durable state: a key with its value, or without one if the row was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The key, unique in a partition.
    pub key: Bytes,
    /// The value; `None` deletes the row.
    pub value: Option<Bytes>,
}

/// Identifies a command: its position in the log. It is the same on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The log entry.
    pub index: Index,
    /// The number of the command in the entry, counted from zero.
    pub number: usize,
}

/// The answer to a command or a query. The caller must expect the type that the state machine has chosen.
pub struct Answer(Box<dyn Any + Send>);

impl Answer {
    /// An answer that contains `value`.
    #[must_use]
    pub fn new<T: Any + Send>(value: T) -> Self {
        Self(Box::new(value))
    }

    /// The value; `None` if it has another type.
    #[must_use]
    pub fn open<T: Any>(self) -> Option<T> {
        self.0.downcast().ok().map(|value| *value)
    }
}

/// Something that happened to the state, for those who watch it.
pub trait StateEvent: Any + Send + Sync + fmt::Debug {
    /// What it happened to. Watchers choose events by the beginning of this text.
    fn key(&self) -> &str;
    /// The approximate size of its texts, in bytes.
    fn bytes(&self) -> usize;
}

/// Collects the answers and the events of a state machine.
///
/// Each command needs one answer: when it is applied, or in a later call, for example when a lock becomes free. Until
/// then its caller waits.
#[derive(Default)]
pub struct Outbox {
    is_discarding: bool,
    keeps_events: bool,
    at_ms: u64,
    answers: Vec<(Ticket, Answer)>,
    waiting: Vec<(Ticket, Bytes)>,
    events: Vec<Arc<dyn StateEvent>>,
    unreadable: Option<String>,
}

impl Outbox {
    /// An outbox on a replica without callers, which drops all answers.
    #[must_use]
    pub const fn discarding() -> Self {
        Self {
            is_discarding: true,
            keeps_events: false,
            at_ms: 0,
            answers: Vec::new(),
            waiting: Vec::new(),
            events: Vec::new(),
            unreadable: None,
        }
    }

    /// The same outbox, but it also takes events, if `keeps_events`. Without that it drops them.
    #[must_use]
    pub fn with_events(self, keeps_events: bool) -> Self {
        Self { keeps_events, ..self }
    }

    /// The same outbox, for an entry that its leader has created at this time.
    #[must_use]
    pub fn with_time(self, at_ms: u64) -> Self {
        Self { at_ms, ..self }
    }

    /// The time of the entry in milliseconds since the Unix epoch, or zero. It is equal on all replicas. Use it only
    /// for display: it comes from a wall clock.
    #[must_use]
    pub const fn at_ms(&self) -> u64 {
        self.at_ms
    }

    /// Whether somebody may watch. If not, a state machine need not create events.
    #[must_use]
    pub const fn keeps_events(&self) -> bool {
        self.keeps_events
    }

    /// Answers the command `ticket`.
    pub fn answer<T: Any + Send>(&mut self, ticket: Ticket, answer: T) {
        if !self.is_discarding {
            self.answers.push((ticket, Answer::new(answer)));
        }
    }

    /// The command `ticket` is applied, and a later call will answer it. If the deadline of the caller comes first,
    /// the caller gets the result of [`StateMachine::interim`] for `command`.
    pub fn wait(&mut self, ticket: Ticket, command: &[u8]) {
        if !self.is_discarding {
            self.waiting.push((ticket, Bytes::copy_from_slice(command)));
        }
    }

    /// Adds an event. All replicas must add the same ones.
    pub fn event(&mut self, event: impl StateEvent) {
        if self.keeps_events {
            self.events.push(Arc::new(event));
        }
    }

    /// Stops the node, because only a newer version can decode a command: to skip it would make this replica differ
    /// from the others.
    pub fn stop_at(&mut self, ticket: Ticket, reason: impl fmt::Display) {
        let command = || {
            format!(
                "cannot decode command {} of entry {}: {reason}",
                ticket.number, ticket.index
            )
        };
        self.unreadable.get_or_insert_with(command);
    }

    /// The first command that could not be decoded.
    pub fn take_unreadable(&mut self) -> Option<String> {
        self.unreadable.take()
    }

    /// Removes and returns all answers, in the order in which they were given.
    pub fn take(&mut self) -> Vec<(Ticket, Answer)> {
        std::mem::take(&mut self.answers)
    }

    /// Removes and returns all events, in order.
    pub fn take_events(&mut self) -> Vec<Arc<dyn StateEvent>> {
        std::mem::take(&mut self.events)
    }

    /// Removes and returns the commands that wait.
    pub fn take_waiting(&mut self) -> Vec<(Ticket, Bytes)> {
        std::mem::take(&mut self.waiting)
    }
}

/// What a leader reserves for a command, until the command is applied or will not be applied by this leader.
#[derive(Default)]
pub struct Growth {
    /// The number of bytes that the state may grow.
    pub bytes: usize,
    /// Reservations that the state machine made for this command. Dropping one releases it.
    pub reserved: Vec<Box<dyn Any + Send>>,
}

impl Growth {
    /// Adds the growth by another command.
    pub fn add(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.reserved.extend(other.reserved);
    }
}

impl From<usize> for Growth {
    fn from(bytes: usize) -> Self {
        let reserved = Vec::new();
        Self { bytes, reserved }
    }
}

/// The role in which a replica has applied an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppliedAs {
    /// It has proposed the entry.
    Leader {
        /// The time since the proposal.
        commit_time: Duration,
    },
    /// It has received the entry, or has stopped to lead.
    Follower,
    /// It replays the entry from its log after a restart.
    Replay,
}

/// A saved row cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot restore a row of the state: {0}")]
pub struct RestoreError(pub String);

/// How the state continues in a new cluster, after the loss of a majority.
#[derive(Clone, Copy, Debug)]
pub struct Recovery {
    /// The id of the new cluster, which is random.
    pub cluster: ClusterId,
    /// The time in which the new cluster grants nothing.
    pub pause: Duration,
    /// Whether the pause of an earlier recovery ends. Otherwise the longer one counts.
    pub ends_pause: bool,
    /// The feature level of the cluster. The command must not need a higher one.
    pub level: FeatureLevel,
    /// The wall clock, in milliseconds since the Unix epoch. It may be wrong.
    pub wall_ms: u64,
}

/// Creates an empty state machine for a partition, which may then be filled with saved rows.
pub type NewMachine = Arc<dyn Fn(PartitionId) -> Box<dyn StateMachine> + Send + Sync>;

/// A deterministic state machine.
///
/// - All replicas get the same calls of `advance` and `apply` in the same order, and must reach the same state and
///   give the same answers.
/// - It does no I/O, reads no clock and uses no random numbers.
/// - The rows that `take_changes` has returned so far, applied in order to an empty set, are the complete state.
pub trait StateMachine: Send {
    /// Sets log time to `now`, which never decreases: everything that expires at or before `now` ends. Called before
    /// each `apply`, and once after all rows are restored. A state machine without expiry needs neither this method nor
    /// `next_deadline`.
    fn advance(&mut self, _now: LogTime, _out: &mut Outbox) {}
    /// Applies one committed command at log time `now`. `out` takes the answer to this command, and to earlier commands
    /// that have none yet. An invalid command must have no effect. If the command cannot be decoded, call
    /// [`Outbox::stop_at`].
    fn apply(&mut self, now: LogTime, ticket: Ticket, command: &[u8], out: &mut Outbox);
    /// Called after the last command of an entry, for metrics and traces. It must not change the replicated state.
    fn applied(&mut self, _by: AppliedAs) {}
    /// Called after [`Self::applied`] at a follower, if the entry is from the current term, for warnings about the
    /// leader. It must not change the replicated state.
    fn followed(&mut self) {}
    /// The approximate memory of the state, in bytes.
    fn bytes(&self) -> usize {
        0
    }
    /// Called by the leader before `command` enters the log at log time `now`, after those in `earlier`, which are not
    /// applied yet. Returns what to reserve for the command, or the reason to refuse it. `bytes_left` is the free
    /// memory for all partitions of this node. The result may depend on settings of this node, but the result of
    /// `apply` may not. Commands that only release or extend something should be accepted. The reservation may exceed
    /// `bytes_left`.
    ///
    /// # Errors
    /// [`Full`] if a limit is reached. The command has no effect then.
    fn admit(
        &self,
        _now: LogTime,
        _command: &[u8],
        _earlier: &VecDeque<Bytes>,
        _bytes_left: usize,
    ) -> Result<Growth, Full> {
        Ok(Growth::default())
    }
    /// The answer to `command` if it changes nothing, at log time `now`, which may be later than that of the last
    /// `advance`. The leader then answers it like a query, without an entry in the log. `None` if it may change
    /// something, or if one of the commands in `earlier` may change the answer: they are in the log, but not applied
    /// yet.
    fn preview(&self, _now: LogTime, _command: &[u8], _earlier: &VecDeque<Bytes>) -> Option<Answer> {
        None
    }
    /// Answers `query` from the current state, at log time `now`, which may be later than that of the last `advance`.
    fn query(&self, now: LogTime, query: &[u8]) -> Answer;
    /// The interim answer to a command that waits ([`Outbox::wait`]), for a caller that has reached its deadline.
    fn interim(&self, _now: LogTime, _command: &[u8]) -> Answer {
        Answer::new(())
    }
    /// The log time at which `advance` will next change the state. The leader then advances log time even if no
    /// commands are proposed.
    fn next_deadline(&self) -> Option<LogTime> {
        None
    }
    /// The rest of the pause after a recovery, in milliseconds, for display.
    fn pause_ms(&self) -> u64 {
        0
    }
    /// The highest fencing token that it has granted or skipped, for the status and the checks of a recovery.
    fn last_token(&self) -> u64 {
        0
    }
    /// The longest time for which something that it has granted stays valid after `now`, in milliseconds. The pause of
    /// a recovery should be at least that long.
    fn longest_grant_ms(&self, _now: LogTime) -> u64 {
        0
    }
    /// A command that must be applied before all others, if the state needs one. A leader proposes it when it begins,
    /// and before its next command, until this returns `None`. It must be idempotent.
    fn opening(&self) -> Option<Bytes> {
        None
    }
    /// The command with which any state continues in a new cluster if its last commands may be lost; `None` if nothing
    /// is needed. After it, the state machine must grant nothing during the pause, and must never assign a number that
    /// a lost command may have assigned. It should rarely assign one that another successor of the same cluster
    /// assigns. Called on an empty state machine.
    fn succession(&self, _recovery: &Recovery) -> Option<Bytes> {
        None
    }
    /// The number of rows that have changed since the last call of `take_changes`.
    fn changes(&self) -> usize;
    /// Returns the rows that have changed since the last call. The limits for keys and values are `ROW_KEY_BYTES_MAX`
    /// and `ROW_VALUE_BYTES_MAX` in [`crate::limits`].
    fn take_changes(&mut self) -> Vec<Row>;
    /// Adds one saved row to a new state machine.
    ///
    /// # Errors
    /// If this state machine could not have written the row.
    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError>;
    /// A hash of the complete state, equal on replicas that have applied the same entries. Only used by observers, such
    /// as the simulation.
    fn digest(&self) -> u64;
}
