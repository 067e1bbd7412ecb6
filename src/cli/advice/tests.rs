//! Tests of the advice of `kapu status` and `kapu node list`.

use super::*;
use crate::cli::view::tests::status;
use crate::raft::{Membership, Role};
use crate::types::{ClusterId, Index, PartitionId};

/// Only node 1 replies.
fn view(role: Role, zones: [&str; 3]) -> ClusterView {
    let mut status = status(1, &[(role, 1)]);
    status.cluster_id = ClusterId(5);
    status.partitions[0].membership =
        Membership::of_voters(status.nodes.iter().map(|info| (info.node, info.peer_address.clone()))).into();
    for (info, zone) in status.nodes.iter_mut().zip(zones) {
        (info.zone, info.leaderless) = (zone.to_owned(), u32::from(info.node.0 < 3));
    }
    ClusterView::of(vec![("h1:1".to_owned(), Ok(status))])
}

#[test]
fn only_the_dead_nodes_of_partitions_without_a_leader_are_needed() {
    assert!(
        needed_nodes(&view(Role::Follower, [""; 3]))
            .unwrap()
            .contains("on node 2. ")
    );
    assert_eq!(needed_nodes(&view(Role::Leader, [""; 3])), None);
}

/// Symptom: `kapu status` exited with 0 during 83 s without a grant, while the only follower received a snapshot.
#[test]
fn a_partition_is_stalled_if_its_majority_needs_a_voter_that_lags() {
    for (second_is_live, third_lags, third_last, is_stalled) in [
        (false, true, 8, true),
        (true, true, 8, false),
        (false, false, 8, false),
        // It has just started, and lacks nothing.
        (false, true, 9, false),
    ] {
        let mut leader = view(Role::Leader, [""; 3]).status(NodeId(1)).unwrap().clone();
        let follower = |(node, is_live)| FollowerStatus {
            node: NodeId(node),
            matched: Index(0),
            is_live,
        };
        leader.partitions[0].followers = [(2, second_is_live), (3, true)].map(follower).into();
        leader.partitions[0].commit = Index(9);
        let mut third = status(3, &[(Role::Follower, 1)]);
        (third.partitions[0].is_catching_up, third.partitions[0].last) = (third_lags, Index(third_last));
        let view = ClusterView::of(vec![("h1:1".into(), Ok(leader)), ("h3:1".into(), Ok(third))]);
        assert_eq!(stalled_partitions(&view).is_some(), is_stalled);
    }
}

#[test]
fn a_setting_is_reported_if_it_differs_by_more_than_a_factor_of_two() {
    for (second, is_reported) in [(0, false), (199, true), (200, false), (800, false), (801, true)] {
        let answer = |(node, value)| {
            let mut status = status(node, &[]);
            (status.election_timeout_ms, status.state_bytes_max) = (value, value);
            (format!("h{node}:1"), Ok(status))
        };
        let view = ClusterView::of([(1, 400), (2, second)].map(answer).into());
        let warnings = [election_timeouts(&view), memory_limits(&view)];
        assert_eq!(warnings.map(|text| text.is_some()), [is_reported; 2], "{second}");
    }
}

/// The warning if node 1 leads with these values, and node 2 has the first token `highest`.
fn low_tokens_of(own: u64, last_token: u64, highest: u64) -> Option<String> {
    let answer = |(node, role, first_token)| {
        let mut status = status(node, &[(role, 1)]);
        (status.findings.first_token, status.partitions[0].last_token) = (first_token, last_token);
        (format!("h{node}:1"), Ok(status))
    };
    low_tokens(&ClusterView::of(
        [(1, Role::Leader, own), (2, Role::Follower, highest)]
            .map(answer)
            .into(),
    ))
}

#[test]
fn only_a_leader_with_low_tokens_and_without_the_first_token_is_reported() {
    assert!(
        low_tokens_of(999, 998, 1000)
            .unwrap()
            .contains("restart node 1 with --first-token 1000,")
    );
    assert_eq!(low_tokens_of(1, 999, 1000), None, "its next token is high enough");
    assert_eq!(low_tokens_of(1000, 0, 1000), None, "it raises the tokens itself");
    assert_eq!(low_tokens_of(0, 0, 1000), None, "an earlier version");
}

#[test]
fn the_advice_for_a_large_first_token_has_both_flags() {
    let advice = low_tokens_of(1, 0, FIRST_TOKEN_USUAL_MAX + 1).unwrap();
    assert!(advice.contains(" --allow-large-tokens,"), "{advice}");
}

/// Symptom: the first node of a new cluster was started, and `kapu status` pointed to `kapu recover`.
#[test]
fn nothing_is_lost_before_the_founding() {
    let mut view = view(Role::Follower, [""; 3]);
    view.nodes[0].state.as_mut().unwrap().cluster_id = ClusterId::default();
    assert_eq!(needed_nodes(&view), None);
}

/// Symptom: after a drain, all nodes were above their memory limit, and granted no locks.
#[test]
fn a_node_stays_if_the_others_have_no_memory_for_its_replicas() {
    let lacks = |state_bytes_max| {
        let answer = |node| {
            let mut status = status(node, &[(if node == 1 { Role::Leader } else { Role::Follower }, 1)]);
            (status.replication, status.state_bytes_max) = (2, state_bytes_max);
            status.partitions[0].state_bytes = 900;
            (format!("h{node}:1"), Ok(status))
        };
        lacks_memory(&ClusterView::of((1..=3).map(answer).collect()), NodeId(3)).is_some()
    };
    assert_eq!([899, 900].map(lacks), [true, false]);
}

/// Symptom: a drain right after the death of a leader passed the check, and then no node granted locks.
#[test]
fn a_partition_without_a_leader_needs_memory_too() {
    let lacks = |state_bytes_max| {
        let answer = |node| {
            let mut status = status(node, &[(Role::Follower, 1)]);
            (status.replication, status.state_bytes_max) = (2, state_bytes_max);
            status.partitions[0].state_bytes = if node == 2 { 900 } else { 0 };
            (format!("h{node}:1"), Ok(status))
        };
        lacks_memory(&ClusterView::of((1..=3).map(answer).collect()), NodeId(3)).is_some()
    };
    assert_eq!([899, 900].map(lacks), [true, false]);
}

/// Symptom: after a drain, the other node of the same zone was far above its memory limit.
#[test]
fn the_last_node_of_a_zone_needs_memory_for_all_partitions() {
    let lacks = |zones: u64| {
        let answer = |node| {
            let mut status = status(node, &[(if node == 1 { Role::Leader } else { Role::Follower }, 1)]);
            (status.replication, status.state_bytes_max) = (3, 899);
            status.partitions[0].state_bytes = 900;
            let info = |id| NodeInfo {
                node: NodeId(id),
                client_address: format!("h{id}:1"),
                zone: (id % zones).to_string(),
                ..NodeInfo::default()
            };
            status.nodes = (1..=6).map(info).collect();
            (format!("h{node}:1"), Ok(status))
        };
        lacks_memory(&ClusterView::of((1..=6).map(answer).collect()), NodeId(6))
    };
    assert_eq!((lacks(1), lacks(6)), (None, None));
    assert!(lacks(3).unwrap().contains("node 3 would hold about 900 B"));
}

/// Symptom: `kapu status --check` passed while a firewall kept all messages from a node.
#[test]
fn a_node_that_only_clients_reach_is_named() {
    let mut leader = status(1, &[(Role::Leader, 1)]);
    let down = |id| FollowerStatus {
        node: NodeId(id),
        matched: Index(0),
        is_live: false,
    };
    leader.system = Some(PartitionStatus {
        partition: PartitionId(1),
        followers: [down(2), down(3)].into(),
        ..leader.partitions[0].clone()
    });
    let replies = [leader, status(2, &[])].map(|status| (status.client_address.clone(), Ok(status)));
    let warning = unreached_nodes(&ClusterView::of(replies.into())).unwrap();
    assert!(warning.starts_with("node 2 runs"), "{warning}");
}

/// Node 1 leads, and has committed up to `commit`. Node 2 has the entries up to `matched`, and its leader has not
/// heard it lately. The voter 3 is down, and node 4 has no vote.
fn view_with_followers(commit: u64, matched: u64) -> ClusterView {
    let mut leader = status(1, &[(Role::Leader, 1)]);
    let replica = &mut leader.partitions[0];
    replica.membership = Membership::of_voters([1, 2, 3].map(|id| (NodeId(id), format!("h{id}:2")))).into();
    replica.commit = Index(commit);
    let follower = |(id, matched)| FollowerStatus {
        node: NodeId(id),
        matched: Index(matched),
        is_live: false,
    };
    replica.followers = [(2, matched), (3, 0), (4, 0)].map(follower).into();
    let replies = [leader, status(2, &[]), status(4, &[])];
    ClusterView::of(replies.map(|status| (status.client_address.clone(), Ok(status))).into())
}

/// Symptom: `kapu status --check` passed while two of three nodes could not reach each other. The stop of the third
/// one, which led the system partition, left all partitions without a leader.
#[test]
fn a_node_that_the_leader_of_a_lock_partition_does_not_reach_is_named() {
    let warning = unreached_nodes(&view_with_followers(500, 500)).unwrap();
    assert!(
        warning.starts_with("node 2, 4 runs, but does not reply to node 1"),
        "{warning}"
    );
}

/// Symptom: the same, but the third node led all partitions, so no leader noticed the cut.
#[test]
fn two_followers_that_do_not_reach_each_other_are_named() {
    let mut replies = [1, 2, 3].map(|node| (format!("h{node}:1"), Ok(status(node, &[]))));
    replies[2].1.as_mut().unwrap().nodes[1].is_unheard = true;
    let warning = unreached_nodes(&ClusterView::of(replies.to_vec())).unwrap();
    assert!(
        warning.starts_with("node 2 runs, but does not reply to node 3"),
        "{warning}"
    );
    replies[1].1 = Err("connection refused".to_owned());
    assert_eq!(unreached_nodes(&ClusterView::of(replies.into())), None);
}

/// Symptom: two nodes joined a single one, and `kapu status --check` passed before they had any data.
#[test]
fn a_partition_grows_until_it_has_a_voter_on_each_usable_node() {
    let is_growing = |voters: u64, running: u64, is_draining| {
        let answer = |node| {
            let mut status = status(node, &[(if node == 1 { Role::Leader } else { Role::Follower }, 1)]);
            status.nodes[2].is_draining = is_draining;
            let voters = (1..=voters).map(|id| (NodeId(id), format!("h{id}:2")));
            status.partitions[0].membership = Membership::of_voters(voters).into();
            (format!("h{node}:1"), Ok(status))
        };
        growing_partitions(&ClusterView::of((1..=running).map(answer).collect())).is_some()
    };
    assert!(is_growing(1, 2, false) && is_growing(2, 3, false));
    assert!(!is_growing(3, 3, false) && !is_growing(2, 2, false) && !is_growing(2, 3, true));
}

/// Symptom: `kapu status` told the operator to check the firewalls of a node whose disk hung.
#[test]
fn a_node_that_knows_why_it_does_not_reply_gets_no_other_advice() {
    let mut view = view_with_followers(500, 500);
    view.nodes[1].state.as_mut().unwrap().waits_for = "its disk hangs".to_owned();
    let warning = unreached_nodes(&view).unwrap();
    assert!(warning.starts_with("node 4 runs"), "{warning}");
}

/// Symptom: `kapu backup` and `kapu node remove` reported only a timeout, although a node knew that its disk hung.
#[test]
fn the_trouble_of_a_node_can_follow_an_error() {
    let mut view = view_with_followers(500, 500);
    assert_eq!(with_troubles("timeout".to_owned(), &view), "timeout");
    view.nodes[1].state.as_mut().unwrap().waits_for = "its disk hangs".to_owned();
    assert_eq!(
        with_troubles("timeout".to_owned(), &view),
        "timeout. Node 2 is up, but its disk hangs"
    );
}

/// Symptom: `kapu status --check` passed just after a restart, while the node lacked 80,000 locks. The stop of the
/// next node then stalled all writes. One entry can hold many locks, so no number of missing entries is safe.
#[test]
fn a_voter_lags_until_it_has_all_entries_that_were_committed_before() {
    let before = view_with_followers(500, 100);
    let warning = lagging_nodes(&before, &view_with_followers(600, 499)).unwrap();
    assert!(warning.starts_with("node 2 lacks"), "{warning}");
    assert_eq!(lagging_nodes(&before, &view_with_followers(9000, 500)), None);
}

/// Symptom: after a clock was corrected, all events of a partition had the same time, and nothing warned of it.
#[test]
fn a_partition_whose_time_is_far_ahead_gets_a_warning() {
    let view = view(Role::Leader, [""; 3]);
    let time = Duration::from_millis(view.leaders().next().unwrap().1.applied_at.unwrap().millis());
    let warning = time_ahead(&view, time - Duration::from_hours(2)).unwrap();
    assert!(
        warning.starts_with("the time of 1 partition is up to 2h ahead"),
        "{warning}"
    );
    assert_eq!(
        time_ahead(&view, time - Duration::from_millis(PARTITION_TIME_AHEAD_MS_MAX)),
        None
    );
}

#[test]
fn three_nodes_with_one_replica_get_a_warning() {
    let warns = [1, 3].map(|replication| {
        let mut status = status(1, &[(Role::Leader, 1)]);
        status.replication = replication;
        low_replication(&ClusterView::of(vec![("h1:1".to_owned(), Ok(status))])).is_some()
    });
    assert_eq!(warns, [true, false]);
}

#[test]
fn fewer_nodes_than_replicas_get_a_warning() {
    let warns = [3, 5].map(|replication| {
        let mut status = status(1, &[(Role::Leader, 1)]);
        status.replication = replication;
        few_nodes(&ClusterView::of(vec![("h1:1".to_owned(), Ok(status))])).is_some()
    });
    assert_eq!(warns, [false, true]);
}

#[test]
fn two_voters_get_a_warning() {
    let warns = [2, 3].map(|voters| {
        let mut status = status(1, &[(Role::Leader, 1)]);
        status.replication = 3;
        let voters = (1..=voters).map(|id| (NodeId(id), format!("h{id}:1")));
        status.partitions[0].membership = Membership::of_voters(voters).into();
        status.system = Some(PartitionStatus {
            partition: PartitionId(1),
            ..status.partitions[0].clone()
        });
        let warning = few_voters(&ClusterView::of(vec![("h1:1".to_owned(), Ok(status))]));
        warning.map(|warning| warning.contains("voters in 1 partition,"))
    });
    assert_eq!(warns, [Some(true), None]);
}

#[test]
fn a_node_without_a_zone_is_named_if_the_others_have_one() {
    assert_eq!(about_placement(&view(Role::Leader, [""; 3])), None);
    let warning = about_placement(&view(Role::Leader, ["a", "", "b"])).unwrap();
    assert!(warning.starts_with("no zone is set for node 2;"), "{warning}");
}

#[test]
fn a_drained_node_needs_no_zone() {
    let mut view = view(Role::Leader, ["a", "b", ""]);
    view.nodes[0].state.as_mut().unwrap().nodes[2].is_draining = true;
    assert_eq!(missing_zones(&view), None);
}

#[test]
fn two_zones_get_a_warning() {
    let warns = [[""; 3], ["a", "b", "a"], ["a", "b", "c"]].map(|given| zones(&view(Role::Leader, given)).is_some());
    assert_eq!(warns, [false, true, false]);
}

/// Symptom: `--check` failed while a drained node was behind a firewall, and passed after its stop.
#[test]
fn a_hidden_node_is_named_unless_it_is_drained() {
    for is_drained in [false, true] {
        let mut three = status(3, &[]);
        three.nodes[2].is_draining = is_drained;
        let mut view = ClusterView::of(vec![("h3:1".into(), Ok(three))]);
        view.nodes[2].direct_error = Some("blocked".to_owned());
        assert_eq!(hidden_nodes(&view).is_none(), is_drained);
    }
}

/// Symptom: a removal waited for a dead voter, and the command said only "no answer in time".
#[test]
fn a_stalled_move_names_the_other_voters_that_do_not_work() {
    let named = |node| missing_voters(&view(Role::Leader, [""; 3]), NodeId(node));
    assert!(named(3).unwrap().starts_with("node 2 does not work"));
    assert_eq!(named(4), None, "node 4 has no vote");
}

/// Symptom: the advice named only one of two leaving nodes, so the other one was removed by surprise.
#[test]
fn a_waiting_removal_names_all_leaving_nodes() {
    let advice = |leaving: usize| {
        let mut status = status(3, &[(Role::Leader, 1)]);
        status.nodes[1..=leaving]
            .iter_mut()
            .for_each(|info| info.is_leaving = true);
        waiting_removal(&ClusterView::of(vec![("h3:1".to_owned(), Ok(status))])).unwrap()
    };
    assert!(advice(1).ends_with("removal of node 2, unless you first run `kapu node keep 2`"));
    assert!(advice(2).ends_with("removal of node 2, 3, unless you first run `kapu node keep` for each of them"));
}

/// Symptom: a node refused each new lock, and `kapu status` only said that it was up.
#[test]
fn a_node_near_its_memory_limit_is_reported() {
    let is_reported = |state_bytes| {
        let mut status = status(1, &[(Role::Leader, 1)]);
        (status.state_bytes_max, status.partitions[0].state_bytes) = (1000, state_bytes);
        full_nodes(&ClusterView::of(vec![("h1:1".to_owned(), Ok(status))])).is_some()
    };
    assert_eq!([900, 901].map(is_reported), [false, true]);
}
