//! An administrator moves the leader of an embedded cluster.

use std::time::Duration;

use kapu::raft::Role;
use kapu::types::NodeId;

use crate::bench_top::{Cluster, P, status};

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
