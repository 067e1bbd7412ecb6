//! The planner against a cluster that completes a move at once, unless one of its voters is down.

use std::collections::BTreeSet;

use super::*;
use crate::map::{MapNode, MapOutcome, MapRefusal};
use crate::types::{ClusterId, StorageId};

#[derive(Default)]
struct Cluster {
    map: ClusterMap,
    health: BTreeMap<u64, Health>,
    loads: BTreeMap<u32, u64>,
}

fn node(id: u64, zone: char) -> MapNode {
    MapNode {
        storage_id: StorageId(id),
        peer_address: format!("node-{id}:1"),
        zone: zone.to_string(),
        ..MapNode::default()
    }
}

impl Cluster {
    /// One founder for each letter of `zones`.
    fn new(zones: &str, partitions: u32) -> Self {
        let mut cluster = Self::default();
        let nodes = (1..)
            .zip(zones.chars())
            .map(|(id, zone)| (NodeId(id), node(id, zone)))
            .collect();
        cluster.map.apply(&MapCommand::Found {
            cluster: ClusterId(1),
            partitions,
            nodes,
        });
        cluster.settle();
        cluster
    }

    fn add(&mut self, zones: &str) {
        for zone in zones.chars() {
            self.map.apply(&MapCommand::Admit {
                id: None,
                node: node(self.map.given.highest().0 + 1, zone),
            });
        }
    }

    fn plan(&self, completes: bool) -> Option<MapCommand> {
        let reports = self.map.each_placement().map(|(partition, placement)| {
            Some(Report {
                leader: placement.voters[0],
                placed: if completes && placement.voters.iter().all(|node| self.health(*node) == Health::Live) {
                    placement.revision
                } else {
                    0
                },
                load: self.loads.get(&partition.0).copied().unwrap_or_default(),
            })
        });
        plan(&self.map, &Vec::from_iter(reports), |node| self.health(node))
    }

    fn health(&self, node: NodeId) -> Health {
        self.health.get(&node.0).copied().unwrap_or(Health::Live)
    }

    /// Plans until nothing changes.
    fn run(&mut self, completes: bool) {
        for _ in 0..1000 {
            let Some(command) = self.plan(completes) else { return };
            self.map.apply(&command);
        }
        panic!("the moves do not end");
    }

    fn settle(&mut self) {
        self.run(true);
    }

    fn count(&self, counts: impl Fn(&Placement, NodeId) -> bool) -> Vec<usize> {
        let with_keys = &self.map.placements[..self.map.partitions as usize];
        self.map
            .nodes
            .keys()
            .map(|node| with_keys.iter().filter(|placement| counts(placement, *node)).count())
            .collect()
    }

    /// The number of removals that can complete. An outgoing node of the system partition still votes.
    fn removals_to_complete(&self) -> usize {
        let system = self.map.placement(self.map.system());
        self.map.removals_to_complete(|id| system.contains(id)).count()
    }

    fn replicas(&self) -> Vec<usize> {
        self.count(Placement::contains)
    }

    fn leads(&self) -> Vec<usize> {
        self.count(|placement, node| placement.voters[0] == node)
    }
}

#[test]
fn new_nodes_get_their_share_with_a_limited_number_of_moves_at_a_time() {
    let mut cluster = Cluster::new("aaa", 270);
    cluster.add("aaaaaa");
    cluster.run(false);
    assert!((4..=9).all(|node| cluster.map.partitions_on(NodeId(node)).count() == NODE_MOVES_MAX));
    cluster.settle();
    let (replicas, leads) = (cluster.replicas(), cluster.leads());
    assert!(replicas.iter().all(|count| (84..=96).contains(count)), "{replicas:?}");
    assert!(leads.iter().all(|count| (27..=33).contains(count)), "{leads:?}");
    assert_eq!(cluster.map.placements[270].voters.len(), 5);
}

#[test]
fn zones_count_more_than_load() {
    let mut cluster = Cluster::new("aaaa", 24);
    cluster.add("bbc");
    cluster.settle();
    assert_eq!(cluster.replicas(), [6, 6, 6, 6, 12, 12, 24]);
    for placement in &cluster.map.placements {
        assert_eq!(
            BTreeSet::from_iter(placement.voters.iter().map(|node| &cluster.map.nodes[node].zone)).len(),
            3
        );
    }
}

#[test]
fn busy_partitions_get_different_leaders_and_followers() {
    let mut cluster = Cluster::new("aaaaaaaaa", 27);
    cluster.loads.extend([0, 9, 18].map(|partition| (partition, 10_000)));
    cluster.settle();
    let busy = [0, 9, 18].map(|partition| &cluster.map.placements[partition].voters);
    assert_eq!(BTreeSet::from(busy.map(|voters| voters[0])).len(), 3, "{busy:?}");
    assert!(BTreeSet::from_iter(busy.into_iter().flatten()).len() >= 8, "{busy:?}");
}

#[test]
fn a_silent_node_keeps_its_replicas_and_a_lost_one_does_until_there_is_another() {
    let mut cluster = Cluster::new("aaa", 12);
    cluster.health.insert(1, Health::Lost);
    cluster.settle();
    assert_eq!(cluster.replicas(), [12, 12, 12]);
    cluster.add("a");
    for (health, replicas) in [
        (Health::Silent, [12, 12, 12, 0]),
        (Health::Lost, [0, 12, 12, 12]),
        (Health::Live, [9; 4]),
    ] {
        cluster.health.insert(1, health);
        cluster.settle();
        assert_eq!(cluster.replicas(), replicas);
    }
}

#[test]
fn moves_to_a_node_that_dies_are_taken_back() {
    let mut cluster = Cluster::new("aaa", 12);
    cluster.add("a");
    cluster.run(false);
    cluster.health.insert(4, Health::Silent);
    cluster.run(false);
    cluster.settle();
    assert_eq!(cluster.replicas(), [12, 12, 12, 0]);
}

/// Symptom: behind a slow link, the data of the moves delayed the heartbeats to a new node. So it said that it was
/// impaired, its moves were taken back, and the same data was sent again and again.
#[test]
fn moves_to_an_impaired_node_continue_but_none_begins() {
    for (has_begun, replicas) in [(true, 9), (false, 0)] {
        let mut cluster = Cluster::new("aaa", 12);
        cluster.add("a");
        if has_begun {
            cluster.run(false);
        }
        cluster.health.insert(4, Health::Impaired);
        cluster.run(false);
        cluster.settle();
        assert_eq!(cluster.replicas()[3], replicas);
    }
}

/// Node 3 of four is being removed, and node 4, which should get its replicas, is down.
fn removal_without_target(has_begun: bool, health: Health) -> Cluster {
    let mut cluster = Cluster::new("aaa", 12);
    cluster.add("a");
    cluster.map.apply(&MapCommand::Remove { id: NodeId(3) });
    if has_begun {
        cluster.run(false);
    }
    cluster.health.insert(4, health);
    cluster.settle();
    cluster
}

/// Symptom: the target of a removal was down. The removed node gave up its votes at once, and the next failure stopped
/// all partitions.
#[test]
fn a_live_node_keeps_its_votes_until_the_target_of_its_removal_is_back() {
    for has_begun in [false, true] {
        for health in [Health::Impaired, Health::Silent, Health::Lost] {
            let mut cluster = removal_without_target(has_begun, health);
            assert_eq!(cluster.replicas()[2], 12, "{has_begun}, {health:?}");
            cluster.health.clear();
            cluster.settle();
            assert_eq!(cluster.replicas(), [12, 12, 0, 12]);
        }
    }
}

#[test]
fn a_removal_without_a_target_continues_when_the_operator_adds_a_node_or_removes_the_target() {
    for has_begun in [false, true] {
        let mut cluster = removal_without_target(has_begun, Health::Silent);
        cluster.add("a");
        cluster.settle();
        assert_eq!(cluster.replicas(), [12, 12, 0, 0, 12]);
        let mut cluster = removal_without_target(has_begun, Health::Silent);
        cluster.map.apply(&MapCommand::Remove { id: NodeId(4) });
        cluster.settle();
        assert_eq!(cluster.replicas(), [12, 12, 0, 0]);
    }
}

/// Symptom: a pause of one second ended the wait, and the node could not be kept any more.
#[test]
fn a_removal_waits_for_its_target_until_the_leaving_node_is_lost() {
    for has_begun in [false, true] {
        let mut cluster = removal_without_target(has_begun, Health::Silent);
        for (health, replicas) in [(Health::Silent, 12), (Health::Lost, 0)] {
            cluster.health.insert(3, health);
            cluster.settle();
            assert_eq!(cluster.replicas()[2], replicas);
        }
    }
}

#[test]
fn a_drained_node_has_no_vote_and_the_last_three_cannot_be_drained_or_removed() {
    let mut cluster = Cluster::new("aaaa", 12);
    cluster.map.apply(&MapCommand::Drain { id: NodeId(1) });
    assert_eq!(
        cluster.map.apply(&MapCommand::Drain { id: NodeId(2) }),
        MapOutcome::Refused(MapRefusal::NoRoom(NodeId(2), 3))
    );
    let (id, drained) = (NodeId(2), NodeId(1));
    assert_eq!(
        cluster.map.apply(&MapCommand::Remove { id }),
        MapOutcome::Refused(MapRefusal::NeedsDrained { id, drained })
    );
    cluster.settle();
    assert_eq!(cluster.map.partitions_on(NodeId(1)).count(), 0);
}

#[test]
fn a_node_is_forgotten_only_after_its_partitions_have_confirmed_their_moves() {
    let (mut cluster, id) = (Cluster::new("aaaa", 12), NodeId(1));
    cluster.map.apply(&MapCommand::Remove { id });
    let since = cluster.map.revision;
    for completes in [false, true] {
        cluster.run(completes);
        cluster.map.apply(&MapCommand::Forget { id, since });
        assert_eq!(cluster.map.has_forgotten(id), completes);
    }
}

#[test]
fn a_plan_for_an_older_map_has_no_effect() {
    let mut cluster = Cluster::new("aaa", 12);
    cluster.add("a");
    let late = cluster.plan(true).unwrap();
    cluster.map.apply(&MapCommand::Remove { id: NodeId(4) });
    cluster.map.apply(&late);
    assert_eq!(cluster.replicas(), [12, 12, 12, 0]);
}

#[test]
fn most_nodes_raise_the_replication_and_only_all_lower_it() {
    let mut cluster = Cluster::new("aaaa", 4);
    for (id, given, replicas) in [
        (1, 4, 12),
        (2, 4, 12),
        (3, 4, 16),
        (1, 1, 16),
        (2, 1, 16),
        (3, 1, 16),
        (4, 1, 4),
    ] {
        cluster.map.apply(&MapCommand::Update {
            id: NodeId(id),
            node: MapNode {
                replication: Some(given),
                ..node(id, 'a')
            },
        });
        cluster.settle();
        assert_eq!(cluster.replicas().iter().sum::<usize>(), replicas);
    }
}

/// Symptom: a lost node was never replaced. Cause: moves that waited for its vote took all places for moves.
#[test]
fn a_node_that_dies_while_another_is_drained_is_replaced() {
    let mut cluster = Cluster::new("aaaaa", 512);
    cluster.map.apply(&MapCommand::Drain { id: NodeId(3) });
    cluster.run(false);
    for health in [Health::Silent, Health::Lost] {
        cluster.health.insert(2, health);
        cluster.settle();
    }
    assert_eq!(cluster.replicas(), [512, 0, 0, 512, 512]);
}

/// Symptom: the leaders refused these moves for good, and the only spare node was not free to replace the dead one.
#[test]
fn no_live_voter_moves_while_one_of_four_is_dead() {
    let mut cluster = Cluster::new("aaaa", 12);
    cluster.map.replication = 4;
    cluster.settle();
    cluster.add("a");
    cluster.health.insert(4, Health::Silent);
    cluster.map.apply(&MapCommand::Remove { id: NodeId(3) });
    cluster.settle();
    assert_eq!(cluster.replicas(), [12, 12, 12, 12, 0]);
    cluster.health.insert(4, Health::Lost);
    cluster.settle();
    assert_eq!((cluster.replicas()[3], cluster.replicas()[4]), (0, 12));
}

/// Symptom: the partitions had four voters, one of them dead, and the next failure stopped them.
#[test]
fn five_voters_do_not_become_four_while_one_is_dead() {
    let mut cluster = Cluster::new("aaaaa", 12);
    cluster.map.replication = 5;
    cluster.settle();
    cluster.map.apply(&MapCommand::Remove { id: NodeId(3) });
    cluster.health.insert(5, Health::Silent);
    cluster.settle();
    assert_eq!(
        cluster.count(|placement, node| placement.voters.contains(&node)),
        [12; 5]
    );
}

#[test]
fn the_system_partition_survives_the_loss_of_any_of_three_zones() {
    for (zones, expected) in [("aabc", "abc"), ("aaabc", "abc"), ("aaabbc", "aabbc"), ("aaab", "aaab")] {
        let map = Cluster::new(zones, 1).map;
        let mut found: Vec<_> = map.placements[1]
            .voters
            .iter()
            .map(|node| map.nodes[node].zone.clone())
            .collect();
        found.sort();
        assert_eq!(found.concat(), expected);
    }
}

#[test]
fn a_restart_without_a_zone_keeps_it() {
    let (mut map, id) = (Cluster::new("abc", 1).map, NodeId(1));
    map.apply(&MapCommand::Update {
        id,
        node: MapNode {
            zone: String::new(),
            ..node(1, 'a')
        },
    });
    assert_eq!(map.nodes[&id].zone, "a");
}

#[test]
fn a_drain_ends_although_the_only_spare_for_the_system_partition_is_lost() {
    let mut cluster = Cluster::new("aaaaaa", 12);
    cluster.health.insert(6, Health::Lost);
    cluster.settle();
    cluster.map.apply(&MapCommand::Drain { id: NodeId(1) });
    cluster.settle();
    assert_eq!(cluster.map.partitions_on(NodeId(1)).count(), 0);
    cluster.health.clear();
    cluster.settle();
    assert_eq!(cluster.map.placements[12].voters.len(), 5);
}

/// Symptom: five nodes lost three, one after the other. All locks had two replicas left, but nothing could move any
/// more. Cause: the replaced nodes had kept their votes in the system partition.
#[test]
fn a_replaced_node_loses_its_vote_in_the_system_partition() {
    let mut cluster = Cluster::new("aaaaa", 12);
    for (lost, expected) in [(1, &[2, 3, 4, 5][..]), (2, &[3, 4, 5]), (3, &[3, 4, 5])] {
        cluster.health.insert(lost, Health::Lost);
        cluster.settle();
        let voters = cluster.map.placements[12].voters.iter().map(|node| node.0);
        assert_eq!(Vec::from_iter(BTreeSet::from_iter(voters)), expected);
    }
    cluster.health.clear();
    cluster.settle();
    assert_eq!(cluster.map.placements[12].voters.len(), 5);
}

#[test]
fn a_lost_node_loses_its_vote_before_one_that_is_being_removed() {
    let mut cluster = Cluster::new("aaaaa", 12);
    cluster.map.apply(&MapCommand::Remove { id: NodeId(2) });
    cluster.health.insert(1, Health::Lost);
    while cluster.map.placements[12].voters.len() == 5 {
        cluster.map.apply(&cluster.plan(true).unwrap());
    }
    let voters = &cluster.map.placements[12].voters;
    assert!(
        !voters.contains(&NodeId(1)) && voters.contains(&NodeId(2)),
        "{voters:?}"
    );
}

#[test]
fn the_vote_of_a_leaving_node_in_the_system_partition_moves_last_and_stays_in_its_zone() {
    let mut cluster = Cluster::new("aabc", 12);
    let voters = |cluster: &Cluster| BTreeSet::from_iter(cluster.map.placements[12].voters.iter().map(|node| node.0));
    let (id, spare) = if voters(&cluster).contains(&1) { (1, 2) } else { (2, 1) };
    cluster.map.apply(&MapCommand::Remove { id: NodeId(id) });
    for (completes, voter) in [(false, id), (true, spare)] {
        cluster.run(completes);
        assert_eq!(voters(&cluster), [voter, 3, 4].into());
    }
}

/// Symptom: a voter died when the removal of another one began. The system partition still needed the leaving node, but
/// `kapu node keep` said that it was removed permanently.
#[test]
fn a_node_is_not_forgotten_while_the_system_partition_needs_its_vote() {
    for move_has_begun in [false, true] {
        let (mut cluster, id) = (Cluster::new("aabc", 1), NodeId(2));
        for (partition, first) in [(0, 1), (1, 2)] {
            cluster
                .map
                .set_voters(PartitionId(partition), &[first, 3, 4].map(NodeId));
        }
        cluster.map.place(&[0, 1].map(PartitionId), &[]);
        cluster.map.apply(&MapCommand::Remove { id });
        if move_has_begun {
            cluster.run(false);
        }
        for (health, completed) in [(Health::Silent, 0), (Health::Live, 1)] {
            cluster.health.insert(4, health);
            cluster.settle();
            assert_eq!(cluster.removals_to_complete(), completed);
        }
    }
}

#[test]
fn the_system_partition_shrinks_before_a_node_is_forgotten() {
    for nodes in ["aa", "aaa", "aaaa", "aaaaa", "aabbc"] {
        let mut cluster = Cluster::new(nodes, 4);
        cluster.map.apply(&MapCommand::Remove { id: NodeId(1) });
        for (completes, completed) in [(false, 0), (true, 1)] {
            cluster.run(completes);
            assert_eq!(cluster.removals_to_complete(), completed, "{nodes}");
        }
    }
}
