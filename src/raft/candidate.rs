//! Elections: pre-votes and votes.
//!
//! A replica answers a pre-vote by the same rules as a vote, but changes no state (thesis, section 9.6). Both use
//! `Raft::would_vote`, so the rules cannot differ. A candidate counts its own vote only when it is durable, like the
//! vote of any other voter.

use std::collections::BTreeMap;

use crate::raft::message::{Body, Position};
use crate::raft::quorum::Tally;
use crate::raft::replica::{Raft, RoleState};
use crate::types::{NodeId, Term};

/// The state of a campaign.
#[derive(Debug)]
pub struct Candidate {
    /// Whether this is a pre-vote: the candidate only asks whether it would win.
    pub pre: bool,
    /// Whether the last leader has asked for this election.
    transfer: bool,
    /// The votes so far.
    votes: BTreeMap<NodeId, bool>,
}

impl Raft {
    /// Whether it may start an election: its node is not stopping, and its disk keeps up.
    pub(super) fn may_campaign(&self) -> bool {
        !self.is_stopping && self.disk_keeps_up()
    }

    /// Handles an election timeout. A replica without a vote keeps waiting. But a replica whose removal is not applied
    /// yet must start an election: it may be the only remaining one with an up-to-date log, although its own vote does
    /// not count any more (thesis section 4.2.2).
    pub(super) fn time_out(&mut self) {
        let memberships = self.log.memberships();
        let has_vote = memberships.newest().has_vote(self.id()) || memberships.applied().has_vote(self.id());
        if has_vote && self.may_campaign() {
            self.campaign();
        } else {
            self.leader = None;
            self.restart_election_timer();
        }
    }

    /// Starts a pre-vote after the election timeout without a leader.
    fn campaign(&mut self) {
        if matches!(self.role, RoleState::Candidate(Candidate { pre: false, .. })) {
            // The last election had no winner.
            self.election_timeout.election_failed();
        }
        self.leader = None;
        self.restart_election_timer();
        self.role = RoleState::Candidate(Candidate {
            pre: true,
            transfer: false,
            votes: BTreeMap::from([(self.id(), true)]),
        });
        let (term, last) = (self.term().next(), self.log.last());
        for peer in self.other_voters() {
            self.send_unbound(peer, term, Body::PreVote { last });
        }
        self.decide();
    }

    /// Requests votes in a new term (Raft section 5.2).
    pub(super) fn start_election(&mut self, transfer: bool) {
        self.leader = None;
        self.restart_election_timer();
        self.has_just_voted = true;
        self.enter_next_term();
        self.role = RoleState::Candidate(Candidate {
            pre: false,
            transfer,
            votes: BTreeMap::new(),
        });
        let last = self.log.last();
        for peer in self.other_voters() {
            self.send(peer, Body::Vote { last, transfer });
        }
    }

    /// In a transfer, repeats the vote request once per heartbeat interval to each voter that has not replied. Peers
    /// drop the messages of a restarted node until they have stored its incarnation (`network/inbound.rs`). Other
    /// elections need no repetition: their pre-vote has shown that messages arrive.
    pub(super) fn repeat_vote_requests(&mut self) {
        let RoleState::Candidate(Candidate { transfer, votes, .. }) = &self.role else {
            return;
        };
        if !transfer || !self.hard_state_is_durable() || !self.elapsed.is_multiple_of(self.config.heartbeat_ticks) {
            return;
        }
        let (mut silent, last) = (self.other_voters(), self.log.last());
        silent.retain(|peer| !votes.contains_key(peer));
        for peer in silent {
            self.send(peer, Body::Vote { last, transfer: true });
        }
    }

    /// Counts the own vote when the write with it is durable. The vote requests leave at the same moment, so the time
    /// for the replies starts now.
    pub(super) fn count_own_vote(&mut self) {
        if self.hard_state_is_durable() {
            let id = self.id();
            if let RoleState::Candidate(Candidate { pre: false, votes, .. }) = &mut self.role {
                if votes.insert(id, true).is_none() {
                    self.elapsed = 0;
                }
                self.decide();
            }
        }
    }

    /// Handles a pre-vote for `term`. A grant is not a promise, and does not change the current leader. A refusal
    /// contains the current term, so it is sent only after that term is durable: otherwise a replica whose disk hangs
    /// could end the campaign with a term that was never stored.
    pub(super) fn handle_pre_vote(&mut self, from: NodeId, term: Term, last: Position) {
        if self.disk_keeps_up() && self.would_vote(from, term, last, false) {
            self.send_unbound(from, term, Body::PreVoteResponse { granted: true });
        } else {
            self.send(from, Body::PreVoteResponse { granted: false });
        }
    }

    /// Handles a vote request in the current term.
    pub(super) fn handle_vote(&mut self, from: NodeId, last: Position, transfer: bool) {
        let granted = self.would_vote(from, self.term(), last, transfer);
        // Only the first request restarts the timer. Otherwise a candidate that receives no replies would delay the
        // next election.
        if granted && self.hard_state.vote != Some(from) {
            self.hard_state.vote = Some(from);
            self.restart_election_timer();
            self.has_just_voted = true;
        }
        self.send(from, Body::VoteResponse { granted });
    }

    /// Whether this replica votes for `candidate` in `term`, if the log of the candidate ends at `last` (Raft sections
    /// 5.2, 5.4.1 and 6).
    ///
    /// This does not check whether this replica is a voter: a replica that was just promoted may not know it yet, and
    /// must vote. The candidate counts only the votes of voters.
    fn would_vote(&self, candidate: NodeId, term: Term, last: Position, transfer: bool) -> bool {
        let free = term > self.term()
            || term == self.term()
                && self
                    .hard_state
                    .vote
                    .map_or(self.leader.is_none(), |voted_for| voted_for == candidate);
        let undisturbed = transfer || !self.has_live_leader();
        let up_to_date = last >= self.log.last();
        free && undisturbed && up_to_date
    }

    /// Handles the reply to a pre-vote. A late grant for an earlier term does not count.
    pub(super) fn handle_pre_vote_response(&mut self, from: NodeId, term: Term, granted: bool) {
        if !granted || term == self.term().next() {
            self.count_vote(from, true, granted);
        }
    }

    /// Handles the reply to a vote request.
    pub(super) fn handle_vote_response(&mut self, from: NodeId, granted: bool) {
        self.count_vote(from, false, granted);
    }

    fn count_vote(&mut self, from: NodeId, pre: bool, granted: bool) {
        if let RoleState::Candidate(candidate) = &mut self.role
            && candidate.pre == pre
        {
            candidate.votes.entry(from).or_insert(granted);
            self.decide();
        }
    }

    fn decide(&mut self) {
        let RoleState::Candidate(candidate) = &self.role else {
            return;
        };
        match (self.membership().tally(&candidate.votes), candidate.pre) {
            (Tally::Won, true) => self.start_election(false),
            (Tally::Won, false) if self.hard_state_is_durable() => {
                self.become_leader();
            }
            (Tally::Lost, _) => self.become_follower(self.term(), None),
            (Tally::Won | Tally::Open, _) => {}
        }
    }
}
