//! The leader: appends entries, replicates them, and commits them.
//!
//! It sends entries to the followers while it writes them to its own disk, and counts itself only for entries that are
//! durable there. It steps down if a majority does not reply for one election timeout (check-quorum), or if its own
//! disk hangs while those of the others work.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::limits;
use crate::raft::log::{ENTRY_OVERHEAD, Log};
use crate::raft::membership::is_membership;
use crate::raft::message::{Body, Entry, Position};
use crate::raft::progress::{Mode, Progress};
use crate::raft::read::Reads;
use crate::raft::reconfigure::Proof;
use crate::raft::replica::{Raft, RoleState};
use crate::raft::transfer::Transfer;
use crate::types::{Index, NodeId};

/// Why a proposal was refused. Definite: nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader.
    #[error("this replica does not lead")]
    NotLeader,
    /// The leader is transferring its leadership.
    #[error("the leadership is being transferred")]
    HandingOver,
    /// The limit of uncommitted bytes is reached.
    #[error("too many bytes are not committed yet")]
    Overloaded,
}

/// The state of a leader.
pub struct Leader {
    /// The progress of all other members.
    pub(super) progress: BTreeMap<NodeId, Progress>,
    /// The first entry of its term; earlier entries are committed together with it.
    pub(super) opening: Index,
    pub(super) proof: Proof,
    pub(super) reads: Reads,
    pub(super) transfer: Option<Transfer>,
    pub(super) heartbeat_elapsed: u32,
    pub(super) quorum_elapsed: u32,
    pub(super) hung_fetch_ticks: u32,
    /// The last index and the size of each proposal that is not committed yet.
    uncommitted: VecDeque<(Index, usize)>,
    uncommitted_bytes: usize,
}

impl Raft {
    /// Starts the term with an empty entry, which also commits all earlier entries (Raft section 5.4.2).
    pub(super) fn become_leader(&mut self) {
        assert_eq!(self.hard_state.vote, Some(self.id()), "a leader has its own vote");
        assert!(self.hard_state_is_durable(), "a leader's own vote is durable");
        self.leader = Some(self.id());
        let opening = self.log.append(self.term(), Bytes::new());
        self.role = RoleState::Leader(Leader {
            progress: BTreeMap::new(),
            opening,
            proof: Proof::new(opening),
            reads: Reads::default(),
            transfer: None,
            heartbeat_elapsed: 0,
            quorum_elapsed: 0,
            hung_fetch_ticks: 0,
            uncommitted: VecDeque::new(),
            uncommitted_bytes: 0,
        });
        self.follow_members(opening);
    }

    /// Updates the list of followers after a change of members. New followers are probed from `next`.
    pub(super) fn follow_members(&mut self, next: Index) {
        let (id, membership) = (self.id(), Arc::clone(self.membership()));
        let Some((leader, _)) = self.leader_and_log() else {
            return;
        };
        let members = membership.members();
        leader.progress.retain(|node, _| members.contains_key(node));
        for node in members.keys().filter(|node| **node != id) {
            leader.progress.entry(*node).or_insert_with(|| Progress::new(next));
        }
    }

    /// Whether this replica is the leader and has applied the first entry of its term. Before that it must not serve
    /// requests, because its state may be outdated.
    #[must_use]
    pub fn may_serve(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.opening <= self.log.applied())
    }

    pub(super) fn propose_as_leader(&mut self, payloads: Vec<Bytes>) -> Result<Index, ProposeError> {
        let (term, first) = (self.term(), self.log.last().index.next());
        let (leader, log) = self.leader_and_log().ok_or(ProposeError::NotLeader)?;
        if leader.transfer.is_some() {
            return Err(ProposeError::HandingOver);
        }
        if leader.uncommitted_bytes >= limits::UNCOMMITTED_BYTES_MAX {
            return Err(ProposeError::Overloaded);
        }
        for payload in payloads {
            assert!(
                payload.len() <= limits::ENTRY_BYTES_MAX,
                "a payload of {} bytes is above the limit",
                payload.len()
            );
            assert!(
                !is_membership(&payload),
                "payloads that begin with a zero byte are reserved for Raft"
            );
            let bytes = payload.len();
            let index = log.append(term, payload);
            leader.uncommitted.push_back((index, bytes));
            leader.uncommitted_bytes += bytes;
        }
        Ok(first)
    }

    pub(super) fn tick_leader(&mut self) {
        let (heartbeat_ticks, election_ticks) = (self.config.heartbeat_ticks, self.config.election_ticks);
        let Some((leader, _)) = self.leader_and_log() else {
            return;
        };
        leader.heartbeat_elapsed += 1;
        leader.quorum_elapsed += 1;
        leader.proof.tick();
        for progress in leader.progress.values_mut() {
            progress.tick(election_ticks);
        }
        let heartbeat = leader.heartbeat_elapsed >= heartbeat_ticks;
        let check = leader.quorum_elapsed >= election_ticks;
        if heartbeat {
            leader.heartbeat_elapsed = 0;
        }
        if check {
            leader.quorum_elapsed = 0;
        }
        if self.disk_is_behind() || check && !self.quorum_is_active() {
            return self.become_follower(self.term(), None);
        }
        self.tick_transfer();
        if self.is_stopping {
            self.tick_successor_search();
        }
        if heartbeat {
            self.send_heartbeats();
        }
    }

    /// Whether another node should lead because of the disk of this one. If all disks are as slow, an election would
    /// only add more writes. If this disk hangs for long, one voter that has stored more is enough: the others may need
    /// data that this leader cannot read.
    fn disk_is_behind(&mut self) -> bool {
        let durable = self.log.durable();
        if self.election_timeout.compare_with_others(self.log.commit() > durable) {
            return true;
        }
        if !self.election_timeout.write_hangs() {
            return false;
        }
        let membership = Arc::clone(self.membership());
        let Some((leader, _)) = self.leader_and_log() else {
            return false;
        };
        let mut progress = leader.progress.iter();
        progress.any(|(node, progress)| membership.has_vote(*node) && progress.matched() > durable)
    }

    /// Whether a majority has replied since the last call.
    fn quorum_is_active(&mut self) -> bool {
        let id = self.id();
        let membership = Arc::clone(self.membership());
        let Some((leader, _)) = self.leader_and_log() else {
            return false;
        };
        let active = membership.reached(|node| node == id || leader.progress[&node].active);
        leader
            .progress
            .values_mut()
            .for_each(|progress| progress.active = false);
        active
    }

    pub(super) fn send_heartbeats(&mut self) {
        self.note_held_by_live();
        let (commit, compact) = (self.log.commit(), self.held_by_live);
        // Followers that are down count too. When they return, they get their entries faster from the memory.
        let held_by_all = self.held_by_followers(u32::MAX).unwrap_or(commit);
        self.log.evict_through(held_by_all);
        let Some((leader, _)) = self.leader_and_log() else {
            return;
        };
        let round = leader.reads.round();
        let of = |(peer, progress): (&NodeId, &Progress)| (*peer, commit.min(progress.matched()));
        for (peer, commit) in leader.progress.iter().map(of).collect::<Vec<_>>() {
            self.send(
                peer,
                Body::Heartbeat {
                    commit,
                    round,
                    compact,
                    held_by_all,
                },
            );
        }
    }

    /// Sends each follower as many entries as its window allows.
    pub(super) fn replicate(&mut self) {
        let confirm_reads = self.begin_read_round();
        let mut previous = Bound::Unbounded;
        while let Some(peer) = self.follower_after(previous) {
            previous = Bound::Excluded(peer);
            let mut sent = false;
            while self.replicate_to(peer, false) {
                sent = true;
            }
            if confirm_reads && !sent {
                self.replicate_to(peer, true);
            }
        }
    }

    /// Sends the next entries, or begins to fetch them. With `even_empty`, it also sends an append without entries.
    /// Returns whether an append was sent and another one may follow.
    fn replicate_to(&mut self, peer: NodeId, even_empty: bool) -> bool {
        let Some((leader, log)) = self.leader_and_log() else {
            return false;
        };
        let progress = leader.progress.get_mut(&peer).expect("every peer has a progress");
        let may_send = progress.may_send(log.last().index);
        // The previous entry is compacted, so this follower needs a snapshot.
        let Some(prev) = log.position(progress.next().prev()) else {
            // This also applies if the window of the follower is full: all messages in flight may be lost, and nothing
            // else would detect that.
            if may_send || progress.mode() == Mode::Replicate {
                progress.lacks_compacted();
                self.behind.push(peer);
            }
            return false;
        };
        let next = prev.index.next();
        if may_send && next >= log.first_in_memory() {
            let entries = log.entries(next, limits::APPEND_BYTES_MAX);
            return self.send_and_track(peer, prev, entries);
        }
        if may_send {
            self.fetch(peer, next);
        }
        if even_empty {
            self.send_append(peer, prev, Vec::new());
        }
        false
    }

    /// Sends the entries after `prev`, and counts them as in flight. Returns whether another append may follow.
    pub(super) fn send_and_track(&mut self, peer: NodeId, prev: Position, entries: Vec<Entry>) -> bool {
        let Some((leader, _)) = self.leader_and_log() else {
            return false;
        };
        let progress = leader.progress.get_mut(&peer).expect("every peer has a progress");
        let bytes = entries.iter().map(|entry| entry.payload.len() + ENTRY_OVERHEAD).sum();
        let last = entries.last().map_or(prev.index, |entry| entry.index);
        progress.sent(last, bytes);
        let more = progress.mode() == Mode::Replicate && last > prev.index;
        self.send_append(peer, prev, entries);
        more
    }

    fn send_append(&mut self, peer: NodeId, prev: Position, entries: Vec<Entry>) {
        let Some((leader, log)) = self.leader_and_log() else {
            return;
        };
        let (commit, round) = (log.commit(), leader.reads.round());
        self.send(
            peer,
            Body::Append {
                prev,
                entries,
                commit,
                round,
            },
        );
    }

    /// Handles an acknowledgement: the follower has all entries up to `matched` durably.
    pub(super) fn handle_append_response(&mut self, from: NodeId, matched: Index, round: u64) {
        let last = self.log.last().index;
        // If the leader has restarted in this term, it is a follower now. It may receive acknowledgements for entries
        // that it has lost.
        let Some(progress) = self.record_reply(from, round) else {
            return;
        };
        assert!(
            matched <= last,
            "node {from} acknowledges entry {matched}, but the leader's log ends at {last}"
        );
        if progress.accepted(matched) {
            self.advance_commit();
            self.continue_transfer();
        }
    }

    /// Handles a rejected append: the follower does not have the entry before it.
    pub(super) fn handle_append_rejected(&mut self, from: NodeId, prev: Index, hint: Position, round: u64) {
        // A follower whose hint is below the base of this log needs a snapshot. Entries would only fill its link.
        let meeting = self.log.meeting_point(hint).index.min(hint.index);
        if let Some(progress) = self.record_reply(from, round) {
            progress.rejected(prev, meeting);
        }
    }

    /// Handles the reply to a heartbeat.
    pub(super) fn handle_heartbeat_response(&mut self, from: NodeId, round: u64) {
        let Some(progress) = self.record_reply(from, round) else {
            return;
        };
        if progress.answered_heartbeat() {
            self.replicate_to(from, true);
        }
    }

    /// Records a reply in this term, which proves that the sender still follows this leader. Confirms reads, and
    /// continues a transfer.
    pub(super) fn record_reply(&mut self, from: NodeId, round: u64) -> Option<&mut Progress> {
        let (leader, _) = self.leader_and_log()?;
        let progress = leader.progress.get_mut(&from)?;
        progress.active = true;
        progress.silent_ticks = 0;
        progress.round = progress.round.max(round);
        self.confirm_reads();
        // No voter had replied when the stop began, or the last transfer was cancelled.
        if self.is_stopping && !self.is_transferring() {
            self.transfer_leader();
        }
        self.continue_transfer();
        let (leader, _) = self.leader_and_log()?;
        leader.progress.get_mut(&from)
    }

    /// Commits the entries that a majority has durably, if the last one is of this term (Raft section 5.4.2, figure 8).
    pub(super) fn advance_commit(&mut self) {
        let (id, term) = (self.id(), self.term());
        let Some((leader, log)) = self.leader_and_log() else {
            return;
        };
        let matched = |node| {
            if node == id {
                log.durable()
            } else {
                leader.progress[&node].matched()
            }
        };
        let held_by_majority = log.memberships().newest().reached(matched);
        let own = log.term_at(held_by_majority) == Some(term);
        if own && log.commit_to(held_by_majority) {
            while let Some((_, bytes)) = leader.uncommitted.pop_front_if(|(index, _)| *index <= held_by_majority) {
                leader.uncommitted_bytes -= bytes;
            }
        }
        self.confirm_reads();
        self.finish_change();
    }

    /// Updates the index up to which all replicas may compact their logs: the entries that all live followers have
    /// durably. A follower is live if it has replied within two election timeouts. Others may need a snapshot when they
    /// return. Then the index of the leader falls again, so that they get the entries after that snapshot.
    pub(super) fn note_held_by_live(&mut self) {
        if matches!(self.role, RoleState::Leader(_)) {
            let own = self.log.last_applicable();
            let held = self.held_by_followers(2 * self.config.election_ticks);
            self.held_by_live = held.map_or(own, |held| held.min(own));
        }
    }

    /// The last entry that all followers have durably, except those that are silent for more than `silent_ticks_max`.
    /// `None` if there is no such follower.
    #[must_use]
    pub fn held_by_followers(&self, silent_ticks_max: u32) -> Option<Index> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        let has_replied = |progress: &&Progress| progress.silent_ticks <= silent_ticks_max;
        leader
            .progress
            .values()
            .filter(has_replied)
            .map(Progress::matched)
            .min()
    }

    /// The next of the other members. A list of them would need an allocation in each call of [`Raft::ready`].
    fn follower_after(&self, previous: Bound<NodeId>) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        let mut later = leader.progress.range((previous, Bound::Unbounded));
        later.next().map(|(peer, _)| *peer)
    }

    pub(super) fn leader_and_log(&mut self) -> Option<(&mut Leader, &mut Log)> {
        match &mut self.role {
            RoleState::Leader(leader) => Some((leader, &mut self.log)),
            RoleState::Follower(_) | RoleState::Candidate(_) => None,
        }
    }
}
