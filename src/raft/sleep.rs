//! Replicas without work, which get no ticks and send no heartbeats of their own.
//!
//! While a replica sleeps, its caller measures how long its peers are silent, and passes that to [`Raft::wake`] before
//! the next event. So sleep is only a cheaper way to count ticks, and no guarantee depends on it.

use crate::raft::message::Position;
use crate::raft::progress::{Mode, Progress};
use crate::raft::replica::{Raft, RoleState};
use crate::types::{Index, NodeId};

/// A peer of a sleeping replica: its leader, or one of its followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The peer.
    pub node: NodeId,
    /// The ticks since it has last confirmed the term; `None` for a follower that is already known to be down.
    pub silent_ticks: Option<u32>,
}

/// After this silence of a peer, a replica must be awake, so that it notices its election timeout.
#[must_use]
pub const fn silent_ticks_max(election_ticks: u32) -> u32 {
    election_ticks * 3 / 4
}

impl Raft {
    /// If a tick would only count time, returns the peers to watch. The caller may then stop the ticks.
    pub fn try_sleep(&mut self) -> Option<Vec<Contact>> {
        let is_recent = self.elapsed < silent_ticks_max(self.config.election_ticks);
        match (&self.role, self.leader) {
            _ if self.log.is_writing() => None,
            // It needs the replies to its heartbeats to find a successor.
            (RoleState::Leader(_), _) if self.is_stopping => None,
            (RoleState::Leader(_), _) => self.try_sleep_as_leader(),
            (RoleState::Follower(_), Some(node)) if is_recent => Some(vec![Contact {
                node,
                silent_ticks: Some(self.elapsed),
            }]),
            (RoleState::Follower(_), None) if !self.has_state() => Some(Vec::new()),
            (RoleState::Follower(_) | RoleState::Candidate(_), _) => None,
        }
    }

    fn try_sleep_as_leader(&mut self) -> Option<Vec<Contact>> {
        let (id, election_ticks) = (self.id(), self.config.election_ticks);
        let (leader, log) = self.leader_and_log()?;
        let is_down = |progress: &Progress| progress.silent_ticks > 2 * election_ticks;
        let is_done = |progress: &Progress| {
            progress.matched() == log.last().index
                && progress.mode() == Mode::Replicate
                && progress.silent_ticks < silent_ticks_max(election_ticks)
        };
        let is_idle = log.applied() == log.last().index && leader.reads.is_empty() && leader.transfer.is_none();
        let has_majority = || {
            log.memberships()
                .newest()
                .reached(|node| node == id || !is_down(&leader.progress[&node]))
        };
        if !is_idle
            || !leader
                .progress
                .values()
                .all(|progress| is_done(progress) || is_down(progress))
            || !has_majority()
        {
            return None;
        }
        let contacts = leader.progress.iter().map(|(&node, progress)| Contact {
            node,
            silent_ticks: (!is_down(progress)).then_some(progress.silent_ticks),
        });
        let contacts = contacts.collect();
        leader.heartbeat_elapsed = 0;
        leader.proof.expire();
        self.note_held_by_live();
        Some(contacts)
    }

    /// Continues after a sleep, with the silence of the same peers.
    pub fn wake(&mut self, contacts: impl Iterator<Item = Contact>) {
        let mut shortest = self.config.election_ticks;
        for Contact { node, silent_ticks } in contacts {
            shortest = shortest.min(silent_ticks.unwrap_or(u32::MAX));
            if let RoleState::Leader(leader) = &mut self.role
                && let Some(progress) = leader.progress.get_mut(&node)
            {
                progress.active = silent_ticks.is_some();
                progress.silent_ticks = silent_ticks.unwrap_or(progress.silent_ticks);
            }
        }
        // At most one election timeout counts. Otherwise followers that wake late would all campaign at once.
        match &mut self.role {
            RoleState::Leader(leader) => leader.quorum_elapsed = shortest,
            RoleState::Follower(_) | RoleState::Candidate(_) => self.elapsed = shortest,
        }
    }

    /// Handles the part of a node heartbeat for this partition. All nodes get the same one, so it counts only if this
    /// log has the entry `commit`: the logs are then equal up to there (Raft section 5.3). A replica that is behind
    /// gets the usual messages, and a removed one loses its leader.
    pub fn handle_node_heartbeat(&mut self, from: NodeId, commit: Position, compact: Index) {
        let before = self.state_before();
        if commit.term == self.term() && self.log.position(commit.index) == Some(commit) && self.has_state() {
            self.record_leader(from, 0);
            self.log.commit_to(commit.index);
            self.held_by_live = self.held_by_live.max(compact);
        }
        self.check(&before);
    }

    /// Lets a leader that has slept write an entry: the sleep has expired its last proof that the disks work. If only
    /// its own disk does not store the entry, it steps down.
    pub fn probe_disks(&mut self) {
        let before = self.state_before();
        if !self.is_transferring() {
            self.renew_proof();
        }
        self.check(&before);
    }

    /// Whether a write has been in progress for the longest election timeout.
    #[must_use]
    pub const fn writes_hang(&self) -> bool {
        self.election_timeout.write_hangs()
    }
}
