//! Tests of the automatic transfers to the preferred leader.

use std::time::Duration;

use kapu::limits;
use kapu::types::NodeId;

use crate::harness::{self, Replicas, replicas};

/// Node 1 is preferred, and the replica with the index `leader` leads.
fn replicas_led_by(leader: usize) -> Replicas {
    let mut replicas = replicas();
    (0..3).for_each(|at| replicas.node(at).place(&[1, 2, 3]));
    replicas.elect(leader);
    replicas
}

#[test]
fn leadership_goes_back_by_itself_to_the_replica_that_is_preferred() {
    let mut replicas = replicas_led_by(1);
    replicas.pass(4 * limits::BALANCE_TICKS);
    assert_eq!(replicas.leader(), 0);
}

/// Symptom: a node whose reads hung gave its leadership away, and got it back a second later.
#[test]
fn leadership_goes_back_only_when_the_preferred_node_is_no_longer_impaired() {
    let mut replicas = replicas_led_by(1);
    let mut leader_while_impaired = |node| {
        replicas.node(1).core.set_impaired_and_slow(&[node], &[]);
        replicas.pass(2 * limits::BALANCE_TICKS);
        replicas.leader()
    };
    assert_eq!(leader_while_impaired(NodeId(1)), 1, "the leader stays");
    assert_eq!(leader_while_impaired(NodeId(3)), 0, "only the preferred node matters");
}

/// A leader that was to be removed handed over, and got its leadership back before the new leader was asked to remove
/// it.
#[test]
fn leader_that_was_just_elected_leads_for_a_while() {
    let mut replicas = replicas_led_by(0);
    for _ in 1..limits::BALANCE_TICKS {
        (0..3).for_each(|node| replicas.node(node).tick());
        replicas.settle();
    }
    replicas.node(0).hand_over();
    replicas.settle();
    assert_eq!(replicas.leader(), 2);
    // A replica that stops would never lead again.
    replicas.restart(0);
    replicas.pass(limits::BALANCE_TICKS - 1);
    assert_eq!(replicas.leader(), 2);
    replicas.pass(1);
    assert_eq!(replicas.leader(), 0);
}

/// A requested handover was reverted a second later, because the new leader was not the preferred one.
#[test]
fn requested_leader_stays_until_another_is_elected() {
    let mut replicas = replicas_led_by(0);
    replicas.node(0).transfer_leader(harness::node(2));
    replicas.settle();
    assert_eq!(replicas.leader(), 1);
    replicas.pass(20 * limits::BALANCE_TICKS);
    assert_eq!(replicas.leader(), 1, "it stays");
    replicas.node(1).hand_over();
    replicas.settle();
    let next = replicas.leader();
    assert_ne!(next, 1);
    replicas.pass(4 * limits::BALANCE_TICKS);
    assert_eq!(replicas.leader(), 0, "the next leader was not requested");
}

#[test]
fn requested_leader_that_already_leads_stays_too() {
    let mut replicas = replicas();
    replicas.elect(1);
    replicas.node(1).transfer_leader(harness::node(2));
    replicas.pass(20 * limits::BALANCE_TICKS);
    assert_eq!(replicas.leader(), 1);
}

/// One slow write does not keep the leader of an idle partition where it is.
#[test]
fn preferred_replica_leads_again_after_one_slow_write() {
    let mut replicas = replicas_led_by(1);
    replicas.node(1).propose("a");
    replicas.node(1).flush();
    for _ in 0..8 {
        replicas.node(1).tick();
    }
    replicas.settle();
    assert_eq!(replicas.leader(), 1);
    replicas.pass(200 * limits::BALANCE_TICKS);
    assert_eq!(replicas.leader(), 0, "after {} idle ticks", 200 * limits::BALANCE_TICKS);
}

#[test]
fn preferred_replica_hands_over_equally_soon_each_time_that_its_disk_is_slow() {
    let mut replicas = replicas_led_by(0);
    let mut leads_while_slow = |slow: &[NodeId], intervals: u32| {
        (0..3).for_each(|at| replicas.node(at).core.set_impaired_and_slow(&[], slow));
        replicas.pass(intervals * limits::BALANCE_TICKS);
        replicas.leader() == 0
    };
    for _ in 0..4 {
        assert!(!leads_while_slow(&[NodeId(1)], 1));
        assert!(leads_while_slow(&[], 8));
    }
}

/// Node 1 is preferred, and leads.
fn replicas_with_priorities(priorities: [u8; 3]) -> Replicas {
    let mut replicas = replicas();
    (0..3).for_each(|at| replicas.node(at).place_with(&[1, 2, 3], &priorities));
    replicas.elect(0);
    replicas.pass(limits::BALANCE_TICKS);
    replicas
}

/// Node 1 leads for the time `length`, and restarts. Node 3 leads after it.
fn end_leadership(replicas: &mut Replicas, length: Duration) {
    (0..3).for_each(|at| replicas.node(at).now += length);
    replicas.node(0).core.set_impaired_and_slow(&[NodeId(2)], &[]);
    replicas.node(0).hand_over();
    replicas.settle();
    replicas.restart(0);
    assert_eq!(replicas.leader(), 2);
}

fn intervals_until_the_leader_changes(replicas: &mut Replicas) -> Option<u32> {
    let before = replicas.leader();
    (1..100).find(|_| {
        replicas.pass(limits::BALANCE_TICKS);
        replicas.leader() != before
    })
}

/// Node 3 leads, and would wait 16 intervals before it gives the leadership back to node 1.
fn replicas_after_short_leaderships() -> Replicas {
    let mut replicas = replicas_with_priorities([1, 1, 1]);
    for _ in 0..5 {
        end_leadership(&mut replicas, Duration::ZERO);
        intervals_until_the_leader_changes(&mut replicas);
    }
    end_leadership(&mut replicas, Duration::ZERO);
    replicas
}

/// Symptom: the network dropped the large packets of a node. It got its leaderships back every few seconds, lost them
/// with the first large entry, and 1.6 % of all calls failed.
#[test]
fn leadership_goes_back_later_after_each_short_leadership_of_the_preferred_replica() {
    let mut replicas = replicas_with_priorities([1, 1, 1]);
    let steady = limits::STEADY_LEADERSHIP_MIN;
    let short_leaderships =
        [1, 1, 2, 4, 8, 16, 32, 64, 64].map(|intervals| (steady - Duration::from_millis(1), intervals));
    for (length, intervals) in short_leaderships.into_iter().chain([(steady, 1)]) {
        end_leadership(&mut replicas, length);
        assert_eq!(intervals_until_the_leader_changes(&mut replicas), Some(intervals));
    }
}

/// Symptom: after a crash loop of the preferred node, a node with a slow disk led for 49 s.
#[test]
fn short_leaderships_do_not_keep_a_leader_with_a_slow_disk() {
    let mut replicas = replicas_after_short_leaderships();
    replicas.node(2).core.set_impaired_and_slow(&[], &[NodeId(3)]);
    assert_eq!(intervals_until_the_leader_changes(&mut replicas), Some(1));
}

#[test]
fn short_leaderships_do_not_delay_another_preferred_replica() {
    let mut replicas = replicas_after_short_leaderships();
    (0..3).for_each(|at| replicas.node(at).place(&[2, 1, 3]));
    assert_eq!(intervals_until_the_leader_changes(&mut replicas), Some(1));
}

/// Symptom: a node with the priority 0 led for a minute, although both other nodes were healthy.
#[test]
fn short_leaderships_do_not_keep_a_leader_whose_priority_is_below_that_of_a_third_voter() {
    for (priorities, impaired, slow, intervals) in [
        ([2, 1, 0], None, None, [1, 1, 1, 1]),
        ([2, 1, 0], Some(NodeId(2)), None, [1, 1, 2, 4]),
        ([2, 1, 0], None, Some(NodeId(2)), [1, 1, 2, 4]),
        ([2, 1, 1], None, None, [1, 1, 2, 4]),
    ] {
        let mut replicas = replicas_with_priorities(priorities);
        replicas
            .node(2)
            .core
            .set_impaired_and_slow(impaired.as_slice(), slow.as_slice());
        for intervals in intervals {
            end_leadership(&mut replicas, Duration::ZERO);
            assert_eq!(intervals_until_the_leader_changes(&mut replicas), Some(intervals));
        }
    }
}
