//! The members of a partition, and transfers of its leadership.

use std::sync::Arc;
use std::time::Duration;

use super::Core;
use crate::limits;
use crate::partition::event::{AdminCallback, AdminRefusal};
use crate::raft::{FollowerStatus, Membership, Standing};
use crate::types::{NodeId, Term};

/// The current memberships of a partition.
#[derive(Clone, Debug)]
pub struct Members {
    /// The membership in force, committed or not. This node needs connections to all of its members.
    pub newest: Arc<Membership>,
    /// The latest membership that is applied. Nodes that are missing in it are permanently removed.
    pub applied: Arc<Membership>,
}

/// The state of automatic leadership transfers to the preferred leader.
#[derive(Default)]
pub struct Balance {
    ticks: u32,
    /// After a failed attempt, the number of ticks until the next one.
    backoff: u32,
    /// While the preferred replica leads: the monotonic time at which this replica has learned that.
    preferred_since: Option<Duration>,
    /// The term in which an operator has chosen the leader; that leader stays.
    chosen_in: Option<Term>,
}

impl Core {
    /// The current memberships.
    #[must_use]
    pub fn members(&self) -> Members {
        let memberships = self.raft.log().memberships();
        Members {
            newest: Arc::clone(memberships.newest()),
            applied: Arc::clone(memberships.applied()),
        }
    }

    /// The current memberships, if they have changed since the last call.
    pub(super) fn changed_members(&mut self) -> Option<Members> {
        let now = self.raft.log().memberships();
        let is_same =
            |known: &Members| Arc::ptr_eq(&known.newest, now.newest()) && Arc::ptr_eq(&known.applied, now.applied());
        if self.published_members.as_ref().is_some_and(is_same) {
            return None;
        }
        self.published_members = Some(self.members());
        self.published_members.clone()
    }

    /// Starts a transfer of leadership to a voter that is up to date, if there is one and no transfer or change of
    /// members is in progress. Returns whether a transfer was started.
    pub(super) fn begin_retirement(&mut self, staying: &[NodeId]) -> bool {
        let may_begin = self.raft.may_serve() && !self.raft.is_transferring() && !self.raft.change_is_under_way();
        let is_voter = |node| staying.contains(&node) && self.raft.membership().standing(node) == Some(Standing::Voter);
        let followers = self.raft.follower_statuses().into_iter();
        let ready = followers.filter(|follower| may_begin && is_voter(follower.node) && self.is_close(follower));
        let successor = ready.max_by_key(|follower| (self.raft.successor_rank(follower.node), follower.matched));
        successor.is_some_and(|successor| self.raft.transfer_leader_to(successor.node))
    }

    /// Transfers the leadership to a voter that is up to date and not impaired. An impaired one could transfer it back.
    pub(super) fn hand_over_to_healthy_voter(&mut self) {
        let members = self.raft.membership().members().keys().copied();
        let healthy: Vec<_> = members.filter(|node| !self.raft.is_impaired(*node)).collect();
        self.begin_retirement(&healthy);
    }

    /// Whether a follower is live and almost up to date.
    fn is_close(&self, follower: &FollowerStatus) -> bool {
        let last = self.raft.log().last().index;
        follower.is_live && follower.matched.0 + limits::CAUGHT_UP_ENTRIES_MAX >= last.0
    }

    /// Starts a transfer of leadership to `to`, or to the best candidate. Replies with the next leader.
    pub(super) fn transfer_leader(&mut self, to: Option<NodeId>, reply: AdminCallback<NodeId>) {
        if !self.raft.may_serve() {
            return reply(Err(AdminRefusal::NotLeader(self.not_leader())));
        }
        if self.raft.is_transferring() {
            return reply(Err(AdminRefusal::Transferring));
        }
        let to = match to {
            Some(to) if to == self.raft.id() => {
                self.balance.chosen_in = Some(self.raft.term());
                Some(to)
            }
            Some(to) if !self.raft.membership().has_vote(to) => return reply(Err(AdminRefusal::NoVoter(to))),
            Some(to) if self.raft.live_follower(to).is_none() || self.raft.is_impaired(to) => {
                return reply(Err(AdminRefusal::NotLive(to)));
            }
            to => self.raft.transfer_leader_as_asked(to),
        };
        reply(to.ok_or(AdminRefusal::NoSuccessor));
    }

    /// Records that an operator has chosen this replica as the leader of `term`.
    pub(super) const fn note_chosen(&mut self, term: Term) {
        self.balance.chosen_in = Some(term);
    }

    /// Restarts the interval until the next automatic transfer, after a change of role: a new leader may have been
    /// chosen on purpose. The backoff ends only if the preferred replica has led for a while, because a node can be a
    /// good follower and still fail as the leader.
    pub(super) fn restart_balance(&mut self, now: Duration) {
        let preferred = self.following.placement().map(|placement| placement.voters[0]);
        let balance = &mut self.balance;
        let was_steady = |since| now >= since + limits::STEADY_LEADERSHIP_MIN;
        // The preferred replica transfers only if its own disk is slow. Earlier transfers must not delay that.
        if balance.preferred_since.is_some_and(was_steady) || preferred == Some(self.raft.id()) {
            balance.backoff = 0;
        }
        balance.ticks = 0;
        balance.preferred_since = (preferred.is_some() && preferred == self.raft.leader()).then_some(now);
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

    /// Transfers the leadership to [`Core::next_leader`] at intervals, if that replica is up to date and not
    /// impaired. Until then, this leader stays awake.
    pub(super) fn balance(&mut self) {
        let next = self.next_leader();
        let balance = &mut self.balance;
        balance.ticks += u32::from(next.is_some());
        let Some(next) = next.filter(|_| balance.ticks >= limits::BALANCE_TICKS.max(balance.backoff)) else {
            return;
        };
        balance.ticks = 0;
        // If all disks are slow, an election would only add more writes.
        let all_may_be_slow = self.raft.writes_raise_timeout() && !self.raft.is_slow(self.raft.id());
        let may_begin = self.can_take_over(&next) && !self.raft.change_is_under_way() && !all_may_be_slow;
        if may_begin && self.raft.transfer_leader_to(next.node) {
            let backoff = limits::BALANCE_TICKS.max(2 * self.balance.backoff);
            self.balance.backoff = backoff.min(limits::BALANCE_TICKS_MAX);
        }
    }
}
