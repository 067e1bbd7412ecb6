//! A watcher continues at the next leader, although the partition had no commands since it began to watch.

use std::sync::mpsc::channel;
use std::time::Duration;

use kapu::error::PartitionError;
use kapu::limits::{COMMAND_BYTES_MAX, UNCOMMITTED_BYTES_MAX};
use kapu::partition::{Event, Reply, WatchRequest, Watched};
use kapu::types::Revision;

use crate::harness::{Replicas, node, replicas};

/// Asks the leader while the last replica is disconnected. Returns the next revision, or `None` for `Compacted`.
fn watch(replicas: &mut Replicas, after: Option<Revision>) -> Result<Option<Revision>, PartitionError> {
    let (sender, answers) = channel();
    let (leader, prefix) = (replicas.leader(), String::new());
    let deadline = replicas.node(leader).now + Duration::from_secs(1);
    replicas.node(leader).core.handle(Event::Watch {
        watch: WatchRequest { prefix, after },
        reply: Reply::new(move |answer| sender.send(answer).unwrap()).until(deadline),
    });
    replicas.settle_without(2);
    replicas.node(leader).now = deadline;
    replicas.node(leader).flush();
    Ok(match answers.try_recv().unwrap()?.open().unwrap() {
        Watched::Events { revision, .. } => Some(revision),
        Watched::Compacted(_) => None,
    })
}

fn transfer(replicas: &mut Replicas, to: usize) {
    let leader = replicas.leader();
    replicas.node(leader).transfer_leader(node(to as u64 + 1));
    replicas.settle();
    assert_eq!(replicas.leader(), to);
}

fn assert_a_new_watch_continues_at(replicas: &mut Replicas, next_leader: usize) {
    let revision = watch(replicas, None).unwrap().unwrap();
    transfer(replicas, next_leader);
    replicas.node(next_leader).propose("a");
    replicas.settle();
    assert!(watch(replicas, Some(revision)).unwrap().is_some(), "events were lost");
}

/// Symptom: the restarted leader wrote no marked entry, so the next leader kept no events.
#[test]
fn a_watch_that_began_at_a_restarted_leader_continues() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(1).checkpoint();
    replicas.restart(1);
    replicas.pass(4);
    transfer(&mut replicas, 1);
    assert_a_new_watch_continues_at(&mut replicas, 0);
}

/// Symptom: the watch began without its marked entry, because a leader proposes nothing during a hand-over.
#[test]
fn the_first_watch_begins_only_after_a_hand_over_has_ended() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).transfer_leader(node(3));
    assert_eq!(watch(&mut replicas, None), Err(crate::not_leader(None)));
    // Node 3 has index 2 and is disconnected, so the hand-over times out.
    for _ in 0..20 {
        replicas.node(0).tick();
        replicas.settle_without(2);
    }
    assert_a_new_watch_continues_at(&mut replicas, 1);
}

#[test]
fn a_marked_entry_of_an_earlier_leadership_is_not_enough() {
    let mut replicas = replicas();
    replicas.elect(0);
    assert_a_new_watch_continues_at(&mut replicas, 1);
    // Nobody has watched for a long time, so this entry is not marked.
    replicas.node(1).now += Duration::from_hours(1);
    replicas.node(1).propose("b");
    replicas.settle();
    transfer(&mut replicas, 0);
    assert_a_new_watch_continues_at(&mut replicas, 1);
}

#[test]
fn the_first_watch_begins_only_if_the_log_has_room_for_a_marked_entry() {
    let mut replicas = replicas();
    replicas.elect(0);
    for _ in 0..UNCOMMITTED_BYTES_MAX / COMMAND_BYTES_MAX {
        replicas.node(0).propose(&"a".repeat(COMMAND_BYTES_MAX));
    }
    let refusal = watch(&mut replicas, None).unwrap_err();
    assert!(matches!(refusal, PartitionError::Overloaded(_)), "{refusal}");
    assert_a_new_watch_continues_at(&mut replicas, 1);
}
