//! The transfer of leadership (thesis, section 3.10).
//!
//! The leader accepts no more proposals, and waits until the next leader is *ready*: it has all entries, and has
//! replied in a new [round](super::read), so it still runs. Then the leader *asks* it to start an election, with
//! `TimeoutNow`. Each of the two steps may take one election timeout, which is [longer](super::election_timeout) while
//! disks are slow. If a step takes longer, the leader continues as before, unless its node is [stopping](super::stop).
//! The next leader skips the pre-vote, and repeats its vote requests (`candidate.rs`).
//!
//! A leader that steps down cannot answer commands that are not applied yet. So it delays `TimeoutNow` until its last
//! entry is committed and on its own disk. A disk may hang, so this takes at most half the configured election timeout.

use crate::raft::message::Body;
use crate::raft::progress::Progress;
use crate::raft::replica::{Raft, RoleState};
use crate::types::{Index, NodeId};

/// A transfer in progress.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    pub(super) to: NodeId,
    /// Whether an operator has requested it, so that the balance does not move the next leader.
    pub(super) stays: bool,
    /// Whether `to` was asked to start an election.
    pub(super) has_asked: bool,
    /// The round that began with the transfer, or when a voter was last asked.
    pub(super) round: u64,
    /// The ticks since that moment.
    pub(super) ticks: u32,
}

impl Transfer {
    /// Whether a voter could be asked now, if the log ends at `last`.
    pub(super) fn is_ready(&self, voter: &Progress, last: Index) -> bool {
        voter.round >= self.round && voter.matched() == last
    }
}

impl Raft {
    /// Starts a transfer to the best voter: by [`Raft::successor_rank`], then by priority and by progress. Returns that
    /// voter, or `None` if this replica is not the leader, if a transfer is in progress, or if no live voter has
    /// replied to this leader.
    pub fn transfer_leader(&mut self) -> Option<NodeId> {
        let to = self.best_successor()?;
        self.begin_transfer(to, false).then_some(to)
    }

    /// Starts a transfer to `to`. Returns false if this replica is not the leader, if `to` is not another voter, or if
    /// a transfer is in progress: two candidates can both lose.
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

    /// Sets the nodes that a leader avoids as its successors. A follower whose reads hang looks like any other, but as
    /// the leader it could not send old entries.
    pub fn set_impaired_and_slow(&mut self, impaired: &[NodeId], slow: &[NodeId]) {
        impaired.clone_into(&mut self.impaired);
        slow.clone_into(&mut self.slow);
    }

    /// Whether `node` is impaired.
    #[must_use]
    pub fn is_impaired(&self, node: NodeId) -> bool {
        self.impaired.contains(&node)
    }

    /// Whether the disk of `node` is much slower than the others.
    #[must_use]
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.slow.contains(&node)
    }

    /// Higher for a better leader: a slow node is better than an impaired one, and worse than any other.
    #[must_use]
    pub fn successor_rank(&self, node: NodeId) -> impl Ord + use<> {
        (!self.is_impaired(node), !self.is_slow(node))
    }

    fn best_successor(&self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        let rank = |(node, progress): (&NodeId, &Progress)| {
            let voter = self.membership().members().get(node).filter(|member| member.is_voter)?;
            let has_replied = progress.active || progress.matched().0 > 0;
            let is_live = has_replied && self.live_follower(*node).is_some();
            is_live.then_some((
                self.successor_rank(*node),
                progress.active,
                voter.priority,
                progress.matched(),
                *node,
            ))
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
        let Some((leader, _)) = self.leader_and_log().filter(|_| is_voter) else {
            return false;
        };
        if !leader.progress.contains_key(&to) || leader.transfer.is_some() {
            return false;
        }
        leader.transfer = Some(Transfer {
            to,
            stays,
            has_asked: false,
            round: leader.reads.request_round(),
            ticks: 0,
        });
        true
    }

    /// Asks the next leader to start an election, if it is ready and was not asked yet.
    pub(super) fn continue_transfer(&mut self) {
        let wait_ticks_max = self.config.election_ticks / 2;
        let Some((leader, log)) = self.leader_and_log() else {
            return;
        };
        let Some(transfer) = leader.transfer.as_mut().filter(|transfer| !transfer.has_asked) else {
            return;
        };
        let (to, stays) = (transfer.to, transfer.stays);
        let last = log.last().index;
        let is_ready = leader
            .progress
            .get(&to)
            .is_some_and(|voter| transfer.is_ready(voter, last));
        let waits_to_apply = log.last_applicable() < last && transfer.ticks < wait_ticks_max;
        if !is_ready || waits_to_apply {
            return;
        }
        transfer.has_asked = true;
        transfer.round = leader.reads.request_round();
        // The next leader now needs a round trip and a sync. If this leader accepted proposals before the vote
        // request arrives, it would append entries that the next leader does not have, and the election would fail.
        transfer.ticks = 0;
        self.send(to, Body::TimeoutNow { stays });
    }

    /// Handles a tick during a transfer: continues it, or cancels it if a step takes longer than an election timeout.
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
        self.continue_transfer();
    }
}
