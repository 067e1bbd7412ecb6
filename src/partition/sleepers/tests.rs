//! Which sleeping replicas wake, and when.

use super::*;
use crate::raft::Position;
use crate::types::Index;

const PEER: NodeId = NodeId(2);

fn led(partition: u32, term: u64) -> Leadership {
    Leadership {
        partition: PartitionId(partition),
        commit: Position {
            term: Term(term),
            index: Index(9),
        },
        ..Leadership::default()
    }
}

/// Replicas that sleep in term 5.
fn asleep(count: usize, silent_ticks: Option<u32>) -> Sleepers {
    let summary = |partition| Summary {
        own: led(partition, 5),
        has_state: true,
        is_saved: true,
        ..Summary::default()
    };
    let mut sleepers = Sleepers::new((0..).map(summary).take(count), 20, 100);
    let sleep = Sleep {
        contacts: vec![Contact {
            node: PEER,
            silent_ticks,
        }],
        until: Duration::MAX,
    };
    (0..count).for_each(|slot| sleepers.sleep(slot, &sleep));
    sleepers
}

/// The groups of replicas that wake within an election timeout, while the peer sends this heartbeat.
fn woken(mut sleepers: Sleepers, heartbeat: &NodeHeartbeat) -> Vec<Vec<usize>> {
    let tick = |_| {
        sleepers.receive(PEER, heartbeat);
        let slots = sleepers.tick(Duration::ZERO, false).0.into_iter().map(|(slot, _)| slot);
        Vec::from_iter(slots.filter(|slot| sleepers.wake(*slot).is_some()))
    };
    (0..20).map(tick).filter(|slots| !slots.is_empty()).collect()
}

#[test]
fn a_heartbeat_counts_only_for_the_partitions_and_terms_in_it() {
    let heartbeat = NodeHeartbeat {
        led: [led(0, 5), led(1, 4), led(77, 5)].into(),
        followed: vec![(PartitionId(2), Term(5)), (PartitionId(3), Term(4))],
        ..NodeHeartbeat::default()
    };
    assert_eq!(woken(asleep(5, Some(0)), &heartbeat), [[1, 3, 4]]);
}

#[test]
fn a_node_that_returns_does_not_wake_all_replicas_at_once() {
    let groups = woken(asleep(2 * limits::WAKES_MAX + 1, None), &NodeHeartbeat::default());
    assert_eq!(
        Vec::from_iter(groups.iter().map(Vec::len)),
        [limits::WAKES_MAX, limits::WAKES_MAX, 1]
    );
}

#[test]
fn requests_between_the_ticks_do_not_hide_the_silence_of_a_leader() {
    let mut sleepers = asleep(1, Some(3));
    for expected in 4..10 {
        sleepers.tick(Duration::ZERO, false);
        let contacts: Vec<_> = sleepers.wake(0).unwrap().collect();
        assert_eq!(contacts[0].silent_ticks, Some(expected));
        sleepers.sleep(
            0,
            &Sleep {
                contacts,
                until: Duration::MAX,
            },
        );
    }
}

/// Symptom: a node with a hung disk led its idle partitions for minutes, and the first request to each of them failed.
#[test]
fn a_hung_disk_wakes_the_leaders() {
    let mut sleepers = asleep(3, None);
    sleepers.replicas[2].summary.serves = true;
    let events = (0..5).flat_map(|_| sleepers.tick(Duration::ZERO, true).0);
    assert!(matches!(Vec::from_iter(events)[..], [(2, Event::WritesHang)]));
}
