//! Clients that can connect to only one node: it forwards their requests to the leaders.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use kapu::client::{CallOptions, Caller as _, Client, GrpcCaller};
use kapu::clock::SystemClock;
use kapu::env::TokioSpawn;
use kapu::error::{CallError, RequestError};
use kapu::lock::Outcome;
use kapu::types::{NodeId, Term};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::Cluster;
use crate::ledger::HELD;
use crate::process::{run, stderr, until};
use crate::requests::{lock_when_free, name, owner, unlock};

/// Locks and unlocks one name of each partition, and more.
async fn use_all_partitions(cluster: &Cluster, client: &Client) {
    let names: Vec<_> = (0..16).map(|number| name(&format!("name-{number}"))).collect();
    for resource in &names {
        lock_when_free(client, resource, &owner("holder"), HELD).await;
        let freed = client.request(unlock(resource, &owner("holder"))).await;
        assert_eq!(freed, Ok(Outcome::Unlocked));
    }
    let partitions: std::collections::BTreeSet<_> =
        names.iter().map(|name| name.partition(cluster.partitions())).collect();
    assert_eq!(partitions.len(), cluster.partitions() as usize);
}

/// Symptom: a partition was not usable as long as clients were cut off from its leader, although its peers were not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_one_node_use_all_partitions_while_others_fail() {
    let mut cluster = Cluster::planned(3, 4);
    let nodes = cluster.ids();
    for node in &nodes {
        // Nobody listens at these ports.
        cluster.start_node_with(*node, &["--advertise", &format!("127.0.0.1:{node}")]);
    }
    cluster.ready().await;
    let [first, second, third] = nodes[..] else {
        panic!("three nodes")
    };
    let client = Client::connect([cluster.endpoint(first)]).await.unwrap();
    use_all_partitions(&cluster, &client).await;

    let at_first = async |cluster: &Cluster, line: &[&str]| {
        let output = run(cluster.at(line).env("KAPU_ENDPOINTS", cluster.endpoint(first))).await;
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        output
    };
    for leader in [second, first] {
        at_first(&cluster, &["partition", "transfer", "0", "--to", &leader.to_string()]).await;
    }
    until("the list has the partitions of all leaders", async || {
        stderr(&at_first(&cluster, &["node", "list"]).await)
            .is_empty()
            .then_some(())
    })
    .await;
    for name in ["a", "b", "c", "d"] {
        let guard = client.lock(name).ttl(HELD).without_renewal().acquire().await.unwrap();
        cluster
            .client()
            .await
            .force_release(name, guard.fencing_token())
            .await
            .unwrap();
        until("the holder is notified", async || guard.lost().now_or_never()).await;
    }
    for other in [second, third] {
        cluster.kill(other);
        use_all_partitions(&cluster, &client).await;
        cluster.start_node_with(other, &["--advertise", &format!("127.0.0.1:{other}")]);
        cluster.ready().await;
    }
    cluster.settled(third).await;
    at_first(&cluster, &["node", "remove", &second.to_string(), "--timeout", "60s"]).await;
}

/// Symptom: a node that had hung executed an old unlock, whose client had taken the lock again through another node.
#[tokio::test]
async fn a_node_that_has_hung_ignores_the_calls_of_clients_that_have_gone() {
    let cluster = Cluster::start(1).await;
    let (node, client) = (cluster.ids()[0], cluster.client().await);
    lock_when_free(&client, &name("a"), &owner("me"), HELD).await;
    cluster.signal(node, Signal::STOP);
    until("the node hangs", async || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster.pid(node))).unwrap();
        stat.contains(") T ").then_some(())
    })
    .await;
    let body = r#"{"resource": "a", "owner": "me"}"#;
    let call = format!(
        "POST /v1/unlock HTTP/1.1\r\nHost: kapu\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut gone = TcpStream::connect(cluster.endpoint(node)).await.unwrap();
    gone.write_all(call.as_bytes()).await.unwrap();
    gone.shutdown().await.unwrap();
    cluster.signal(node, Signal::CONT);
    // The node closes the connection, which may be reported as an error.
    let _ = gone.read_to_end(&mut Vec::new()).await;
    assert_eq!(
        client.request(unlock(&name("a"), &owner("me"))).await,
        Ok(Outcome::Unlocked)
    );
}

#[tokio::test]
async fn the_port_for_peers_refuses_a_request_for_an_earlier_term() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill(NodeId(1));
    cluster.start_node(NodeId(1));
    cluster.ready().await;
    let peer = GrpcCaller::between_nodes(Arc::new(SystemClock), Arc::new(TokioSpawn), Default::default());
    let send = |term| {
        let options = CallOptions {
            term,
            ..CallOptions::default()
        };
        let request = unlock(&name("a"), &owner("a"));
        peer.call(
            cluster.peer_endpoint(NodeId(1)),
            options,
            request,
            Duration::from_mins(1),
        )
    };
    let reply = until("the node replies", async || send(Term(u64::MAX)).await.ok()).await;
    assert_eq!(reply, Outcome::LockDoesNotExist);
    let reply = send(Term(1)).await;
    assert!(
        matches!(reply, Err(CallError::Request(RequestError::NotLeader(_)))),
        "{reply:?}"
    );
}
