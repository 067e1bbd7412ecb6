//! A replica whose node is about to stop.
//!
//! It still votes, but starts no election. If it leads, it searches for the next leader until the node ends.
//!
//! Nodes are often stopped soon after each other, so the best voter may have just ended, have just started, or be
//! stopping too. The search is a [transfer](super::transfer) with two more rules. Both use the rounds of
//! [reads](super::read) to recognize a new reply.
//! 1. A voter is asked only after a new reply. If it is not ready within a heartbeat interval, the next one that is
//!    ready is asked.
//! 2. A voter that was asked, and then replies in the same term, has declined, and the next one is asked. While it is
//!    silent, no other is asked, for up to an election timeout: it may be writing its vote, and two candidates can both
//!    lose.

use std::sync::Arc;

use crate::raft::progress::Progress;
use crate::raft::ready::Role;
use crate::raft::replica::Raft;
use crate::types::NodeId;

/// The step of the search. Its round began with the search, or when a voter was last asked.
#[derive(Clone, Copy, Debug)]
pub enum SuccessorSearch {
    /// The voter is asked when it has all entries and has replied in this round.
    Probing(u64),
    /// The voter was asked. If it replies in this round, it has declined.
    Asked(u64),
}

impl Raft {
    /// Announces that the node is about to stop. Returns whether the node should wait until another leader is known,
    /// because the election may need this replica.
    pub fn begin_stop(&mut self) -> bool {
        let before = self.state_before();
        self.is_stopping = true;
        let should_wait = match self.role() {
            Role::Leader => {
                self.begin_successor_search();
                !self.other_voters().is_empty()
            }
            // The old leader may have stepped down already. Giving up would leave the partition without a leader for an
            // election timeout, so win first and then transfer.
            Role::Candidate => !self.other_voters().is_empty(),
            Role::PreCandidate => {
                self.become_follower(self.term(), None);
                false
            }
            Role::Follower => self.has_just_voted,
        };
        self.check(&before);
        should_wait
    }

    /// Starts the search. If a transfer is in progress, the search begins with its voter.
    fn begin_successor_search(&mut self) {
        if let Some((leader, log)) = self.leader_and_log()
            && let Some(transfer) = &mut leader.transfer
        {
            let round = leader.reads.request_round();
            // An ordinary transfer asks its voter as soon as that has all entries.
            transfer.search.get_or_insert(match leader.progress.get(&transfer.to) {
                Some(progress) if progress.matched() == log.last().index => SuccessorSearch::Asked(round),
                _ => SuccessorSearch::Probing(round),
            });
        } else {
            self.transfer_leader();
        }
    }

    /// Continues the search after a reply of `from`. Starts it if no voter had replied to this leader when the stop
    /// began, or if the last transfer was cancelled.
    pub(super) fn continue_successor_search(&mut self, from: NodeId) {
        if self.is_transferring() {
            self.continue_transfer(from);
        } else {
            self.transfer_leader();
        }
    }

    /// Handles a tick during the search: asks the next voter if this one has declined or is late.
    pub(super) fn tick_successor_search(&mut self) {
        let (membership, heartbeat_ticks) = (Arc::clone(self.membership()), self.config.heartbeat_ticks);
        let Some((leader, log)) = self.leader_and_log() else {
            return;
        };
        let Some(transfer) = &mut leader.transfer else {
            return;
        };
        let has_replied = |round| {
            leader
                .progress
                .get(&transfer.to)
                .is_none_or(|progress| progress.round >= round)
        };
        let round = match transfer.search {
            Some(SuccessorSearch::Probing(round)) if transfer.ticks >= heartbeat_ticks => round,
            Some(SuccessorSearch::Asked(round)) if has_replied(round) => round,
            _ => return,
        };
        let rank = |node: NodeId| {
            let voter = membership.members().get(&node).filter(|member| member.is_voter)?;
            Some((voter.priority, node))
        };
        let is_ready = |progress: &Progress| progress.round >= round && progress.matched() == log.last().index;
        let others = leader.progress.iter().filter(|(node, _)| **node != transfer.to);
        let ready = others
            .filter(|(_, progress)| is_ready(progress))
            .filter_map(|(node, _)| rank(*node));
        // From the highest rank to the lowest, and then again from the highest.
        if let Some((_, next)) = ready.max_by_key(|next| (Some(*next) < rank(transfer.to), *next)) {
            (transfer.to, transfer.stays, transfer.search) = (next, false, Some(SuccessorSearch::Probing(round)));
            self.continue_transfer(next);
        }
    }
}
