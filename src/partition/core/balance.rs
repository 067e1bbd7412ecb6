//! Automatic transfers of the leadership: to the preferred replica, and away from a slow disk.
//!
//! The *preferred* replica is the first voter of the partition in the cluster map.

use std::time::Duration;

use super::Core;
use crate::limits;
use crate::raft::FollowerStatus;
use crate::types::{NodeId, Term};

/// The state of the automatic transfers.
#[derive(Default)]
pub struct Balance {
    ticks: u32,
    /// The ticks before the next attempt. This doubles when a transfer starts, and is reset when the preferred replica
    /// leads.
    retry_ticks: u32,
    preferred: PreferredLeader,
    /// The term in which an operator has chosen the leader; that leader stays.
    chosen_in: Option<Term>,
}

/// How well the preferred replica has led. A node can be a good follower, and still fail as the leader.
#[derive(Default)]
struct PreferredLeader {
    node: Option<NodeId>,
    /// While it leads: the monotonic time at which this replica has learned that.
    leads_since: Option<Duration>,
    /// The ticks before it gets the leadership back. This doubles with each transfer to it, and is reset after it has
    /// led for [`limits::STEADY_LEADERSHIP_MIN`].
    return_ticks: u32,
}

impl Balance {
    /// Updates the waiting times after a change of the leader.
    fn note_leader(&mut self, leader: Option<NodeId>, preferred: Option<NodeId>, now: Duration) {
        let was_steady = |since| now >= since + limits::STEADY_LEADERSHIP_MIN;
        if self.preferred.leads_since.take().is_some_and(was_steady) || self.preferred.node != preferred {
            (self.preferred.node, self.preferred.return_ticks) = (preferred, 0);
        }
        if leader.is_some() && leader == preferred {
            self.preferred.leads_since = Some(now);
            let has_transferred = std::mem::take(&mut self.retry_ticks) > 0;
            if has_transferred {
                self.preferred.return_ticks = doubled(self.preferred.return_ticks);
            }
        }
    }
}

impl Core {
    /// Records that an operator has chosen this replica as the leader of `term`.
    pub(super) const fn note_chosen(&mut self, term: Term) {
        self.balance.chosen_in = Some(term);
    }

    /// Restarts the interval until the next automatic transfer, after a change of role: a new leader may have been
    /// chosen on purpose.
    pub(super) fn restart_balance(&mut self, now: Duration) {
        let preferred = self.following.placement().map(|placement| placement.voters[0]);
        self.balance.ticks = 0;
        self.balance.note_leader(self.raft.leader(), preferred, now);
    }

    /// The voter that should lead in place of this replica according to the map, if it is live and not slow. If this
    /// leader is slow, any voter that is not slow may replace it. A leader that an operator has chosen stays until it
    /// loses the leadership.
    pub(super) fn next_leader(&self) -> Option<FollowerStatus> {
        let placement = self.following.placement().filter(|_| self.raft.may_serve())?;
        let is_old = placement.revision < self.raft.membership().revision();
        if is_old || self.balance.chosen_in == Some(self.raft.term()) {
            return None;
        }
        match placement.voters[0] {
            _ if self.raft.is_slow(self.raft.id()) => self.faster_voter(&placement.voters),
            first if first == self.raft.id() || self.raft.is_slow(first) => None,
            first => self.raft.live_follower(first),
        }
    }

    /// The best of `voters` that is live and not slow. The partition number breaks a tie, so that one voter does
    /// not get all leaderships.
    fn faster_voter(&self, voters: &[NodeId]) -> Option<FollowerStatus> {
        let members = self.raft.membership().members();
        let live = voters.iter().filter_map(|node| self.raft.live_follower(*node));
        let mut best: Vec<_> = live
            .filter(|voter| members[&voter.node].is_voter && !self.raft.is_slow(voter.node))
            .collect();
        let rank = |voter: &FollowerStatus| (self.can_take_over(voter), members[&voter.node].priority);
        let highest = best.iter().map(rank).max()?;
        best.retain(|voter| rank(voter) == highest);
        // With n nodes, a node leads every n-th partition. So `partition % 2` can be equal for all of its partitions,
        // while `partition / n` counts them: 0, 1, 2.
        let turn = self.partition.0 as usize / self.following.node_count()?;
        Some(best.swap_remove(turn % best.len()))
    }

    fn can_take_over(&self, follower: &FollowerStatus) -> bool {
        self.is_close(follower) && !self.raft.is_impaired(follower.node)
    }

    /// The ticks that this leader waits before a transfer to `next`, because of its short leaderships. Zero if this
    /// leader has a slow disk, or if a healthy third voter has a higher priority than this leader.
    fn return_ticks(&self, next: NodeId) -> u32 {
        let (own, members) = (self.raft.id(), self.raft.membership().members());
        let priority = members.get(&own).map(|member| member.priority);
        let is_outranked = members
            .iter()
            .filter(|(node, member)| **node != next && member.is_voter && Some(member.priority) > priority)
            .filter_map(|(node, _)| self.raft.live_follower(*node))
            .any(|voter| !self.raft.is_slow(voter.node) && !self.raft.is_impaired(voter.node));
        match self.balance.preferred.node == Some(next) && !self.raft.is_slow(own) && !is_outranked {
            true => self.balance.preferred.return_ticks,
            false => 0,
        }
    }

    /// Transfers the leadership to [`Core::next_leader`] at intervals, if that replica is up to date and not
    /// impaired. Until then, this leader stays awake.
    pub(super) fn balance(&mut self) {
        let Some(next) = self.next_leader() else { return };
        let interval = limits::BALANCE_TICKS.max(self.balance.retry_ticks);
        self.balance.ticks += 1;
        if self.balance.ticks < interval.max(self.return_ticks(next.node)) {
            return;
        }
        self.balance.ticks = 0;
        // If all disks are slow, an election would only add more writes.
        let all_may_be_slow = self.raft.writes_raise_timeout() && !self.raft.is_slow(self.raft.id());
        let may_begin = self.can_take_over(&next) && !self.raft.change_is_under_way() && !all_may_be_slow;
        if may_begin && self.raft.transfer_leader_to(next.node) {
            self.balance.retry_ticks = doubled(self.balance.retry_ticks);
        }
    }
}

fn doubled(ticks: u32) -> u32 {
    (2 * ticks).clamp(limits::BALANCE_TICKS, limits::BALANCE_TICKS_MAX)
}
