//! The logs of the nodes when a node fails, returns and is removed.

use std::time::Duration;

use kapu::types::NodeId;

use crate::harness::Cluster;
use crate::process::until;
use crate::requests::{must_lock, name, owner};

async fn logged(cluster: &Cluster, id: NodeId, words: &str) {
    until(&format!("node {id} logs {words:?}"), async || {
        cluster.log(id).contains(words).then_some(())
    })
    .await;
}

/// The logs were full of role changes of each partition, library errors in Rust's debug format, and errors about
/// planned removals.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_its_successor_and_its_return_are_logged_in_plain_words() {
    let mut cluster = Cluster::start(3).await;
    let (lost, other) = (NodeId(1), NodeId(2));
    let address = cluster.peer_endpoint(lost).to_owned();
    // Leaders are distributed, so each node leads one of the partitions.
    logged(&cluster, other, "node 1 leads partition").await;
    cluster.kill(lost);
    logged(&cluster, other, &format!("node 1 at {address} is not connected: ")).await;
    let before = cluster.log(other).len();
    cluster.start_node(lost);
    until("the return of the node is logged", async || {
        let log = cluster.log(other).split_off(before);
        log.contains(&format!("node 1 at {address} is connected")).then_some(())
    })
    .await;
    cluster.ready().await;
    cluster.remove(NodeId(3)).await;
    for id in [lost, other] {
        let log = cluster.log(id);
        for dump in ["Error {", "Error(", "kind: ", "ERROR"] {
            assert!(!log.contains(dump), "{dump:?} is in the log of node {id}: {log}");
        }
    }
}

/// Symptom: when the disk of the logs was full, nodes did not start, or sent nothing to a node that had returned. Then
/// two of three nodes had no leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_work_although_their_logs_cannot_be_written() {
    let mut cluster = Cluster::planned(3, 1);
    for id in cluster.ids() {
        cluster.start_with_full_log(id);
    }
    cluster.ready().await;
    cluster.kill(NodeId(3));
    let client = cluster.client().await;
    must_lock(&client, &name("a"), &owner("me"), Duration::from_secs(60)).await;
    cluster.start_with_full_log(NodeId(3));
    cluster.ready().await;
    cluster.kill(NodeId(1));
    until("the other nodes grant locks", async || {
        let lock = client.lock("b").acquire_or_none().await;
        lock.ok().flatten()
    })
    .await;
}
