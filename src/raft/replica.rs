//! One replica: the state that all roles share, and the public methods.
//!
//! Each event has a public method; [`Raft::ready`] returns the resulting work. The files of the roles define what a
//! role does with an event. This file has the rules for all roles: terms, the durability of the hard state, and the
//! log.

use std::mem::discriminant;
use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::raft::candidate::Candidate;
use crate::raft::election_timeout::ElectionTimeout;
use crate::raft::fetch::Fetches;
use crate::raft::follower::Follower;
use crate::raft::leader::{Leader, ProposeError};
use crate::raft::log::{DurableLog, EntryReader, Log};
use crate::raft::membership::Membership;
use crate::raft::message::{Body, HardState, Message, Position};
use crate::raft::ready::{Conflict, Persist, ReadState, Ready, Role, RoleChange};
use crate::types::{Index, NodeId, PersistId, Term};

/// The configuration of a replica.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node of this replica.
    pub id: NodeId,
    /// The number of ticks between two heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// The number of ticks without a leader after which a follower starts an election. The real number is random, up to
    /// twice this.
    pub election_ticks: u32,
    /// The maximum number of terms that an election skips, at random.
    pub terms_skipped_max: u64,
}

/// The state of each role.
pub(super) enum RoleState {
    Follower(Follower),
    /// During a pre-vote or an election.
    Candidate(Candidate),
    Leader(Leader),
}

/// One replica of a partition.
///
/// - Messages with its term and vote are sent only after these are durable.
/// - If it is the leader of a term, it is the only one.
pub struct Raft {
    pub(super) config: Config,
    pub(super) rng: StdRng,
    pub(super) hard_state: HardState,
    /// The last hard state that was returned to be written, and the id of that write.
    hard_state_written: (PersistId, HardState),
    last_persisted: PersistId,
    last_write: PersistId,
    pub(super) log: Log,
    pub(super) role: RoleState,
    pub(super) leader: Option<NodeId>,
    /// Ticks since the last message of a leader, the last vote, or the start of a campaign.
    pub(super) elapsed: u32,
    /// The election timeout in ticks, before [`ElectionTimeout`] extends it.
    pub(super) timeout: u32,
    /// Whether it has voted, for a peer or for itself, and waits for the result of that election.
    pub(super) has_just_voted: bool,
    /// Whether its node is about to [stop](super::stop).
    pub(super) is_stopping: bool,
    pub(super) election_timeout: ElectionTimeout,
    /// Messages that are sent when the hard state is durable.
    held: Vec<Message>,
    out: Vec<Message>,
    reported_role: Option<RoleChange>,
    pub(super) reads_confirmed: Vec<ReadState>,
    pub(super) reads_failed: Vec<u64>,
    /// All live replicas had the entries up to here durably. It falls only on a leader.
    pub(super) held_by_live: Index,
    pub(super) fetches: Fetches,
    pub(super) impaired: Vec<NodeId>,
    /// The nodes whose disks are much slower than the others.
    pub(super) slow: Vec<NodeId>,
    pub(super) behind: Vec<NodeId>,
    pub(super) offered: Option<(NodeId, Position)>,
    /// Once set, this replica accepts no more entries.
    pub(super) conflict: Option<Conflict>,
}

impl Raft {
    /// A replica as found on the disk. Entries up to `applied` are in its state machine, and `membership` was in force
    /// there.
    ///
    /// # Panics
    /// If log and state do not belong together.
    #[must_use]
    pub fn new(
        config: Config,
        hard_state: HardState,
        log: DurableLog,
        applied: Index,
        membership: Membership,
        reader: Box<dyn EntryReader>,
        rng: StdRng,
    ) -> Self {
        assert!(
            config.heartbeat_ticks > 0 && config.heartbeat_ticks < config.election_ticks,
            "the heartbeat interval must be shorter than the election timeout"
        );
        assert!(
            log.last.term <= hard_state.term,
            "the log has an entry with a term above the stored one"
        );
        let election_timeout = ElectionTimeout::new(config.election_ticks);
        let mut raft = Self {
            config,
            rng,
            hard_state,
            hard_state_written: (PersistId(0), hard_state),
            last_persisted: PersistId(0),
            last_write: PersistId(0),
            log: Log::new(log, applied, Arc::new(membership), reader),
            role: RoleState::Follower(Follower::default()),
            leader: None,
            elapsed: 0,
            timeout: 0,
            has_just_voted: false,
            is_stopping: false,
            election_timeout,
            held: Vec::new(),
            out: Vec::new(),
            reported_role: None,
            reads_confirmed: Vec::new(),
            reads_failed: Vec::new(),
            held_by_live: Index(0),
            fetches: Fetches::default(),
            impaired: Vec::new(),
            slow: Vec::new(),
            behind: Vec::new(),
            offered: None,
            conflict: None,
        };
        raft.restart_election_timer();
        if raft.membership().is_alone(raft.id()) {
            raft.timeout = 1;
        }
        raft
    }

    /// The node of this replica.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.config.id
    }

    /// The current term.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The leader of this term, if known.
    #[must_use]
    pub const fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The current election timeout in ticks. It is random, and chosen again at each start of the timer. After this
    /// replica has voted, it is longer while disks are slow.
    #[must_use]
    pub const fn election_timeout_ticks(&self) -> u32 {
        if self.has_just_voted {
            self.election_timeout.stretch(self.timeout)
        } else {
            self.timeout
        }
    }

    /// Read access to the log.
    #[must_use]
    pub const fn log(&self) -> &Log {
        &self.log
    }

    /// The current role.
    #[must_use]
    pub const fn role(&self) -> Role {
        match &self.role {
            RoleState::Follower(_) => Role::Follower,
            RoleState::Candidate(candidate) if candidate.pre => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// The membership in force: that of the newest entry that contains one, committed or not.
    #[must_use]
    pub fn membership(&self) -> &Arc<Membership> {
        self.log.memberships().newest()
    }

    /// All live replicas have the entries up to here durably, so they may be compacted.
    #[must_use]
    pub const fn held_by_live(&self) -> Index {
        self.held_by_live
    }

    /// Removes the entries up to `through`, which must be applied and in a durable snapshot. Returns the position of
    /// the last one.
    pub fn compact(&mut self, through: Index) -> Position {
        self.log.compact(through)
    }

    /// Handles a tick of the clock.
    pub fn tick(&mut self) {
        let before = self.state_before();
        self.election_timeout.tick(self.log.is_writing());
        match self.role {
            RoleState::Leader(_) => self.tick_leader(),
            RoleState::Follower(_) | RoleState::Candidate(_) => {
                self.elapsed += 1;
                if self.elapsed >= self.election_timeout_ticks() {
                    self.time_out();
                }
                self.repeat_vote_requests();
            }
        }
        self.check(&before);
    }

    /// Handles a message of a peer.
    pub fn step(&mut self, message: Message) {
        let before = self.state_before();
        // Messages of nodes that are not members are accepted: this replica may not know yet that the sender or itself
        // is a member. Votes and acknowledgements are counted by the membership of their receiver.
        if message.to == self.id() && message.from != self.id() {
            self.step_from_peer(message);
        }
        self.check(&before);
    }

    fn step_from_peer(&mut self, message: Message) {
        if message.term > self.term() {
            match message.body {
                // A pre-vote and its grant do not change the term.
                Body::PreVote { .. } | Body::PreVoteResponse { granted: true } => {}
                // The candidate has lost the connection to a leader that is still alive. It must not disturb that
                // leader.
                Body::Vote { transfer: false, .. } if self.has_live_leader() => return,
                Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                    self.become_follower(message.term, Some(message.from));
                }
                _ => self.become_follower(message.term, None),
            }
        } else if message.term < self.term() {
            return self.answer_stale(&message);
        }
        self.dispatch(message);
    }

    fn dispatch(&mut self, message: Message) {
        let Message { from, term, body, .. } = message;
        match body {
            Body::PreVote { last } => self.handle_pre_vote(from, term, last),
            Body::Vote { last, transfer } => self.handle_vote(from, last, transfer),
            Body::PreVoteResponse { granted } => self.handle_pre_vote_response(from, term, granted),
            Body::VoteResponse { granted } => self.handle_vote_response(from, granted),
            Body::Append {
                prev,
                entries,
                commit,
                round,
            } => self.handle_append(from, prev, entries, commit, round),
            Body::Heartbeat {
                commit,
                round,
                compact,
                held_by_all,
            } => self.handle_heartbeat(from, commit, round, compact, held_by_all),
            Body::AppendResponse { matched, round } => self.handle_append_response(from, matched, round),
            Body::AppendRejected { prev, hint, round } => self.handle_append_rejected(from, prev, hint, round),
            Body::HeartbeatResponse { round } => self.handle_heartbeat_response(from, round),
            Body::TimeoutNow { .. } => self.handle_timeout_now(from),
            Body::Snapshot { at } => self.handle_snapshot(from, at),
            Body::SnapshotWanted => self.handle_snapshot_wanted(from),
            // The caller of this module handles these messages.
            Body::SnapshotRequest { .. } | Body::SnapshotRows(_) => {}
            Body::VacateRequest | Body::Removed { .. } | Body::NodeHeartbeat(_) => {}
        }
    }

    /// Sends the current term to the sender of an old one, so that a replaced leader steps down and an isolated
    /// candidate updates its term.
    fn answer_stale(&mut self, message: &Message) {
        let body = match message.body {
            Body::PreVote { .. } => Body::PreVoteResponse { granted: false },
            Body::Vote { .. } => Body::VoteResponse { granted: false },
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                Body::HeartbeatResponse { round: 0 }
            }
            _ => return,
        };
        self.send(message.from, body);
    }

    /// Records that write `id` and all earlier ones are durable.
    pub fn persisted(&mut self, id: PersistId) {
        let before = self.state_before();
        assert!(id <= self.last_write, "write {id} was never returned by `ready`");
        self.last_persisted = self.last_persisted.max(id);
        self.election_timeout.written();
        let moved = self.log.persisted(id);
        if self.hard_state_is_durable() {
            self.out.append(&mut self.held);
        }
        match self.role {
            RoleState::Follower(_) if moved => self.acknowledge(),
            RoleState::Follower(_) => {}
            RoleState::Candidate(_) => self.count_own_vote(),
            RoleState::Leader(_) => {
                self.advance_commit();
                self.continue_transfer();
            }
        }
        self.check(&before);
    }

    /// Appends one entry for each payload, and returns the index of the first.
    ///
    /// # Errors
    /// [`ProposeError`]; nothing was appended.
    pub fn propose(&mut self, payloads: Vec<Bytes>) -> Result<Index, ProposeError> {
        let before = self.state_before();
        let result = self.propose_as_leader(payloads);
        self.check(&before);
        result
    }

    /// Returns the work to do now; empty if there is none.
    #[must_use]
    pub fn ready(&mut self) -> Ready {
        let before = self.state_before();
        self.fill_role_messages();
        let persist = self.take_persist();
        let apply = self.log.take_unapplied();
        let role_change = self.take_role_change();
        self.check(&before);
        Ready {
            persist,
            send: std::mem::take(&mut self.out),
            apply,
            role_change,
            reads_confirmed: std::mem::take(&mut self.reads_confirmed),
            reads_failed: std::mem::take(&mut self.reads_failed),
            fetch: std::mem::take(&mut self.fetches.unreported),
            behind: std::mem::take(&mut self.behind),
            offered: self.offered.take(),
            conflict: self.conflict,
        }
    }

    fn fill_role_messages(&mut self) {
        match self.role {
            RoleState::Follower(_) => self.send_acknowledgement(),
            RoleState::Candidate(_) => {}
            RoleState::Leader(_) => self.replicate(),
        }
    }

    /// Returns only the next write, so that it can start before [`Raft::ready`] reads the entries to apply. After a
    /// conflict there is none: this disk may have the only correct log.
    #[must_use]
    pub fn take_persist(&mut self) -> Option<Persist> {
        let hard_state = (self.hard_state_written.1 != self.hard_state).then_some(self.hard_state);
        if self.conflict.is_some() || hard_state.is_none() && !self.log.has_unwritten() {
            return None;
        }
        let id = PersistId(self.last_write.0 + 1);
        self.last_write = id;
        if let Some(hard_state) = hard_state {
            self.hard_state_written = (id, hard_state);
        }
        Some(Persist {
            id,
            hard_state,
            reset: self.log.take_reset(),
            entries: self.log.take_unwritten(id),
        })
    }

    fn take_role_change(&mut self) -> Option<RoleChange> {
        let now = RoleChange {
            role: self.role(),
            term: self.term(),
            leader: self.leader,
        };
        (self.reported_role.replace(now) != Some(now)).then_some(now)
    }

    /// Whether the current term and vote are durable.
    #[must_use]
    pub fn hard_state_is_durable(&self) -> bool {
        self.hard_state_written.1 == self.hard_state && self.hard_state_written.0 <= self.last_persisted
    }

    /// Sends `body` with the current term, after that term is durable.
    pub(super) fn send(&mut self, to: NodeId, body: Body) {
        let message = Message {
            from: self.id(),
            to,
            term: self.term(),
            body,
        };
        if self.hard_state_is_durable() {
            self.out.push(message);
        } else {
            // The newest message of each kind is enough: the receiver handles the loss of the others.
            let kind = discriminant(&message.body);
            self.held
                .retain(|earlier| earlier.to != to || discriminant(&earlier.body) != kind);
            self.held.push(message);
        }
    }

    /// Sends a pre-vote or the grant of one. These need no durable state, because they promise nothing.
    pub(super) fn send_unbound(&mut self, to: NodeId, term: Term, body: Body) {
        self.out.push(Message {
            from: self.id(),
            to,
            term,
            body,
        });
    }

    /// All other voters, new and old.
    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        self.membership().voters().filter(|node| *node != self.id()).collect()
    }

    /// Becomes a follower in `term`, of `leader` if it is known. A vote that was given in the same term stays valid.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.term(), "the term never goes back");
        self.fail_reads();
        if term > self.term() {
            self.hard_state = HardState { term, vote: None };
            self.held.clear();
        }
        self.role = RoleState::Follower(Follower::default());
        self.leader = leader;
        self.restart_election_timer();
    }

    /// Enters a later term and votes for itself.
    pub(super) fn enter_next_term(&mut self) {
        let skipped = match self.config.terms_skipped_max {
            0 => 0,
            most => self.rng.random_range(0..=most),
        };
        self.hard_state = HardState {
            term: Term(self.term().next().0 + skipped),
            vote: Some(self.id()),
        };
        self.held.clear();
    }

    /// Whether the recent writes were slow.
    #[must_use]
    pub const fn writes_raise_timeout(&self) -> bool {
        self.election_timeout.writes_raise_timeout()
    }

    /// Whether the disk is fast enough for another election. While the last vote is still being written, another term
    /// would need another write, and would end the election that this vote is for. If the disk hangs, this replica
    /// could neither lead nor vote.
    pub(super) fn disk_keeps_up(&self) -> bool {
        self.hard_state_is_durable() && !self.election_timeout.write_is_overdue()
    }

    /// Restarts the timer with a random time between one and two election timeouts. If other voters have a higher
    /// priority, the time is doubled.
    pub(super) fn restart_election_timer(&mut self) {
        let timeouts = if self.is_preferred() { 1 } else { 2 };
        let shortest = timeouts * self.config.election_ticks;
        self.elapsed = 0;
        self.has_just_voted = false;
        self.timeout = self.rng.random_range(shortest..2 * shortest);
    }

    /// Whether a leader was active within the minimum election timeout. Then no election is needed.
    pub(super) fn has_live_leader(&self) -> bool {
        match self.role {
            RoleState::Leader(_) => true,
            _ => self.leader.is_some() && self.elapsed < self.config.election_ticks,
        }
    }
}
