//! What may happen while a leader waits for old entries from its disk.

use kapu::limits;
use kapu::raft::{Fetch, Raft};
use kapu::types::NodeId;

use crate::disk::ReadAt;
use crate::lab::{ELECTION_TICKS, Lab};

/// A follower has missed `count` entries, and the others have restarted. Returns the leader, and its pending fetch.
fn fetching(count: u64, bytes: usize) -> (Lab, NodeId, Fetch) {
    let mut lab = Lab::new(3);
    lab.agree();
    let leader = lab.leader();
    let follower = lab.ids().into_iter().find(|id| *id != leader).expect("there are three");
    lab.disconnect(follower);
    let payloads = (0..count).map(|_| lab.payload(bytes)).collect();
    lab.cluster.propose(leader, payloads);
    lab.agree();
    for id in lab.present() {
        lab.crash(id);
        lab.restart(id);
        lab.cluster.replica_mut(id).disk.holds_fetches = true;
    }
    lab.agree();
    lab.connect(follower);
    lab.wait(3);
    let leader = lab.leader();
    let (fetch, _) = lab.cluster.replica(leader).disk.fetches[0];
    (lab, leader, fetch)
}

/// Completes the fetch of the leader, and returns the number of entries that the follower gets from it.
fn complete(lab: &mut Lab, leader: NodeId, fetch: Fetch) -> u64 {
    let last = |lab: &Lab| lab.cluster.raft(fetch.to).expect("it runs").log().last().index.0;
    let before = last(lab);
    lab.cluster.complete_fetches(leader, ReadAt::End);
    lab.tick();
    last(lab) - before
}

#[test]
fn a_leader_commits_and_keeps_its_term_during_a_fetch() {
    let (mut lab, leader, fetch) = fetching(1, 0);
    let payload = lab.start(leader).expect("it leads");
    lab.wait(4 * ELECTION_TICKS);
    assert!(lab.is_committed(&payload) && !lab.has_applied(fetch.to, &payload));
    assert_eq!((lab.leader(), lab.term(leader)), (leader, fetch.term));
    complete(&mut lab, leader, fetch);
    lab.tick();
    assert!(lab.has_applied(fetch.to, &payload));
}

/// Lets the fetch of each of these nodes hang, and returns the number of elections meanwhile.
fn hang(lab: &mut Lab, nodes: &[NodeId], timeouts: u32) -> usize {
    let before = lab.cluster.checks.elections();
    for _ in 0..timeouts * ELECTION_TICKS {
        for node in nodes {
            lab.cluster.event(*node, Raft::tick_hung_fetch);
        }
        lab.tick();
    }
    lab.cluster.checks.elections() - before
}

/// Symptom: a follower never caught up with a leader whose reads hung, although another voter had all entries.
#[test]
fn a_leader_whose_fetch_hangs_leaves_only_if_a_follower_needs_its_disk() {
    let (mut lab, leader, fetch) = fetching(1, 0);
    lab.disconnect(fetch.to);
    assert_eq!(hang(&mut lab, &[leader], 12), 0);
    lab.connect(fetch.to);
    for id in lab.ids() {
        lab.cluster.replica_mut(id).disk.holds_fetches = id == leader;
    }
    assert_eq!(hang(&mut lab, &[leader], 12), 1);
    lab.agree();
}

/// Symptom: two of five nodes had hung reads, and passed the leadership to each other, never to a healthy voter.
#[test]
fn a_leader_whose_fetch_hangs_chooses_no_impaired_voter() {
    let (mut lab, leader, fetch) = fetching(1, 0);
    let other = lab
        .ids()
        .into_iter()
        .find(|id| ![leader, fetch.to].contains(id))
        .unwrap();
    lab.cluster
        .event(leader, |raft| raft.set_impaired_and_slow(&[other], &[]));
    assert_eq!(hang(&mut lab, &[leader], 12), 0);
    lab.cluster.event(leader, |raft| raft.set_impaired_and_slow(&[], &[]));
    assert_eq!(hang(&mut lab, &[leader], 6), 1, "the voter is no longer impaired");
}

#[test]
fn two_voters_whose_fetches_hang_change_the_leader_rarely() {
    let (mut lab, ..) = fetching(1, 0);
    let all = lab.ids();
    assert_eq!(hang(&mut lab, &all, 13), 3);
}

#[test]
fn a_fetch_ends_at_the_limit_of_entries() {
    let (mut lab, leader, fetch) = fetching(limits::FETCH_ENTRIES_MAX + 1, 0);
    assert_eq!(complete(&mut lab, leader, fetch), limits::FETCH_ENTRIES_MAX);
}

#[test]
fn fetched_entries_fit_into_one_append_with_their_overhead() {
    let (mut lab, leader, fetch) = fetching(5, limits::APPEND_BYTES_MAX / 4);
    assert_eq!(complete(&mut lab, leader, fetch), 3);
}

#[test]
fn a_fetch_of_entries_that_were_compacted_meanwhile_is_no_failure() {
    let (mut lab, leader, fetch) = fetching(1, 0);
    lab.cluster.compact(leader, Some(fetch.first));
    lab.cluster.complete_fetches(leader, ReadAt::End);
    assert_eq!(lab.cluster.counts.fetches_failed, 1);
    lab.cluster.replica_mut(leader).disk.holds_fetches = false;
    lab.agree();
}

/// Between the two terms, another leader may have replaced these entries.
#[test]
fn a_fetch_of_an_earlier_term_is_repeated() {
    let (mut lab, leader, fetch) = fetching(1, 0);
    lab.cluster.event(leader, Raft::transfer_leader);
    lab.wait(ELECTION_TICKS);
    let other = lab.leader();
    lab.cluster.event(other, |raft| raft.transfer_leader_to(leader));
    lab.wait(ELECTION_TICKS);
    assert!(lab.leader() == leader && lab.term(leader) > fetch.term);
    assert_eq!(complete(&mut lab, leader, fetch), 0);
    assert!(complete(&mut lab, leader, fetch) > 0);
}

#[test]
#[should_panic(expected = "the log store has not returned the entries")]
fn other_entries_than_those_of_the_log_are_never_sent() {
    let (mut lab, leader, fetch) = fetching(1, 0);
    let mut entries = lab.cluster.replica(leader).disk.read(fetch).expect("it has them");
    entries[0].term = fetch.term;
    lab.cluster.event(leader, |raft| raft.fetched::<()>(fetch, Ok(entries)));
}
