//! Tests of all commands, their repetition, and the reasons for refusals.

use proptest::prelude::*;

use super::*;
use crate::limits;

fn node(disk: u64) -> MapNode {
    MapNode {
        storage_id: StorageId(disk),
        incarnation: Incarnation::new(1, 0),
        client_address: format!("10.0.0.{disk}:2070"),
        peer_address: format!("10.0.0.{disk}:2071"),
        priority: 1,
        level: FeatureLevel(1),
        ..Default::default()
    }
}

fn found(nodes: u64) -> MapCommand {
    MapCommand::Found {
        cluster: ClusterId(7),
        partitions: 4,
        nodes: (1..=nodes).map(|id| (NodeId(id), node(id))).collect(),
    }
}

fn founded(nodes: u64) -> ClusterMap {
    let mut map = ClusterMap::default();
    assert_eq!(map.apply(&found(nodes)), MapOutcome::Done);
    map
}

fn admit(id: Option<u64>, disk: u64) -> MapCommand {
    let id = id.map(NodeId);
    MapCommand::Admit { id, node: node(disk) }
}

/// Plans and completes all moves.
fn settle(map: &mut ClusterMap) {
    let report = |placement: &Arc<Placement>| {
        Some(Report {
            placed: placement.revision,
            ..Report::default()
        })
    };
    while let Some(command) = plan(map, &Vec::from_iter(map.placements.iter().map(report)), |_| {
        Health::Live
    }) {
        map.apply(&command);
    }
}

/// Removes a node completely.
fn remove(map: &mut ClusterMap, id: u64) {
    let id = NodeId(id);
    assert_eq!(map.apply(&MapCommand::Remove { id }), MapOutcome::Done);
    settle(map);
    let since = map.leaving[&id];
    assert_eq!(map.apply(&MapCommand::Forget { id, since }), MapOutcome::Done);
}

fn refused(refusal: MapRefusal) -> MapOutcome {
    MapOutcome::Refused(refusal)
}

#[test]
fn a_cluster_is_founded_once() {
    let mut map = founded(3);
    let other = MapCommand::Found {
        cluster: ClusterId(8),
        partitions: 1,
        nodes: BTreeMap::from([(NodeId(9), node(9))]),
    };
    let before = map.clone();
    assert_eq!((map.apply(&other), &map), (MapOutcome::Done, &before));
    assert_eq!((map.cluster, map.revision, map.nodes.len()), (ClusterId(7), 1, 3));
    let refusal = ClusterMap::default().apply(&admit(None, 1));
    assert_eq!(refusal, refused(MapRefusal::NotFounded));
}

#[test]
fn an_admission_whose_reply_was_lost_is_repeated_without_harm() {
    let mut map = founded(3);
    assert_eq!(map.apply(&admit(None, 10)), MapOutcome::Admitted(NodeId(4)));
    let once = map.clone();
    assert_eq!(map.apply(&admit(None, 10)), MapOutcome::Admitted(NodeId(4)));
    assert_eq!(map.apply(&admit(Some(4), 10)), MapOutcome::Admitted(NodeId(4)));
    assert_eq!(
        map.apply(&admit(Some(5), 10)),
        refused(MapRefusal::DiskInUse(NodeId(4)))
    );
    assert_eq!(map, once);
}

#[test]
fn nodes_that_join_at_the_same_time_get_different_ids() {
    let mut map = founded(1);
    let ids: Vec<_> = (10..13).map(|disk| map.apply(&admit(None, disk))).collect();
    assert_eq!(ids, [2, 3, 4].map(|id| MapOutcome::Admitted(NodeId(id))));
}

#[test]
fn a_chosen_id_must_be_unused_and_near_the_others() {
    let mut map = founded(3);
    remove(&mut map, 3);
    assert_eq!(map.apply(&admit(Some(2), 10)), refused(MapRefusal::IdInUse(NodeId(2))));
    assert_eq!(
        map.apply(&admit(Some(3), 10)),
        refused(MapRefusal::IdRemoved(NodeId(3)))
    );
    let (id, highest) = (NodeId(limits::NODE_ID_AHEAD_MAX + 4), NodeId(3));
    let too_high = refused(MapRefusal::IdTooHigh { id, highest });
    assert_eq!(map.apply(&admit(Some(id.0), 10)), too_high);
    assert_eq!(
        map.apply(&admit(Some(id.0 - 1), 10)),
        MapOutcome::Admitted(NodeId(1003))
    );
    assert_eq!(map.apply(&admit(Some(5), 11)), MapOutcome::Admitted(NodeId(5)));
    assert_eq!(map.apply(&admit(None, 12)), MapOutcome::Admitted(NodeId(1004)));
}

#[test]
fn a_full_cluster_and_an_address_in_use_are_refused() {
    let mut map = founded(limits::NODES_MAX as u64);
    assert_eq!(map.apply(&admit(None, 1000)), refused(MapRefusal::Full));
    let address = node(2).peer_address;
    let twin = MapNode {
        peer_address: address.clone(),
        ..node(1000)
    };
    let outcome = map.apply(&MapCommand::Admit { id: None, node: twin });
    let id = NodeId(2);
    assert_eq!(outcome, refused(MapRefusal::AddressInUse { id, address }));
    assert_eq!(map.revision, 1);
}

#[test]
fn a_node_that_has_moved_is_updated_and_an_earlier_life_or_another_disk_is_not() {
    let mut map = founded(2);
    let moved = |starts, disk| MapNode {
        peer_address: "10.9.9.9:1".to_owned(),
        incarnation: Incarnation::new(starts, 0),
        ..node(disk)
    };
    let id = NodeId(2);
    for (node, is_news) in [(moved(0, 2), false), (moved(2, 9), false), (moved(2, 2), true)] {
        let before = map.revision;
        assert_eq!(map.apply(&MapCommand::Update { id, node }), MapOutcome::Done);
        assert_eq!(map.revision > before, is_news);
    }
    assert_eq!(map.nodes[&id].peer_address, "10.9.9.9:1");
    let stranger = MapCommand::Update {
        id: NodeId(5),
        node: node(5),
    };
    assert_eq!(map.apply(&stranger), refused(MapRefusal::NotMember(NodeId(5))));
}

#[test]
fn a_removal_can_be_cancelled_until_it_has_come_to_its_end() {
    let mut map = founded(3);
    let id = NodeId(3);
    map.apply(&MapCommand::Remove { id });
    assert!(!map.stays(id) && !map.has_forgotten(id));
    let since = map.leaving[&id];
    assert_eq!(map.apply(&MapCommand::Keep { id }), MapOutcome::Done);
    assert!(map.stays(id));
    // The end of the cancelled removal does not complete the next one.
    map.apply(&MapCommand::Remove { id });
    settle(&mut map);
    map.apply(&MapCommand::Forget { id, since });
    assert!(map.nodes.contains_key(&id));
    let since = map.leaving[&id];
    map.apply(&MapCommand::Forget { id, since });
    assert!(map.has_forgotten(id));
    assert_eq!(map.apply(&MapCommand::Keep { id }), refused(MapRefusal::Removed(id)));
    assert_eq!(map.apply(&MapCommand::Remove { id }), MapOutcome::Done, "it is so");
}

#[test]
fn the_last_node_that_stays_cannot_be_removed() {
    let mut map = founded(2);
    map.apply(&MapCommand::Remove { id: NodeId(1) });
    let last = map.apply(&MapCommand::Remove { id: NodeId(2) });
    assert_eq!(last, refused(MapRefusal::LastNode(NodeId(2))));
}

#[test]
fn the_feature_level_rises_once_every_node_understands_it() {
    let mut map = founded(2);
    let newer = |id| MapNode {
        level: FeatureLevel(2),
        incarnation: Incarnation::new(2, 0),
        ..node(id)
    };
    let raise = MapCommand::Raise { level: FeatureLevel(2) };
    for id in 1..=2 {
        map.apply(&raise);
        assert_eq!(map.level, FeatureLevel(1));
        let update = MapCommand::Update {
            id: NodeId(id),
            node: newer(id),
        };
        map.apply(&update);
    }
    map.apply(&raise);
    map.apply(&MapCommand::Raise { level: FeatureLevel(1) });
    assert_eq!(map.level, FeatureLevel(2));
    let mut admit = |node| map.apply(&MapCommand::Admit { id: None, node });
    assert!(matches!(admit(node(3)), MapOutcome::Refused(MapRefusal::TooOld(_))));
    assert_eq!(admit(newer(3)), MapOutcome::Admitted(NodeId(3)));
}

#[test]
fn thousands_of_replaced_nodes_leave_one_range_of_ids() {
    let mut map = founded(3);
    for disk in 4..5_000 {
        assert_eq!(map.apply(&admit(None, disk)), MapOutcome::Admitted(NodeId(disk)));
        remove(&mut map, disk - 3);
    }
    assert_eq!(map.given.ranges(), [(NodeId(1), NodeId(4_999))]);
    assert_eq!(map.nodes.len(), 3);
}

#[test]
fn with_too_many_ranges_the_lowest_gap_counts_as_given() {
    let ranges = limits::ID_RANGES_MAX as u64;
    let mut given: GivenIds = (0..ranges).map(|at| NodeId(10 + 2 * at)).collect();
    assert!(!given.contains(NodeId(11)));
    given.insert(NodeId(5));
    assert!(given.contains(NodeId(7)) && !given.contains(NodeId(11)));
    assert_eq!(GivenIds::of_ranges(given.ranges().to_vec()), Some(given));
}

#[test]
fn a_survivor_goes_on_in_a_new_cluster_that_names_the_old_one() {
    let mut map = founded(3);
    let old = map.cluster;
    let recover = MapCommand::Recover {
        id: NodeId(2),
        cluster: ClusterId(99),
    };
    assert_eq!(map.apply(&recover), MapOutcome::Done);
    assert_eq!((map.cluster, &map.predecessors[..]), (ClusterId(99), &[old][..]));
    assert!(map.nodes.keys().eq([&NodeId(2)]) && map.has_forgotten(NodeId(1)));
    assert!(
        map.revision > 1 << 32,
        "newer than every map of the old cluster that the survivor has not seen"
    );
    let revision = map.revision;
    map.apply(&recover);
    assert_eq!(
        (map.revision, &map.predecessors[..]),
        (revision, &[old][..]),
        "a repetition changes nothing"
    );
    assert_eq!(map.apply(&admit(None, 50)), MapOutcome::Admitted(NodeId(4)));
}

/// Symptom: clients that knew the first cluster were refused after the second recovery. Cause: a map contained only one
/// predecessor.
#[test]
fn a_cluster_that_is_recovered_again_still_names_the_first_one() {
    let mut map = founded(3);
    let first = map.cluster;
    let recover = |cluster| MapCommand::Recover {
        id: NodeId(2),
        cluster: ClusterId(cluster),
    };
    map.apply(&recover(99));
    map.apply(&recover(100));
    assert_eq!(map.predecessors, [ClusterId(99), first]);
    for cluster in 101..200 {
        map.apply(&recover(cluster));
    }
    assert_eq!(map.predecessors.len(), limits::PREDECESSORS_MAX);
    assert_eq!(map.predecessors[0], ClusterId(198), "the oldest are forgotten");
}

proptest! {
    /// After any commands, ids are never used twice, and the revision changes exactly when the map does.
    #[test]
    fn ids_are_given_once_and_the_revision_counts_changes(steps in prop::collection::vec((0u8..5, 1u64..12, 1u64..12), 0..60)) {
        let mut map = founded(3);
        let mut owners: BTreeMap<NodeId, StorageId> = map.nodes.iter().map(|(id, node)| (*id, node.storage_id)).collect();
        for (kind, id, disk) in steps {
            let chosen = NodeId(id);
            let command = match kind {
                0 => admit((id > 6).then_some(id), disk + 100),
                1 => MapCommand::Remove { id: chosen },
                2 => MapCommand::Keep { id: chosen },
                3 => MapCommand::Forget { id: chosen, since: map.leaving.get(&chosen).copied().unwrap_or(disk) },
                _ => MapCommand::Update { id: chosen, node: MapNode { priority: 9, ..node(disk) } },
            };
            let before = map.clone();
            map.apply(&command);
            prop_assert_eq!(map.revision, before.revision + u64::from(ClusterMap { revision: 0, ..map.clone() } != ClusterMap { revision: 0, ..before }));
            prop_assert!(map.nodes.keys().any(|id| map.stays(*id)));
            for (id, node) in &map.nodes {
                prop_assert_eq!(*owners.entry(*id).or_insert(node.storage_id), node.storage_id);
                prop_assert!(map.given.contains(*id));
            }
        }
    }
}

#[test]
fn a_node_may_be_the_only_voter_until_a_move_is_confirmed() {
    let only_voters = |voters: &[u64], incoming: &[u64], outgoing: &[u64]| {
        let placement = Placement {
            voters: voters.iter().copied().map(NodeId).collect(),
            incoming: incoming.iter().copied().map(NodeId).collect(),
            outgoing: outgoing.iter().copied().map(NodeId).collect(),
            revision: 0,
        };
        Vec::from_iter((1..=3).filter(|node| placement.may_be_only_voter(NodeId(*node))))
    };
    assert_eq!(only_voters(&[1], &[], &[]), [1]);
    assert_eq!(only_voters(&[1, 2, 3], &[], &[]), [0; 0]);
    assert_eq!(only_voters(&[1, 2, 3], &[2, 3], &[]), [1], "it grows");
    assert_eq!(only_voters(&[2], &[2], &[1]), [1, 2], "it moves");
    assert_eq!(only_voters(&[3], &[3], &[1, 2]), [1, 2, 3], "its move was redirected");
}
