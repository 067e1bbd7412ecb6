//! Tests of the retry rules, one for each kind of error.

use super::*;
use crate::env::rng;
use crate::error::{Denied, NotLeader, Overloaded};
use crate::lock::{Command, HoldId, Query};
use crate::types::{InvalidInput, Owner, PartitionId, Resource};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn command() -> Request {
    let (resource, owner) = (Resource::new("a").unwrap(), Owner::new(b"me").unwrap());
    let hold = HoldId::Any;
    Request::Command(Command::Unlock { resource, owner, hold })
}

fn query() -> Request {
    Request::Query(Query::Get {
        resource: Resource::new("a").unwrap(),
    })
}

fn lost() -> CallError {
    CallError::Lost {
        endpoint: "a:1".to_owned(),
        reason: "the reply is lost".to_owned(),
    }
}

fn unreachable() -> CallError {
    CallError::Unreachable {
        endpoint: "a:1".to_owned(),
        reason: "connection refused".to_owned(),
    }
}

fn not_leader() -> CallError {
    let (partition, partitions, leader) = (PartitionId(0), 1, None);
    CallError::Request(RequestError::NotLeader(NotLeader {
        partition,
        partitions,
        leader,
    }))
}

fn retry(request: &Request) -> Retry {
    Retry::new(request, ms(0), ms(10_000))
}

fn fail(retry: &mut Retry, error: CallError) -> Next {
    retry.failed("a:1", error, false, ms(0), &mut rng(1, "test"))
}

#[test]
fn definite_failures_end_as_unreachable() {
    let mut retry = retry(&command());
    let overloaded = CallError::Request(RequestError::Overloaded(Overloaded {
        what: "a queue",
        limit: 1,
    }));
    for error in [
        unreachable(),
        not_leader(),
        overloaded,
        CallError::Request(RequestError::Stopping),
    ] {
        assert!(matches!(fail(&mut retry, error), Next::Pause(_)));
    }
    assert!(!retry.in_doubt());
    let error = retry.into_error("a:1,b:1");
    assert!(error.is_definite());
    assert_eq!(
        error.to_string(),
        "the cluster is not reachable at a:1,b:1 within 10s: this node is stopping"
    );
}

#[test]
fn without_a_leader_the_error_says_which_nodes_answer_and_why_the_others_do_not() {
    let mut retry = retry(&command());
    let mut fail = |endpoint, error| retry.failed(endpoint, error, false, ms(0), &mut rng(1, "test"));
    fail("a:1", unreachable());
    fail("a:1", not_leader());
    fail("b:1", unreachable());
    fail("c:1", unreachable());
    let error = retry.into_error("a:1,b:1,c:1");
    assert!(error.is_definite());
    assert_eq!(
        error.to_string(),
        "partition 0 has no leader: 1 of 3 endpoints answers (a:1); b:1 and c:1: connection refused; tried for 10s"
    );
}

#[test]
fn if_no_node_answers_only_the_reasons_are_listed() {
    let answers = ["a:1", "b:1", "c:1"].map(|endpoint| (endpoint, Some("connection refused")));
    assert_eq!(
        count_answers(answers.into_iter()),
        "a:1, b:1 and c:1: connection refused"
    );
}

#[test]
fn one_indefinite_attempt_makes_the_end_unknown_whatever_follows() {
    let deposed = CallError::Request(RequestError::Unknown("deposed"));
    for (indefinite, last) in [(lost(), lost().to_string()), (deposed, "deposed".to_owned())] {
        let mut retry = retry(&command());
        fail(&mut retry, indefinite);
        fail(&mut retry, not_leader());
        fail(&mut retry, unreachable());
        assert!(retry.in_doubt());
        assert_eq!(retry.into_error("a:1"), ClientError::Unknown { last });
    }
}

#[test]
fn a_query_is_never_in_doubt() {
    let mut retry = retry(&query());
    fail(&mut retry, lost());
    fail(&mut retry, CallError::Request(RequestError::Unknown("deposed")));
    assert!(!retry.in_doubt());
    assert!(matches!(retry.into_error("a:1"), ClientError::Unreachable { .. }));
}

#[test]
fn a_refused_request_is_not_sent_again() {
    let refused = CallError::Request(RequestError::InvalidInput(InvalidInput::EmptyOwner));
    let mut first = retry(&command());
    assert_eq!(fail(&mut first, refused.clone()), Next::GiveUp);
    assert_eq!(
        first.into_error("a:1"),
        ClientError::InvalidInput(InvalidInput::EmptyOwner)
    );

    let mut second = retry(&command());
    fail(&mut second, lost());
    assert_eq!(fail(&mut second, refused), Next::GiveUp);
    assert!(
        !second.into_error("a:1").is_definite(),
        "the first attempt may still count"
    );
}

/// Symptom: while a load balancer restarted, the nodes behind it refused the client, which gave up for good.
#[test]
fn ignored_endpoints_do_not_decide_that_the_credentials_are_wrong() {
    let denied = |reason: &str| Denied::Unauthenticated(reason.to_owned());
    let refusal = |reason| CallError::Request(denied(reason).into());
    // Two rounds over three nodes and the balancer. Returns the last decision, and the error.
    let run = |at_nodes: CallError, at_balancer: CallError| {
        let (mut retry, mut next) = (retry(&command()), Next::Follow);
        for _ in 0..2 {
            for node in ["b:1", "c:1", "d:1"] {
                retry.set_tests_credentials(node, false);
                let next = retry.failed(node, at_nodes.clone(), false, ms(0), &mut rng(1, "test"));
                assert_ne!(next, Next::GiveUp);
            }
            next = fail(&mut retry, at_balancer.clone());
        }
        (next, retry.into_error("a:1"))
    };
    let (next, error) = run(refusal("wrong CA"), unreachable());
    assert!(next != Next::GiveUp && error.is_retryable(), "{error}");
    for at_nodes in [refusal("wrong CA"), unreachable()] {
        let ending = run(at_nodes, refusal("wrong token"));
        assert_eq!(ending, (Next::GiveUp, denied("wrong token").into()));
    }
}

#[test]
fn pauses_double_to_a_limit_and_are_jittered() {
    let mut retry = retry(&command());
    let mut rng = rng(7, "test");
    for most in [5, 10, 20, 40, 80, 160, 250, 250] {
        let Next::Pause(pause) = retry.failed("a:1", unreachable(), false, ms(0), &mut rng) else {
            panic!("no pause")
        };
        assert!((ms(most) / 2..=ms(most)).contains(&pause), "{pause:?} of {most} ms");
    }
    let draw = |seed| Backoff::new(ms(100), ms(100)).pause(&mut crate::env::rng(seed, "test"));
    assert_ne!(draw(1), draw(2));
    assert_eq!(draw(1), draw(1));
}

#[test]
fn hints_in_circles_are_followed_once_between_pauses() {
    let mut retry = retry(&command());
    let mut rng = rng(1, "test");
    let mut step = || retry.failed("a:1", not_leader(), true, ms(0), &mut rng);
    for _ in 0..5 {
        assert_eq!(step(), Next::Follow);
        assert!(matches!(step(), Next::Pause(pause) if pause > Duration::ZERO));
    }
}

#[test]
fn nothing_is_tried_at_or_after_the_deadline() {
    let mut rng = rng(1, "test");
    assert_eq!(
        retry(&command()).failed("a:1", not_leader(), true, ms(10_000), &mut rng),
        Next::GiveUp
    );
    assert_eq!(
        retry(&command()).failed("a:1", unreachable(), false, ms(9_999), &mut rng),
        Next::GiveUp
    );
    assert_eq!(
        retry(&command()).failed("a:1", not_leader(), true, ms(9_999), &mut rng),
        Next::Follow
    );
}

#[test]
fn one_attempt_does_not_eat_the_time_of_all() {
    let retry = |timeout| Retry::new(&command(), ms(1000), ms(timeout));
    assert_eq!(retry(10_000).attempt_timeout("a:1", ms(1000)), ms(2000));
    assert_eq!(retry(10_000).attempt_timeout("a:1", ms(8000)), ms(1000));
    assert_eq!(retry(300).attempt_timeout("a:1", ms(1000)), ms(250));
    assert_eq!(retry(300).attempt_timeout("a:1", ms(1200)), ms(100));
    assert_eq!(retry(0).attempt_timeout("a:1", ms(1000)), ms(0));
}

/// Symptom: with syncs of one second, a request had no outcome for a minute, although the leader was stable. Cause: it
/// always waited for a write that took longer than the attempt, and the leader answered that it had expired. Then the
/// next attempt, with the same timeout, began together with the next write.
#[test]
fn an_attempt_that_expired_in_the_queue_of_a_node_is_followed_by_a_longer_one() {
    let mut retry = Retry::new(&command(), ms(0), ms(60_000));
    let mut timeouts = vec![retry.attempt_timeout("a:1", ms(0))];
    for _ in 0..3 {
        retry.failed(
            "a:1",
            CallError::Request(RequestError::Expired),
            false,
            ms(0),
            &mut rng(1, "pauses"),
        );
        timeouts.push(retry.attempt_timeout("a:1", ms(0)));
    }
    assert_eq!(timeouts, [2000, 4000, 8000, 16_000].map(ms));
    assert_eq!(retry.attempt_timeout("b:1", ms(0)), ms(2000));
}

/// Symptom: with syncs of one second, the `Lock` of etcd failed on a free lock.
#[test]
fn an_attempt_that_a_forwarding_node_has_given_up_is_followed_by_a_longer_one() {
    let next_timeout = |took| {
        let mut retry = Retry::new(&command(), ms(0), ms(60_000));
        let error = CallError::Request(RequestError::Unknown("any reason"));
        retry.failed("a:1", error, false, ms(took), &mut rng(1, "pauses"));
        retry.attempt_timeout("a:1", ms(took))
    };
    assert_eq!(next_timeout(1875), ms(4000));
    assert_eq!(next_timeout(100), ms(2000), "the leader has changed");
}

/// Symptom: "the cluster is overloaded" hid the real reason, because the last attempt had no time to be sent.
#[test]
fn a_last_attempt_without_time_does_not_report_overload() {
    for (begin, is_overloaded) in [(ms(8000), true), (ms(9990), false)] {
        let (mut retry, mut rng, endpoint) = (retry(&query()), rng(1, "test"), "a:1".to_owned());
        retry.failed("a:1", not_leader(), false, begin, &mut rng);
        let next = retry.failed("a:1", CallError::QueueFull { endpoint }, false, ms(10_000), &mut rng);
        assert_eq!(next, Next::GiveUp);
        assert_eq!(
            matches!(retry.into_error("a:1"), ClientError::Overloaded { .. }),
            is_overloaded
        );
    }
}

/// Symptom: "the timeout ended before a connection was open" hid that the certificate of a load balancer was wrong.
#[test]
fn a_last_attempt_without_time_to_connect_keeps_the_earlier_reason() {
    let unreachable = |reason: &str| CallError::Unreachable {
        endpoint: "a:1".to_owned(),
        reason: reason.to_owned(),
    };
    for (begin, expected) in [(ms(8000), "no connection"), (ms(9990), "wrong name")] {
        let (mut retry, mut rng) = (retry(&query()), rng(1, "test"));
        retry.failed("a:1", unreachable("wrong name"), false, begin, &mut rng);
        retry.failed("a:1", unreachable("no connection"), false, ms(10_000), &mut rng);
        assert!(retry.into_error("a:1").to_string().contains(expected));
    }
}
