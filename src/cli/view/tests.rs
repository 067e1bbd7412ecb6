//! Tests of the combined state, and a status for the tests of the commands.

use super::*;
use crate::hlc::Hlc;
use crate::types::{Index, Term};

/// The status of a node in a cluster of three, with a role and a term for each partition.
pub fn status(node: u64, partitions: &[(Role, u64)]) -> NodeStatus {
    let address = |node| format!("h{node}:1");
    let info = |node| NodeInfo {
        node: NodeId(node),
        client_address: address(node),
        peer_address: format!("h{node}:2"),
        priority: 1,
        ..NodeInfo::default()
    };
    let replica = |(id, &(role, term))| PartitionStatus {
        partition: PartitionId(u32::try_from(id).unwrap()),
        role,
        term: Term(term),
        leader: (role == Role::Leader).then_some(NodeId(node)),
        last: Index(9),
        commit: Index(8),
        applied: Index(7),
        durable: Index(9),
        base: Index(0),
        membership: std::sync::Arc::default(),
        followers: std::sync::Arc::new([]),
        applied_at: Some(Hlc(1_795_687_200_123 << 16 | 7)),
        state_bytes: 1_500_000,
        pause_ms: 0,
        last_token: 0,
        is_catching_up: false,
    };
    NodeStatus {
        cluster: "kapu".into(),
        replication: 3,
        node_id: NodeId(node),
        client_address: address(node),
        nodes: (1..=3).map(info).collect(),
        partitions: partitions.iter().enumerate().map(replica).collect(),
        clocks_ahead: Vec::new(),
        state_bytes_max: 1024 * 1024 * 1024,
        version: "0.1.0".to_owned(),
        ..NodeStatus::default()
    }
}

fn said(node: u64, partitions: &[(Role, u64)]) -> Answer {
    (format!("h{node}:1"), Ok(status(node, partitions)))
}

fn silent(endpoint: &str) -> Answer {
    (endpoint.into(), Err("connection refused".into()))
}

#[test]
fn each_node_is_listed_once_and_a_silent_one_by_its_id() {
    let follower = &[(Role::Follower, 1)];
    let view = ClusterView::of(vec![
        said(2, follower),
        silent("http://h1:1"),
        said(3, follower),
        said(2, follower),
    ]);
    let nodes: Vec<_> = view
        .nodes
        .iter()
        .map(|view| (view.node, view.address.as_str(), view.state.is_ok()))
        .collect();
    assert_eq!(
        nodes,
        [
            (Some(NodeId(1)), "h1:1", false),
            (Some(NodeId(2)), "h2:1", true),
            (Some(NodeId(3)), "h3:1", true)
        ]
    );
}

/// Symptom: `kapu node list` mixed two clusters when one endpoint was stale.
#[test]
fn what_a_node_of_another_cluster_says_is_left_out_by_name() {
    let of = |cluster, node| {
        let (endpoint, answer) = said(node, &[(Role::Leader, 1)]);
        let cluster_id = ClusterId(cluster);
        (endpoint, answer.map(|status| NodeStatus { cluster_id, ..status }))
    };
    let mut answers = vec![of(7, 1), of(2, 2), of(0, 3)];
    let lines = leave_out_others(Some(ClusterId(2)), false, &mut answers);
    assert_eq!(
        lines,
        ["h1:1 is ignored: it belongs to another cluster, kapu (0000000000000007)"]
    );
    let counted: Vec<_> = statuses(&answers).map(|(endpoint, _)| endpoint).collect();
    assert_eq!(counted, ["h2:1", "h3:1"]);
    assert!(leave_out_others(None, false, &mut answers)[0].contains("choose a cluster"));
}

#[test]
fn an_unknown_endpoint_is_listed_without_an_id() {
    let view = ClusterView::of(vec![silent("nowhere:1")]);
    assert_eq!(view.nodes.len(), 1);
    assert_eq!(
        (view.nodes[0].node, view.nodes[0].address.as_str()),
        (None, "nowhere:1")
    );
    assert!(!view.is_ready());
}

/// Symptom: `kapu status` said that the address of a node is not known, beside that address.
#[test]
fn a_node_with_the_address_of_another_one_is_listed_with_that_node() {
    let (endpoint, answer) = said(1, &[(Role::Leader, 1)]);
    let mut status = answer.unwrap();
    status.nodes[2].client_address.clone_from(&endpoint);
    let view = ClusterView::of(vec![(endpoint, Ok(status))]);
    let reasons: Vec<_> = view.nodes.iter().filter_map(|view| view.state.as_ref().err()).collect();
    assert_eq!(
        reasons,
        [
            "no other node knows its address yet",
            "it has the same address as node 1"
        ]
    );
}

#[test]
fn the_status_of_nodes_in_replies_is_requested_too() {
    let follower = &[(Role::Follower, 1)];
    let others: Vec<_> = unknown_addresses(&[said(1, follower), silent("h2:1")])
        .into_iter()
        .collect();
    assert_eq!(others, ["h3:1"]);
    assert!(unknown_addresses(&[said(1, follower), said(2, follower), said(3, follower)]).is_empty());
}

#[test]
fn a_partition_has_a_leader_when_one_says_so_itself() {
    let view = ClusterView::of(vec![
        said(1, &[(Role::Leader, 4), (Role::Follower, 2)]),
        said(2, &[(Role::Follower, 4), (Role::Follower, 2)]),
    ]);
    assert_eq!(view.leader(PartitionId(0)), Some(NodeId(1)));
    assert_eq!(view.leader(PartitionId(1)), None);
    assert_eq!((view.led(), view.is_ready()), (1, false));
}

/// Symptom: `kapu status` said that partitions had no leader, while they granted locks.
/// Cause: a node whose disk hung was asked to take over, and stayed a candidate in a term that it never stored.
#[test]
fn the_term_of_a_candidate_alone_does_not_hide_the_leader() {
    for role in [Role::Candidate, Role::PreCandidate] {
        let view = ClusterView::of(vec![
            said(1, &[(Role::Leader, 4)]),
            said(2, &[(Role::Follower, 4)]),
            said(3, &[(role, 5)]),
        ]);
        assert_eq!(view.leader(PartitionId(0)), Some(NodeId(1)), "{role:?}");
    }
}

#[test]
fn a_leader_of_an_earlier_term_does_not_count() {
    let deposed = said(1, &[(Role::Leader, 4)]);
    let voter = said(2, &[(Role::Follower, 5)]);
    let elected = said(3, &[(Role::Leader, 5)]);
    assert_eq!(
        ClusterView::of(vec![deposed.clone(), voter.clone()]).leader(PartitionId(0)),
        None
    );
    let view = ClusterView::of(vec![deposed, voter, elected]);
    assert_eq!(view.leader(PartitionId(0)), Some(NodeId(3)));
    assert!(view.is_ready());
}
