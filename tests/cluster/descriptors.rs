//! More connections than the limit of open files of a node.

use kapu::limits::DESCRIPTORS_MIN;
use kapu::types::NodeId;
use tokio::net::TcpStream;

use crate::harness::Cluster;
use crate::process::until;

/// The limit of open files of each node.
const DESCRIPTORS: u32 = 96;
/// Number of connections that wait for each node when it starts.
const CONNECTIONS: usize = 150;

/// Connects to `address` as soon as it is bound, and sends nothing.
async fn connect_many(address: &str) -> Vec<TcpStream> {
    let first = until("the node listens", async || TcpStream::connect(address).await.ok()).await;
    let mut streams = vec![first];
    while streams.len() < CONNECTIONS {
        streams.push(TcpStream::connect(address).await.expect("the backlog has room"));
    }
    streams
}

/// Clients used all file descriptors before the peers had connected, so no partition had a leader until the clients
/// disconnected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_succeeds_while_more_clients_connect_than_a_node_may_open() {
    let mut cluster = Cluster::start(3).await;
    let mut connections = Vec::new();
    for id in cluster.ids() {
        assert_eq!(cluster.terminate(id).await, Some(0), "{}", cluster.log(id));
        cluster.start_with_few_descriptors(id, DESCRIPTORS);
        connections.push(connect_many(cluster.endpoint(id)).await);
    }
    cluster.ready().await;
    drop(connections);
}

/// Symptom: with a limit of 7, the node panicked. With 14, it started, but had no room for connections.
#[tokio::test]
async fn a_node_needs_a_minimum_of_descriptors() {
    let (mut cluster, id) = (Cluster::planned(1, 1), NodeId(1));
    let minimum = u32::try_from(DESCRIPTORS_MIN).unwrap();
    for count in [7, minimum - 1] {
        cluster.start_with_few_descriptors(id, count);
        let (code, log) = (cluster.exit(id).await, cluster.log(id));
        assert!(
            code == Some(78) && log.contains(&format!("only {count} files")),
            "{code:?}: {log}"
        );
    }
    cluster.start_with_few_descriptors(id, minimum);
    cluster.ready().await;
}
