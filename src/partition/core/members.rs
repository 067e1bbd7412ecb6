//! The members of a partition, and the transfers of its leadership that others ask for.

use std::sync::Arc;

use super::Core;
use crate::limits;
use crate::partition::event::{AdminCallback, AdminRefusal};
use crate::raft::{FollowerStatus, Membership, Standing};
use crate::types::NodeId;

/// The current memberships of a partition.
#[derive(Clone, Debug)]
pub struct Members {
    /// The membership in force, committed or not. This node needs connections to all of its members.
    pub newest: Arc<Membership>,
    /// The latest membership that is applied. Nodes that are missing in it are permanently removed.
    pub applied: Arc<Membership>,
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
    pub(super) fn is_close(&self, follower: &FollowerStatus) -> bool {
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
                self.note_chosen(self.raft.term());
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
}
