//! Tests of the lists for a cluster to which a node is being added.

use std::sync::Arc;

use super::*;
use crate::cli::view::tests::status;
use crate::raft::{FollowerStatus, Membership, Role};
use crate::types::{Index, PartitionId};

/// Nodes 1 and 2 are voters, node 3 is a learner that lacks 2000 entries, and node 1 leads both partitions.
fn view() -> ClusterView {
    let mut one = status(1, &[(Role::Leader, 2), (Role::Leader, 3)]);
    let two = Membership::of_voters([1, 2].map(|node| (NodeId(node), format!("h{node}:2"))));
    let add = crate::raft::Change::AddLearner {
        node: NodeId(3),
        address: "h3:2".to_owned(),
        priority: 0,
    };
    let membership = Arc::new(two.after(&add, 1).unwrap().unwrap());
    let follower = |node, matched, is_live| FollowerStatus {
        node: NodeId(node),
        matched: Index(matched),
        is_live,
    };
    for partition in &mut one.partitions {
        partition.last = Index(2004);
        partition.membership = Arc::clone(&membership);
        partition.followers = Arc::new([follower(2, 2004, false), follower(3, 4, true)]);
    }
    one.nodes
        .iter_mut()
        .for_each(|info| info.is_leaving = info.node == NodeId(2));
    ClusterView::of(vec![("h1:1".into(), Ok(one))])
}

#[test]
fn nodes_are_listed_with_what_they_are_and_what_they_lack() {
    let expected = "\
NODE         PEER ADDRESS  ZONE  PRIORITY  VOTER OF  MOVING  LEADS  REQUESTS/S  STATE
1            h1:2          -     1         2         0       2      0           up to date
2 (leaving)  h2:2          -     1         2         0       0      0           no reply
3            h3:2          -     0         0         0       0      0           2000 entries behind
";
    assert_eq!(NodeList::of(&view()).text(), expected);
}

/// Symptom: `kapu status --check` said that this list shows what a node lacks, but it said only "up to date".
#[test]
fn a_node_that_lacks_few_entries_shows_their_number() {
    let row = NodeRow {
        live: true,
        up_to_date: true,
        lacks: Some(825),
        ..NodeRow::default()
    };
    assert_eq!(row.state(), "up to date, except for 825 entries");
}

/// Symptom: a new node behind a slow link missed the heartbeats of the leaders, and looked like a voter everywhere.
#[test]
fn a_node_that_misses_leaders_adds_no_votes_to_their_partitions() {
    let mut view = view();
    let learner = &mut view.nodes[0].state.as_mut().unwrap().nodes[2];
    (learner.replicas, learner.leaderless) = (2, 2);
    let row = &NodeList::of(&view).nodes[2];
    assert_eq!((row.node, row.voter), (3, 0));
}

/// Symptom: during an outage, a dead node without replicas looked as if it was removed.
#[test]
fn all_members_are_listed_while_the_system_partition_has_no_leader() {
    let mut one = status(1, &[(Role::Follower, 2)]);
    one.system = Some(crate::status::PartitionStatus {
        partition: PartitionId(1),
        ..one.partitions[0].clone()
    });
    let list = NodeList::of(&ClusterView::of(vec![("h1:1".into(), Ok(one))]));
    let rows = Vec::from_iter(list.nodes.iter().map(|row| (row.node, row.live)));
    assert_eq!(rows, [(1, true), (2, false), (3, false)]);
    assert_eq!(list.nodes[0].state(), "up, but follows no leader");
}

#[test]
fn the_list_names_a_dead_voter() {
    let mut list = NodeList::of(&view());
    let why = list.advice(&view()).unwrap();
    assert!(why.starts_with("node 2 does not reply; missing replicas: 2."), "{why}");
    list.nodes[1].live = true;
    assert_eq!(list.advice(&view()), None);
}

/// Symptom: the disk of a leader hung, and the list advised to remove its healthy follower.
#[test]
fn the_list_does_not_advise_to_remove_a_node_that_runs() {
    let mut view = view();
    view.nodes[1].state = Ok(status(2, &[]));
    let why = NodeList::of(&view).advice(&view).unwrap();
    assert!(why.starts_with("node 2 runs, but does not reply to node 1"), "{why}");
}

/// Symptom: a node whose writes hung was listed with "no reply" and the advice to restart it. If only its reads hung,
/// it was "up to date".
#[test]
fn a_node_that_knows_what_is_wrong_with_it_is_listed_with_that_reason() {
    let mut view = view();
    view.nodes[1].state = Ok(status(2, &[]));
    view.nodes[2].state = Ok(status(3, &[]));
    for node in &mut view.nodes {
        node.state.as_mut().unwrap().waits_for = "its disk hangs".to_owned();
    }
    let list = NodeList::of(&view);
    assert_eq!([0, 1].map(|at| list.nodes[at].state()), ["up, but its disk hangs"; 2]);
    assert_eq!(list.nodes[2].state(), "2000 entries behind, and its disk hangs");
    assert_eq!(list.advice(&view), None);
}

#[test]
fn partitions_are_listed_with_their_members() {
    let expected = "\
PARTITION  LEADER  TERM  MEMBERS
0          1       2     1, 2, 3 (learner)
1          1       3     1, 2, 3 (learner)
";
    assert_eq!(PartitionList::of(&view()).text(), expected);
}

/// Symptom: while no partition had a leader, the lists were empty and the exit code was 0.
#[test]
fn a_cluster_without_leaders_is_not_an_empty_list() {
    let follower = status(1, &[(Role::Follower, 2)]);
    let view_of_one = ClusterView::of(vec![("h1:1".into(), Ok(follower))]);
    let failure = check_leaders(&view_of_one).unwrap_err();
    assert_eq!(failure.exit, Exit::Unavailable);
    assert!(failure.message.contains("no partition has a leader"));
    assert_eq!(check_leaders(&view()), Ok(()));
}

#[test]
fn exit_codes_distinguish_refused_changes_from_those_to_retry() {
    let exit = |error: AdminError| Failure::from(error).exit;
    assert_eq!(exit(AdminError::Refused("no".to_owned())), Exit::No);
    assert_eq!(exit(AdminError::NotNow("later".to_owned())), Exit::Unavailable);
    assert_eq!(exit(AdminError::Unknown("lost".to_owned())), Exit::Unknown);
    assert_eq!(exit(AdminError::NoPartition(PartitionId(9), 1)), Exit::Usage);
}

/// Symptom: the warning replaced "up to date", for which an operator waits before a removal.
#[test]
fn a_slow_disk_is_shown_beside_the_progress() {
    let mut view = view();
    view.nodes[0].state.as_mut().unwrap().disk_is_slow = true;
    assert_eq!(
        NodeList::of(&view).nodes[0].state(),
        format!("up to date; {SLOW_DISK_WARNING}")
    );
}
