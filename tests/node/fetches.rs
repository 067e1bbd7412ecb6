//! Old entries that a leader reads from its disk for a follower.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use kapu::env::{Env, TokioSpawn};
use kapu::limits;
use kapu::node::NodeFailure;
use kapu::raft::{Entry, Position};
use kapu::storage::{LogStore, LogWrite, Opened, Recovered, StorageError, memory};
use kapu::types::{Index, NodeId, PartitionId};

use crate::bench_top::{Cluster, DEADLINE, P, eventually, status};

type BeforeRead = Arc<dyn Fn() -> Result<(), StorageError> + Send + Sync>;

/// A store that calls a function of the test before each read.
struct Hooked(Arc<dyn LogStore>, BeforeRead);

impl LogStore for Hooked {
    fn recover(&self, partition: PartitionId) -> Result<Recovered, StorageError> {
        self.0.recover(partition)
    }

    fn write(&self, writes: Vec<LogWrite>) {
        self.0.write(writes);
    }

    fn read(&self, partition: PartitionId, first: Index, last: Index, max: usize) -> Result<Vec<Entry>, StorageError> {
        (self.1)()?;
        self.0.read(partition, first, last, max)
    }

    fn compact(&self, partition: PartitionId, through: Position) {
        self.0.compact(partition, through);
    }
}

/// Node 3 returns, and needs more entries than the others keep in memory. Node 1 leads, and calls
/// `before_read`.
async fn with_returning_follower(before_read: BeforeRead) -> Cluster {
    let mut cluster = Cluster::of(3);
    let world = Env {
        spawn: Arc::new(TokioSpawn),
        ..Env::memory(&cluster.network).unwrap()
    };
    let builder = cluster.builder_in(1, world.clone()).storage(move |identity, _| {
        let opened = memory::open(&world, identity);
        let log = Arc::new(Hooked(Arc::clone(&opened.log), before_read));
        Ok(Opened { log, ..opened })
    });
    cluster.run(builder).await;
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
    let cluster = with_returning_follower(Arc::new(move || {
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
    let cluster = with_returning_follower(Arc::new(move || Err(returned.clone()))).await;
    assert_eq!(cluster.node(1).failed().await, NodeFailure::Storage(error));
}

#[tokio::test]
async fn a_read_that_panics_ends_the_leader() {
    let cluster = with_returning_follower(Arc::new(|| panic!("a bug of the store"))).await;
    let failure = cluster.node(1).failed().await;
    assert!(matches!(failure, NodeFailure::Panicked(_)), "{failure}");
}
