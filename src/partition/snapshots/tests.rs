//! Tests of the receiver of snapshots: which rows it requests, accepts and discards.

use bytes::Bytes;

use super::*;
use crate::config::ELECTION_TICKS;
use crate::machine::{Answer, Outbox, RestoreError, Row, Ticket};
use crate::types::{Index, LogTime, Term};

const LEADER: NodeId = NodeId(1);

/// A state machine without content.
struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: LogTime, _: Ticket, _: &[u8], _: &mut Outbox) {}

    fn query(&self, _: LogTime, _: &[u8]) -> Answer {
        Answer::new(())
    }

    fn changes(&self) -> usize {
        0
    }

    fn take_changes(&mut self) -> Vec<Row> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8], _: &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }

    fn digest(&self) -> u64 {
        0
    }
}

fn at(index: u64) -> Position {
    Position {
        term: Term(3),
        index: Index(index),
    }
}

fn rows(index: u64, after: &'static str, keys: &[&'static str]) -> SnapshotRows {
    let mut rows = SnapshotRows {
        at: at(index),
        after: Bytes::from_static(after.as_bytes()),
        rows: keys
            .iter()
            .map(|key| (Bytes::from_static(key.as_bytes()), Bytes::from_static(b"value")))
            .collect(),
        checksum: 0,
        end: None,
    };
    rows.checksum = rows.computed_checksum();
    rows
}

/// The keys after which rows were requested since the last call.
fn requested(snapshots: &mut Snapshots) -> Vec<(NodeId, Bytes)> {
    let of = |(to, body)| match body {
        Body::SnapshotRequest { after, .. } => (to, after),
        body => panic!("{body:?}"),
    };
    snapshots.send.drain(..).map(of).collect()
}

/// A receiver that is ready for the state up to 10.
fn receiving() -> Snapshots {
    let mut snapshots = Snapshots::default();
    snapshots.offered(LEADER, at(10));
    assert!(matches!(snapshots.steps.pop(), Some(Step::Receive(position)) if position == at(10)));
    snapshots.staged(at(10), Bytes::new(), None);
    assert_eq!(requested(&mut snapshots), [(LEADER, Bytes::new())]);
    snapshots
}

fn is_staging(snapshots: &mut Snapshots) -> bool {
    matches!(snapshots.steps.pop(), Some(Step::Stage(_)))
}

#[test]
fn rows_are_requested_after_the_last_stored_key() {
    let mut snapshots = receiving();
    snapshots.arrived(rows(10, "", &["a", "b"]));
    assert!(is_staging(&mut snapshots));
    assert!(
        requested(&mut snapshots).is_empty(),
        "nothing is asked for before rows are durable"
    );
    snapshots.staged(at(10), Bytes::from_static(b"b"), None);
    assert_eq!(requested(&mut snapshots), [(LEADER, Bytes::from_static(b"b"))]);
}

#[test]
fn rows_that_do_not_follow_are_not_taken() {
    let mut snapshots = receiving();
    snapshots.arrived(rows(10, "b", &["c"]));
    snapshots.arrived(rows(11, "", &["a"]));
    assert!(!is_staging(&mut snapshots), "of another place, and of another state");
    snapshots.arrived(rows(10, "", &["a"]));
    assert!(is_staging(&mut snapshots));
    snapshots.arrived(rows(10, "", &["a"]));
    assert!(!is_staging(&mut snapshots), "a double");
}

#[test]
fn damaged_rows_are_not_taken() {
    let mut snapshots = receiving();
    let mut damaged = rows(10, "", &["a", "b"]);
    damaged.rows[1].1 = Bytes::from_static(b"other");
    snapshots.arrived(damaged);
    assert!(!is_staging(&mut snapshots));
}

#[test]
fn a_value_that_moves_into_its_key_changes_the_checksum() {
    let split = |key: &'static [u8], value: &'static [u8]| SnapshotRows {
        rows: vec![(Bytes::from_static(key), Bytes::from_static(value))],
        ..rows(1, "", &[])
    };
    assert_ne!(
        split(b"ab", b"c").computed_checksum(),
        split(b"a", b"bc").computed_checksum()
    );
}

#[test]
fn lost_rows_are_requested_again() {
    let mut snapshots = receiving();
    (1..limits::SNAPSHOT_ASK_AGAIN_TICKS).for_each(|_| snapshots.tick());
    assert!(requested(&mut snapshots).is_empty());
    snapshots.tick();
    assert_eq!(requested(&mut snapshots), [(LEADER, Bytes::new())]);
}

/// Symptom: behind a link of 10 Mbit/s, a new node received 149 MB in place of 18 MB, and never completed its join.
/// Repeated rows filled the link, and its heartbeats waited behind them.
#[test]
fn on_a_slow_link_the_repeated_requests_end() {
    const TICKS_PER_MESSAGE: u32 = 25;
    let mut snapshots = receiving();
    let (mut link, mut stored) = (std::collections::VecDeque::from([Bytes::new()]), Bytes::new());
    for number in 0..40_u8 {
        (0..TICKS_PER_MESSAGE).for_each(|_| snapshots.tick());
        if link.pop_front().unwrap() == stored {
            stored = vec![number].into();
            snapshots.staged(at(10), stored.clone(), None);
        }
        link.extend(requested(&mut snapshots).into_iter().map(|(_, after)| after));
    }
    assert_eq!(link, [Bytes::from_static(&[39])]);
}

/// The sizes of 100 messages of one transfer, if `ticks` gives the time from a request to its rows.
fn sizes_on_link(mut ticks: impl FnMut(usize) -> usize) -> Vec<usize> {
    let (mut snapshots, mut sizes) = (receiving(), vec![limits::SNAPSHOT_ROWS_BYTES_STEP]);
    for number in 1..100 {
        (0..ticks(sizes[number - 1])).for_each(|_| snapshots.tick());
        snapshots.arrived(rows(10, "", &[]));
        // The own disk is slow, which says nothing about the link.
        (0..limits::SNAPSHOT_LATE_TICKS).for_each(|_| snapshots.tick());
        snapshots.staged(at(10), Bytes::new(), None);
        match snapshots.send.pop() {
            Some((_, Body::SnapshotRequest { bytes_max, .. })) => sizes.push(bytes_max),
            other => panic!("{other:?}"),
        }
    }
    sizes
}

/// Symptom: a node failed during a join over 4 Mbit/s. A partition then had no leader for 25 s, because its votes
/// waited behind the rows of other partitions.
#[test]
fn the_size_of_the_messages_follows_the_link() {
    const BYTES_PER_TICK: usize = 4 * 1024;
    let slow = sizes_on_link(|bytes| bytes / BYTES_PER_TICK);
    let ticks = slow[10..].iter().map(|bytes| bytes / BYTES_PER_TICK);
    assert_eq!((ticks.clone().min(), ticks.max()), (Some(4), Some(8)));
    let full = sizes_on_link(|_| ELECTION_TICKS as usize);
    assert_eq!(full, [limits::SNAPSHOT_ROWS_BYTES_STEP; 100]);
}

/// Symptom: with a round trip of 180 ms, a drain took 67 s in place of 6 s.
#[test]
fn a_long_round_trip_does_not_make_the_messages_small() {
    assert_eq!(sizes_on_link(|_| 15)[15..], [limits::SNAPSHOT_ROWS_BYTES_MAX; 85]);
}

/// Symptom: with a round trip of 170 ms, a transfer was 12 times slower after a pause of the receiver. No ticks passed
/// during the pause, so that round trip seemed short, and all later ones seemed late.
#[test]
fn one_short_round_trip_does_not_keep_the_messages_small() {
    let mut ticks = [15, 15, 0].into_iter();
    let sizes = sizes_on_link(|_| ticks.next().unwrap_or(15));
    assert_eq!(sizes[40..], [limits::SNAPSHOT_ROWS_BYTES_MAX; 60]);
}

#[test]
fn repeated_requests_keep_the_snapshot_of_the_leader_open() {
    let mut snapshots = receiving();
    for _ in 0..4 {
        (0..limits::SNAPSHOT_IDLE_TICKS_MAX / 2).for_each(|_| snapshots.tick());
        assert!(!requested(&mut snapshots).is_empty());
    }
}

#[test]
fn requests_between_two_ticks_are_limited() {
    let mut snapshots = receiving();
    let mut answered = 0;
    loop {
        snapshots.arrived(rows(10, "", &[]));
        assert!(is_staging(&mut snapshots));
        snapshots.staged(at(10), Bytes::new(), None);
        answered += 1;
        if requested(&mut snapshots).is_empty() {
            break;
        }
    }
    assert_eq!(answered, limits::SNAPSHOT_MESSAGES_PER_TICK_MAX);
    snapshots.tick();
    assert_eq!(requested(&mut snapshots).len(), 1, "the next tick goes on");
}

#[test]
fn a_transfer_that_moves_is_not_given_up_for_a_newer_offer() {
    let mut snapshots = receiving();
    snapshots.offered(NodeId(2), at(20));
    assert!(snapshots.steps.is_empty());
    (0..limits::SNAPSHOT_REPLACE_TICKS).for_each(|_| snapshots.tick());
    snapshots.offered(NodeId(2), at(20));
    assert!(matches!(snapshots.steps.pop(), Some(Step::Receive(position)) if position == at(20)));
    snapshots.staged(at(10), Bytes::from_static(b"z"), None);
    assert_eq!(
        snapshots.incoming.as_ref().map(|incoming| incoming.after.clone()),
        Some(Bytes::new()),
        "what was kept of the old one is not taken for the new one"
    );
}

#[test]
fn after_an_equal_offer_rows_are_requested_from_the_new_leader() {
    let mut snapshots = receiving();
    snapshots.offered(NodeId(3), at(10));
    (0..limits::SNAPSHOT_ASK_AGAIN_TICKS).for_each(|_| snapshots.tick());
    assert_eq!(requested(&mut snapshots), [(NodeId(3), Bytes::new())]);
}

#[test]
fn rows_are_read_only_of_what_is_open() {
    let mut snapshots = Snapshots::default();
    let wanted = || Wanted {
        to: NodeId(2),
        after: Bytes::new(),
        bytes_max: 1,
    };
    snapshots.requested(at(10), wanted());
    assert!(snapshots.steps.is_empty());
    snapshots.outgoing.open = Some(at(10));
    snapshots.requested(at(9), wanted());
    assert!(snapshots.steps.is_empty());
    snapshots.requested(at(10), wanted());
    assert!(matches!(
        snapshots.steps.pop(),
        Some(Step::Read(Wanted { to: NodeId(2), .. }))
    ));
}

#[test]
fn an_unused_snapshot_is_closed() {
    let mut snapshots = Snapshots::default();
    snapshots.outgoing.open = Some(at(10));
    (1..limits::SNAPSHOT_IDLE_TICKS_MAX).for_each(|_| snapshots.tick());
    assert!(snapshots.pinned().is_some());
    snapshots.tick();
    assert!(snapshots.pinned().is_none() && matches!(snapshots.steps.pop(), Some(Step::Close)));
}

/// Symptom: a link that failed for 5 s in each 30 s made each transfer begin again, and the node never caught up.
#[test]
fn an_interrupted_transfer_keeps_its_snapshot_open_for_longer() {
    let (idle, interrupted) = (limits::SNAPSHOT_IDLE_TICKS_MAX, limits::SNAPSHOT_INTERRUPTED_TICKS_MAX);
    for (finished, leads, log_base, expected) in [
        (&[][..], true, 10, interrupted),
        (&[3], true, 10, interrupted),
        (&[2, 3], true, 10, idle),
        (&[], false, 10, idle),
        (&[], true, 11, idle),
    ] {
        let mut snapshots = Snapshots::default();
        snapshots.outgoing.open = Some(at(10));
        for node in [2, 3] {
            snapshots.read(NodeId(node), Box::new(rows(10, "", &["a"])));
        }
        for &node in finished {
            let mut last = rows(10, "a", &["b"]);
            last.end = Some(SnapshotEnd {
                log_time: LogTime(7),
                hlc: None,
                membership: Membership::default(),
            });
            snapshots.read(NodeId(node), Box::new(last));
        }
        snapshots.forget_hopeless_transfers(leads, Index(log_base));
        (1..expected).for_each(|_| snapshots.tick());
        assert!(snapshots.pinned().is_some(), "{finished:?}");
        snapshots.tick();
        assert!(snapshots.pinned().is_none(), "{finished:?}");
    }
}

#[test]
fn the_last_rows_bring_the_machine_and_it_is_kept_until_it_is_installed() {
    let mut snapshots = receiving();
    snapshots.arrived(rows(10, "", &["a"]));
    let machine: Box<dyn StateMachine> = Box::new(Nothing);
    let end = SnapshotEnd {
        log_time: LogTime(7),
        hlc: None,
        membership: crate::raft::Membership::default(),
    };
    snapshots.staged(
        at(10),
        Bytes::from_static(b"a"),
        Some(Box::new(Finished { machine, end })),
    );
    assert!(!snapshots.is_installing());
    assert!(requested(&mut snapshots).is_empty(), "it is whole");
}

/// Symptom: after the sender of four snapshots had died, the receiver took no other snapshot until its restart.
#[test]
fn a_transfer_without_a_sender_ends() {
    let mut snapshots = receiving();
    (1..limits::SNAPSHOT_ABANDON_TICKS).for_each(|_| snapshots.tick());
    assert!(snapshots.is_active());
    snapshots.tick();
    assert!(!snapshots.is_active() && matches!(snapshots.steps.pop(), Some(Step::Abandon)));
}
