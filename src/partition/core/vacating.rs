//! Deletes the state of a replica after its partition has moved to other nodes.
//!
//! The cluster map of this node may be old, so it is only a reason to ask. The leader replies with a committed entry at
//! which this node is not a member. The replica installs an empty snapshot at that entry. So its log never goes back,
//! and it keeps its term and its vote. If the partition returns, the replica needs a real snapshot.

use super::Core;
use crate::raft::{Body, Message, Position};
use crate::types::NodeId;

impl Core {
    /// Whether this node has data of a partition that the map places elsewhere.
    pub(super) fn should_vacate(&self) -> bool {
        let is_elsewhere = self
            .following
            .placement()
            .is_some_and(|placement| !placement.contains(self.raft.id()));
        is_elsewhere && !self.is_system() && (self.raft.has_state() || self.snapshots.is_active())
    }

    pub(super) fn request_to_vacate(&mut self) {
        let voters = self
            .following
            .placement()
            .into_iter()
            .flat_map(|placement| &placement.voters);
        self.snapshots
            .send
            .extend(voters.map(|voter| (*voter, Body::VacateRequest)));
    }

    pub(super) fn answer_vacate_request(&mut self, from: NodeId) {
        let members = self.members();
        let is_member = [members.newest, members.applied]
            .iter()
            .any(|known| known.members().contains_key(&from));
        if self.raft.may_serve() && !is_member {
            self.snapshots.send.push((from, Body::Removed { at: self.applied }));
        }
    }

    /// Deletes the state, unless the log has the entry `at`: then the message is late, and this replica has returned.
    pub(super) fn vacate(&mut self, message: Message, at: Position) {
        let from = message.from;
        self.raft.step(message);
        if self.should_vacate() && self.raft.needs_snapshot(at) {
            self.snapshots.receive_empty(from, at);
        }
    }
}
