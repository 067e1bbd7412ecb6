//! The two steps of a flush.

use kapu::partition::Event;
use kapu::raft::{Body, Position};

use crate::harness::{node, replicas};

/// Symptom: under load, the disk of a follower was idle while the follower applied the previous entry.
#[test]
fn a_follower_returns_its_write_before_it_applies_the_previous_entry() {
    let mut group = replicas();
    group.elect(0);
    group.node(0).propose("first");
    group.settle();
    let leader = group.node(0);
    leader.propose("second");
    leader.flush();
    let append = leader.sent.drain(..).find(|message| message.to == node(2)).unwrap();

    let follower = group.node(1);
    follower.core.handle(Event::Message(append));
    let (write, flush) = follower.begin_flush();
    assert_eq!((write.unwrap().entries.len(), follower.replayed()), (1, 0));
    let effects = follower.core.end_flush(flush);
    assert_eq!((effects.late_writes, follower.replayed()), (vec![], 1));
}

/// Symptom: a restart with 256 partitions needed 40 % more memory.
/// Cause: all partitions of a loop read their entries before the first one applied them.
#[test]
fn entries_are_read_only_in_the_step_that_applies_them() {
    let mut group = replicas();
    group.elect(0);
    group.node(0).propose("first");
    group.settle();
    group.restart(1);
    let leader = group.node(0).core.status();
    let append = Body::Append {
        prev: Position {
            term: leader.term,
            index: leader.last,
        },
        entries: Vec::new(),
        commit: leader.commit,
        round: 0,
    };

    let follower = group.node(1);
    follower.step(node(1), leader.term, append);
    let before = follower.disk_reads();
    let (_, flush) = follower.begin_flush();
    assert_eq!(follower.disk_reads(), before);
    follower.core.end_flush(flush);
    assert!(follower.disk_reads() > before);
}
