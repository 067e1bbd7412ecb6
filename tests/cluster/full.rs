//! The maximum number of partitions, with long addresses.

use crate::harness::Cluster;
use crate::ledger::HELD;
use crate::process::{stderr, until};
use crate::requests::{must_lock, name, owner};
use kapu::limits::PARTITIONS_MAX;

/// 127.0.0.1 in octal digits, with as many leading zeros as an address may have.
fn long_loopback() -> String {
    format!("{:0>200}.0.0.1", "177")
}

/// The status of such a node was longer than the limit of clients, so no command for administrators worked.
#[tokio::test]
async fn a_node_with_the_most_partitions_and_a_long_address_can_be_administered() {
    let mut cluster = Cluster::planned(1, PARTITIONS_MAX);
    let node = cluster.ids()[0];
    let long = |address: &str| address.replace("127.0.0.1", &long_loopback());
    let (peers, clients) = (long(cluster.peer_endpoint(node)), long(cluster.endpoint(node)));
    cluster.place(node, &peers);
    // With a long election timeout there are few ticks. Otherwise, this many partitions would use a whole core in a
    // debug build.
    cluster.start_node_with(node, &["--election-timeout", "5s", "--advertise", &clients]);
    cluster.ready().await;
    must_lock(&cluster.client().await, &name("any"), &owner("holder"), HELD).await;
    for line in [&["status"][..], &["node", "list"], &["partition", "list"]] {
        // A command waits only 2 s for a status. A debug build on a busy machine may need longer for this one.
        let output = until("a status within the timeout", async || {
            let output = cluster.run_kapu(line).await;
            let is_late = !output.status.success() && stderr(&output).contains("no reply within the timeout");
            (!is_late).then_some(output)
        })
        .await;
        assert_eq!(output.status.code(), Some(0), "{line:?}: {}", stderr(&output));
    }
}
