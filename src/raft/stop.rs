//! A replica whose node is about to stop.
//!
//! It still votes, but starts no election. If it leads, it searches for the next leader until the node ends.
//!
//! Nodes are often stopped soon after each other, so the best voter may have just ended, have just started, or be
//! stopping too. So the search is a [transfer](super::transfer) that changes to another ready voter in two cases:
//! 1. Its voter is not ready within a heartbeat interval.
//! 2. Its voter was asked, and then replies in the same term, so it has declined. While that voter is silent, the
//!    leader waits for up to an election timeout: it may be writing its vote, and two candidates can both lose.

use std::sync::Arc;

use crate::raft::ready::Role;
use crate::raft::replica::Raft;

impl Raft {
    /// Announces that the node is about to stop. Returns whether the node should wait until another leader is known,
    /// because the election may need this replica.
    pub fn begin_stop(&mut self) -> bool {
        let before = self.state_before();
        self.is_stopping = true;
        let should_wait = match self.role() {
            Role::Leader => {
                self.transfer_leader();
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

    /// Handles a tick during the search: changes to the next voter if this one is late or has declined.
    ///
    /// The next voter is the ready one with the next lower priority, or with the next lower id among equals. After the
    /// lowest comes the highest, but only after a heartbeat interval, so that a distant voter has time to become ready.
    pub(super) fn tick_successor_search(&mut self) {
        let (membership, heartbeat_ticks) = (Arc::clone(self.membership()), self.config.heartbeat_ticks);
        let Some((leader, log)) = self.leader_and_log() else {
            return;
        };
        let Some(transfer) = &mut leader.transfer else {
            return;
        };
        let has_waited = transfer.ticks >= heartbeat_ticks;
        let may_change = match leader.progress.get(&transfer.to) {
            Some(voter) if transfer.has_asked => voter.round >= transfer.round,
            // The leader still waits to apply its last entry. Another voter would not help.
            Some(voter) if transfer.is_ready(voter, log.last().index) => false,
            _ => has_waited,
        };
        if !may_change {
            return;
        }
        let place = |node| {
            let voter = membership.members().get(&node).filter(|member| member.is_voter)?;
            Some((voter.priority, node))
        };
        let voters = leader.progress.iter();
        let ready = voters
            .filter(|(_, voter)| transfer.is_ready(voter, log.last().index))
            .filter_map(|(node, _)| place(*node));
        let lower = ready.clone().filter(|other| Some(*other) < place(transfer.to)).max();
        if let Some((_, next)) = lower.or_else(|| ready.max().filter(|_| has_waited)) {
            // An operator has chosen only the first voter.
            transfer.stays &= next == transfer.to;
            transfer.to = next;
            transfer.has_asked = false;
            self.continue_transfer();
        }
    }
}
