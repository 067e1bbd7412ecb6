//! Planned work on an embedded cluster: transfers of leadership, and stops of nodes.

use std::time::Duration;

use kapu::raft::Role;
use kapu::types::NodeId;

use crate::harness::{Cluster, P, eventually, status};

#[tokio::test]
async fn the_wait_for_a_leader_ends_only_when_that_node_leads() {
    let cluster = Cluster::start(3).await;
    cluster.replicate("a").await;
    let administrator = cluster.administrator();
    let brief = administrator.with_timeout(Duration::from_millis(300));
    // A chosen leader is not moved by the balance.
    for (leader, follower) in [(2, 3), (3, 2)] {
        let chosen = administrator.transfer_leader(P, Some(NodeId(leader))).await.unwrap();
        administrator.await_leader(P, chosen).await.unwrap();
        assert_eq!(status(&cluster.handle(leader)).role, Role::Leader);
        let error = brief.await_leader(P, NodeId(follower)).await.unwrap_err();
        assert!(error.is_retryable(), "{error}");
    }
    cluster.close().await;
}

#[tokio::test]
async fn a_node_is_needed_for_the_majority_only_while_another_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.replicate("a").await;
    let first = cluster.handle(1);
    eventually(|| {
        first.is_live(NodeId(2)) && first.is_live(NodeId(3)) && first.partitions_that_need_this_node().is_empty()
    })
    .await;
    cluster.stop(3).await;
    eventually(|| first.partitions_that_need_this_node().len() == 1).await;
    cluster.close().await;
}

#[tokio::test]
async fn a_single_node_does_not_count_as_needed_for_a_majority() {
    let cluster = Cluster::start(1).await;
    cluster.replicate("a").await;
    assert!(cluster.handle(1).partitions_that_need_this_node().is_empty());
    cluster.close().await;
}
