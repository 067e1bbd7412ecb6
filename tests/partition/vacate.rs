//! Tests of a replica whose partition the cluster map places on other nodes.

use kapu::raft::{Body, Position};
use kapu::types::{Index, NodeId, Term};

use crate::harness::{Bench, replicas};

/// An entry that no log of these tests has.
const LATER: Position = Position {
    term: Term(1),
    index: Index(100),
};

/// Node 3 after the map has moved its partition away.
fn moved_away(mut bench: Bench) -> Bench {
    bench.hear_leader(NodeId(1));
    bench.place(&[1, 2]);
    bench.tick();
    bench
}

fn has_asked(bench: &Bench) -> bool {
    bench.sent.iter().any(|message| message.body == Body::VacateRequest)
}

/// Tells the replica that it was removed `at` this entry, and returns whether it keeps its state.
fn survives_removal(bench: &mut Bench, at: Position) -> bool {
    bench.step(NodeId(1), Term(1), Body::Removed { at });
    bench.settle();
    bench.core.status().has_state()
}

#[test]
fn a_replica_asks_the_leader_before_it_deletes_its_state() {
    let mut bench = moved_away(Bench::of_three(3));
    assert!(has_asked(&bench) && bench.core.status().has_state());
    assert!(!survives_removal(&mut bench, LATER));
}

#[test]
fn a_late_removal_does_not_delete_the_state() {
    let mut bench = moved_away(Bench::of_three(3));
    bench.receive_entry(NodeId(1), b"");
    let at = Position {
        index: Index(1),
        ..LATER
    };
    assert!(survives_removal(&mut bench, at));
}

/// Each node needs the cluster map, also if it has no vote.
#[test]
fn a_replica_of_the_system_partition_keeps_its_state() {
    let mut bench = Bench::of_three(3);
    // The system partition comes after all others, so this makes it partition 0.
    bench.core = bench.core.with_partitions(0);
    let mut bench = moved_away(bench);
    assert!(!has_asked(&bench));
    assert!(survives_removal(&mut bench, LATER));
}

#[test]
fn the_leader_confirms_no_removal_of_a_member() {
    let mut replicas = replicas();
    replicas.elect(0);
    let leader = replicas.node(0);
    let term = leader.core.status().term;
    for node in [3, 4] {
        leader.step(NodeId(node), term, Body::VacateRequest);
    }
    leader.settle();
    let removals = leader
        .sent
        .iter()
        .filter(|message| matches!(message.body, Body::Removed { .. }));
    assert_eq!(Vec::from_iter(removals.map(|message| message.to)), [NodeId(4)]);
}
