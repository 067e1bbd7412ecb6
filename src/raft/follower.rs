//! The follower: stores the leader's entries, and acknowledges those that are durable.
//!
//! Two indexes are kept apart: up to `matched`, the log is known to equal the leader's log, and up to `durable`, it is
//! on the disk. An acknowledgement contains the smaller one at the moment when it is sent.

use crate::raft::message::{Body, Entry, Position};
use crate::raft::ready::Conflict;
use crate::raft::replica::{Raft, RoleState};
use crate::types::{Index, NodeId};

/// What a follower knows about the leader of this term.
#[derive(Debug, Default)]
pub struct Follower {
    /// Up to this entry, the log is known to equal the leader's.
    matched: Index,
    /// The latest read round in a message of the leader.
    pub(super) round: u64,
    /// Whether an acknowledgement must be sent.
    acknowledge: bool,
}

impl Raft {
    /// Handles entries of the leader (Raft section 5.3).
    pub(super) fn handle_append(
        &mut self,
        from: NodeId,
        prev: Position,
        entries: Vec<Entry>,
        commit: Index,
        round: u64,
    ) {
        self.record_leader(from, round);
        if self.membership().is_vacated() {
            return self.send(from, Body::SnapshotWanted);
        }
        if !self.log.matches(prev) {
            let bound = Position {
                index: prev.index.prev(),
                term: prev.term,
            };
            let hint = self.log.meeting_point(bound);
            let round = self.follower().round;
            return self.send(
                from,
                Body::AppendRejected {
                    prev: prev.index,
                    hint,
                    round,
                },
            );
        }
        let matched = entries.last().map_or(prev.index, |entry| entry.index);
        self.conflict = self.conflict.or_else(|| self.find_conflict(from, prev, &entries));
        if self.conflict.is_some() {
            return;
        }
        let news = self.log.splice(entries);
        let follower = self.follower();
        follower.matched = follower.matched.max(matched);
        follower.acknowledge |= !news;
        self.log.commit_to(commit.min(matched));
    }

    /// Handles a heartbeat. Its commit index is never greater than the last acknowledgement of this replica.
    pub(super) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        round: u64,
        compact: Index,
        held_by_all: Index,
    ) {
        self.record_leader(from, round);
        let (matched, round) = (self.follower().matched, self.follower().round);
        self.send(from, Body::HeartbeatResponse { round });
        if commit > matched.max(self.log.commit()) {
            self.request_anchor(from, round);
        }
        self.log.commit_to(commit.min(matched));
        self.held_by_live = self.held_by_live.max(compact);
        self.log.evict_through(held_by_all);
    }

    /// Requests an append with an anchor at the last entry. After a restart or a campaign, a replica does not know how
    /// far its log equals the leader's, and in an idle group no append would show it. The message reports that there is
    /// no entry after the last one.
    fn request_anchor(&mut self, leader: NodeId, round: u64) {
        let hint = self.log.last();
        let prev = hint.index.next();
        self.send(leader, Body::AppendRejected { prev, hint, round });
    }

    /// Starts an election immediately, because the leader transfers its leadership to this replica.
    pub(super) fn handle_timeout_now(&mut self, from: NodeId) {
        let follows = matches!(self.role, RoleState::Follower(_)) && self.leader == Some(from);
        if follows && self.membership().has_vote(self.id()) && self.may_campaign() {
            self.start_election(true);
        }
    }

    pub(super) fn record_leader(&mut self, from: NodeId, round: u64) {
        assert!(
            !matches!(self.role, RoleState::Leader(_)),
            "nodes {} and {from} both lead term {}",
            self.id(),
            self.term()
        );
        assert!(
            self.leader.is_none_or(|leader| leader == from),
            "two nodes lead term {}",
            self.term()
        );
        if !matches!(self.role, RoleState::Follower(_)) {
            self.become_follower(self.term(), Some(from));
        }
        self.leader = Some(from);
        self.elapsed = 0;
        self.has_just_voted = false;
        let follower = self.follower();
        follower.round = follower.round.max(round);
    }

    /// The first entry that is committed here and has another term at the leader. Compacted entries cannot be compared.
    fn find_conflict(&self, leader: NodeId, prev: Position, entries: &[Entry]) -> Option<Conflict> {
        let sent = entries.iter().map(|entry| Position {
            term: entry.term,
            index: entry.index,
        });
        let committed = std::iter::once(prev)
            .chain(sent)
            .take_while(|entry| entry.index <= self.log.commit());
        committed
            .filter_map(|Position { term: there, index }| {
                let here = self.log.term_at(index).filter(|here| *here != there)?;
                Some(Conflict {
                    index,
                    here,
                    leader,
                    there,
                })
            })
            .next()
    }

    /// Marks an acknowledgement as due after more entries became durable. If no entry is known to equal the leader's
    /// yet, the write was for an earlier leader.
    pub(super) fn acknowledge(&mut self) {
        let follower = self.follower();
        follower.acknowledge |= follower.matched > Index(0);
    }

    /// Sends the acknowledgement, if one is due.
    pub(super) fn send_acknowledgement(&mut self) {
        let durable = self.log.durable();
        let follower = self.follower();
        if !std::mem::take(&mut follower.acknowledge) {
            return;
        }
        let (matched, round) = (follower.matched.min(durable), follower.round);
        if let Some(leader) = self.leader {
            self.send(leader, Body::AppendResponse { matched, round });
        }
    }

    /// Records that the log equals the leader's up to `matched`. The acknowledgement is due only when those entries are
    /// durable: with a smaller index, the leader would immediately offer the same snapshot again.
    pub(super) fn match_leader(&mut self, matched: Index) {
        let is_durable = self.log.durable() >= matched;
        let follower = self.follower();
        follower.matched = follower.matched.max(matched);
        follower.acknowledge |= is_durable;
    }

    pub(super) fn follower(&mut self) -> &mut Follower {
        match &mut self.role {
            RoleState::Follower(follower) => follower,
            RoleState::Candidate(_) | RoleState::Leader(_) => unreachable!("only a follower listens to a leader"),
        }
    }
}
