//! Embedded nodes join and leave, through a client for nodes of the same process.

use kapu::config::NodeConfig;
use kapu::env::Env;
use kapu::error::AdminError;
use kapu::node::{JoinError, Node, NodeFailure, NodeHandle};
use kapu::raft::Standing;
use kapu::types::NodeId;

use crate::harness::{Cluster, Journal, P, address, eventually, status};

fn standing(node: &NodeHandle, of: u64) -> Option<Standing> {
    status(node).membership.standing(NodeId(of))
}

#[tokio::test]
async fn a_fourth_node_joins_and_the_leader_leaves() {
    let mut cluster = Cluster::start(3).await;
    cluster.replicate("a").await;
    let fourth = cluster.join(cluster.builder(4)).await;
    // After a node has joined, the planner may move the leader.
    let known = || fourth.leader(P);
    eventually(|| known().is_some() && (1..=3).all(|id| cluster.handle(id).leader(P) == known())).await;

    let leader = cluster.leader().await;
    let failed = cluster.node(leader).failed();
    cluster.administrator().remove_node(NodeId(leader)).await.unwrap();
    assert_eq!(failed.await, NodeFailure::Removed, "a leader may leave too");
    cluster.stop(leader).await;
    assert_eq!(cluster.replicate("b").await, "2");
    let now = cluster.handle(cluster.leader().await);
    assert_eq!(standing(&now, leader), None);
    assert_eq!(standing(&now, 4), Some(Standing::Voter));
    assert_eq!(cluster.journal().await, "ab");
    cluster.close().await;
}

/// Symptom: a removal took a vote from the system partition, and another node got it only later. With three voters in
/// three zones, a failure in between stopped all changes of the cluster.
#[tokio::test]
async fn removed_nodes_hand_over_their_votes_in_the_system_partition() {
    let cluster = Cluster::start(7).await;
    let (node, leaving) = (cluster.handle(1), [5, 6].map(NodeId));
    eventually(|| node.map().is_founded()).await;
    let leaving_voters = || {
        let voters = node.map().placements.last().unwrap().voters.clone();
        assert_eq!(voters.len(), 5, "{voters:?}");
        leaving.iter().filter(|id| voters.contains(id)).count()
    };
    assert_eq!(leaving_voters(), 2);
    let administrator = cluster.administrator();
    let remove = async |id| {
        administrator.remove_node(id).await.unwrap();
        assert_eq!(cluster.node(id.0).failed().await, NodeFailure::Removed);
    };
    tokio::join!(
        eventually(|| leaving_voters() == 0),
        remove(leaving[0]),
        remove(leaving[1])
    );
    cluster.close().await;
}

/// Ids were assigned in each partition separately, so one of two such nodes never joined some partitions.
#[tokio::test]
async fn nodes_that_join_at_the_same_time_get_ids_of_their_own_and_all_vote() {
    let cluster = Cluster::start(1).await;
    let client = cluster.administrator();
    let start = async |place: u64| {
        let config = NodeConfig::newcomer(NodeId(0), &address(place));
        let world = Env::memory(&cluster.network).unwrap();
        let builder = Node::builder(world, config, |_| Box::new(Journal::default()));
        let node = builder.join(&client, &drop).await.unwrap();
        node.handle().settled().await;
        node
    };
    let nodes = <[Node; 3]>::from(tokio::join!(start(7), start(8), start(9)));
    let mut ids = nodes.each_ref().map(|node| node.handle().own_address().0);
    ids.sort();
    assert_eq!(ids, [2, 3, 4].map(NodeId));
    for node in nodes {
        node.close().await;
    }
    cluster.close().await;
}

#[tokio::test]
async fn an_id_that_was_given_before_never_joins() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    cluster.join(cluster.builder(2)).await;
    let failed = cluster.node(2).failed();
    cluster.administrator().remove_node(NodeId(2)).await.unwrap();
    failed.await;
    cluster.stop(2).await;
    for id in [1, 2] {
        let again = cluster.builder_in(2, Env::memory(&cluster.network).unwrap());
        let again = if id == 1 { cluster.with_taken_id(1) } else { again };
        let refused = again.join(&cluster.administrator(), &drop).await.err().unwrap();
        assert!(
            matches!(refused, JoinError::Refused(AdminError::Refused(_))),
            "{refused}"
        );
    }
    cluster.close().await;
}

#[tokio::test]
async fn the_last_voter_cannot_leave() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    let refused = cluster.administrator().remove_node(NodeId(1)).await.unwrap_err();
    let last = "node 1 is the last voter and cannot be removed";
    assert!(refused.to_string().contains(last), "{refused}");
    cluster.close().await;
}

/// Node 3 is off, and the operator removes node 2: the cluster never had a leader again.
#[tokio::test]
async fn a_node_that_the_others_cannot_do_without_is_not_removed() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    cluster.stop(3).await;
    // A leader counts nodes as alive that answered it shortly before.
    let knows = |node: &NodeHandle| {
        let followers = status(node).followers;
        followers
            .iter()
            .any(|follower| follower.node == NodeId(3) && !follower.is_live)
    };
    eventually(|| cluster.handles().iter().any(knows)).await;
    let refused = cluster.administrator().remove_node(NodeId(2)).await.unwrap_err();
    assert!(refused.to_string().contains("no reply: node 3"), "{refused}");
    cluster.replicate("a").await;
    cluster.administrator().remove_node(NodeId(3)).await.unwrap();
    cluster.close().await;
}

/// `kapu status --check` finds a cut between two followers only in this way.
#[tokio::test]
async fn each_node_reports_the_peers_that_it_does_not_hear() {
    let mut cluster = Cluster::start(3).await;
    let all_report = |cluster: &Cluster, expected: &[u64]| {
        cluster.handles().iter().all(|node| {
            let unheard = node.status().nodes.into_iter().filter(|info| info.is_unheard);
            Vec::from_iter(unheard.map(|info| info.node.0)) == expected
        })
    };
    cluster.leader().await;
    cluster.stop(3).await;
    eventually(|| all_report(&cluster, &[3])).await;
    cluster.run(cluster.builder(3)).await;
    eventually(|| all_report(&cluster, &[])).await;
    cluster.close().await;
}
