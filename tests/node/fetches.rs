//! Old entries that a leader reads from its disk for a follower.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use kapu::clock::{Clock as _, SystemClock};
use kapu::env::{Env, TokioSpawn};
use kapu::limits;
use kapu::node::NodeFailure;
use kapu::storage::StorageError;
use kapu::types::{NodeId, PartitionId};

use crate::harness::{Cluster, DEADLINE, P, eventually, status};
use crate::hooked::{self, BeforeRead, Hook};

/// Node 3 returns, and needs more entries than the others keep in memory. Node 1 leads, and calls
/// `before_read`.
async fn with_returning_follower(before_read: BeforeRead) -> Cluster {
    let mut cluster = Cluster::of(3);
    let world = Env {
        spawn: Arc::new(TokioSpawn),
        ..Env::memory(&cluster.network).unwrap()
    };
    cluster
        .run(hooked::builder(&cluster, 1, world, Hook::Read(before_read)))
        .await;
    for id in 2..=3 {
        cluster.run(cluster.builder(id)).await;
    }
    cluster.replicate("a").await;
    // The balance does not move a leader that was chosen.
    cluster
        .administrator()
        .transfer_leader(P, Some(NodeId(1)))
        .await
        .unwrap();
    eventually(|| cluster.handles().iter().all(|node| node.leader(P) == Some(NodeId(1)))).await;
    cluster.stop(3).await;
    let large = "x".repeat(limits::COMMAND_BYTES_MAX);
    for _ in 0..2 * limits::LOG_TAIL_BYTES_MAX / large.len() {
        cluster.replicate(&large).await;
    }
    cluster.run(cluster.builder(3)).await;
    cluster
}

/// Returns when a read of the leader has begun. It ends when the sender is dropped.
async fn with_blocked_read() -> (Cluster, mpsc::Sender<()>) {
    let (open, closed) = mpsc::channel();
    let (closed, has_begun) = (Mutex::new(closed), Arc::new(AtomicBool::new(false)));
    let begins = Arc::clone(&has_begun);
    let cluster = with_returning_follower(Box::new(move || {
        begins.store(true, Ordering::Relaxed);
        let waited = closed.lock().unwrap().recv_timeout(DEADLINE);
        assert_eq!(
            waited,
            Err(mpsc::RecvTimeoutError::Disconnected),
            "the read blocks the node"
        );
        Ok(())
    }))
    .await;
    eventually(|| has_begun.load(Ordering::Relaxed)).await;
    (cluster, open)
}

/// Symptom: on a disk with slow reads, a node that returned stalled the leader for seconds, and caused elections.
/// Cause: the event loop read the entries for that node.
#[tokio::test]
async fn a_leader_serves_while_it_reads_entries_for_a_follower() {
    let (cluster, open) = with_blocked_read().await;
    cluster.replicate("b").await;
    let last = status(&cluster.handle(1)).last;
    assert!(status(&cluster.handle(3)).last < last);
    drop(open);
    eventually(|| status(&cluster.handle(3)).applied >= last).await;
    cluster.close().await;
}

/// Symptom: the follower never caught up, and the node with the hung disk looked healthy.
#[tokio::test]
async fn a_node_whose_read_hangs_says_so_and_lets_another_one_lead() {
    let (cluster, open) = with_blocked_read().await;
    let last = status(&cluster.handle(1)).last;
    eventually(|| cluster.handle(1).status().waits_for.contains("its disk")).await;
    eventually(|| status(&cluster.handle(3)).applied > last).await;
    // The cluster map prefers node 1, but the balance waits until its disk works.
    let first = cluster.handle(1);
    assert_eq!(first.map().placements[0].voters[0], first.id());
    SystemClock.sleep(first.config().tick * 3 * limits::BALANCE_TICKS).await;
    assert!(first.disk_hangs() && !cluster.handle(2).disk_hangs());
    assert_ne!(first.leader(P), Some(first.id()));
    drop(open);
    eventually(|| first.leader(P) == Some(first.id())).await;
    cluster.close().await;
}

/// Symptom: each idle leader of the node wrote ten entries a second, for as long as the read hung.
/// Cause: these writes should show whether writes hang, but they succeeded, so they were repeated.
#[tokio::test]
async fn a_hung_read_causes_no_writes_in_idle_partitions() {
    let (cluster, open) = with_blocked_read().await;
    let (first, system) = (cluster.handle(1), PartitionId::system(1));
    let administrator = cluster.administrator();
    administrator.transfer_leader(system, Some(first.id())).await.unwrap();
    eventually(|| first.status().waits_for.contains("its disk")).await;
    let last = || first.status().system.unwrap().last.0;
    let before = last();
    SystemClock
        .sleep(first.config().tick * 5 * first.config().election_ticks)
        .await;
    assert!(last() < before + 5, "from {before} to {}", last());
    drop(open);
    cluster.close().await;
}

#[tokio::test]
async fn a_read_that_fails_ends_the_leader() {
    let error = StorageError::Io {
        file: "own".to_owned(),
        reason: "broken".to_owned(),
    };
    let returned = error.clone();
    let cluster = with_returning_follower(Box::new(move || Err(returned.clone()))).await;
    assert_eq!(cluster.node(1).failed().await, NodeFailure::Storage(error));
}

#[tokio::test]
async fn a_read_that_panics_ends_the_leader() {
    let cluster = with_returning_follower(Box::new(|| panic!("a bug of the store"))).await;
    let failure = cluster.node(1).failed().await;
    assert!(matches!(failure, NodeFailure::Panicked(_)), "{failure}");
}
