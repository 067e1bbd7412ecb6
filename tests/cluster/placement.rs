//! Clusters with more nodes than replicas: partitions move away, return, and are replaced.

use kapu::client::Client;
use kapu::types::NodeId;

use crate::harness::{Cluster, PARTITIONS};
use crate::ledger::{HELD, Ledger};
use crate::load::Load;
use crate::process::{kapu, run, stderr, until};
use crate::requests::{must_lock, name, owner};

async fn expect(cluster: &Cluster, line: &[&str], code: i32, words: &str) {
    let output = cluster.run_kapu(line).await;
    assert!(
        output.status.code() == Some(code) && stderr(&output).contains(words),
        "{output:?}"
    );
}

async fn await_replicas(cluster: &Cluster, node: u64, count: u32) {
    until(&format!("node {node} has {count} replicas"), async || {
        let view = cluster.view().await;
        let status = view.statuses().find(|status| status.node_id.0 == node)?;
        let held = status.partitions.iter().filter(|replica| replica.has_state()).count();
        (held == count as usize && status.nodes.iter().all(|info| info.moves == 0)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_leave_a_drained_node_and_return_to_it_after_a_restart() {
    let mut cluster = Cluster::start(4).await;
    let (client, ledger) = (cluster.client().await, Ledger::default());
    let load = Load::start(&client, &ledger, 2);
    load.make_progress().await;
    expect(
        &cluster,
        &["node", "drain", "1", "--timeout", "1m"],
        0,
        "node 1 is drained",
    )
    .await;
    expect(&cluster, &["node", "drain", "2"], 1, "Add a node first").await;
    await_replicas(&cluster, 1, 0).await;
    cluster.kill(NodeId(1));
    until("a drained node may be off", async || {
        cluster
            .run_kapu(&["status", "--check"])
            .await
            .status
            .success()
            .then_some(())
    })
    .await;
    cluster.start_node(NodeId(1));
    let of_drained = Client::connect([cluster.endpoint(NodeId(1))])
        .await
        .expect("a valid address");
    must_lock(&of_drained, &name("elsewhere"), &owner("any"), HELD).await;
    expect(&cluster, &["node", "keep", "1"], 0, "gets replicas again").await;
    cluster.remove(NodeId(2)).await;
    // Each majority now needs node 1.
    cluster.kill(NodeId(3));
    load.make_progress().await;
    load.stop().await;
    ledger.check(&client).await;
}

/// Waits until each partition has three voters, without the nodes up to `lost`.
async fn await_three_voters(cluster: &Cluster, lost: u64) {
    until(&format!("all votes are on nodes above {lost}"), async || {
        let nodes = cluster.listed_nodes().await;
        let others = nodes.iter().filter(|row| row["node"].as_u64() > Some(lost));
        let votes: u64 = others.filter_map(|row| row["voter"].as_u64()).sum();
        (votes == u64::from(3 * PARTITIONS) && nodes.iter().all(|row| row["moves"] == 0)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replicas_of_lost_nodes_are_replaced_without_an_operator() {
    let mut cluster = Cluster::start_with_flags(5, &["--replace-after", "2s"]).await;
    let (client, ledger) = (cluster.client().await, Ledger::default());
    let load = Load::start(&client, &ledger, 2);
    // At the founding, all five nodes vote in each partition. While one partition has no leader, the four other nodes
    // then show twelve votes in the rest. That looks like a complete replacement of the first node.
    await_three_voters(&cluster, 0).await;
    for lost in [1, 2] {
        load.make_progress().await;
        cluster.kill(NodeId(lost));
        await_three_voters(&cluster, lost).await;
    }
    load.stop().await;
    ledger.check(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_some_partitions_is_recovered_only_with_a_first_token() {
    let mut cluster = Cluster::start_with_flags(4, &["--first-token", "5000"]).await;
    await_replicas(&cluster, 4, 3).await;
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    let recover = async |flags: &[&str]| {
        run(kapu()
            .args(["recover", "--pause", "1ms", "--data-dir"])
            .arg(cluster.data_dir(NodeId(4)))
            .args(flags))
        .await
    };
    for flag in ["--dry-run", "--yes"] {
        let refused = recover(&[flag]).await;
        assert!(
            !refused.status.success() && stderr(&refused).contains("give --first-token"),
            "{refused:?}"
        );
    }
    let low = recover(&["--yes", "--first-token", "4000"]).await;
    assert!(!low.status.success() && stderr(&low).contains("is too low"), "{low:?}");
    let first = kapu::limits::FIRST_TOKEN_USUAL_MAX;
    let done = recover(&["--yes", "--first-token", &first.to_string()]).await;
    assert!(done.status.success(), "{done:?}");
    cluster.start_node(NodeId(4));
    cluster.ready().await;
    let client = Client::connect([cluster.endpoint(NodeId(4))])
        .await
        .expect("a valid address");
    for number in 0..32 {
        assert!(
            must_lock(&client, &name(&number.to_string()), &owner("any"), HELD)
                .await
                .0
                > first
        );
    }
}

/// Symptom: tokens began at 1 again. Cause: a partition stored the first token only with its first request, and its
/// leader at that time did not have the setting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_token_moves_with_unused_partitions() {
    let mut cluster = Cluster::start_with_flags(1, &["--first-token", "5000"]).await;
    cluster.flags.clear();
    let new = cluster.add(2, NodeId(1));
    cluster.settled(new).await;
    cluster.remove(NodeId(1)).await;
    assert_eq!(
        must_lock(&cluster.client().await, &name("any"), &owner("any"), HELD)
            .await
            .0,
        5000
    );
}
