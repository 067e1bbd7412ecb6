//! Changes of the members, one at a time (Raft section 6; thesis, chapter 4).
//!
//! The leader appends a membership like any other entry, and it is in force immediately. A change of voters needs two
//! entries: a joint membership and, after that is committed, the final one, which the current leader appends. The next
//! change must wait until the last one is committed, and the first change of a term until an entry of that term is
//! committed. Otherwise two leaders could append memberships whose majorities do not overlap. [`super::membership`]
//! defines which changes are valid.
//!
//! The leader changes the voters only if enough of them reply and have recently stored a new entry (`Proof`).

use bytes::Bytes;

use crate::limits;
use crate::raft::membership::{Change, ChangeError, Membership};
use crate::raft::message::Body;
use crate::raft::progress::Progress;
use crate::raft::replica::{Raft, RoleState};
use crate::types::{Index, NodeId, list_nodes};

/// Voters that would be missing for a majority after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Missing {
    /// No reply within the last two election timeouts.
    pub silent: Vec<NodeId>,
    /// Replying, but without the latest entries: the node is still catching up, or its disk hangs.
    pub behind: Vec<NodeId>,
}

/// The entry that shows which disks work. A follower with a hung disk still replies to heartbeats, so only an entry
/// that it has stored proves that it can store one.
pub(super) struct Proof {
    entry: Index,
    /// Ticks since the leader appended the entry.
    age_ticks: u32,
}

impl Proof {
    pub(super) const fn new(entry: Index) -> Self {
        Self { entry, age_ticks: 0 }
    }

    /// A leader that sleeps does not count ticks.
    pub(super) const fn expire(&mut self) {
        self.age_ticks = u32::MAX;
    }

    pub(super) const fn tick(&mut self) {
        self.age_ticks = self.age_ticks.saturating_add(1);
    }
}

/// Whether the leader can count on a member during a change of voters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    /// It replies, and has recently stored a new entry.
    Ready,
    /// Not known yet.
    Unknown,
    /// See [`Missing::silent`].
    Silent,
    /// See [`Missing::behind`].
    Behind,
}

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (&self.silent[..], &self.behind[..]) {
            (silent, []) => write!(f, "no reply: node {}", list_nodes(silent)),
            ([], behind) => write!(f, "latest entries not stored: node {}", list_nodes(behind)),
            (silent, behind) => write!(
                f,
                "no reply: node {}; latest entries not stored: node {}",
                list_nodes(silent),
                list_nodes(behind)
            ),
        }
    }
}

/// Why a change was refused. Definite: the members are unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconfigureError {
    /// This replica is not the leader, or does not serve requests yet.
    #[error("this replica does not lead")]
    NotLeader,
    /// Another change is not complete yet.
    #[error("another change of the members is in progress; try again")]
    UnderWay,
    /// The learner does not reply, or needs more entries before it can vote.
    #[error("node {node} does not reply or still has to receive {entries} entries; try again")]
    CatchingUp {
        /// The learner.
        node: NodeId,
        /// The number of missing entries.
        entries: u64,
    },
    /// Too few voters have replied and stored an entry recently to decide whether the change is safe.
    #[error("the leader is still checking whether enough voters reply and can store entries; try again")]
    NotHeardYet,
    /// After the change, fewer than a majority of the voters would be live and up to date.
    #[error(
        "the remaining voters would have no majority that is reachable and up to date ({0}); restart the missing nodes, or remove them first"
    )]
    NoMajority(Missing),
    /// If the new voter were lost again, fewer than a majority of the voters would be live and up to date.
    #[error(
        "if node {node} were lost again, the other voters would have no majority ({missing}); restart the missing nodes, or remove them first with `kapu node remove ID`"
    )]
    NoSpare {
        /// The learner.
        node: NodeId,
        /// The current voters that are missing.
        missing: Missing,
    },
    /// The change is not valid.
    #[error(transparent)]
    Illegal(#[from] ChangeError),
}

/// The leader's information about a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    /// The follower.
    pub node: NodeId,
    /// The last entry that is known to be durable there.
    pub matched: Index,
    /// Whether it has replied within the last two election timeouts.
    pub is_live: bool,
}

impl Raft {
    /// Makes or starts `change`, which is for `revision` of the cluster map. Returns the index of the appended entry,
    /// or `None` if the members already match the change.
    ///
    /// # Errors
    /// [`ReconfigureError`]; nothing was appended.
    pub fn change_membership(&mut self, change: &Change, revision: u64) -> Result<Option<Index>, ReconfigureError> {
        let before = self.state_before();
        let result = self.change_as_leader(change, revision);
        self.check(&before);
        result
    }

    fn change_as_leader(&mut self, change: &Change, revision: u64) -> Result<Option<Index>, ReconfigureError> {
        let next = self.next_membership(change, revision)?;
        Ok(next.map(|next| self.append_membership(&next)))
    }

    /// Checks whether `node` could be removed now.
    ///
    /// # Errors
    /// [`ReconfigureError`] if not.
    pub fn check_removal(&mut self, node: NodeId) -> Result<(), ReconfigureError> {
        let before = self.state_before();
        let revision = self.membership().revision();
        let result = self.next_membership(&Change::Remove { node }, revision);
        self.check(&before);
        result.map(drop)
    }

    /// The membership after `change`; `None` if the members already match the change. May append an entry to find out
    /// which disks work.
    fn next_membership(&mut self, change: &Change, revision: u64) -> Result<Option<Membership>, ReconfigureError> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(ReconfigureError::NotLeader);
        };
        if leader.transfer.is_some() || !self.may_serve() {
            return Err(ReconfigureError::NotLeader);
        }
        if self.change_is_under_way() {
            return Err(ReconfigureError::UnderWay);
        }
        let Some(next) = self.membership().after(change, revision)? else {
            return Ok(None);
        };
        let added = match change {
            Change::Promote { node } | Change::Replace { new: node, .. } => Some(*node),
            _ => None,
        };
        if let Some(node) = added {
            self.check_caught_up(node)?;
        }
        if next.is_joint() {
            self.check_majority(&next, added)?;
        }
        Ok(Some(next))
    }

    /// Checks that a majority of the new voters is available. If too many of them are down, the partition could commit
    /// nothing after the change, not even a change that reverts it.
    ///
    /// The others must be a majority without the voter `added`, because it may be lost again soon: an operator who
    /// notices a wrong setting deletes the new data directory. Only a single voter cannot get a second one in this way.
    fn check_majority(&mut self, next: &Membership, added: Option<NodeId>) -> Result<(), ReconfigureError> {
        let voters = next.members().iter().filter(|(_, member)| member.is_voter);
        let voters: Vec<_> = voters.map(|(node, _)| *node).collect();
        let (mut missing, mut unknown, mut ready) = (Missing::default(), 0, 0);
        for &node in voters.iter().filter(|node| Some(**node) != added) {
            match self.health(node) {
                Health::Ready => ready += 1,
                Health::Unknown => unknown += 1,
                Health::Silent => missing.silent.push(node),
                Health::Behind => missing.behind.push(node),
            }
        }
        let (majority, others) = (voters.len() / 2 + 1, voters.len() - usize::from(added.is_some()));
        let needed = majority.min(others);
        if ready + unknown < needed {
            return Err(match added {
                Some(node) => ReconfigureError::NoSpare { node, missing },
                None => ReconfigureError::NoMajority(missing),
            });
        }
        // A slow new voter is better than none, unless each commit would need it.
        if ready < needed || others < majority && added.is_some_and(|node| self.health(node) != Health::Ready) {
            self.renew_proof();
            return Err(ReconfigureError::NotHeardYet);
        }
        Ok(())
    }

    /// What the leader knows about a member. If this replica is not the leader, it knows nothing.
    fn health(&self, node: NodeId) -> Health {
        let RoleState::Leader(leader) = &self.role else {
            return Health::Unknown;
        };
        let (timeout, last) = (self.config.election_ticks, self.log.last().index);
        let (matched, silent_ticks, live_ticks) = match leader.progress.get(&node) {
            Some(progress) => (progress.matched(), progress.silent_ticks, progress.live_ticks),
            None => (self.log.durable(), 0, u32::MAX),
        };
        let has_stored = matched >= leader.proof.entry;
        let proof_ticks_max = 2 * self.election_timeout.ticks();
        let is_recent = leader.proof.age_ticks <= proof_ticks_max;
        // It still has time to store the proof, or it has stored only one that is too old.
        let is_open = !self.is_proof_valid() || has_stored != is_recent;
        // A voter that was down gets the full time to store the proof, counted from its return.
        let has_just_returned = !has_stored && live_ticks <= proof_ticks_max;
        if silent_ticks > 2 * timeout {
            Health::Silent
        } else if silent_ticks > timeout / 2 || is_open || has_just_returned {
            Health::Unknown
        } else if !has_stored || matched.0 + limits::CAUGHT_UP_ENTRIES_MAX < last.0 {
            Health::Behind
        } else {
            Health::Ready
        }
    }

    /// Whether the proof is later than the last change of members. A voter that stored an earlier one may have failed
    /// before a new node was started to replace it.
    fn is_proof_valid(&self) -> bool {
        match &self.role {
            RoleState::Leader(leader) => leader.proof.entry > self.log.memberships().newest_index(),
            RoleState::Follower(_) | RoleState::Candidate(_) => false,
        }
    }

    /// Appends an empty entry if the last proof is too old. A majority will store it soon, or the next check names the
    /// members that did not.
    pub(super) fn renew_proof(&mut self) {
        let (term, age_ticks_max) = (self.term(), 2 * self.election_timeout.ticks());
        let is_valid = self.is_proof_valid();
        if let Some((leader, log)) = self.leader_and_log()
            && (leader.proof.age_ticks > age_ticks_max || !is_valid)
        {
            leader.proof = Proof::new(log.append(term, Bytes::new()));
        }
    }

    /// Whether the newest membership is joint or not committed.
    #[must_use]
    pub fn change_is_under_way(&self) -> bool {
        let is_open = self.log.memberships().newest_index() > self.log.commit();
        self.membership().is_joint() || is_open
    }

    fn check_caught_up(&self, node: NodeId) -> Result<(), ReconfigureError> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(ReconfigureError::NotLeader);
        };
        let matched = leader.progress.get(&node).map_or(Index(0), Progress::matched);
        let entries = self.log.last().index.0.saturating_sub(matched.0);
        let is_missing = self.health(node) == Health::Silent || matched < self.log.memberships().newest_index();
        if is_missing || entries > limits::CAUGHT_UP_ENTRIES_MAX || matched == Index(0) {
            return Err(ReconfigureError::CatchingUp { node, entries });
        }
        Ok(())
    }

    fn append_membership(&mut self, membership: &Membership) -> Index {
        let index = self.log.append(self.term(), membership.encode());
        self.follow_members(index);
        index
    }

    /// Continues a change after its entry was committed: completes a joint membership, and steps down if this leader is
    /// no longer a voter.
    pub(super) fn finish_change(&mut self) {
        let RoleState::Leader(_) = self.role else { return };
        let is_committed = self.log.memberships().newest_index() <= self.log.commit();
        if !is_committed {
            return;
        }
        let membership = self.membership();
        if membership.is_joint() {
            self.append_membership(&membership.after_joint());
            self.advance_commit();
        } else if !membership.has_vote(self.id()) {
            self.step_down();
        }
    }

    /// Steps down because this leader is no longer a voter. If a voter is up to date, it starts an election
    /// immediately.
    fn step_down(&mut self) {
        let last = self.log.last().index;
        let successor = match &self.role {
            RoleState::Leader(leader) => leader
                .progress
                .iter()
                .find(|(node, progress)| progress.matched() == last && self.membership().has_vote(**node))
                .map(|(node, _)| *node),
            RoleState::Follower(_) | RoleState::Candidate(_) => None,
        };
        if let Some(successor) = successor {
            self.send(successor, Body::TimeoutNow { stays: false });
        }
        self.become_follower(self.term(), None);
    }

    /// Whether no other voter has a higher priority.
    pub(super) fn is_preferred(&self) -> bool {
        let members = self.membership().members();
        let own = members.get(&self.id()).map_or(0, |member| member.priority);
        members
            .values()
            .filter(|member| member.is_voter)
            .all(|member| member.priority <= own)
    }

    /// The state of all followers; empty if this replica is not the leader.
    #[must_use]
    pub fn follower_statuses(&self) -> Vec<FollowerStatus> {
        let RoleState::Leader(leader) = &self.role else {
            return Vec::new();
        };
        let silent_ticks_max = 2 * self.config.election_ticks;
        let status = |(node, progress): (&NodeId, &Progress)| FollowerStatus {
            node: *node,
            matched: progress.matched(),
            is_live: progress.silent_ticks <= silent_ticks_max,
        };
        leader.progress.iter().map(status).collect()
    }

    /// The state of the follower `node`, if this replica is the leader and that follower is live.
    #[must_use]
    pub fn live_follower(&self, node: NodeId) -> Option<FollowerStatus> {
        let mut followers = self.follower_statuses().into_iter();
        followers.find(|follower| follower.node == node && follower.is_live)
    }
}
