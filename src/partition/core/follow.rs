//! Changes the members of a partition until they match the cluster map: the leader makes one change at a time.
//!
//! Each membership contains the revision of the placement that it was made for. A leader with an older one makes no
//! changes, so two leaders with different maps never undo each other's changes. Raft decides whether a change is safe
//! at the moment.

use std::time::Duration;

use super::Core;
use crate::limits;
use crate::map::{Assignment, Placement};
use crate::partition::event::{AdminCallback, AdminRefusal};
use crate::partition::log_clock::Now;
use crate::raft::{Change, ChangeError, Membership, ReconfigureError, Role, Standing};
use crate::types::{Index, NodeId, PartitionId};

/// The cluster map as this replica knows it, and the state of the comparison.
#[derive(Default)]
pub struct Following {
    /// Whether a node has got a vote since the last flush.
    has_new_voter: bool,
    assignment: Option<Assignment>,
    /// Ticks until the leader compares its members with the map again.
    pause: u32,
    /// The revision of the placement and the index of the membership that matched in the last comparison.
    agreed: Option<(u64, Index)>,
    /// Why changes were refused since the members last matched the map. Each reason is logged once.
    logged: Vec<ReconfigureError>,
    /// Callers that ask whether this node could be removed, and since when they wait.
    removal_checks: Vec<(NodeId, Option<Duration>, AdminCallback<()>)>,
}

impl Following {
    pub fn placement(&self) -> Option<&Placement> {
        Some(&self.assignment.as_ref()?.placement)
    }

    /// The number of nodes in the cluster map.
    pub fn node_count(&self) -> Option<usize> {
        Some(self.assignment.as_ref()?.nodes.len())
    }

    /// The revision of the last placement that committed members have matched.
    pub fn placed(&self) -> u64 {
        self.agreed.map_or(0, |(revision, _)| revision)
    }
}

impl Core {
    pub(super) fn assign(&mut self, assignment: Assignment) {
        self.following.assignment = Some(assignment);
        self.following.pause = 0;
    }

    pub(super) fn is_system(&self) -> bool {
        self.partition == PartitionId::system(self.partitions)
    }

    /// Whether this replica leads, and must compare its members with the map, or check a removal.
    pub(super) fn has_changes_to_make(&self) -> bool {
        self.raft.role() == Role::Leader
            && (self.following.agreed != self.compared() || !self.following.removal_checks.is_empty())
    }

    fn compared(&self) -> Option<(u64, Index)> {
        Some((
            self.following.placement()?.revision,
            self.raft.log().memberships().newest_index(),
        ))
    }

    /// Makes the next change that the map requires, if one is due.
    pub(super) fn follow_map(&mut self) {
        self.following.pause = self.following.pause.saturating_sub(1);
        if self.following.pause > 0 {
            return;
        }
        if self.should_vacate() {
            self.following.pause = limits::FOLLOW_MAP_TICKS;
            self.request_to_vacate();
        }
        let is_busy = self.raft.is_transferring() || self.raft.change_is_under_way();
        if !self.raft.may_serve() || is_busy || self.following.agreed == self.compared() {
            return;
        }
        let Some(assignment) = self.following.assignment.clone() else {
            return;
        };
        let Placement { voters, revision, .. } = &*assignment.placement;
        self.following.pause = limits::FOLLOW_MAP_TICKS;
        if *revision < self.raft.membership().revision() {
            return;
        }
        // A leader that will lose its vote first transfers its leadership, so that requests need not wait for an
        // election.
        if !voters.contains(&self.raft.id()) && self.begin_retirement(voters) {
            self.following.pause = limits::BALANCE_TICKS;
            return;
        }
        let steps = steps(&assignment, self.raft.membership(), self.is_system());
        if steps.is_empty() {
            self.following.agreed = self.compared();
            self.following.logged.clear();
        }
        for step in steps {
            match self.raft.change_membership(&step, *revision) {
                Ok(_) => {
                    self.following.has_new_voter = matches!(step, Change::Promote { .. } | Change::Replace { .. });
                    return;
                }
                Err(error) => self.note_refused(&step, error),
            }
        }
    }

    /// A new replica does not know how old the last stamp is. As the leader, it would prolong all leases by that age.
    pub(super) fn stamp_for_new_voter(&mut self, now: Now) {
        if std::mem::take(&mut self.following.has_new_voter) && self.clock.is_some() {
            self.anchor_time(now);
        }
    }

    fn note_refused(&mut self, step: &Change, error: ReconfigureError) {
        let needs_operator = matches!(
            error,
            ReconfigureError::NoMajority(_) | ReconfigureError::NoSpare { .. }
        );
        if needs_operator && !self.following.logged.contains(&error) {
            let partition = self.partition;
            tracing::warn!("partition {partition} cannot {step} yet, as the cluster map says: {error}");
            self.following.logged.push(error);
        }
    }

    /// Starts to check whether `node` could be removed from this partition now.
    pub(super) fn check_removal(&mut self, node: NodeId, reply: AdminCallback<()>) {
        self.following.removal_checks.push((node, None, reply));
    }

    /// Replies to the callers that check a removal. While the leader waits until the remaining voters have stored a new
    /// entry, the callers wait for a short time, too. Then they must ask again.
    pub(super) fn answer_removal_checks(&mut self, now: Now) {
        for (node, since, reply) in std::mem::take(&mut self.following.removal_checks) {
            let since = since.unwrap_or(now.monotonic);
            let may_wait = now.monotonic < since + Duration::from_millis(limits::REMOVAL_CHECK_MS_MAX);
            match self.raft.check_removal(node) {
                Ok(()) => reply(Ok(())),
                // The partition moves to another node. If there is none, the system partition refuses.
                Err(ReconfigureError::Illegal(ChangeError::LastVoter(_))) if !self.is_system() => reply(Ok(())),
                Err(ReconfigureError::NotHeardYet) if may_wait => {
                    self.following.removal_checks.push((node, Some(since), reply));
                }
                Err(ReconfigureError::NotLeader) => reply(Err(AdminRefusal::NotLeader(self.not_leader()))),
                Err(error) => reply(Err(AdminRefusal::Change(error))),
            }
        }
    }
}

/// The possible next changes from `members` towards `assignment`, the best first. Empty if they match. In the system
/// partition, all nodes without a vote are learners.
fn steps(assignment: &Assignment, members: &Membership, is_system: bool) -> Vec<Change> {
    let (Assignment { placement, nodes }, known) = (assignment, members.members());
    let is_wanted = |node: &NodeId| placement.voters.contains(node) || is_system && nodes.contains_key(node);
    let is_learner = |node: &NodeId| members.standing(*node) == Some(Standing::Learner);
    let unwanted = known.keys().filter(|node| is_learner(node) && !is_wanted(node));
    let mut steps: Vec<_> = unwanted.map(|&node| Change::Remove { node }).collect();
    for (&node, now) in nodes
        .iter()
        .filter(|(node, _)| is_wanted(node) || known.contains_key(node))
    {
        let (address, priority) = (now.peer_address.clone(), now.priority);
        match known.get(&node) {
            None => steps.push(Change::AddLearner {
                node,
                address,
                priority,
            }),
            Some(member) if member.address == address && member.priority == priority => {}
            Some(_) => steps.push(Change::Update {
                node,
                address,
                priority,
            }),
        }
    }
    // A move never changes the number of voters, so the partition tolerates as many failures as before.
    let missing: Vec<_> = placement
        .voters
        .iter()
        .copied()
        .filter(|node| !members.has_vote(*node))
        .collect();
    let surplus: Vec<_> = members
        .voters()
        .filter(|node| !placement.voters.contains(node))
        .collect();
    for new in missing.iter().copied().filter(is_learner) {
        steps.extend(surplus.iter().map(|&old| Change::Replace { old, new }));
        steps.extend((missing.len() > surplus.len()).then_some(Change::Promote { node: new }));
    }
    if surplus.len() > missing.len() {
        steps.extend(surplus.iter().map(|&node| Change::Remove { node }));
    }
    // A move was taken back before it began. A later leader with the older placement must not begin it.
    if steps.is_empty() && placement.is_moving() && members.revision() < placement.revision {
        steps.push(Change::Confirm);
    }
    steps
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::map::MapNode;

    /// All changes from the voters 1, 2 and 3 to `voters`, in a cluster of four nodes.
    fn changes(voters: &[u64], is_system: bool) -> Vec<String> {
        let address = |id| format!("n{id}:1");
        let node = |id| {
            (
                NodeId(id),
                MapNode {
                    peer_address: address(id),
                    priority: 1,
                    ..MapNode::default()
                },
            )
        };
        let placement = Placement {
            voters: voters.iter().copied().map(NodeId).collect(),
            outgoing: [NodeId(9)].into(),
            revision: 7,
            ..Placement::default()
        };
        let assignment = Assignment {
            placement: placement.into(),
            nodes: Arc::new((1..=4).map(node).collect()),
        };
        let mut members = Membership::of_voters((1..=3).map(|id| (NodeId(id), address(id))));
        let next = || {
            let step = steps(&assignment, &members, is_system).into_iter().next()?;
            let next = members.after(&step, 7).unwrap().unwrap();
            members = if next.is_joint() { next.after_joint() } else { next };
            Some(step.to_string())
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_new_voter_is_a_learner_first() {
        assert_eq!(
            changes(&[1, 2, 3, 4], false),
            ["add node 4 at n4:1", "give node 4 a vote"]
        );
        assert_eq!(
            changes(&[1, 2, 4], false),
            ["add node 4 at n4:1", "move from node 3 to node 4"]
        );
    }

    #[test]
    fn only_the_system_partition_keeps_other_nodes_as_learners() {
        assert_eq!(changes(&[1, 2], false), ["remove node 3"]);
        assert_eq!(
            changes(&[1, 2], true),
            ["add node 4 at n4:1", "remove node 3", "add node 3 at n3:1"]
        );
    }

    #[test]
    fn a_move_that_is_taken_back_is_confirmed_in_the_log() {
        assert_eq!(changes(&[1, 2, 3], false), ["confirm the members"]);
    }
}
