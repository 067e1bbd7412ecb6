//! The nodes on which a partition should be, and the record of a move until its leader has confirmed it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{ClusterMap, Health, MapCommand, MapNode};
use crate::limits::{REPLICATION_MAX, TOLERANT_VOTERS_MIN};
use crate::types::{NodeId, PartitionId};

/// Where a partition should be. No node outside of `voters` and `outgoing` has a vote in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// 1 to [`REPLICATION_MAX`] different nodes. The first one should lead.
    pub voters: Vec<NodeId>,
    /// Those of `voters` that may have no vote yet.
    pub incoming: BTreeSet<NodeId>,
    /// Other nodes that may still be members.
    pub outgoing: BTreeSet<NodeId>,
    /// The revision of the map in which the members, their addresses or their priorities have last changed.
    pub revision: u64,
}

/// The part of the cluster map that one partition needs.
#[derive(Clone, Debug)]
pub struct Assignment {
    /// Its placement.
    pub placement: Arc<Placement>,
    /// All nodes, at the revision of the placement or later.
    pub nodes: Arc<BTreeMap<NodeId, MapNode>>,
}

impl Placement {
    /// The placement at the founding. Each founder computes it alone, so it depends on no further setting. In a small
    /// cluster, all founders vote; in a large one, each partition with keys begins on three of them.
    #[must_use]
    pub fn first(founders: &[NodeId], partition: PartitionId, partitions: u32) -> Self {
        let (count, number) = (founders.len(), partition.0 as usize);
        let offsets = if count <= REPLICATION_MAX || partition == PartitionId::system(partitions) {
            (0..count.min(REPLICATION_MAX)).collect()
        } else {
            // The partitions of one leader have different followers, so that many nodes share its work if it fails.
            let distance = 1 + number / count % (count - 2);
            vec![0, distance, distance + 1]
        };
        let voters = offsets
            .iter()
            .map(|offset| founders[(number + offset) % count])
            .collect();
        Self {
            voters,
            ..Self::default()
        }
    }

    /// Whether the leader has yet to confirm a change of the voters.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        !self.incoming.is_empty() || !self.outgoing.is_empty()
    }

    /// Whether `node` is the only voter, or takes part in a move to or from an only voter.
    #[must_use]
    pub fn may_be_only_voter(&self, node: NodeId) -> bool {
        let staying = self.voters.iter().filter(|voter| !self.incoming.contains(voter));
        let was_only_voter = staying.chain(&self.outgoing).eq([&node]);
        let ends_with_one_voter = self.voters.len() == 1;
        was_only_voter || ends_with_one_voter && self.contains(node)
    }

    /// Whether `node` has a vote, may have one, or will get one.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }
}

impl ClusterMap {
    /// The partition that replicates this map.
    #[must_use]
    pub const fn system(&self) -> PartitionId {
        PartitionId::system(self.partitions)
    }

    pub(super) fn placement(&self, partition: PartitionId) -> &Placement {
        &self.placements[partition.0 as usize]
    }

    /// All partitions with their placements.
    pub fn each_placement(&self) -> impl Iterator<Item = (PartitionId, &Arc<Placement>)> {
        (0..).map(PartitionId).zip(&self.placements)
    }

    /// The partitions whose placements contain `node`.
    pub fn partitions_on(&self, node: NodeId) -> impl Iterator<Item = PartitionId> {
        self.each_placement()
            .filter_map(move |(partition, placement)| placement.contains(node).then_some(partition))
    }

    /// Whether `node` is in a placement other than that of the system partition.
    pub(super) fn has_keys_on(&self, node: NodeId) -> bool {
        self.partitions_on(node).any(|partition| partition != self.system())
    }

    /// Whether `node` is a member that is neither drained nor being removed.
    #[must_use]
    pub fn takes_replicas(&self, node: NodeId) -> bool {
        self.stays(node) && !self.draining.contains(&node)
    }

    /// The nodes other than `node` that take replicas, but are not live. Empty if the live ones are enough for the
    /// replication.
    #[must_use]
    pub fn missing_targets(&self, node: NodeId, health: impl Fn(NodeId) -> Health) -> Vec<NodeId> {
        let others = self.nodes.keys().filter(|id| **id != node && self.takes_replicas(**id));
        let (live, missing): (Vec<NodeId>, Vec<_>) = others.partition(|id| health(**id) == Health::Live);
        if live.len() < self.replication {
            missing
        } else {
            Vec::new()
        }
    }

    /// Whether the leaving nodes keep their votes, because too few other nodes are live: the next failure could stop
    /// partitions. This ends when all leaving nodes are lost. One that is only silent may be restarting.
    #[must_use]
    pub fn removals_wait(&self, health: impl Fn(NodeId) -> Health) -> bool {
        let mut leaving = self.leaving.keys();
        leaving.any(|node| health(*node) != Health::Lost && !self.missing_targets(*node, &health).is_empty())
    }

    /// The commands that complete removals. A node is forgotten only when it has no vote left: after that, its removal
    /// cannot be cancelled, and the operator may delete its data.
    ///
    /// `has_system_vote` asks the members of the system partition. Its placement is not enough: a node stays `outgoing`
    /// until the whole move is confirmed, and that move may wait for other nodes.
    pub fn removals_to_complete(&self, has_system_vote: impl Fn(NodeId) -> bool) -> impl Iterator<Item = MapCommand> {
        let wanted = &self.placement(self.system()).voters;
        let is_empty = move |id| !self.has_keys_on(id) && !wanted.contains(&id) && !has_system_vote(id);
        let leaving = self.leaving.iter().filter(move |(id, _)| is_empty(**id));
        leaving.map(|(&id, &since)| MapCommand::Forget { id, since })
    }

    /// The number of voters that a partition should have, if enough nodes take replicas.
    #[must_use]
    pub fn voters_wanted(&self, partition: PartitionId, health: impl Fn(NodeId) -> Health) -> usize {
        if partition != self.system() {
            return self.replication;
        }
        let nodes = || self.nodes.iter().filter(|(id, _)| !self.draining.contains(id));
        // A lost node loses its vote, because it only raises the majority. It keeps the vote if too few others remain.
        let is_not_lost = |id: &NodeId| health(*id) != Health::Lost;
        let has_enough = nodes().filter(|(id, _)| is_not_lost(id)).count() >= TOLERANT_VOTERS_MIN;
        let mut zones = BTreeMap::<_, usize>::new();
        for (_, node) in nodes().filter(|(id, _)| is_not_lost(id) || !has_enough) {
            *zones.entry(&node.zone).or_default() += 1;
        }
        // The largest number that keeps a majority after the loss of any one zone, if there is one.
        let survives = |voters: &usize| {
            zones
                .values()
                .map(|nodes| *nodes.min(&((voters - 1) / 2)))
                .sum::<usize>()
                >= *voters
        };
        let most = zones.values().sum::<usize>().clamp(self.replication, REPLICATION_MAX);
        (self.replication..=most).rfind(survives).unwrap_or(most)
    }

    pub(super) fn place(&mut self, moved: &[PartitionId], voters: &[(PartitionId, Vec<NodeId>)]) -> bool {
        for partition in moved {
            if let Some(placement) = self.placements.get_mut(partition.0 as usize).map(Arc::make_mut) {
                placement.incoming.clear();
                placement.outgoing.clear();
            }
        }
        voters
            .iter()
            .for_each(|(partition, voters)| self.set_voters(*partition, voters));
        true
    }

    pub(super) fn set_voters(&mut self, partition: PartitionId, voters: &[NodeId]) {
        let Some(placement) = self.placements.get_mut(partition.0 as usize).map(Arc::make_mut) else {
            return;
        };
        let [old, new] = [&placement.voters, voters].map(|nodes| BTreeSet::from_iter(nodes.iter().copied()));
        placement.voters = voters.to_vec();
        if old != new {
            placement.incoming = &(&placement.incoming & &new) | &(&new - &old);
            placement.outgoing = &(&placement.outgoing | &old) - &new;
            placement.revision = self.revision + 1;
        }
    }

    /// Gives a new revision to the partitions of which `node` is a member, so that their leaders update it.
    pub(super) fn renew_placements(&mut self, node: NodeId) {
        for partition in Vec::from_iter(self.partitions_on(node).chain([self.system()])) {
            Arc::make_mut(&mut self.placements[partition.0 as usize]).revision = self.revision + 1;
        }
    }
}
