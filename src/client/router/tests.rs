//! Tests of the router, one for each rule.

use super::*;
use crate::error::NotLeader;
use crate::lock::Query;
use crate::types::{ClusterId, NodeId, PartitionId, Resource, Term};

fn endpoint(text: &str) -> Endpoint {
    Endpoint::parse(text).unwrap()
}

fn router(names: &[&str]) -> Router {
    Router::new(names.iter().map(|name| endpoint(name)).collect())
}

/// A request for the lock with this name.
fn get(name: &str) -> Request {
    let resource = Resource::new(name).unwrap();
    Request::Query(Query::Get { resource })
}

/// Two requests, one for each of two partitions.
fn one_of_each() -> (Request, Request) {
    let of = |partition| {
        (0..)
            .map(|n| get(&format!("r{n}")))
            .find(|r| r.partition(2) == PartitionId(partition))
    };
    (of(0).unwrap(), of(1).unwrap())
}

fn not_leader(partitions: u32, address: Option<&str>) -> CallError {
    let leader = address.map(|address| LeaderHint {
        node: NodeId(9),
        term: Term::default(),
        address: address.to_owned(),
    });
    let partition = PartitionId(0);
    CallError::Request(RequestError::NotLeader(NotLeader {
        partition,
        partitions,
        leader,
    }))
}

fn lost() -> CallError {
    CallError::Lost {
        endpoint: String::new(),
        reason: String::new(),
    }
}

fn next(router: &Router, request: &Request, tried: Option<&str>) -> String {
    let tried = tried.map(endpoint);
    router.route(request, tried.as_ref()).endpoint.to_string()
}

#[test]
fn endpoints_are_tried_in_turn_while_nothing_is_known() {
    let (router, a) = (router(&["a:1", "b:1", "c:1"]), get("a"));
    assert_eq!(next(&router, &a, None), "a:1");
    assert_eq!(next(&router, &a, Some("a:1")), "b:1");
    assert_eq!(next(&router, &a, Some("c:1")), "a:1");
    assert_eq!(next(&router, &a, Some("gone:1")), "a:1");
}

#[test]
fn a_leader_is_remembered_for_its_partition_only() {
    let mut router = router(&["a:1", "b:1"]);
    let (zero, one) = one_of_each();
    assert!(router.failed(&one, &endpoint("a:1"), &not_leader(2, Some("b:1"))));
    assert_eq!(next(&router, &one, None), "b:1");
    assert_eq!(next(&router, &one, Some("b:1")), "b:1");
    assert_eq!(next(&router, &zero, None), "a:1");
}

#[test]
fn an_address_that_was_never_given_is_learnt() {
    let (mut router, a) = (router(&["a:1"]), get("a"));
    assert!(router.failed(&a, &endpoint("a:1"), &not_leader(1, Some("http://new:7"))));
    assert_eq!(next(&router, &a, None), "new:7");
    router.failed(&a, &endpoint("new:7"), &lost());
    assert_eq!(next(&router, &a, Some("new:7")), "a:1");
}

#[test]
fn learned_members_are_tried_in_turn() {
    let (mut router, a) = (router(&["a:1"]), get("a"));
    router.update_members(0, ["", "a:1", "no port", "b:1"].into_iter());
    assert_eq!(next(&router, &a, None), "a:1");
    router.failed(&a, &endpoint("a:1"), &lost());
    assert_eq!(next(&router, &a, Some("a:1")), "b:1");
    assert_eq!(next(&router, &a, Some("b:1")), "a:1");
}

#[test]
fn a_newer_list_of_members_takes_the_place_of_what_was_learnt() {
    let (mut router, a) = (router(&["a:1", "b:1"]), get("a"));
    router.update_members(3, ["b:1", "c:1", "d:1"].into_iter());
    router.update_members(2, ["old:1"].into_iter());
    let known = |router: &Router| -> Vec<_> { router.known.iter().map(|known| known.endpoint.to_string()).collect() };
    assert_eq!(known(&router), ["a:1", "b:1", "c:1", "d:1"]);
    assert_eq!(next(&router, &a, None), "b:1", "the replaced machine is passed over");
    router.update_members(4, ["d:1", "e:1"].into_iter());
    assert_eq!(known(&router), ["a:1", "b:1", "d:1", "e:1"]);
    assert_eq!(next(&router, &a, Some("d:1")), "e:1");
    assert_eq!(next(&router, &a, Some("e:1")), "d:1");
    for member in ["d:1", "e:1"] {
        router.failed(&a, &endpoint(member), &lost());
    }
    assert_eq!(next(&router, &a, Some("e:1")), "a:1", "the last resort");
}

/// Symptom: the only member restarted, and a client with eight addresses of removed machines did not find it within
/// 30 s. Cause: all addresses took turns, so an attempt at the member, whose connection was broken, was followed by two
/// seconds for each of the others. Found by seed 1986.
#[test]
fn dead_addresses_do_not_hide_a_member_that_has_restarted() {
    let (mut router, a) = (router(&["a:1", "b:1", "c:1"]), get("a"));
    router.update_members(3, ["b:1"].into_iter());
    let mut tried = vec!["b:1".to_owned()];
    for _ in 0..5 {
        router.failed(&a, &endpoint(tried.last().unwrap()), &lost());
        tried.push(next(&router, &a, tried.last().map(String::as_str)));
    }
    assert_eq!(tried, ["b:1", "b:1", "a:1", "b:1", "c:1", "b:1"]);
}

/// Symptom: a client with a complete list of endpoints found no leader. Cause: the only node of the first members that
/// still ran had an outdated list, which excluded all others.
#[test]
fn the_list_of_a_node_without_a_leader_excludes_no_endpoint() {
    let mut router = router(&["a:1", "d:1", "e:1"]);
    let resource = get("r");
    router.add_members(["a:1", "b:1"].into_iter());
    assert_eq!(next(&router, &resource, Some("a:1")), "d:1");
    assert_eq!(next(&router, &resource, Some("e:1")), "b:1");
    router.update_members(0, ["d:1", "e:1"].into_iter());
    assert_eq!(next(&router, &resource, Some("e:1")), "d:1", "b:1 is forgotten");
}

#[test]
fn an_endpoint_that_does_not_answer_loses_every_partition() {
    let mut router = router(&["a:1", "b:1"]);
    let (zero, one) = one_of_each();
    for resource in [&zero, &one] {
        router.failed(resource, &endpoint("a:1"), &not_leader(2, Some("b:1")));
    }
    router.failed(&zero, &endpoint("b:1"), &lost());
    assert_eq!(next(&router, &zero, Some("b:1")), "a:1");
    assert_eq!(next(&router, &one, None), "a:1");
}

#[test]
fn an_unknown_outcome_costs_a_node_one_partition_only() {
    let mut router = router(&["a:1", "b:1"]);
    let (zero, one) = one_of_each();
    for resource in [&zero, &one] {
        router.failed(resource, &endpoint("a:1"), &not_leader(2, Some("b:1")));
    }
    let unknown = CallError::Request(RequestError::Unknown("leadership lost"));
    assert!(!router.failed(&zero, &endpoint("b:1"), &unknown));
    assert_eq!(next(&router, &zero, Some("b:1")), "a:1");
    assert_eq!(next(&router, &one, None), "b:1");
}

#[test]
fn no_hint_leads_to_a_suspect_before_it_has_answered() {
    let (mut router, a) = (router(&["a:1", "b:1", "c:1"]), get("a"));
    router.failed(&a, &endpoint("a:1"), &lost());
    router.failed(&a, &endpoint("b:1"), &not_leader(1, Some("a:1")));
    assert_eq!(next(&router, &a, Some("b:1")), "b:1");
    router.failed(&a, &endpoint("b:1"), &not_leader(1, None));
    assert_eq!(next(&router, &a, Some("c:1")), "a:1", "its turn comes all the same");
    router.answered(&a, &endpoint("a:1"));
    assert_eq!(next(&router, &a, None), "a:1");
    router.failed(&a, &endpoint("b:1"), &not_leader(1, Some("a:1")));
    assert_eq!(next(&router, &a, Some("b:1")), "a:1");
}

/// Symptom: a partition was not usable while clients, but not its followers, were cut off from its leader.
#[test]
fn a_node_forwards_requests_to_a_leader_that_the_client_cannot_reach() {
    let (mut router, a) = (router(&["a:1", "b:1", "c:1"]), get("a"));
    let route = |router: &Router| {
        let Route {
            endpoint,
            unreachable_leader,
            ..
        } = router.route(&a, None);
        (
            endpoint.to_string(),
            unreachable_leader.map(|leader| leader.to_string()),
        )
    };
    let through_b = ("b:1".to_owned(), Some("a:1".to_owned()));
    router.failed(&a, &endpoint("a:1"), &lost());
    assert!(router.failed(&a, &endpoint("b:1"), &not_leader(1, Some("a:1"))));
    assert_eq!(route(&router), through_b);
    router.answered(&a, &endpoint("b:1"));
    assert_eq!(
        route(&router),
        through_b,
        "the node that forwards requests is not the leader"
    );
    let status = NodeStatus {
        partitions: vec![crate::status::PartitionStatus::default()],
        ..NodeStatus::default()
    };
    router.record_status(&endpoint("b:1"), &status);
    assert_eq!(route(&router).1, None, "b does not follow that leader any more");
    router.failed(&a, &endpoint("b:1"), &not_leader(1, Some("a:1")));
    router.record_status(&endpoint("a:1"), &status);
    assert_eq!(route(&router).1, None);
    router.failed(&a, &endpoint("b:1"), &not_leader(1, Some("a:1")));
    assert_eq!(route(&router), ("a:1".to_owned(), None));
    router.failed(&a, &endpoint("a:1"), &lost());
    router.failed(&a, &endpoint("b:1"), &not_leader(1, Some("a:1")));
    assert!(
        !router.failed(&a, &endpoint("b:1"), &not_leader(1, None)),
        "it finds no leader either"
    );
    assert_eq!(next(&router, &a, Some("b:1")), "c:1");
}

#[test]
fn a_hint_that_leads_nowhere_is_no_redirection() {
    let (mut router, a) = (router(&["a:1", "b:1"]), get("a"));
    for hint in [None, Some(""), Some("no port"), Some("https://b:1")] {
        assert!(!router.failed(&a, &endpoint("a:1"), &not_leader(1, hint)), "{hint:?}");
        assert_eq!(next(&router, &a, Some("a:1")), "b:1");
    }
}

#[test]
fn an_impossible_number_of_partitions_is_ignored() {
    let (mut router, a) = (router(&["a:1"]), get("a"));
    for partitions in [0, limits::PARTITIONS_MAX + 1, u32::MAX] {
        router.failed(&a, &endpoint("a:1"), &not_leader(partitions, None));
        assert!(router.leaders.is_empty());
    }
    router.failed(&a, &endpoint("a:1"), &not_leader(limits::PARTITIONS_MAX, None));
    assert_eq!(router.leaders.len(), limits::PARTITIONS_MAX as usize);
}

#[test]
fn hints_without_end_leave_a_bounded_memory_and_what_was_given() {
    let (mut router, a) = (router(&["a:1"]), get("a"));
    for n in 0..1000 {
        let hint = format!("n{n}:1");
        assert!(router.failed(&a, &endpoint("a:1"), &not_leader(1, Some(&hint))));
        assert_eq!(next(&router, &a, None), hint);
    }
    assert_eq!(router.known.len(), limits::CLIENT_ENDPOINTS_MAX);
    assert_eq!(router.known[0].endpoint, endpoint("a:1"));
}

#[test]
fn a_hint_beyond_a_full_list_of_given_endpoints_is_not_followed() {
    let names: Vec<_> = (0..limits::CLIENT_ENDPOINTS_MAX)
        .map(|n| endpoint(&format!("n{n}:1")))
        .collect();
    let (mut router, a) = (Router::new(names), get("a"));
    assert!(!router.failed(&a, &endpoint("n0:1"), &not_leader(1, Some("new:1"))));
    assert_eq!(next(&router, &a, Some("n0:1")), "n1:1");
}

#[test]
fn the_next_operation_does_not_begin_at_a_dead_endpoint() {
    let (mut router, a) = (router(&["a:1", "b:1"]), get("a"));
    router.failed(&a, &endpoint("a:1"), &lost());
    assert_eq!(next(&router, &a, None), "b:1");
}

#[test]
fn only_news_is_worth_a_report() {
    let (mut router, a) = (router(&["a:1", "b:1"]), get("a"));
    assert!(router.route(&a, None).expected);
    assert!(!router.route(&a, Some(&endpoint("a:1"))).expected);
    router.failed(&a, &endpoint("a:1"), &lost());
    router.answered(&a, &endpoint("a:1"));
    assert!(router.route(&a, None).expected);
    router.failed(&a, &endpoint("a:1"), &not_leader(1, Some("b:1")));
    assert!(router.route(&a, None).expected);
    router.failed(&a, &endpoint("b:1"), &not_leader(1, None));
    assert!(!router.route(&a, None).expected);
    router.answered(&a, &endpoint("a:1"));
    assert!(router.route(&a, None).expected);
}

#[test]
fn a_node_forwards_requests_to_a_leader_that_has_the_same_address() {
    let (mut router, a) = (router(&["a:1"]), get("a"));
    assert!(router.failed(&a, &endpoint("a:1"), &not_leader(1, Some("a:1"))));
    assert!(router.route(&a, None).unreachable_leader.is_some());
}

#[test]
fn a_learned_endpoint_tests_the_credentials_only_if_it_was_reached() {
    let mut router = router(&["a:1"]);
    router.update_members(1, ["b:1", "c:1"].into_iter());
    router.answered(&get("a"), &endpoint("b:1"));
    router.failed(&get("a"), &endpoint("b:1"), &lost());
    let tests = |error: CallError| ["a:1", "b:1", "c:1"].map(|name| router.tests_credentials(&endpoint(name), &error));
    let (endpoint, reason) = (String::new(), "wrong CA".to_owned());
    assert_eq!(tests(CallError::Tls { endpoint, reason }), [true, true, false]);
    assert_eq!(tests(lost()), [true, true, false]);
    // Symptom: a client with a revoked token tried for ever, because its only configured endpoint was down.
    let wrong_token = Denied::Unauthenticated("wrong token".to_owned());
    assert_eq!(tests(CallError::Request(wrong_token.into())), [true; 3]);
}

/// Symptom: a holder lost its lock, because its stream through a load balancer stayed with a node that was cut off.
#[test]
fn only_an_endpoint_that_may_be_a_load_balancer_gets_a_new_connection() {
    let mut router = router(&["balancer:1", "a:1"]);
    let needs =
        |router: &Router, error| ["balancer:1", "a:1"].map(|name| router.should_reconnect(&endpoint(name), error));
    let (cut_off, follower, silent) = (not_leader(1, None), not_leader(1, Some("b:1")), lost());
    assert_eq!(needs(&router, &cut_off), [true, true]);
    router.update_members(1, ["a:1", "b:1"].into_iter());
    let stranger = RequestError::OtherCluster(ClusterId(9)).into();
    for (error, expected) in [
        (&cut_off, true),
        (&stranger, true),
        (&follower, false),
        (&silent, false),
    ] {
        assert_eq!(needs(&router, error), [expected, false], "{error}");
    }
}

/// Symptom: once all members had failed, a client stayed with one load balancer whose node was cut off.
#[test]
fn all_endpoints_get_their_turns_while_a_load_balancer_finds_no_leader() {
    for knows_leader in [false, true] {
        let (mut router, a) = (router(&["first:1", "second:1"]), get("a"));
        let members = || ["a:1", "b:1"].into_iter();
        router.update_members(1, members());
        router.mark_blocked(&members().map(endpoint).collect::<Vec<_>>(), members());
        let (mut tried, mut all) = (None, std::collections::BTreeSet::new());
        for _ in 0..8 {
            let route = router.route(&a, tried.as_ref());
            let hint = (knows_leader && route.unreachable_leader.is_none()).then_some("a:1");
            let is_member = members().any(|member| member == route.endpoint.as_str());
            router.record_failure(&a, &route, &if is_member { lost() } else { not_leader(1, hint) });
            all.insert(route.endpoint.to_string());
            tried = Some(route.endpoint);
        }
        assert_eq!(all.len(), 4, "{all:?}");
    }
}

/// Symptoms: each second renewal waited for a dead load balancer. One that had just failed was tried again first.
#[test]
fn the_load_balancer_whose_failure_is_the_oldest_comes_first() {
    let (mut router, a) = (router(&["first:1", "second:1"]), get("a"));
    router.update_members(1, ["a:1"].into_iter());
    router.mark_blocked(&[endpoint("a:1")], ["a:1"].into_iter());
    for (dead, living) in [("first:1", "second:1"), ("second:1", "first:1")] {
        for failing in [dead, "a:1"] {
            assert_eq!(next(&router, &a, None), failing);
            router.failed(&a, &endpoint(failing), &lost());
        }
        for _ in 0..2 {
            assert_eq!(next(&router, &a, None), living);
            router.answered(&a, &endpoint(living));
        }
    }
}
