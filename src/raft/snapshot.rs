//! The part of snapshots that belongs to Raft (section 7): which follower needs one, and how it replaces the log.
//!
//! If a follower needs entries that the leader has compacted, the leader offers the state up to an applied entry. The
//! follower requests the rows at its own pace. The caller of this module transfers them, because the protocol is not
//! involved: rows up to a committed entry are valid under any leader. When the rows are durable, [`Raft::install`]
//! replaces the log.
//!
//! If a log contains the offered entry, it needs no snapshot: its entries up to there are committed, and later ones may
//! have been acknowledged and must stay.

use crate::raft::membership::Membership;
use crate::raft::message::{Body, Position};
use crate::raft::replica::Raft;
use crate::types::NodeId;

impl Raft {
    /// Offers `peer` the state up to `at`, which is applied here. Has no effect if this replica is not the leader, or
    /// if `peer` is not one of its followers.
    pub fn offer_snapshot(&mut self, peer: NodeId, at: Position) {
        assert!(
            at.index <= self.log.applied(),
            "entry {} of a snapshot is not applied",
            at.index
        );
        let follows = self
            .leader_and_log()
            .is_some_and(|(leader, _)| leader.progress.contains_key(&peer));
        if follows {
            self.send(peer, Body::Snapshot { at });
        }
    }

    /// Handles the offer of a snapshot: the leader has compacted entries that this log does not have.
    pub(super) fn handle_snapshot(&mut self, from: NodeId, at: Position) {
        self.record_leader(from, 0);
        if self.needs_snapshot(at) {
            self.offered = Some((from, at));
        } else if !self.membership().is_vacated() {
            self.match_leader(at.index);
            self.log.commit_to(at.index);
        }
    }

    /// Handles the reply of a follower that has deleted its state, and is a member again.
    pub(super) fn handle_snapshot_wanted(&mut self, from: NodeId) {
        if let Some(progress) = self.record_reply(from, 0) {
            progress.lacks_compacted();
            self.behind.push(from);
        }
    }

    /// As [`Membership::has_state`].
    #[must_use]
    pub fn has_state(&self) -> bool {
        self.membership().has_state(self.log.last().index)
    }

    /// Whether this replica needs a snapshot up to `at`, which is a committed entry.
    ///
    /// The term of `at` is already durable here, because a leader offers snapshots only to followers that have replied
    /// in its term. So at a restart, the state never has a later term than the hard state.
    #[must_use]
    pub fn needs_snapshot(&self, at: Position) -> bool {
        !self.log.matches(at)
    }

    /// Continues after the state up to `at` has durably replaced the old one. `membership` was in force at that entry.
    ///
    /// # Panics
    /// If this replica is the leader or does not need this snapshot.
    pub fn install(&mut self, at: Position, membership: Membership) {
        let before = self.state_before();
        assert!(self.leader != Some(self.id()), "a leader needs no snapshot");
        assert!(
            at.term <= self.term(),
            "the term of a snapshot is above the current term"
        );
        self.log.install(at, membership);
        self.check_installed(at);
        if self.membership().is_vacated() {
            self.become_follower(self.term(), None);
        }
        if self.leader.is_some() {
            self.match_leader(at.index);
        }
        self.check(&before);
    }
}
