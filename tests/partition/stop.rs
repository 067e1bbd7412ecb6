//! Tests of the hand-over before a node stops.

use kapu::raft::{Body, Message, Role};
use kapu::types::NodeId;

use crate::harness::{HEARTBEAT_TICKS, Replicas, replicas};

#[test]
fn handing_over_ends_when_another_leads() {
    let mut replicas = replicas();
    let leader = 0;
    replicas.elect(leader);
    let done = replicas.node(leader).hand_over();
    replicas.settle();
    assert!(done.is_set());
    assert_ne!(replicas.node(leader).core.status().role, Role::Leader);
}

/// Symptom: a planned stop left a partition without a leader for an election timeout, because the third node was slow.
/// Cause: the old leader stopped when the vote request arrived, before its own vote was durable and sent.
#[test]
fn handing_over_does_not_end_before_the_next_leader_is_known() {
    let mut replicas = replicas();
    replicas.elect(0);
    let done = replicas.node(0).hand_over();
    replicas.settle_where(|message| !matches!(message.body, Body::VoteResponse { .. }));
    assert_eq!(replicas.node(0).core.status().role, Role::Follower);
    assert!(!done.is_set());
}

/// Symptom: a node led a partition when it ended, so the others had to wait for an election timeout.
/// Cause: it took part in elections as a candidate while it waited for its hand-overs.
#[test]
fn a_replica_that_stops_does_not_campaign() {
    let mut replicas = replicas();
    replicas.elect(0);
    let _done = replicas.node(1).hand_over();
    replicas.node(0).transfer_leader(NodeId(2));
    replicas.settle();
    assert_eq!(replicas.leader(), 0);
    for _ in 0..100 {
        replicas.node(1).tick();
        assert_eq!(replicas.node(1).core.status().role, Role::Follower);
    }
}

#[test]
fn a_replica_that_stops_still_votes_when_its_leader_has_failed() {
    let mut replicas = replicas();
    replicas.elect(0);
    let _done = replicas.node(1).hand_over();
    for _ in 0..100 {
        replicas.node(1).tick();
        replicas.node(2).tick();
        replicas.settle_without(0);
    }
    assert_eq!(replicas.node(2).core.status().role, Role::Leader);
}

/// Ticks node 0 for two heartbeat intervals, which is less than an election timeout.
fn pass_two_heartbeats(replicas: &mut Replicas, arrives: impl Fn(&Message) -> bool) {
    for _ in 0..2 * HEARTBEAT_TICKS {
        replicas.settle_where(&arrives);
        replicas.node(0).tick();
    }
    replicas.settle_where(&arrives);
}

/// Symptom: a planned stop of two of five nodes stalled the clients more than twice as long as their crash.
/// Cause: the leader asked one voter, once, and that one was stopping too.
#[test]
fn handing_over_skips_a_voter_that_stops() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(2).hand_over();
    replicas.node(0).hand_over();
    pass_two_heartbeats(&mut replicas, |_| true);
    assert_eq!(replicas.leader(), 1);
}

#[test]
fn handing_over_skips_a_voter_that_has_just_ended() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).hand_over();
    pass_two_heartbeats(&mut replicas, |message| message.to != NodeId(3));
    assert_eq!(replicas.leader(), 1);
}

/// Symptom: in a fast rolling restart, a node waited for a second and ended as a leader.
/// Cause: the voter that it asked had just started, and did not know its leader yet.
#[test]
fn handing_over_reaches_a_voter_that_has_just_started() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.restart(2);
    replicas.node(0).hand_over();
    replicas.settle();
    assert_eq!(replicas.leader(), 2);
}

/// The first one may be writing its vote, and two candidates can both lose.
#[test]
fn handing_over_asks_no_second_voter_while_the_first_is_silent() {
    let mut replicas = replicas();
    replicas.elect(0);
    let term = replicas.node(0).core.status().term;
    replicas.node(0).hand_over();
    pass_two_heartbeats(&mut replicas, |message| message.term == term);
    assert_eq!(replicas.node(2).core.status().role, Role::Candidate);
    assert_eq!(replicas.node(1).core.status().role, Role::Follower);
}

#[test]
fn a_pre_candidate_that_stops_gives_up() {
    let mut replicas = replicas();
    replicas.node(0).tick_until(Role::PreCandidate);
    assert!(replicas.node(0).hand_over().is_set());
    replicas.settle();
    assert_eq!(replicas.node(0).core.status().role, Role::Follower);
}

/// Symptom: a node that was stopped during a transfer to it left the partition without a leader.
/// Cause: it did not lead yet, so it ended at once. But the old leader had already stepped down.
#[test]
fn a_candidate_that_stops_wins_and_hands_over() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).transfer_leader(NodeId(2));
    replicas.settle_where(|message| !matches!(message.body, Body::VoteResponse { .. }));
    let done = replicas.node(1).hand_over();
    assert!(!done.is_set());
    for _ in 0..HEARTBEAT_TICKS {
        replicas.node(1).tick();
        replicas.settle();
    }
    assert!(done.is_set());
    assert_ne!(replicas.leader(), 1);
}

#[test]
fn a_follower_that_stops_waits_for_the_election_in_which_it_has_voted() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).transfer_leader(NodeId(2));
    replicas.settle_where(|message| !matches!(message.body, Body::VoteResponse { .. }));
    let done = replicas.node(2).hand_over();
    assert!(!done.is_set());
    for _ in 0..HEARTBEAT_TICKS {
        replicas.node(1).tick();
        replicas.settle();
    }
    assert!(done.is_set());
}

/// Symptom: a node that was stopped just after its election ended at once, as the leader.
/// Cause: no follower had replied yet, so it found no successor.
#[test]
fn a_new_leader_that_stops_waits_for_the_first_reply_and_hands_over() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).transfer_leader(NodeId(2));
    replicas.settle_where(|message| message.from != NodeId(2) || !matches!(message.body, Body::Append { .. }));
    assert_eq!(replicas.leader(), 1);
    let done = replicas.node(1).hand_over();
    assert!(!done.is_set());
    replicas.pass(HEARTBEAT_TICKS);
    assert!(done.is_set());
    assert_ne!(replicas.leader(), 1);
}

/// Symptom: with a round trip of 80 ms, a voter of priority 0 got all partitions.
/// Cause: the leader gave up the best voter after a heartbeat interval, before any voter could reply.
#[test]
fn handing_over_keeps_the_best_voter_if_all_reply_late() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).hand_over();
    (0..HEARTBEAT_TICKS).for_each(|_| replicas.node(0).tick());
    replicas.settle();
    assert_eq!(replicas.leader(), 2);
}

#[test]
fn a_stop_during_a_transfer_asks_no_second_voter() {
    let mut replicas = replicas();
    replicas.elect(0);
    let term = replicas.node(0).core.status().term;
    replicas.node(0).transfer_leader(NodeId(2));
    replicas.settle_where(|message| message.term == term);
    replicas.node(0).hand_over();
    pass_two_heartbeats(&mut replicas, |message| message.term == term);
    assert_eq!(replicas.node(1).core.status().role, Role::Candidate);
    assert_eq!(replicas.node(2).core.status().role, Role::Follower);
}

/// Symptom: a node ended as the leader, although a third node was ready.
/// Cause: its stop began during a transfer to a voter that was stopping too, and it asked only that one.
#[test]
fn a_stop_during_a_transfer_skips_a_voter_that_stops() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(1).hand_over();
    replicas.node(0).transfer_leader(NodeId(2));
    replicas.node(0).hand_over();
    pass_two_heartbeats(&mut replicas, |_| true);
    assert_eq!(replicas.leader(), 2);
}

#[test]
fn a_stop_during_a_transfer_skips_a_voter_that_does_not_get_the_last_entry() {
    let mut replicas = replicas();
    replicas.node(0).tick_until(Role::PreCandidate);
    replicas.settle_without(1);
    replicas.node(0).transfer_leader(NodeId(2));
    replicas.node(0).hand_over();
    pass_two_heartbeats(&mut replicas, |message| message.to != NodeId(2));
    assert_eq!(replicas.leader(), 2);
}

/// Symptom: with an election timeout of 4 s, a node ended as the leader, although a third node was ready.
/// Cause: it had sent `TimeoutNow` to a dead voter that had all entries, and waited for that election.
#[test]
fn a_stop_during_a_transfer_skips_a_voter_that_has_just_ended() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).transfer_leader(NodeId(3));
    replicas.settle_without(2);
    replicas.node(0).hand_over();
    pass_two_heartbeats(&mut replicas, |message| message.to != NodeId(3));
    assert_eq!(replicas.leader(), 1);
}

#[test]
fn handing_over_asks_the_only_ready_voter_again() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).hand_over();
    replicas.settle_where(|message| message.to != NodeId(2) && !matches!(message.body, Body::TimeoutNow { .. }));
    pass_two_heartbeats(&mut replicas, |message| message.to != NodeId(2));
    assert_eq!(replicas.leader(), 2);
}

/// A sleeping leader gets no replies, so it would not start its search again after a cancelled transfer.
#[test]
fn a_leader_that_stops_does_not_sleep() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).hand_over();
    // Node 3 gets `TimeoutNow` and is silent from then on.
    replicas.settle_where(|message| !matches!(message.body, Body::TimeoutNow { .. }));
    for _ in 0..30 {
        replicas.node(0).tick();
        assert!(replicas.node(0).core.try_sleep().is_none());
        replicas.settle_where(|message| message.to != NodeId(3) && !matches!(message.body, Body::TimeoutNow { .. }));
    }
    assert_eq!(replicas.leader(), 0);
}

#[test]
fn a_transfer_during_a_stop_asks_no_second_voter() {
    let mut replicas = replicas();
    replicas.elect(0);
    let term = replicas.node(0).core.status().term;
    replicas.node(0).hand_over();
    replicas.settle_where(|message| message.term == term);
    let refusal = replicas.node(0).try_transfer_leader(Some(NodeId(2))).unwrap_err();
    assert!(refusal.is_passing(), "{refusal}");
    pass_two_heartbeats(&mut replicas, |message| message.term == term);
    assert_eq!(replicas.node(1).core.status().role, Role::Follower);
}
