//! Old entries that a leader reads from its disk for a follower.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use kapu::env::{Env, TokioSpawn};
use kapu::limits;
use kapu::node::NodeFailure;
use kapu::raft::{Entry, Position};
use kapu::storage::{LogStore, LogWrite, Opened, Recovered, StorageError, memory};
use kapu::types::{Index, PartitionId};

use crate::bench_top::{Cluster, DEADLINE, eventually, status};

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

/// Node 3 returns, and needs more entries than the others keep in memory. Returns the cluster and its leader.
async fn with_returning_follower(before_read: BeforeRead) -> (Cluster, u64) {
    let mut cluster = Cluster::of(3);
    for id in 1..=2 {
        let world = Env {
            spawn: Arc::new(TokioSpawn),
            ..Env::memory(&cluster.network).unwrap()
        };
        let (inside, before_read) = (world.clone(), Arc::clone(&before_read));
        let builder = cluster.builder_in(id, world).storage(move |identity, _| {
            let opened = memory::open(&inside, identity);
            let log = Arc::new(Hooked(Arc::clone(&opened.log), before_read));
            Ok(Opened { log, ..opened })
        });
        cluster.run(builder).await;
    }
    cluster.run(cluster.builder(3)).await;
    cluster.replicate("a").await;
    cluster.stop(3).await;
    eventually(|| (1..=2).all(|id| status(&cluster.handle(id)).leader.is_some_and(|leader| leader.0 != 3))).await;
    let large = "x".repeat(limits::COMMAND_BYTES_MAX);
    for _ in 0..2 * limits::LOG_TAIL_BYTES_MAX / large.len() {
        cluster.replicate(&large).await;
    }
    let leader = cluster.leader().await;
    cluster.run(cluster.builder(3)).await;
    (cluster, leader)
}

/// Symptom: on a disk with slow reads, a node that returned stalled the leader for seconds, and caused elections.
/// Cause: the event loop read the entries for that node.
#[tokio::test]
async fn a_leader_serves_while_it_reads_entries_for_a_follower() {
    let (open, closed) = mpsc::channel::<()>();
    let (closed, has_begun) = (Mutex::new(closed), Arc::new(AtomicBool::new(false)));
    let begins = Arc::clone(&has_begun);
    let (cluster, leader) = with_returning_follower(Arc::new(move || {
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
    cluster.replicate("b").await;
    let last = status(&cluster.handle(leader)).last;
    assert!(status(&cluster.handle(3)).last < last);
    drop(open);
    eventually(|| status(&cluster.handle(3)).applied >= last).await;
    cluster.close().await;
}

#[tokio::test]
async fn a_read_that_fails_ends_the_leader() {
    let error = StorageError::Io {
        file: "own".to_owned(),
        reason: "broken".to_owned(),
    };
    let returned = error.clone();
    let (cluster, leader) = with_returning_follower(Arc::new(move || Err(returned.clone()))).await;
    assert_eq!(cluster.node(leader).failed().await, NodeFailure::Storage(error));
}

#[tokio::test]
async fn a_read_that_panics_ends_the_leader() {
    let (cluster, leader) = with_returning_follower(Arc::new(|| panic!("a bug of the store"))).await;
    let failure = cluster.node(leader).failed().await;
    assert!(matches!(failure, NodeFailure::Panicked(_)), "{failure}");
}
