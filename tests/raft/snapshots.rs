//! Tests of snapshots from other projects, with their names.
//!
//! They are the last lab of a course in distributed systems (6.824, 2D), and MicroRaft's `SnapshotTest`.
//!
//! As in the [labs](crate::labs), there is no clock, and safety is checked after every event. Here every node saves
//! its state and compacts its log even if other nodes still need the entries, so a node that was off for long needs a
//! snapshot.

use kapu::types::{Index, NodeId};

use crate::lab::{ELECTION_TICKS, Lab};

/// Entries between two snapshots of a node.
const EVERY: u64 = 10;

fn lab() -> Lab {
    let mut lab = Lab::new(3);
    lab.compact_every = Some(EVERY);
    lab.agree();
    lab
}

fn agree_often(lab: &mut Lab, times: u64) {
    (0..times).for_each(|_| drop(lab.agree()));
}

fn follower(lab: &mut Lab) -> NodeId {
    let leader = lab.leader();
    lab.ids().into_iter().find(|id| *id != leader).expect("there are three")
}

/// How a node becomes unavailable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Away {
    Disconnected,
    Crashed,
}

/// Makes nodes unavailable until the others have compacted their logs; every third time it is the leader.
fn install(away: Away, unreliable: bool) {
    let mut lab = lab();
    lab.unreliable = unreliable;
    for round in 0..12 {
        let victim = if round % 3 == 1 {
            lab.leader()
        } else {
            follower(&mut lab)
        };
        match away {
            Away::Disconnected => lab.disconnect(victim),
            Away::Crashed => lab.crash(victim),
        }
        agree_often(&mut lab, EVERY + 1);
        match away {
            Away::Disconnected => lab.connect(victim),
            Away::Crashed => lab.restart(victim),
        }
        let last = lab.agree();
        assert!(lab.has_applied(victim, &last), "round {round}");
    }
    assert!(lab.cluster.counts().snapshots >= 6, "{:?}", lab.cluster.counts());
}

#[test]
fn snapshot_basic() {
    let mut lab = lab();
    agree_often(&mut lab, 5 * EVERY);
    for id in lab.ids() {
        assert!(lab.base(id).0 >= 4 * EVERY, "node {id} has cut its log");
    }
    assert_eq!(lab.cluster.counts().snapshots, 0, "no node needed one");
}

#[test]
fn snapshot_install() {
    install(Away::Disconnected, false);
}

#[test]
fn snapshot_install_unreliable() {
    install(Away::Disconnected, true);
}

#[test]
fn snapshot_install_crash() {
    install(Away::Crashed, false);
}

#[test]
fn snapshot_install_unreliable_crash() {
    install(Away::Crashed, true);
}

#[test]
fn snapshot_all_crash() {
    let mut lab = lab();
    for _ in 0..5 {
        agree_often(&mut lab, EVERY + 1);
        let before = lab.agree();
        lab.ids().into_iter().for_each(|id| lab.crash(id));
        lab.ids().into_iter().for_each(|id| lab.restart(id));
        lab.agree();
        assert!(lab.ids().into_iter().all(|id| lab.has_applied(id, &before)));
    }
}

#[test]
fn when_follower_falls_too_far_behind_then_it_installs_snapshot() {
    let mut lab = lab();
    let slow = follower(&mut lab);
    lab.disconnect(slow);
    agree_often(&mut lab, 3 * EVERY);
    lab.connect(slow);
    let last = lab.agree();
    assert!(lab.has_applied(slow, &last));
    assert_eq!(lab.cluster.counts().snapshots, 1, "one is enough");
}

/// Symptom: before its snapshots, a new node got a full append for each partition. These filled its slow link, and it
/// could not use them.
#[test]
fn a_follower_that_needs_a_snapshot_gets_no_old_entries() {
    const LARGE: usize = 100_000;
    let mut lab = Lab::new(3);
    let (leader, payload) = (lab.leader(), lab.payload(LARGE));
    lab.cluster.propose(leader, vec![payload]).unwrap().unwrap();
    lab.agree();
    lab.cluster.compact(leader, Some(Index(1)));
    let applied = lab.cluster.raft(leader).unwrap().log().applied();
    lab.cluster.replica_mut(leader).save(applied);
    let before = lab.bytes;
    lab.join(NodeId(4));
    assert_eq!(lab.cluster.counts().snapshots, 1);
    assert!(lab.bytes - before < LARGE, "{} bytes", lab.bytes - before);
}

#[test]
fn when_follower_misses_a_few_entries_before_the_snapshot_then_it_catches_up_without_installing_snapshot() {
    let mut lab = lab();
    let slow = follower(&mut lab);
    lab.disconnect(slow);
    agree_often(&mut lab, 3);
    lab.connect(slow);
    lab.agree();
    assert_eq!(lab.cluster.counts().snapshots, 0);
}

#[test]
fn when_follower_crashes_while_it_installs_snapshot_then_it_installs_it_after_restart() {
    let mut lab = lab();
    let slow = follower(&mut lab);
    lab.disconnect(slow);
    agree_often(&mut lab, 3 * EVERY);
    lab.compact_every = None;
    lab.connect(slow);
    // Without the lab's automatic delivery: a snapshot is offered, and the node crashes after it has saved the state
    // and before it replaces the log.
    while lab.cluster.replica(slow).incoming.is_empty() {
        for id in lab.ids() {
            lab.cluster.tick(id);
            lab.cluster.flush(id);
        }
        for message in lab.cluster.network.take_all(|_| true) {
            let to = message.to;
            lab.cluster.deliver(message);
            lab.cluster.flush(to);
        }
    }
    lab.cluster.install(slow, 0, true);
    lab.restart(slow);
    let last = lab.agree();
    assert!(lab.has_applied(slow, &last));
}

#[test]
fn when_isolated_leader_appends_entries_then_it_loses_them_upon_install_snapshot() {
    let mut lab = lab();
    let old = lab.leader();
    lab.disconnect(old);
    let lost: Vec<_> = (0..5).filter_map(|_| lab.start(old)).collect();
    assert_eq!(lost.len(), 5, "it does not know that it is alone");
    agree_often(&mut lab, 2 * EVERY);
    lab.connect(old);
    let last = lab.agree();
    assert!(lab.has_applied(old, &last));
    assert!(
        lost.iter()
            .all(|payload| !lab.is_committed(payload) && !lab.has_applied(old, payload))
    );
    assert_eq!(lab.cluster.counts().snapshots, 1);
}

#[test]
fn when_follower_restarts_after_snapshot_then_it_goes_on_from_there() {
    let mut lab = lab();
    agree_often(&mut lab, 2 * EVERY);
    let restarted = follower(&mut lab);
    let base = lab.base(restarted);
    lab.crash(restarted);
    lab.restart(restarted);
    assert_eq!(lab.base(restarted), base);
    lab.agree();
    lab.wait(ELECTION_TICKS);
    assert_eq!(lab.cluster.counts().snapshots, 0, "it has what it needs");
}
