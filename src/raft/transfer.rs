//! The transfer of leadership (thesis, section 3.10).
//!
//! The leader accepts no more proposals, waits until the next leader has all entries, and then asks it to start an
//! election. Each of the two steps may take one election timeout, which is [longer](super::election_timeout) while
//! disks are slow. If a step takes longer, the leader continues as before, unless its node is [stopping](super::stop).
//! The next leader skips the pre-vote, and repeats its vote requests (`candidate.rs`).

use crate::raft::message::Body;
use crate::raft::progress::Progress;
use crate::raft::replica::{Raft, RoleState};
use crate::raft::stop::SuccessorSearch;
use crate::types::NodeId;

/// A transfer in progress.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    pub(super) to: NodeId,
    pub(super) ticks: u32,
    pub(super) stays: bool,
    /// Set if the node is stopping.
    pub(super) search: Option<SuccessorSearch>,
}

impl Raft {
    /// Starts a transfer to the best voter, by priority and then by progress. Returns that voter, or `None` if this
    /// replica is not the leader or no other voter is live and has replied.
    pub fn transfer_leader(&mut self) -> Option<NodeId> {
        let to = self.best_successor()?;
        self.begin_transfer(to, false).then_some(to)
    }

    /// Starts a transfer to `to`. Returns false if this replica is not the leader, if `to` is not another voter, or if
    /// the node is stopping and a transfer is in progress.
    pub fn transfer_leader_to(&mut self, to: NodeId) -> bool {
        self.begin_transfer(to, false)
    }

    /// Starts a transfer that an operator has requested, to `to` or to the best voter, and marks it as such for the
    /// next leader. Returns that voter, or `None` as in [`Raft::transfer_leader`] and [`Raft::transfer_leader_to`].
    pub fn transfer_leader_as_asked(&mut self, to: Option<NodeId>) -> Option<NodeId> {
        let to = to.or_else(|| self.best_successor())?;
        self.begin_transfer(to, true).then_some(to)
    }

    /// Whether a transfer is in progress.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.transfer.is_some())
    }

    fn best_successor(&self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        let rank = |(node, progress): (&NodeId, &Progress)| {
            let voter = self.membership().members().get(node).filter(|member| member.is_voter)?;
            let matched = self.live_follower(*node)?.matched;
            let has_replied = progress.active || matched.0 > 0;
            has_replied.then_some((progress.active, voter.priority, matched, *node))
        };
        let (.., best) = leader.progress.iter().filter_map(rank).max()?;
        Some(best)
    }

    fn begin_transfer(&mut self, to: NodeId, stays: bool) -> bool {
        let is_voter = self
            .membership()
            .members()
            .get(&to)
            .is_some_and(|member| member.is_voter);
        let is_stopping = self.is_stopping;
        let Some((leader, _)) = self.leader_and_log().filter(|_| is_voter) else {
            return false;
        };
        if !leader.progress.contains_key(&to) || is_stopping && leader.transfer.is_some() {
            return false;
        }
        let search = is_stopping.then(|| SuccessorSearch::Probing(leader.reads.request_round()));
        leader.transfer = Some(Transfer {
            to,
            ticks: 0,
            stays,
            search,
        });
        self.continue_transfer(to);
        true
    }

    /// Continues the transfer after `from` has acknowledged entries: if it is the next leader and has all entries, it
    /// may start an election.
    pub(super) fn continue_transfer(&mut self, from: NodeId) {
        let Some((leader, log)) = self.leader_and_log() else {
            return;
        };
        let (Some(transfer), Some(progress)) = (&mut leader.transfer, leader.progress.get(&from)) else {
            return;
        };
        if transfer.to != from || progress.matched() != log.last().index {
            return;
        }
        match transfer.search {
            None => {}
            Some(SuccessorSearch::Probing(round)) if progress.round >= round => {
                transfer.search = Some(SuccessorSearch::Asked(leader.reads.request_round()));
            }
            Some(_) => return,
        }
        // The next leader now needs a round trip and a sync. If this leader accepted proposals before the vote
        // request arrives, it would append entries that the next leader does not have, and the election would fail.
        transfer.ticks = 0;
        let stays = transfer.stays;
        self.send(from, Body::TimeoutNow { stays });
    }

    /// Handles a tick during a transfer: cancels it if a step takes longer than an election timeout.
    pub(super) fn tick_transfer(&mut self) {
        let timeout = self.election_timeout.ticks();
        let Some((leader, _)) = self.leader_and_log() else {
            return;
        };
        if let Some(transfer) = &mut leader.transfer {
            transfer.ticks += 1;
            if transfer.ticks >= timeout {
                leader.transfer = None;
            }
        }
    }
}
