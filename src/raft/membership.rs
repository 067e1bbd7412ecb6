//! The members of a partition, their votes, and the quorum during a change of voters.
//!
//! A change of voters goes through a *joint* membership. In it, each decision needs a majority of the old voters and a
//! majority of the new ones (Raft section 6), so two disjoint majorities never exist. Learners receive all entries,
//! and their votes do not count. A replica uses a membership as soon as its entry is in the log, committed or not.
//!
//! A membership contains the revision of the cluster map that it was made for, so a leader with an older map never
//! reverts a change. This module defines which changes are valid; [`super::reconfigure`] decides when the leader may
//! make them.

mod codec;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use crate::config::PRIORITY_DEFAULT;
use crate::limits;
use crate::raft::quorum::{Quorum, Tally};
use crate::types::{Index, NodeId};

pub use codec::{MembershipError, is_membership};

/// A node in a membership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// The address for its peers.
    pub address: String,
    /// If possible, a voter with the highest priority leads.
    pub priority: u8,
    /// Whether it is a voter after the current change.
    pub is_voter: bool,
    /// Whether it was a voter before the current change. Only set in a joint membership.
    pub is_outgoing: bool,
}

/// The role of a node in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    /// It votes.
    Voter,
    /// It receives all entries, and its vote does not count.
    Learner,
    /// It votes until the current change is complete.
    Leaving,
}

/// The members of a partition.
///
/// - It has at most [`limits::NODES_MAX`] members.
/// - A joint membership has old and new voters; others have no old voters.
/// - `revision` never decreases from one membership to the next.
/// - It is empty only on a node that has no replica: such a node starts no elections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    members: BTreeMap<NodeId, Member>,
    is_joint: bool,
    revision: u64,
    /// The quorums that each decision needs: none, that of the voters, or those of the new and the old voters.
    quorums: Vec<Quorum>,
}

/// A change of the members towards the cluster map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a node that receives all entries, and whose vote does not count yet.
    AddLearner {
        /// The node.
        node: NodeId,
        /// The address for its peers.
        address: String,
        /// See [`Member::priority`].
        priority: u8,
    },
    /// Makes a learner a voter.
    Promote {
        /// The node.
        node: NodeId,
    },
    /// Makes a learner a voter and removes another voter, in one step.
    Replace {
        /// The voter.
        old: NodeId,
        /// The learner.
        new: NodeId,
    },
    /// Removes a node.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Changes the address or the priority of a member.
    Update {
        /// The node.
        node: NodeId,
        /// The address for its peers.
        address: String,
        /// See [`Member::priority`].
        priority: u8,
    },
    /// Changes only the revision, to confirm that the members match the cluster map.
    Confirm,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddLearner { node, address, .. } => write!(f, "add node {node} at {address}"),
            Self::Promote { node } => write!(f, "give node {node} a vote"),
            Self::Replace { old, new } => write!(f, "move from node {old} to node {new}"),
            Self::Remove { node } => write!(f, "remove node {node}"),
            Self::Update { node, address, .. } => write!(f, "note that node {node} is at {address}"),
            Self::Confirm => f.write_str("confirm the members"),
        }
    }
}

/// Why a change is not valid. Definite: nothing was appended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The members match a newer cluster map than the one that the change is for.
    #[error(
        "the members already match revision {followed} of the cluster map, and the change is for revision {revision}"
    )]
    OldMap {
        /// The revision that the change is for.
        revision: u64,
        /// The revision of the current members.
        followed: u64,
    },
    /// The node is not a member.
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    /// The partition would have no voter.
    #[error("node {0} is the last voter and cannot be removed")]
    LastVoter(NodeId),
    /// The number of members is at the limit.
    #[error("the cluster has {max} nodes, which is the maximum; remove one first", max = limits::NODES_MAX)]
    Full,
    /// Another member has this address.
    #[error("node {node} already has the address {address}; use a different address for each node")]
    AddressUsed {
        /// The other member.
        node: NodeId,
        /// The address.
        address: String,
    },
    /// The address is missing or too long.
    #[error("the address {0:?} is invalid; give HOST:PORT with at most {max} bytes", max = limits::ADDRESS_BYTES_MAX)]
    Address(String),
}

impl Membership {
    /// A membership of voters with the same priority. Without voters, it is that of a node that waits to be added.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        let voter = |(node, address)| {
            let member = Member {
                address,
                priority: PRIORITY_DEFAULT,
                is_voter: true,
                is_outgoing: false,
            };
            (node, member)
        };
        let members: BTreeMap<_, _> = voters.into_iter().map(voter).collect();
        Self::new(members, false, 0)
    }

    /// The membership of a replica that was removed, and has deleted its state.
    ///
    /// It keeps its term, its vote and the position of its last entry. An outdated candidate may still count it as a
    /// voter, and with an empty log it would help to elect a leader without the committed entries.
    #[must_use]
    pub fn vacated() -> Self {
        Self::new(BTreeMap::new(), false, u64::MAX)
    }

    /// Whether this is [`Membership::vacated`].
    #[must_use]
    pub const fn is_vacated(&self) -> bool {
        self.revision == u64::MAX
    }

    /// Whether a replica with this membership, whose log ends at `last`, has members or entries and has not deleted
    /// them.
    #[must_use]
    pub fn has_state(&self, last: Index) -> bool {
        !self.members.is_empty() || last > Index(0) && !self.is_vacated()
    }

    /// The same with only these voters. The other members become learners if `keeps_others`, or are left out.
    #[must_use]
    pub fn with_voters(&self, voters: &[NodeId], keeps_others: bool) -> Self {
        let kept = self
            .members
            .iter()
            .filter(|(node, _)| keeps_others || voters.contains(node));
        let kept = kept.map(|(node, member)| {
            (
                *node,
                Member {
                    is_voter: voters.contains(node),
                    ..member.clone()
                },
            )
        });
        Self::new(kept.collect(), false, self.revision)
    }

    /// A membership with only `node`, for use after all other members were permanently lost. Cluster maps
    /// before `revision` do not change it.
    #[must_use]
    pub fn survived_by(&self, node: NodeId, revision: u64) -> Self {
        let address = self.members.get(&node).map_or("unknown", |member| &member.address);
        Self {
            revision,
            ..Self::of_voters([(node, address.to_owned())])
        }
    }

    fn new(members: BTreeMap<NodeId, Member>, is_joint: bool, revision: u64) -> Self {
        let of = |wanted: fn(&Member) -> bool| {
            let nodes: Vec<_> = members
                .iter()
                .filter(|(_, member)| wanted(member))
                .map(|(node, _)| *node)
                .collect();
            (!nodes.is_empty()).then(|| Quorum::new(nodes))
        };
        let quorums = of(|member| member.is_voter)
            .into_iter()
            .chain(of(|member| member.is_outgoing))
            .collect();
        Self {
            members,
            is_joint,
            revision,
            quorums,
        }
    }

    /// All members, ordered by id.
    #[must_use]
    pub const fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// Whether a change of voters is in progress.
    #[must_use]
    pub const fn is_joint(&self) -> bool {
        self.is_joint
    }

    /// The revision of the cluster map that the last change was made for; zero if there was none.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The role of `node`; `None` if it is not a member.
    #[must_use]
    pub fn standing(&self, node: NodeId) -> Option<Standing> {
        let member = self.members.get(&node)?;
        Some(match (member.is_voter, member.is_outgoing) {
            (true, _) => Standing::Voter,
            (false, true) => Standing::Leaving,
            (false, false) => Standing::Learner,
        })
    }

    /// Whether `node` is an old or a new voter.
    #[must_use]
    pub fn has_vote(&self, node: NodeId) -> bool {
        self.quorums.iter().any(|quorum| quorum.contains(node))
    }

    /// Whether `node` is the only voter.
    #[must_use]
    pub fn is_alone(&self, node: NodeId) -> bool {
        matches!(&self.quorums[..], [only] if only.voters() == [node])
    }

    /// All old and new voters.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        let votes = |member: &Member| member.is_voter || member.is_outgoing;
        self.members
            .iter()
            .filter(move |(_, member)| votes(member))
            .map(|(node, _)| *node)
    }

    /// The greatest value that each required majority has reached, if `value` returns the value of a voter.
    ///
    /// # Panics
    /// If there are no voters.
    #[must_use]
    pub fn reached<T: Ord + Copy>(&self, value: impl Fn(NodeId) -> T) -> T {
        let reached = self.quorums.iter().map(|quorum| quorum.reached(&value)).min();
        reached.expect("a membership that decides has voters")
    }

    /// The result of an election with these votes so far. Votes of other nodes do not count.
    #[must_use]
    pub fn tally(&self, votes: &BTreeMap<NodeId, bool>) -> Tally {
        let tallies = || self.quorums.iter().map(|quorum| quorum.tally(votes));
        if tallies().any(|tally| tally == Tally::Lost) || self.quorums.is_empty() {
            Tally::Lost
        } else if tallies().all(|tally| tally == Tally::Won) {
            Tally::Won
        } else {
            Tally::Open
        }
    }

    /// The membership after `change`, which is made for `revision` of the cluster map. It is joint if the voters
    /// change. `None` if the members already match the change.
    ///
    /// # Errors
    /// [`ChangeError`] if the change is not valid.
    ///
    /// # Panics
    /// If this membership is joint: only one change may be in progress.
    pub fn after(&self, change: &Change, revision: u64) -> Result<Option<Self>, ChangeError> {
        assert!(!self.is_joint, "one change of voters at a time");
        if revision < self.revision {
            let followed = self.revision;
            return Err(ChangeError::OldMap { revision, followed });
        }
        let next = self.after_step(change)?;
        let is_news = matches!(change, Change::Confirm) && revision > self.revision;
        let next = next.or_else(|| is_news.then(|| self.clone()));
        Ok(next.map(|next| Self { revision, ..next }))
    }

    fn after_step(&self, change: &Change) -> Result<Option<Self>, ChangeError> {
        match change {
            Change::Confirm => Ok(None),
            Change::AddLearner {
                node,
                address,
                priority,
            } => self.after_adding(*node, address, *priority),
            Change::Promote { node } => self.after_promoting(*node),
            Change::Replace { old, new } => match self.standing(*new) {
                Some(_) => Ok(Some(self.joint_with(&[(*old, false), (*new, true)]))),
                None => Err(ChangeError::NotMember(*new)),
            },
            Change::Remove { node } => self.after_removing(*node),
            Change::Update {
                node,
                address,
                priority,
            } => self.after_updating(*node, address, *priority),
        }
    }

    fn after_adding(&self, node: NodeId, address: &str, priority: u8) -> Result<Option<Self>, ChangeError> {
        if self.members.contains_key(&node) {
            return self.after_updating(node, address, priority);
        }
        if self.members.len() >= limits::NODES_MAX {
            return Err(ChangeError::Full);
        }
        self.check_address(node, address)?;
        let mut members = self.members.clone();
        members.insert(
            node,
            Member {
                address: address.to_owned(),
                priority,
                is_voter: false,
                is_outgoing: false,
            },
        );
        Ok(Some(Self::new(members, false, self.revision)))
    }

    fn after_promoting(&self, node: NodeId) -> Result<Option<Self>, ChangeError> {
        match self.standing(node).ok_or(ChangeError::NotMember(node))? {
            Standing::Voter => Ok(None),
            _ => Ok(Some(self.joint_with(&[(node, true)]))),
        }
    }

    fn after_removing(&self, node: NodeId) -> Result<Option<Self>, ChangeError> {
        match self.standing(node) {
            None => Ok(None),
            Some(Standing::Voter) if self.is_alone(node) => Err(ChangeError::LastVoter(node)),
            Some(Standing::Voter) => Ok(Some(self.joint_with(&[(node, false)]))),
            Some(_) => {
                let mut members = self.members.clone();
                members.remove(&node);
                Ok(Some(Self::new(members, false, self.revision)))
            }
        }
    }

    /// Two members may have the same address for some time, if they have swapped their addresses.
    fn after_updating(&self, node: NodeId, address: &str, priority: u8) -> Result<Option<Self>, ChangeError> {
        check_length(address)?;
        let mut members = self.members.clone();
        let member = members.get_mut(&node).ok_or(ChangeError::NotMember(node))?;
        let updated = Member {
            address: address.to_owned(),
            priority,
            ..member.clone()
        };
        if *member == updated {
            return Ok(None);
        }
        *member = updated;
        Ok(Some(Self::new(members, false, self.revision)))
    }

    fn check_address(&self, node: NodeId, address: &str) -> Result<(), ChangeError> {
        check_length(address)?;
        let other = self
            .members
            .iter()
            .find(|(other, member)| **other != node && member.address == address);
        match other {
            Some((&node, _)) => Err(ChangeError::AddressUsed {
                node,
                address: address.to_owned(),
            }),
            None => Ok(()),
        }
    }

    /// The joint membership for a change in which these nodes get or lose their votes.
    fn joint_with(&self, votes: &[(NodeId, bool)]) -> Self {
        let mut members = self.members.clone();
        for (id, member) in &mut members {
            member.is_outgoing = member.is_voter;
            if let Some(&(_, is_voter)) = votes.iter().find(|(node, _)| node == id) {
                member.is_voter = is_voter;
            }
        }
        Self::new(members, true, self.revision)
    }

    /// The membership that completes a joint one: new voters and learners stay, and nodes that were only old voters are
    /// removed.
    ///
    /// # Panics
    /// If this membership is not joint.
    #[must_use]
    pub fn after_joint(&self) -> Self {
        assert!(self.is_joint, "only a joint membership leads to another");
        let mut members = self.members.clone();
        members.retain(|_, member| member.is_voter || !member.is_outgoing);
        members.values_mut().for_each(|member| member.is_outgoing = false);
        Self::new(members, false, self.revision)
    }
}

fn check_length(address: &str) -> Result<(), ChangeError> {
    if address.is_empty() || address.len() > limits::ADDRESS_BYTES_MAX {
        return Err(ChangeError::Address(address.to_owned()));
    }
    Ok(())
}
