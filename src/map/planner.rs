//! Chooses the next changes of placements. It keeps no state, so any leader of the system partition can continue.
//!
//! In the order of importance, a partition should have:
//! 1. the right number of voters, on nodes that are not lost, drained or being removed;
//! 2. its voters in as many zones as possible;
//! 3. its voters, and its leader, on nodes with little load.
//!
//! A move for the load happens only if it brings two nodes clearly closer together. So with a steady load, the moves
//! end. The leader of each partition decides when a move is safe.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{ClusterMap, MapCommand, Placement};
use crate::limits::{MOVES_MAX, NODE_MOVES_MAX, REPLICATION_MAX};
use crate::types::{NodeId, PartitionId};

/// Each partition counts with at least this number of requests per second, so that a small load moves nothing.
const WEIGHT_MIN: u64 = 100;
/// Differences below this part of a node's load are tolerated.
const TOLERANCE_DIVISOR: u64 = 16;

/// What the heartbeats of a node show.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// They arrive.
    Live,
    /// They say that the node is impaired, but not for long yet. No move to it begins, but running ones continue.
    Impaired,
    /// They are missing, or the node has been impaired for long. The node keeps its replicas, and gets no more.
    Silent,
    /// It has been silent for so long that its replicas are replaced.
    Lost,
}

/// What the leader of a partition has reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The leader.
    pub leader: NodeId,
    /// The revision of the placement that its members match.
    pub placed: u64,
    /// Its recent requests per second.
    pub load: u64,
}

/// The next change of `map`, if it needs one. `reports` has an item for each partition; `None` if it has no leader.
pub fn plan(map: &ClusterMap, reports: &[Option<Report>], health: impl Fn(NodeId) -> Health) -> Option<MapCommand> {
    let mut planner = Planner::new(map, reports, health);
    let led = || {
        map.each_placement()
            .zip(reports)
            .filter_map(|((partition, placement), report)| Some((partition, placement, (*report)?)))
    };
    let moved = led().filter(|(_, placement, report)| placement.is_moving() && report.placed == placement.revision);
    let moved: Vec<_> = moved.map(|(partition, ..)| partition).take(MOVES_MAX).collect();
    // The system partition comes first, because all moves need it. One move of a busy partition saves many others.
    let mut in_order: Vec<_> = led().collect();
    in_order.sort_by_key(|(partition, _, report)| (*partition != map.system(), Reverse(report.load)));
    let mut changes = BTreeMap::new();
    for rule in [Planner::repair, Planner::balance_voters, Planner::balance_leader] {
        for &(partition, placement, _) in &in_order {
            if changes.len() < MOVES_MAX
                && !changes.contains_key(&partition)
                && moved.binary_search(&partition).is_err()
                && let Some(voters) = rule(&planner, partition, placement)
            {
                planner.record(partition, &placement.voters, &voters);
                changes.insert(partition, voters);
            }
        }
    }
    let (revision, voters) = (map.revision, Vec::from_iter(changes));
    (!moved.is_empty() || !voters.is_empty()).then_some(MapCommand::Place {
        revision,
        moved,
        voters,
    })
}

/// The load of all nodes after the changes so far.
struct Planner<'a> {
    map: &'a ClusterMap,
    /// By partition: its load plus the average load, because an idle partition may become busy.
    /// Zero for the system partition, which is not balanced by load.
    weights: Vec<u64>,
    nodes: BTreeMap<NodeId, Node>,
    /// The nodes that can get replicas, the least loaded first.
    targets: Vec<NodeId>,
    moving: usize,
    /// See [`ClusterMap::removals_wait`].
    removals_wait: bool,
}

struct Node {
    health: Health,
    takes_replicas: bool,
    /// The position of the first node with the same zone.
    zone: usize,
    priority: u8,
    /// The weight of the partitions in which it votes, and of those that it leads.
    voter_weight: u64,
    leader_weight: u64,
    incoming: usize,
}

impl Node {
    fn is_target(&self) -> bool {
        self.takes_replicas && self.health == Health::Live
    }

    const fn is_busy(&self) -> bool {
        self.incoming >= NODE_MOVES_MAX
    }
}

impl<'a> Planner<'a> {
    fn new(map: &'a ClusterMap, reports: &[Option<Report>], health: impl Fn(NodeId) -> Health) -> Self {
        let loads = reports
            .iter()
            .take(map.partitions as usize)
            .map(|report| report.unwrap_or_default().load);
        let base = WEIGHT_MIN.max(loads.clone().sum::<u64>() / u64::from(map.partitions));
        let nodes = map.nodes.iter().map(|(&id, known)| {
            let node = Node {
                health: health(id),
                takes_replicas: map.takes_replicas(id),
                zone: map
                    .nodes
                    .values()
                    .position(|other| other.zone == known.zone)
                    .unwrap_or_default(),
                priority: known.priority,
                voter_weight: 0,
                leader_weight: 0,
                incoming: 0,
            };
            (id, node)
        });
        let nodes: BTreeMap<_, _> = nodes.collect();
        let mut planner = Self {
            map,
            weights: loads.map(|load| load + base).chain([0]).collect(),
            targets: nodes.keys().copied().filter(|node| nodes[node].is_target()).collect(),
            nodes,
            moving: 0,
            removals_wait: map.removals_wait(health),
        };
        for (partition, placement) in map.each_placement() {
            planner.count(partition, &placement.voters, u64::saturating_add);
            planner.count_move(placement.incoming.iter());
        }
        planner.targets.sort_by_key(|node| planner.nodes[node].voter_weight);
        planner
    }

    fn record(&mut self, partition: PartitionId, old: &[NodeId], new: &[NodeId]) {
        self.count(partition, old, u64::saturating_sub);
        self.count(partition, new, u64::saturating_add);
        self.count_move(new.iter().filter(|node| !old.contains(node)));
        self.targets.sort_by_key(|node| self.nodes[node].voter_weight);
    }

    fn count(&mut self, partition: PartitionId, voters: &[NodeId], change: fn(u64, u64) -> u64) {
        let weight = self.weights[partition.0 as usize];
        for voter in voters {
            let node = self.nodes.get_mut(voter).expect("voters are in the map");
            node.voter_weight = change(node.voter_weight, weight);
            node.leader_weight = change(node.leader_weight, if *voter == voters[0] { weight } else { 0 });
        }
    }

    fn count_move<'n>(&mut self, incoming: impl Iterator<Item = &'n NodeId>) {
        for node in incoming {
            self.nodes.get_mut(node).expect("voters are in the map").incoming += 1;
            self.moving += 1;
        }
    }

    /// The voters after one of them was removed, replaced or added, if that is necessary.
    fn repair(&self, partition: PartitionId, placement: &Placement) -> Option<Vec<NodeId>> {
        let voters = &placement.voters;
        let wanted = self.map.voters_wanted(partition, |node| self.nodes[&node].health);
        if voters.len() > wanted {
            return Some(replaced(voters, self.worst(voters), None));
        }
        match self.replace_voter(partition, placement) {
            None if voters.len() < wanted => self.add_voter(placement),
            changed => changed,
        }
    }

    fn add_voter(&self, placement: &Placement) -> Option<Vec<NodeId>> {
        let new = self
            .best_target(placement, None)
            .filter(|new| !self.nodes[new].is_busy())?;
        Some(placement.voters.iter().copied().chain([new]).collect())
    }

    fn replace_voter(&self, partition: PartitionId, placement: &Placement) -> Option<Vec<NodeId>> {
        let voters = &placement.voters;
        let movable = self.movable(voters).into_iter();
        for old in movable.filter(|old| self.must_move(partition, placement, *old)) {
            // Two moves ignore `NODE_MOVES_MAX`. One of the system partition copies no data. One from a dead voter may
            // be needed to end a running move.
            let ignores_limit = partition == self.map.system() || (placement.is_moving() && !self.is_live(old));
            match self.best_target(placement, Some(old)) {
                Some(new) if ignores_limit || !self.nodes[&new].is_busy() => {
                    return Some(replaced(voters, old, Some(new)));
                }
                Some(_) => return None,
                None if self.may_shrink(partition, placement, old) => return Some(replaced(voters, old, None)),
                None => {}
            }
        }
        None
    }

    /// The voters that can move now, the dead ones first. A live one cannot if the others need it for a majority. Its
    /// move would only block other moves.
    fn movable(&self, voters: &[NodeId]) -> Vec<NodeId> {
        let (live, mut movable): (Vec<_>, Vec<_>) = voters.iter().partition(|node| self.is_live(**node));
        if live.len() == voters.len() || live.len() > voters.len() / 2 + 1 {
            movable.extend(live);
        }
        movable
    }

    fn must_move(&self, partition: PartitionId, placement: &Placement, voter: NodeId) -> bool {
        // The vote in the system partition moves last, so that a removal can be cancelled until then.
        let may_move_now = || partition != self.map.system() || !self.map.has_keys_on(voter);
        self.nodes[&voter].health == Health::Lost
            || self.is_stalled(placement, voter)
            || self.map.draining.contains(&voter)
            || (!self.map.stays(voter) && may_move_now())
    }

    /// Whether `old` may lose its vote although no other node gets it. Only a removal or a drain allows that.
    fn may_shrink(&self, partition: PartitionId, placement: &Placement, old: NodeId) -> bool {
        let (voters, is_system) = (&placement.voters, partition == self.map.system());
        // A drain does not wait for a dead node to become the fifth voter of the system partition.
        let blocks_drain = is_system && voters.len() == REPLICATION_MAX && self.map.draining.contains(&old);
        let serves_removal = placement
            .outgoing
            .iter()
            .chain(voters)
            .any(|node| !self.map.stays(*node));
        let blocks_removal = !self.map.stays(old) || (serves_removal && self.is_stalled(placement, old));
        blocks_drain || (blocks_removal && voters.len() > 1 && !self.removals_wait)
    }

    fn is_live(&self, node: NodeId) -> bool {
        self.nodes[&node].health == Health::Live
    }

    /// Whether `node` is the silent target of a running move.
    fn is_stalled(&self, placement: &Placement, node: NodeId) -> bool {
        placement.incoming.contains(&node) && self.nodes[&node].health >= Health::Silent
    }

    /// The voters after a move to another zone, or to a node with less load.
    fn balance_voters(&self, partition: PartitionId, placement: &Placement) -> Option<Vec<NodeId>> {
        let voters = &placement.voters;
        let may_move = self.moving < MOVES_MAX && self.targets.len() > voters.len() && !placement.is_moving();
        if !may_move || !voters.iter().all(|node| self.nodes[node].is_target()) {
            return None;
        }
        let mut sources = voters.clone();
        sources.sort_by_key(|node| Reverse(self.nodes[node].voter_weight));
        let has_zones = self.nodes.values().any(|node| node.zone > 0);
        sources.into_iter().find_map(|old| {
            let before = self.neighbours(old, voters, Some(old));
            let is_lighter =
                |new: NodeId| self.is_worth(partition, self.nodes[&old].voter_weight, self.nodes[&new].voter_weight);
            let may_help = |new: &NodeId| has_zones && before > 0 || is_lighter(*new);
            let helps = |new| {
                let after = self.neighbours(new, voters, Some(old));
                after < before || after == before && is_lighter(new)
            };
            let mut targets = self.targets.iter().copied().take_while(may_help);
            let new = targets.find(|new| !voters.contains(new) && !self.nodes[new].is_busy() && helps(*new))?;
            Some(replaced(voters, old, Some(new)))
        })
    }

    /// The same voters with another leader: one that stays, with a higher priority, or with less load.
    fn balance_leader(&self, partition: PartitionId, placement: &Placement) -> Option<Vec<NodeId>> {
        let nodes = placement.voters.iter().map(|node| &self.nodes[node]).enumerate();
        let (place, best) = nodes
            .filter(|(_, node)| node.is_target())
            .min_by_key(|(_, node)| (Reverse(node.priority), node.leader_weight))?;
        let leader = &self.nodes[&placement.voters[0]];
        let is_lighter =
            best.priority == leader.priority && self.is_worth(partition, leader.leader_weight, best.leader_weight);
        (!leader.takes_replicas || leader.health == Health::Lost || best.priority > leader.priority || is_lighter).then(
            || {
                let mut voters = placement.voters.clone();
                voters.swap(0, place);
                voters
            },
        )
    }

    /// Whether two loads are clearly closer together after the partition has moved.
    fn is_worth(&self, partition: PartitionId, from: u64, to: u64) -> bool {
        let weight = self.weights[partition.0 as usize];
        weight > 0 && from > to + weight + from / TOLERANCE_DIVISOR
    }

    /// The voter that a partition needs least.
    fn worst(&self, voters: &[NodeId]) -> NodeId {
        let rank = |id: &NodeId| {
            let node = &self.nodes[id];
            (
                node.health == Health::Lost,
                !node.takes_replicas,
                node.health,
                self.neighbours(*id, voters, Some(*id)),
                *id != voters[0],
                node.voter_weight,
            )
        };
        voters.iter().copied().max_by_key(rank).expect("a placement has voters")
    }

    /// The best node for one more voter, or in place of `old`. An outgoing node may still have the data.
    fn best_target(&self, placement: &Placement, old: Option<NodeId>) -> Option<NodeId> {
        let others = self
            .targets
            .iter()
            .copied()
            .filter(|node| !placement.voters.contains(node));
        others.min_by_key(|node| {
            (
                self.neighbours(*node, &placement.voters, old),
                !placement.outgoing.contains(node),
                self.nodes[node].is_busy(),
            )
        })
    }

    /// The number of `voters` in the zone of `node`.
    fn neighbours(&self, node: NodeId, voters: &[NodeId], except: Option<NodeId>) -> usize {
        let zone = self.nodes[&node].zone;
        voters
            .iter()
            .filter(|voter| Some(**voter) != except && self.nodes[voter].zone == zone)
            .count()
    }
}

fn replaced(voters: &[NodeId], old: NodeId, new: Option<NodeId>) -> Vec<NodeId> {
    voters
        .iter()
        .filter_map(|&node| if node == old { new } else { Some(node) })
        .collect()
}
