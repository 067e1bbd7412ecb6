//! The operator's register of members: the expected result of all changes.
//!
//! The operator makes one change at a time, assigns ids in ascending order, and removes no member that the others need
//! for a majority. The register never contacts a node.

use std::collections::BTreeSet;

/// The operator's register.
#[derive(Debug)]
pub struct Register {
    /// All members, including those that are joining or leaving.
    members: BTreeSet<u64>,
    under_way: Option<Step>,
    /// The highest assigned id, and the highest id that has a machine.
    last: u64,
    machines: u64,
    replication: usize,
    /// Machines that are lost for good.
    dead: BTreeSet<u64>,
    /// Nodes whose disks are lost for good.
    lost: BTreeSet<u64>,
    /// Nodes whose disks may be lost in a moment.
    at_risk: BTreeSet<u64>,
}

/// An active change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The node joins.
    Joins(u64),
    /// The node joins by mistake, and its disk will be deleted soon.
    JoinsByMistake(u64),
    /// Two nodes join at the same time.
    JoinsTwo(u64, u64),
    /// The node leaves.
    Leaves(u64),
    /// The node moves to another address.
    Moves(u64),
}

impl Register {
    /// A cluster of the nodes 1 to `nodes`, with `machines` machines in total.
    #[must_use]
    pub fn new(nodes: u64, machines: u64) -> Self {
        Self {
            members: (1..=nodes).collect(),
            under_way: None,
            last: nodes,
            machines,
            replication: usize::MAX,
            dead: BTreeSet::new(),
            lost: BTreeSet::new(),
            at_risk: BTreeSet::new(),
        }
    }

    /// The same if each partition is only on this number of members.
    #[must_use]
    pub fn with_replication(self, replication: usize) -> Self {
        Self { replication, ..self }
    }

    /// All members, including those that are joining or leaving.
    #[must_use]
    pub const fn members(&self) -> &BTreeSet<u64> {
        &self.members
    }

    /// The active change.
    #[must_use]
    pub const fn under_way(&self) -> Option<Step> {
        self.under_way
    }

    /// Whether a node may run: its id was assigned, and its machine is not lost.
    #[must_use]
    pub fn may_run(&self, node: u64) -> bool {
        node <= self.last && !self.dead.contains(&node)
    }

    /// Whether a node was removed, or is being removed.
    #[must_use]
    pub fn is_removed(&self, node: u64) -> bool {
        node <= self.last && !self.members.contains(&node) || self.under_way == Some(Step::Leaves(node))
    }

    /// Whether a node's machine or disk is lost for good.
    #[must_use]
    pub fn is_lost(&self, node: u64) -> bool {
        self.lost.contains(&node) || self.dead.contains(&node)
    }

    /// Starts to add a node, if a machine is free and no change is active.
    pub fn join(&mut self) -> Option<u64> {
        if self.under_way.is_some() || self.last >= self.machines {
            return None;
        }
        self.last += 1;
        self.members.insert(self.last);
        self.under_way = Some(Step::Joins(self.last));
        Some(self.last)
    }

    /// Starts to add a node by mistake. Until [`Self::undo_join`], no other disk may be lost.
    pub fn join_by_mistake(&mut self) -> Option<u64> {
        let node = self.join()?;
        self.under_way = Some(Step::JoinsByMistake(node));
        Some(node)
    }

    /// Loses the machine of a node that has joined by mistake, and starts to remove the node.
    pub fn undo_join(&mut self, node: u64) {
        assert_eq!(self.under_way, Some(Step::JoinsByMistake(node)), "it joins by mistake");
        self.dead.insert(node);
        self.under_way = Some(Step::Leaves(node));
    }

    /// The members whose machine or disk is lost for good.
    #[must_use]
    pub fn lost_members(&self) -> Vec<u64> {
        let members = self.members.iter().copied();
        members.filter(|node| self.is_lost(*node)).collect()
    }

    /// Records that a lost member was removed.
    pub fn forget(&mut self, node: u64) {
        assert!(self.is_lost(node), "node {node} is not lost");
        self.members.remove(&node);
    }

    /// Starts to add two nodes, if two machines are free and no change is active.
    pub fn join_two(&mut self) -> Option<u64> {
        if self.under_way.is_some() || self.last + 1 >= self.machines {
            return None;
        }
        let (one, two) = (self.last + 1, self.last + 2);
        self.last = two;
        self.members.extend([one, two]);
        self.under_way = Some(Step::JoinsTwo(one, two));
        Some(one)
    }

    /// The highest id that the cluster has certainly assigned.
    #[must_use]
    pub const fn last_assigned(&self) -> u64 {
        match self.under_way {
            Some(Step::Joins(first) | Step::JoinsByMistake(first) | Step::JoinsTwo(first, _)) => first - 1,
            _ => self.last,
        }
    }

    /// Starts to remove a member, unless a change is active. `choice` selects it among those that the others do not
    /// need for a majority.
    pub fn leave(&mut self, choice: u64) -> Option<u64> {
        let node = self.choose(choice, |node| self.members.len() > 1 && self.decide(Some(*node), None))?;
        self.begin(Step::Leaves(node), node)
    }

    /// Starts to remove this node, unless a change is active.
    pub fn remove(&mut self, node: u64) -> Option<u64> {
        self.begin(Step::Leaves(node), node)
    }

    /// Starts to move a member, unless a change is active.
    pub fn relocate(&mut self, choice: u64) -> Option<u64> {
        let node = self.choose(choice, |node| !self.is_lost(*node))?;
        self.begin(Step::Moves(node), node)
    }

    /// Completes the active change.
    pub fn done(&mut self) {
        if let Some(Step::Leaves(node)) = self.under_way.take() {
            self.members.remove(&node);
        }
    }

    /// Loses the machine of a member for good. `choice` selects it among those that the others do not need, and there
    /// must be a free machine to replace it.
    pub fn kill(&mut self, choice: u64) -> Option<u64> {
        if self.last >= self.machines {
            return None;
        }
        let node = self.choose(choice, |node| !self.is_lost(*node) && self.can_lose(*node))?;
        self.lose_machine(node).then_some(node)
    }

    /// Loses the machine of this node for good, if the others have a majority without it.
    pub fn lose_machine(&mut self, node: u64) -> bool {
        let may_die = !self.is_lost(node) && self.can_lose(node);
        may_die && self.dead.insert(node)
    }

    /// Whether the others would still have a majority if the disk of `node` were lost, both if the active change
    /// completes and if it does not, and the change does not depend on `node`.
    #[must_use]
    pub fn can_lose(&self, node: u64) -> bool {
        // If no other node replies, a removal leaves a partition with fewer voters for some time.
        if self.members.len() > self.replication && matches!(self.under_way, Some(Step::Leaves(_))) {
            return false;
        }
        let moving = match self.under_way {
            Some(Step::Joins(moving) | Step::Moves(moving)) if moving == node => return false,
            // It is not known whether one of the two is a voter already.
            Some(Step::JoinsTwo(..) | Step::JoinsByMistake(_)) => return false,
            Some(Step::Joins(node) | Step::Leaves(node)) => Some(node),
            Some(Step::Moves(_)) | None => None,
        };
        self.decide(None, Some(node)) && self.decide(moving, Some(node))
    }

    /// Until [`Self::end_loss`], no majority may depend on this node.
    pub fn begin_loss(&mut self, node: u64) {
        self.at_risk.insert(node);
    }

    /// It is known now whether the disk is lost.
    pub fn end_loss(&mut self, node: u64) {
        self.at_risk.remove(&node);
    }

    /// Marks the disk of a node as lost.
    pub fn lose(&mut self, node: u64) {
        self.lost.insert(node);
    }

    fn begin(&mut self, step: Step, node: u64) -> Option<u64> {
        if self.under_way.is_some() {
            return None;
        }
        self.under_way = Some(step);
        Some(node)
    }

    fn choose(&self, choice: u64, is_wanted: impl Fn(&u64) -> bool) -> Option<u64> {
        let wanted: Vec<_> = self.members.iter().copied().filter(is_wanted).collect();
        let at = choice.checked_rem(wanted.len() as u64)?;
        wanted.get(usize::try_from(at).ok()?).copied()
    }

    /// Whether the members without `no_voter` have a majority that is neither lost nor `lost_too`.
    fn decide(&self, no_voter: Option<u64>, also_lost: Option<u64>) -> bool {
        let voters = || self.members.iter().filter(|member| Some(**member) != no_voter);
        let is_well =
            |member: &&u64| !self.is_lost(**member) && !self.at_risk.contains(member) && Some(**member) != also_lost;
        let lost = voters().count() - voters().filter(is_well).count();
        // Any partition may be on all lost members, and on the one that has no vote.
        let is_gone = no_voter.is_some_and(|node| self.members.contains(&node));
        lost == 0 || 2 * lost < self.members.len().min(self.replication) - usize::from(is_gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_counts_from_its_beginning() {
        let mut register = Register::new(3, 5);
        register.begin_loss(1);
        assert!(!register.can_lose(3));
        register.end_loss(1);
        assert!(register.can_lose(3));
    }

    #[test]
    fn changes_come_one_at_a_time_and_ids_only_grow() {
        let mut register = Register::new(3, 5);
        assert_eq!(register.join(), Some(4));
        assert!(register.join().is_none() && register.leave(0).is_none() && register.relocate(0).is_none());
        register.done();
        assert_eq!(register.leave(1), Some(2));
        assert!(
            register.is_removed(2) && register.members().contains(&2),
            "on its way out"
        );
        register.done();
        assert!(register.is_removed(2) && !register.members().contains(&2));
        assert_eq!(register.join(), Some(5));
        register.done();
        assert_eq!(register.join(), None, "no machine is left");
    }

    #[test]
    fn no_member_leaves_that_the_others_need() {
        let mut register = Register::new(3, 3);
        register.lose(1);
        assert_eq!(register.leave(7), Some(1), "of three, only the lost one");
        register.done();
        assert_eq!(register.leave(0), Some(2));
        register.done();
        assert_eq!(register.leave(0), None, "the last one");
    }

    #[test]
    fn a_minority_can_be_lost_before_and_after_the_active_change() {
        let mut register = Register::new(3, 4);
        assert!(register.can_lose(2));
        register.lose(2);
        assert!(!register.can_lose(3), "two of three");
        assert_eq!(register.join(), Some(4));
        assert!(!register.can_lose(3), "two of four, and two of three");
        assert!(!register.can_lose(4), "the change depends on it");
        register.done();
        assert!(!register.can_lose(3), "two of four");
    }

    #[test]
    fn a_node_that_joined_by_mistake_is_lost_and_removed_although_another_one_is_dead() {
        let mut register = Register::new(3, 4);
        register.lose(2);
        let node = register.join_by_mistake().unwrap();
        assert!(!register.can_lose(1) && !register.can_lose(node));
        register.undo_join(node);
        assert_eq!(register.under_way(), Some(Step::Leaves(node)));
        assert_eq!(register.lost_members(), [2, node]);
        register.done();
        register.forget(2);
        assert_eq!(register.members(), &BTreeSet::from([1, 3]));
    }

    #[test]
    fn a_machine_is_lost_only_if_another_one_is_free() {
        let mut register = Register::new(3, 4);
        let dead = register.kill(4).unwrap();
        assert!(!register.may_run(dead) && register.is_lost(dead) && register.members().contains(&dead));
        assert!(register.may_run(1) && !register.may_run(4));
        register.join();
        assert!(register.may_run(4));
        register.done();
        assert!(register.kill(0).is_none());
    }
}
