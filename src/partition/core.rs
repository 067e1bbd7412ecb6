//! The decisions of a partition: combines Raft, the state machine and the waiting callers in one synchronous struct.
//!
//! Each event is passed to [`Core::handle`]; [`Core::begin_flush`] and [`Core::end_flush`] then return the effects of
//! all events since the last flush. The core does no I/O, and the time is an argument.

mod applying;
mod balance;
mod flushing;
mod follow;
mod invariants;
mod keeping;
mod members;
mod serving;
mod sleeping;
mod vacating;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::balance::Balance;
pub use self::flushing::{AppliedEntry, Effects, Flush};
use self::follow::Following;
use self::keeping::Checkpoints;
pub use self::members::Members;
use crate::config::Keeping;
use crate::hlc::Hlc;
use crate::limits;
use crate::machine::{Outbox, StateMachine};
use crate::partition::event::{Event, Reply};
use crate::partition::log_clock::{LogClock, Passed};
use crate::partition::pending::{Asked, Pending, Question};
use crate::partition::room::{Share, StateBytes};
use crate::partition::snapshots::{Snapshots, Wanted};
use crate::partition::watches::Watches;
use crate::raft::{Body, FollowerStatus, Message, Position, Raft, Role};
use crate::status::PartitionStatus;
use crate::storage::{StateMark, StorageError};
use crate::types::{Index, LogTime, NodeId, PartitionId};

/// One replica of a partition.
///
/// - The log time of applied entries never decreases.
/// - `saved.applied <= applied`: saved rows are never ahead of the applied state.
pub struct Core {
    partition: PartitionId,
    /// The number of partitions of the cluster.
    partitions: u32,
    raft: Raft,
    machine: Box<dyn StateMachine>,
    pending: Pending,
    /// Requests since the last flush.
    commands: VecDeque<(Bytes, Reply)>,
    questions: Vec<Asked>,
    /// Recent events, and the callers that wait for more.
    watches: Watches,
    /// Present while this replica serves as leader.
    clock: Option<LogClock>,
    applied: Position,
    log_time: LogTime,
    /// The log time of the last applied entry with commands.
    commanded: LogTime,
    /// The time that has passed since the last stamp.
    passed: Passed,
    /// Queries are answered only after this entry is applied.
    anchor: Index,
    /// The monotonic time of the first flush.
    began: Option<Duration>,
    /// Entries up to here were on the disk at the start and have not been replaced, so their stamps are older than
    /// `began`.
    recovered: Index,
    /// The monotonic time at which the log last got an entry with a stamp. All its stamps are older.
    stamp_arrived: Duration,
    /// The hybrid time of the last applied entry that has one. For display only.
    hlc: Option<Hlc>,
    saved: StateMark,
    keeping: Keeping,
    /// This partition's share of the node's memory limit.
    share: Share,
    saving: bool,
    is_save_due: bool,
    /// The number of ticks for which it must not sleep.
    awake_ticks: u32,
    /// The number of commands and queries since the start.
    requests: u64,
    checkpoints: Checkpoints,
    snapshots: Snapshots,
    /// Whether a snapshot was installed since the last flush.
    installed_now: bool,
    following: Following,
    balance: Balance,
    published_members: Option<Members>,
    /// As of the last tick.
    followers: Arc<[FollowerStatus]>,
    hand_over: Option<Box<dyn FnOnce() + Send>>,
    /// The next flush reports it, and the node ends.
    fetch_error: Option<Box<StorageError>>,
    has_observer: bool,
    has_subscribers: bool,
}

impl Core {
    /// A partition whose state machine was restored up to `mark`.
    #[must_use]
    pub fn new(partition: PartitionId, raft: Raft, mut machine: Box<dyn StateMachine>, mark: StateMark) -> Self {
        machine.advance(mark.log_time, &mut Outbox::discarding());
        let recovered = raft.log().last().index;
        Self {
            partition,
            partitions: 1,
            raft,
            machine,
            pending: Pending::default(),
            commands: VecDeque::new(),
            questions: Vec::new(),
            watches: Watches::new(mark.applied),
            clock: None,
            applied: mark.applied,
            log_time: mark.log_time,
            commanded: mark.log_time,
            passed: Passed::default(),
            anchor: Index(0),
            began: None,
            recovered,
            stamp_arrived: Duration::ZERO,
            hlc: mark.hlc,
            saved: mark,
            keeping: Keeping::default(),
            share: StateBytes::new(usize::MAX).share(),
            saving: false,
            is_save_due: false,
            awake_ticks: 0,
            requests: 0,
            checkpoints: Checkpoints::default(),
            snapshots: Snapshots::default(),
            installed_now: false,
            following: Following::default(),
            balance: Balance::default(),
            published_members: None,
            followers: Arc::new([]),
            hand_over: None,
            fetch_error: None,
            has_observer: false,
            has_subscribers: false,
        }
    }

    /// Sets the number of partitions of the cluster, which `NotLeader` contains.
    #[must_use]
    pub const fn with_partitions(mut self, partitions: u32) -> Self {
        self.partitions = partitions;
        self
    }

    /// Sets the limits for saving rows and keeping log entries.
    #[must_use]
    pub const fn with_keeping(mut self, keeping: Keeping) -> Self {
        self.keeping = keeping;
        self
    }

    /// Limits the number of watchers, and counts the events for them towards a limit that all partitions share.
    #[must_use]
    pub fn with_watches(mut self, events: &StateBytes, watchers_max: usize) -> Self {
        let bytes_min = limits::STATE_EVENTS_BYTES_MAX / self.partitions as usize;
        self.watches.limit(events, bytes_min, watchers_max);
        self
    }

    /// Counts the state towards the memory limit that all partitions of the node share.
    #[must_use]
    pub fn with_limit(mut self, all: &StateBytes) -> Self {
        self.share = all.share();
        self.share.set(self.machine.bytes());
        self
    }

    /// Adds the applied entries to the effects from now on, for an observer.
    pub const fn observe(&mut self) {
        self.has_observer = true;
    }

    /// Sets whether the effects contain the applied commands, for event subscribers.
    pub const fn set_subscribed(&mut self, has_subscribers: bool) {
        self.has_subscribers = has_subscribers;
    }

    /// As [`Raft::set_impaired_and_slow`].
    pub fn set_impaired_and_slow(&mut self, impaired: &[NodeId], slow: &[NodeId]) {
        self.raft.set_impaired_and_slow(impaired, slow);
    }

    /// The leader, if this replica knows it. It returns itself only while it serves requests.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.raft.leader();
        leader.filter(|leader| *leader != self.raft.id() || self.raft.may_serve())
    }

    /// The status for display.
    #[must_use]
    pub fn status(&self) -> PartitionStatus {
        PartitionStatus {
            partition: self.partition,
            role: self.raft.role(),
            term: self.raft.term(),
            leader: self.raft.leader(),
            last: self.raft.log().last().index,
            commit: self.raft.log().commit(),
            applied: self.applied.index,
            durable: self.raft.log().durable(),
            base: self.raft.log().base().index,
            membership: Arc::clone(self.raft.membership()),
            followers: Arc::clone(&self.followers),
            applied_at: self.hlc,
            state_bytes: self.machine.bytes() as u64,
            pause_ms: self.machine.pause_ms(),
            last_token: self.machine.last_token(),
            // Only the node can know this, from the heartbeats.
            is_catching_up: false,
        }
    }

    /// A hash of the replicated state.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.machine.digest()
    }

    /// Processes one event. The next flush returns its effects.
    pub fn handle(&mut self, event: Event) {
        self.requests += u64::from(matches!(event, Event::Propose { .. } | Event::Query { .. }));
        match event {
            // The state is about to be replaced, so it must not change. Peers send messages again, and the next tick
            // will come.
            Event::Tick | Event::Message(_) | Event::NodeHeartbeat(..) if self.snapshots.is_installing() => {}
            Event::Tick => self.tick(),
            Event::Save => self.is_save_due = true,
            Event::Wake { checks_peers: true } => self.stay_awake(),
            Event::WritesHang => self.raft.probe_disks(),
            Event::NodeHeartbeat(from, said) => self.raft.handle_node_heartbeat(from, said.commit, said.compact),
            Event::Message(message) => self.step(message),
            Event::Persisted(id) => self.raft.persisted(id),
            Event::Fetched { fetch, read } => {
                if let Err(error) = self.raft.fetched(fetch, read) {
                    self.fetch_error = Some(error);
                }
            }
            Event::FetchHangs => self.raft.tick_hung_fetch(),
            Event::FactWritesHang => self.hand_over_to_healthy_voter(),
            Event::StateSaved(mark) => self.state_saved(mark),
            Event::Propose { command, reply } => self.commands.push_back((command, reply)),
            Event::Query { query, reply } => self.questions.push((Question::Query(query), reply)),
            Event::Watch { watch, reply } => self.questions.push((Question::Watch(watch), reply)),
            Event::Confirm(reply) => self.questions.push((Question::Leads, reply)),
            Event::SnapshotOpened(at) => self.snapshots.opened(at, &mut self.raft),
            Event::SnapshotRead { to, rows } => self.snapshots.read(to, rows),
            Event::SnapshotStaged { at, after, finished } => self.snapshots.staged(at, after, finished),
            Event::SnapshotDropped(at) => self.snapshots.dropped(at),
            Event::SnapshotInstalled => self.finish_install(),
            Event::Assigned(assignment) => self.assign(assignment),
            Event::CheckRemoval { node, reply } => self.check_removal(node, reply),
            Event::TransferLeader { to, reply } => self.transfer_leader(to, reply),
            Event::Checkpoint(reply) => self.begin_checkpoint(reply),
            Event::BeginStop(done) => self.begin_hand_over(done),
            Event::Stop | Event::Wake { checks_peers: false } => {}
        }
    }

    fn tick(&mut self) {
        self.awake_ticks = self.awake_ticks.saturating_sub(1);
        self.raft.tick();
        let (leads, log_base) = (self.raft.role() == Role::Leader, self.raft.log().base().index);
        self.snapshots.forget_hopeless_transfers(leads, log_base);
        self.snapshots.tick();
        self.snapshots.abandon_if_needless(&self.raft);
        self.follow_map();
        self.balance();
        self.note_followers();
    }

    /// A message of a peer: for Raft, or with rows of a snapshot.
    fn step(&mut self, message: Message) {
        match message.body {
            Body::SnapshotRequest { at, after, bytes_max } => {
                let to = message.from;
                self.snapshots.requested(at, Wanted { to, after, bytes_max });
            }
            Body::SnapshotRows(rows) => self.snapshots.arrived(*rows),
            Body::VacateRequest => self.answer_vacate_request(message.from),
            Body::Removed { at } => self.vacate(message, at),
            Body::TimeoutNow { stays: true } => {
                self.raft.step(message);
                self.note_chosen(self.raft.term());
            }
            _ => self.raft.step(message),
        }
    }

    fn begin_hand_over(&mut self, done: Box<dyn FnOnce() + Send>) {
        self.hand_over = Some(done);
        if !self.raft.begin_stop() {
            self.end_hand_over();
        }
    }

    fn end_hand_over(&mut self) {
        if let Some(done) = self.hand_over.take() {
            done();
        }
    }

    fn change_role(&mut self, now: Duration) {
        self.clock = None;
        self.restart_balance(now);
        self.pending.lose_leadership(&self.not_leader().into());
        self.watches.lose_leadership(self.applied);
        // The candidate may need the vote of this replica, so a hand-over ends only when the next leader is known.
        if self.raft.role() != Role::Leader && self.raft.leader().is_some() {
            self.end_hand_over();
        }
    }
}
