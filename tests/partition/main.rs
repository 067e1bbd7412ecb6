//! Tests of a partition's core: events in, effects out, without clock, disk or network.
#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod balance;
mod flush;
mod harness;
mod stop;
mod vacate;
mod watch;

use std::time::Duration;

use bytes::Bytes;
use harness::{Answer, Bench, HEARTBEAT_TICKS, Replicas, replicas};
use kapu::error::{LeaderHint, NotLeader, PartitionError};
use kapu::limits;
use kapu::partition::{Event, Failure};
use kapu::raft::{Body, Entry, Message, Position, Role};
use kapu::types::{Index, NodeId, PartitionId, Term};

/// The refusal of a replica that does not lead. Without a cluster map, it has no address.
fn not_leader(leader: Option<(NodeId, Term)>) -> PartitionError {
    let address = String::new();
    PartitionError::NotLeader(NotLeader {
        partition: PartitionId(0),
        partitions: 1,
        leader: leader.map(|(node, term)| LeaderHint { node, term, address }),
    })
}

#[test]
fn a_later_entry_may_answer_a_command() {
    let mut node = Bench::single();
    let waits = [node.propose("wait"), node.propose("wait")];
    node.settle();
    assert_eq!(waits[0].get(), None);
    let wakes = node.propose("wake");
    node.settle();
    assert_eq!(wakes.text(), "wake applied as 3");
    assert_eq!(waits.map(|wait| wait.text()), ["a later command", "a later command"]);
}

#[test]
fn a_caller_without_an_answer_is_refused_after_its_deadline() {
    let mut node = Bench::single();
    let deadline = node.now + Duration::from_secs(2);
    let wait = node.propose_until("wait", deadline);
    node.settle();
    node.tick();
    assert_eq!(wait.get(), None);
    node.now = deadline;
    node.tick();
    assert!(matches!(wait.get(), Some(Err(PartitionError::Unknown(_)))));
    node.propose("wake");
    node.settle();
}

#[test]
fn the_passing_of_log_time_may_answer_a_command() {
    let mut node = Bench::single();
    let (wait, _) = (node.propose("wait"), node.propose("alarm 700"));
    node.settle();
    assert_eq!(wait.get(), None);
    node.now += Duration::from_millis(800);
    node.tick();
    node.settle();
    assert_eq!(wait.text(), "the alarm");
}

#[test]
fn outcome_is_returned_only_when_the_entry_is_durable() {
    let mut node = Bench::single();
    let answer = node.propose("a");
    node.flush();
    assert_eq!(answer.get(), None, "nothing is durable yet");
    node.persist_all();
    assert_eq!(answer.text(), "a applied as 1");
}

#[test]
fn commands_of_one_flush_share_one_entry() {
    let mut node = Bench::single();
    let before = node.core.status().last;
    let answers: Vec<_> = ["a", "b", "c"].iter().map(|command| node.propose(command)).collect();
    node.settle();
    assert_eq!(node.core.status().last, before.next());
    let texts: Vec<_> = answers.iter().map(Answer::text).collect();
    assert_eq!(texts, ["a applied as 1", "b applied as 2", "c applied as 3"]);
}

#[test]
fn commands_over_the_limit_of_an_entry_go_into_several() {
    let mut node = Bench::single();
    let before = node.core.status().last;
    let answers: Vec<_> = (0..limits::ENTRY_COMMANDS_MAX + 1).map(|_| node.propose("a")).collect();
    node.settle();
    assert_eq!(node.core.status().last, before.next().next());
    assert_eq!(
        answers.last().unwrap().text(),
        format!("a applied as {}", limits::ENTRY_COMMANDS_MAX + 1)
    );
}

#[test]
fn commands_over_the_bytes_of_an_entry_go_into_several() {
    let mut node = Bench::single();
    let before = node.core.status().last;
    let large = "x".repeat(limits::COMMAND_BYTES_MAX);
    let answers: Vec<_> = (0..5).map(|_| node.propose(&large)).collect();
    node.settle();
    assert_eq!(
        node.core.status().last.0,
        before.0 + 3,
        "two of the largest commands fit in one entry"
    );
    assert!(answers[4].text().ends_with("applied as 5"));
}

/// Symptom: under overload, a cluster did almost no useful work. Cause: the leader replicated commands whose callers
/// had given up.
#[test]
fn command_whose_caller_has_given_up_is_refused_and_never_enters_the_log() {
    let mut node = Bench::single();
    let before = node.core.status().last;
    let late = node.propose_until("late", node.now);
    node.settle();
    assert_eq!(late.get(), Some(Err(PartitionError::Expired)));
    assert_eq!(node.core.status().last, before);
    let (late, in_time) = (
        node.propose_until("late", node.now),
        node.propose_until("a", node.now + Duration::from_millis(1)),
    );
    node.settle();
    assert_eq!(late.get(), Some(Err(PartitionError::Expired)));
    assert_eq!(in_time.text(), "a applied as 1");
}

#[test]
fn replica_that_does_not_lead_refuses_and_names_the_leader() {
    let (mut follower, leader) = (Bench::of_three(1), harness::node(2));
    let answer = follower.propose("a");
    follower.settle();
    assert_eq!(answer.get(), Some(Err(not_leader(None))));
    follower.hear_leader(leader);
    let answer = follower.propose("a");
    let question = follower.query("count");
    follower.settle();
    let term = follower.core.status().term;
    assert_eq!(answer.get(), Some(Err(not_leader(Some((leader, term))))));
    assert_eq!(question.get(), Some(Err(not_leader(Some((leader, term))))));
}

#[test]
fn leader_serves_nothing_before_its_opening_entry_is_applied() {
    let mut node = Bench::fresh_single();
    node.tick_until(Role::Leader);
    let (answer, question) = (node.propose("a"), node.query("count"));
    node.flush();
    assert_eq!(answer.get(), Some(Err(not_leader(None))));
    assert_eq!(question.get(), Some(Err(not_leader(None))));
}

#[test]
fn deposed_leader_returns_unknown_outcomes_to_its_callers() {
    let mut replicas = replicas();
    let leader = 0;
    replicas.elect(leader);
    let waiting = replicas.node(leader).propose("wait");
    replicas.settle();
    let (answer, question) = (replicas.node(leader).propose("a"), replicas.node(leader).query("count"));
    replicas.node(leader).settle();
    let deposer = harness::node((leader as u64 + 1) % 3 + 1);
    let term = replicas.node(leader).core.status().term.next();
    replicas.node(leader).step(
        deposer,
        term,
        Body::Heartbeat {
            commit: Index(0),
            round: 0,
            compact: Index(0),
            held_by_all: Index(0),
        },
    );
    replicas.node(leader).settle();
    for (answer, why) in [
        (answer, "the entry may still be committed"),
        (waiting, "the next leader gives the answer"),
    ] {
        assert!(matches!(answer.get(), Some(Err(PartitionError::Unknown(_)))), "{why}");
    }
    assert!(
        matches!(question.get(), Some(Err(PartitionError::NotLeader(_)))),
        "a read that was not confirmed did nothing"
    );
}

#[test]
fn read_waits_for_a_majority_and_sees_what_was_acknowledged_before() {
    let mut replicas = replicas();
    let leader = 0;
    replicas.elect(leader);
    let write = replicas.node(leader).propose("a");
    replicas.settle();
    assert_eq!(write.text(), "a applied as 1");
    let read = replicas.node(leader).query("count");
    replicas.node(leader).settle();
    assert_eq!(read.get(), None, "no majority has answered yet");
    replicas.settle();
    assert_eq!(read.text(), "count 1, alarms 0");
}

#[test]
fn log_time_follows_the_monotonic_clock_and_goes_on_at_the_next_leader() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).now += Duration::from_secs(5);
    replicas.node(0).propose("a");
    replicas.settle();
    // The followers apply the command with the next heartbeat.
    replicas.pass(5);
    let then = replicas.node(0).log_time();
    assert!(then >= 5_000, "five seconds passed at the leader");
    // There are no new entries in the meantime, so only the clocks of the followers measure this time.
    (1..3).for_each(|follower| replicas.node(follower).now += Duration::from_secs(19));
    replicas.node(0).hand_over();
    replicas.settle();
    let second = replicas.leader();
    let write = replicas.node(second).propose("b");
    replicas.settle();
    assert_eq!(write.text(), "b applied as 2");
    assert_eq!(
        replicas.node(second).log_time(),
        then + 19_000,
        "the time since the last stamp counts at the next leader"
    );
}

/// Symptom: an election prolonged all leases by its duration (seed 1188).
/// Cause: time counted from when the last stamp was applied, and only the next leader had committed that entry.
#[test]
fn log_time_counts_from_the_arrival_of_an_entry_that_is_applied_later() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).propose("a");
    replicas.settle();
    let then = replicas.node(0).log_time();
    (1..3).for_each(|follower| replicas.node(follower).now += Duration::from_secs(19));
    replicas.node(0).hand_over();
    replicas.settle();
    let second = replicas.leader();
    replicas.node(second).propose("b");
    replicas.settle();
    assert_eq!(replicas.node(second).log_time(), then + 19_000);
}

#[test]
fn hybrid_time_grows_along_the_log_though_the_next_leader_is_an_hour_behind() {
    let mut replicas = replicas();
    replicas.elect(0);
    let ahead = replicas.node(0).wall;
    (1..3).for_each(|node| replicas.node(node).wall -= Duration::from_secs(3600));
    for leads in 0..2 {
        (0..3).for_each(|_| {
            let leader = replicas.leader();
            replicas.node(leader).propose("a");
            replicas.settle();
        });
        let leader = replicas.leader();
        if leads == 0 {
            replicas.node(leader).hand_over();
            replicas.settle();
            assert_ne!(replicas.leader(), leader);
        }
    }
    let leader = replicas.leader();
    for _ in 0..2 {
        replicas.node(leader).tick();
        replicas.settle();
    }
    for node in 0..3 {
        let stamps = &replicas.node(node).stamps;
        assert_eq!(stamps.len(), 6);
        assert!(stamps.is_sorted_by(|a, b| a < b), "{stamps:?}");
        assert_eq!(
            stamps[5].millis(),
            u64::try_from(ahead.as_millis()).unwrap(),
            "it counts on from where the first leader was"
        );
        let applied_at = stamps.last().copied();
        assert_eq!(replicas.node(node).core.status().applied_at, applied_at);
    }
}

#[test]
fn hybrid_time_grows_over_a_restart_that_replays_nothing() {
    let mut node = Bench::single();
    node.propose("a");
    node.save_state();
    let before = node.core.status().applied_at;
    assert!(before.is_some());
    let mut node = node.restart();
    node.wall -= Duration::from_secs(3600);
    node.tick_until(Role::Leader);
    node.settle();
    assert_eq!((node.replayed(), node.core.status().applied_at), (0, before));
    node.propose("b");
    node.settle();
    assert!(node.core.status().applied_at > before);
}

#[test]
fn step_of_the_wall_clock_moves_no_log_time() {
    let mut node = Bench::single();
    node.propose("alarm 700");
    node.settle();
    let then = node.log_time();
    node.wall += Duration::from_secs(24 * 3600);
    node.tick();
    assert_eq!(node.query_now("count"), "count 1, alarms 0");
    node.wall -= Duration::from_secs(48 * 3600);
    node.propose("a");
    node.settle();
    assert_eq!(node.log_time(), then);
}

#[test]
fn deadline_is_met_by_an_empty_entry_without_proposals() {
    let mut node = Bench::single();
    node.propose("alarm 700");
    node.settle();
    let before = node.core.status().last;
    node.now += Duration::from_millis(600);
    node.tick();
    assert_eq!(node.core.status().last, before, "too early");
    node.now += Duration::from_millis(200);
    node.tick();
    node.settle();
    assert_eq!(node.core.status().last, before.next());
    assert_eq!(node.query_now("count"), "count 1, alarms 1");
    node.tick();
    assert_eq!(node.core.status().last, before.next(), "one entry is enough");
}

#[test]
fn restart_replays_only_what_came_after_the_saved_rows() {
    let mut node = Bench::single();
    (0..50).for_each(|_| drop(node.propose("a")));
    node.settle();
    node.save_state();
    node.propose("b");
    node.settle();
    let digest = node.core.digest();
    let mut node = node.restart();
    node.tick_until(Role::Leader);
    node.settle();
    assert_eq!(node.core.digest(), digest);
    assert_eq!(node.replayed(), 1, "only b was applied again");
}

#[test]
fn log_is_compacted_only_below_saved_rows() {
    let mut node = Bench::single();
    for _ in 0..3_000 {
        node.propose("a");
        node.settle();
    }
    assert!(node.compacted.is_empty(), "no rows were saved yet");
    node.save_state();
    node.tick();
    let through = node
        .compacted
        .last()
        .expect("the log is compacted once the rows are saved")
        .index;
    assert!(through <= node.saved.applied.index);
    let mut node = node.restart();
    node.tick_until(Role::Leader);
    node.settle();
    assert_eq!(node.query_now("count"), "count 3000, alarms 0");
}

/// Symptom: a new node got all locks of a young cluster as entries, which filled its slow link.
#[test]
fn a_log_loses_its_first_entry_when_it_or_its_state_is_large() {
    for (large, times) in [(&"a".repeat(32 * 1024)[..], 1), ("grow", 1), ("a", 256)] {
        let mut replicas = replicas();
        replicas.elect(0);
        for (command, times, is_cut) in [("a", 1, false), (large, times, true), ("b", 1, true)] {
            for _ in 0..times {
                replicas.node(0).propose(command);
                replicas.pass(1);
            }
            // Until the rows are saved.
            replicas.pass(110);
            assert_eq!(replicas.node(0).core.status().base, Index(is_cut.into()));
        }
    }
}

/// Three replicas. The third one lacks entries that the others have compacted.
fn replicas_with_one_behind() -> harness::Replicas {
    let mut replicas = replicas();
    replicas.elect(0);
    for _ in 0..4_000 {
        replicas.node(0).propose("a");
        replicas.settle_without(2);
    }
    for _ in 0..120 {
        replicas.node(0).tick();
        replicas.settle_without(2);
    }
    let base = replicas.node(0).core.status().base;
    assert!(base > replicas.node(2).core.status().last, "what it lacks is compacted");
    replicas
}

fn tick_leader(replicas: &mut harness::Replicas, times: usize) {
    for _ in 0..times {
        replicas.node(0).tick();
        replicas.settle();
    }
}

#[test]
fn follower_that_was_away_too_long_gets_a_snapshot_and_goes_on() {
    let mut replicas = replicas_with_one_behind();
    tick_leader(&mut replicas, 5);
    assert_eq!(replicas.node(2).installed, 1);
    replicas.node(0).propose("b");
    tick_leader(&mut replicas, 3);
    let (leader, follower) = (replicas.node(0).core.status(), replicas.node(2).core.status());
    assert_eq!(leader.applied, follower.applied);
    assert_eq!(replicas.node(0).core.digest(), replicas.node(2).core.digest());
    assert_eq!(replicas.node(2).installed, 1, "one is enough");
    assert_eq!(
        replicas.node(2).discarded,
        1,
        "the event loop does not free the old state"
    );
}

/// Commits 12,000 entries, six times the limit of the log, while the third replica misses some messages.
fn load_while_lost(replicas: &mut harness::Replicas, is_lost: fn(&Body) -> bool) {
    let arrives = |message: &Message| message.to != NodeId(3) || !is_lost(&message.body);
    for _ in 0..300 {
        for _ in 0..40 {
            replicas.node(0).propose("a");
            replicas.settle_where(arrives);
        }
        replicas.node(0).tick();
        replicas.node(2).core.handle(Event::Tick);
    }
}

/// Symptom: a follower stood still for two seconds after a large snapshot, and then needed another one.
#[test]
fn large_state_keeps_the_log_for_a_silent_follower_but_not_for_ever() {
    for (ticks, snapshots) in [(0, 0), (limits::LOG_KEPT_FOR_SILENT_TICKS, 1)] {
        let mut replicas = replicas();
        replicas.elect(0);
        replicas.node(0).propose("grow");
        load_while_lost(&mut replicas, |_| true);
        for _ in 0..ticks {
            replicas.node(0).tick();
            replicas.settle_without(2);
        }
        tick_leader(&mut replicas, 10);
        assert_eq!(replicas.node(0).core.digest(), replicas.node(2).core.digest());
        assert_eq!(replicas.node(2).installed, snapshots, "after {ticks} more ticks");
    }
}

#[test]
fn slow_follower_gets_a_snapshot_only_if_the_log_is_larger_than_the_state() {
    for (command, gets_snapshot) in [("a", true), ("grow", false)] {
        let mut replicas = replicas();
        replicas.elect(0);
        replicas.node(0).propose(command);
        load_while_lost(&mut replicas, |body| matches!(body, Body::Append { .. }));
        tick_leader(&mut replicas, 10);
        assert_eq!(replicas.node(0).core.digest(), replicas.node(2).core.digest());
        assert_eq!(replicas.node(2).installed > 0, gets_snapshot, "after {command}");
    }
}

/// Symptom: a replica of 2 GB never caught up under load. Each transfer took longer than the log was kept.
#[test]
fn one_snapshot_of_a_large_state_is_enough_under_load() {
    let mut replicas = replicas_with_one_behind();
    replicas.node(0).propose("grow");
    load_while_lost(&mut replicas, |body| matches!(body, Body::SnapshotRows(_)));
    assert_eq!(replicas.node(2).installed, 0);
    // The leader closes the snapshot before the follower has the entries after it.
    load_while_lost(&mut replicas, |body| matches!(body, Body::Append { .. }));
    tick_leader(&mut replicas, 10);
    assert_eq!(replicas.node(0).core.digest(), replicas.node(2).core.digest());
    assert_eq!(replicas.node(2).installed, 1);
}

/// A thread opens the view, so any time may pass until the core learns its position.
#[test]
fn view_that_does_not_fit_the_log_any_more_is_opened_again() {
    let mut replicas = replicas_with_one_behind();
    replicas.node(0).opens_by_hand = true;
    // The leader closes the view that is open now.
    for _ in 0..limits::SNAPSHOT_IDLE_TICKS_MAX {
        replicas.node(0).tick();
        replicas.settle_without(2);
    }
    tick_leader(&mut replicas, 5);
    let fitting = replicas.node(0).saved.applied;
    let [compacted, not_applied] = [1, 1 << 20].map(|index| Position {
        index: Index(index),
        ..fitting
    });
    for at in [compacted, not_applied, fitting] {
        replicas.node(0).core.handle(Event::SnapshotOpened(at));
        tick_leader(&mut replicas, limits::SNAPSHOT_IDLE_TICKS_MAX as usize + 1);
        assert_eq!(replicas.node(2).installed, usize::from(at == fitting));
    }
}

#[test]
fn follower_that_restarts_after_a_snapshot_is_where_it_was() {
    let mut replicas = replicas_with_one_behind();
    tick_leader(&mut replicas, 5);
    assert_eq!(replicas.node(2).installed, 1);
    replicas.restart(2);
    tick_leader(&mut replicas, 3);
    assert_eq!(replicas.node(0).core.digest(), replicas.node(2).core.digest());
    assert_eq!(replicas.node(2).installed, 0, "its log continues after the snapshot");
}

#[test]
fn checkpoint_returns_when_everything_applied_is_saved() {
    let mut node = Bench::single();
    node.propose("a");
    node.settle();
    let applied = node.core.status().applied;
    assert!(node.saved.applied.index < applied);
    assert!(node.checkpoint().is_set());
    assert!(node.saved.applied.index >= applied);
}

#[test]
fn checkpoint_lets_go_of_a_log_that_is_too_short_to_be_cut_by_itself() {
    let mut node = Bench::single();
    let ticks = |node: &mut Bench| {
        for _ in 0..5 {
            node.tick();
            node.settle();
        }
    };
    node.propose("a");
    node.settle();
    let applied = node.core.status().applied;
    node.save_state();
    ticks(&mut node);
    assert_eq!(node.core.status().base, Index(0), "a few entries stay");
    assert!(node.checkpoint().is_set(), "at once when everything is saved already");
    node.propose("b");
    ticks(&mut node);
    assert_eq!(node.core.status().base, applied, "and nothing after it");
}

#[test]
fn only_a_leader_that_a_majority_confirms_is_reported() {
    let mut replicas = replicas();
    replicas.elect(0);
    let confirmed = replicas.node(0).confirm();
    replicas.node(0).flush();
    assert_eq!(confirmed.get(), None, "no follower has confirmed it yet");
    replicas.settle();
    assert_eq!(confirmed.text(), "");
    let refused = replicas.node(1).confirm();
    replicas.settle();
    let leader = Some((harness::node(1), replicas.node(0).core.status().term));
    assert_eq!(refused.get(), Some(Err(not_leader(leader))));
}

#[test]
fn commands_are_reported_only_to_subscribers() {
    let mut node = Bench::single();
    node.propose("a");
    node.settle();
    node.core.set_subscribed(true);
    let _answers = ["b", "c"].map(|command| node.propose(command));
    node.settle();
    node.core.set_subscribed(false);
    node.propose("d");
    node.settle();
    let told: Vec<_> = node.told.iter().map(|entry| entry.commands.to_vec()).collect();
    assert_eq!(told, [["b", "c"]]);
    assert_eq!(node.told[0].position.index.next(), node.core.status().applied);
}

#[test]
fn entry_of_a_newer_version_stops_the_partition() {
    let mut follower = Bench::of_three(1);
    let effects = follower.receive_entry(harness::node(2), b"\xff\xff\xff\xff not a batch");
    let Some(Failure::Unreadable(reason)) = effects.failure else {
        panic!("it must not be skipped")
    };
    assert!(reason.contains("cannot decode"));
}

/// Symptom: a node whose disk differed from the old copies of the others was restarted for ever. Cause: it panicked,
/// and its exit code did not say that a restart cannot help.
#[test]
fn a_leader_without_the_committed_entries_stops_the_partition() {
    let mut follower = Bench::of_three(1);
    follower.receive_entry(harness::node(2), b"");
    let entry = Entry {
        index: Index(1),
        term: Term(2),
        payload: Bytes::new(),
    };
    let body = Body::Append {
        prev: Position::default(),
        entries: vec![entry],
        commit: Index(1),
        round: 0,
    };
    follower.step(harness::node(3), Term(2), body);
    let (write, flush) = follower.begin_flush();
    let effects = follower.core.end_flush(flush);
    assert_eq!(
        (write, effects.late_writes),
        (None, vec![]),
        "the disk must stay as it is, also its term"
    );
    let Some(Failure::Conflict(_, conflict)) = effects.failure else {
        panic!("the committed entry was replaced")
    };
    let terms = (conflict.index, conflict.here, conflict.there);
    assert_eq!(terms, (Index(1), Term(1), Term(2)));
}

/// A leader was removed under load before another replica had its whole log, so the partition had no leader for an
/// election timeout.
#[test]
fn leader_that_is_to_be_removed_hands_over_and_the_next_one_removes_it() {
    let mut replicas = replicas();
    replicas.elect(0);
    (0..3).for_each(|at| replicas.node(at).place(&[2, 3]));
    replicas.pass(1);
    let next = replicas.leader();
    assert_ne!(next, 0, "elected without waiting for a timeout");
    replicas.pass(2 * limits::FOLLOW_MAP_TICKS);
    assert_eq!(replicas.leader(), next);
    let members = replicas.node(next).core.members().applied;
    assert!(!members.members().contains_key(&harness::node(1)) && !members.is_joint());
}

/// Symptom: the disk of a follower hung on an idle cluster, the other follower was removed, and the partition never
/// committed anything again. Cause: the check counted replies to heartbeats, which need no disk. Fix: the leader first
/// writes an entry, and a majority of the remaining voters must store it.
#[test]
fn removal_is_approved_only_when_the_others_have_stored_a_new_entry() {
    const LIMIT_TICKS: u32 = 20;
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.pass(LIMIT_TICKS + 1);
    replicas.node(2).disk_hangs = true;
    let checked = replicas.node(0).check_removal(harness::node(2));
    replicas.pass(LIMIT_TICKS);
    assert!(checked.try_recv().is_err(), "the caller waits for the disk of node 3");
    replicas.pass(1);
    let refusal = checked.try_recv().unwrap().unwrap_err();
    let why = "latest entries not stored: node 3";
    assert!(refusal.to_string().contains(why) && !refusal.is_passing(), "{refusal}");

    replicas.node(2).disk_hangs = false;
    replicas.settle();
    let checked = replicas.node(0).check_removal(harness::node(2));
    replicas.settle();
    assert_eq!(checked.try_recv(), Ok(Ok(())));
}

#[test]
fn last_voter_of_the_system_partition_cannot_be_removed_and_goes_on_leading() {
    let mut node = Bench::single();
    node.core = node.core.with_partitions(0);
    let refusal = node.check_removal(harness::node(1)).try_recv().unwrap().unwrap_err();
    assert!(refusal.to_string().contains("last voter"), "{refusal}");
    assert_eq!(node.propose("a").get(), None);
    node.settle();
    assert_eq!(node.core.status().role, Role::Leader);
}

#[test]
fn transfer_prefers_a_voter_that_is_not_impaired() {
    for (impaired, successor) in [(2, 3), (3, 2)] {
        let mut replicas = replicas();
        replicas.elect(0);
        replicas.node(0).core.set_impaired_and_slow(&[NodeId(impaired)], &[]);
        assert_eq!(replicas.node(0).try_transfer_leader(None), Ok(NodeId(successor)));
    }
}

/// Node 1 leads, and node 3 has not replied for more than two election timeouts.
fn replicas_with_a_silent_voter() -> Replicas {
    let mut replicas = replicas();
    replicas.elect(0);
    for _ in 0..21 {
        replicas.node(0).tick();
        replicas.settle_without(2);
    }
    replicas
}

/// Symptom: `kapu partition transfer --to` a dead node reported success. The partition then refused writes for an
/// election timeout, and kept its leader.
#[test]
fn transfer_to_a_silent_voter_is_refused_until_it_replies() {
    let mut replicas = replicas_with_a_silent_voter();
    let refusal = replicas.node(0).try_transfer_leader(Some(NodeId(3))).unwrap_err();
    assert!(
        refusal.to_string().contains("node 3 cannot lead now") && refusal.is_passing(),
        "{refusal}"
    );
    replicas.pass(HEARTBEAT_TICKS);
    replicas.node(0).transfer_leader(NodeId(3));
    replicas.settle();
    assert_eq!(replicas.leader(), 2);
}

/// Symptom: `kapu partition transfer --to` the current leader reported success, and then another node became leader.
#[test]
fn transfer_is_refused_while_another_is_in_progress() {
    let mut replicas = replicas();
    replicas.elect(0);
    replicas.node(0).transfer_leader(NodeId(3));
    for to in [Some(NodeId(1)), Some(NodeId(2)), None] {
        let refusal = replicas.node(0).try_transfer_leader(to).unwrap_err();
        assert!(
            refusal.to_string().contains("in progress") && refusal.is_passing(),
            "{refusal}"
        );
    }
    replicas.settle();
    assert_eq!(replicas.leader(), 2);
}

/// After each check of the quorum, no voter counts as active until its next reply. So that flag cannot exclude node 3.
#[test]
fn transfer_never_chooses_a_silent_voter() {
    let mut replicas = replicas_with_a_silent_voter();
    (0..10).for_each(|_| replicas.node(0).tick());
    assert_eq!(replicas.node(0).try_transfer_leader(None), Ok(NodeId(2)));
}

#[test]
fn single_node_cannot_hand_over() {
    let mut node = Bench::single();
    assert!(node.hand_over().is_set());
}
