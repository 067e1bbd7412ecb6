//! Custom storage: the node uses it unchanged, and ends when it fails.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use kapu::env::{Env, TokioSpawn};
use kapu::error::PartitionError;
use kapu::node::{NodeBuilder, NodeFailure};
use kapu::partition::{Applied, Observer};
use kapu::status::PartitionStatus;
use kapu::storage::{FailureHandler, StorageError, memory};

use crate::harness::{Cluster, P, eventually, status, text};
use crate::hooked::{self, Hook};

/// How far the log of partition `P` has come.
#[derive(Default)]
struct Progress {
    /// The last entry that was given to the store.
    written: AtomicU64,
    /// Whether a flush has ended before its entries were given to the store.
    was_late: AtomicBool,
}

impl Observer for Progress {
    fn flushed(&self, status: &PartitionStatus, _: &[Applied]) {
        let is_late = status.partition == P && status.last.0 > self.written.load(Ordering::Relaxed);
        self.was_late.fetch_or(is_late, Ordering::Relaxed);
    }
}

fn with_watched_store(cluster: &Cluster, id: u64, progress: Arc<Progress>) -> NodeBuilder {
    let record = Hook::Write(Box::new(move |writes| {
        let own = writes.iter().filter(|write| write.partition == P);
        for entry in own.flat_map(|write| &write.persist.entries) {
            progress.written.store(entry.index.0, Ordering::Relaxed);
        }
    }));
    hooked::builder(cluster, id, Env::memory(&cluster.network).unwrap(), record)
}

#[tokio::test]
async fn the_store_gets_a_write_before_the_flush_ends() {
    let (mut cluster, progress) = (Cluster::of(1), Arc::<Progress>::default());
    let builder = with_watched_store(&cluster, 1, Arc::clone(&progress));
    cluster.run(builder.observer(progress.clone())).await;
    assert_eq!(cluster.replicate("a").await, "1");
    assert!(!progress.was_late.load(Ordering::Relaxed));
    cluster.close().await;
}

#[tokio::test]
async fn a_cluster_runs_on_stores_of_its_own() {
    let (mut cluster, progress) = (Cluster::of(3), Arc::<Progress>::default());
    for id in 1..=3 {
        cluster
            .run(with_watched_store(&cluster, id, Arc::clone(&progress)))
            .await;
    }
    assert_eq!(cluster.replicate("a").await, "1");
    assert_eq!(cluster.journal().await, "a");
    assert!(
        progress.written.load(Ordering::Relaxed) > 0,
        "nothing went by the own store"
    );
    cluster.close().await;
}

#[tokio::test]
async fn a_node_in_memory_that_comes_back_is_refused_like_a_wiped_disk() {
    let mut cluster = Cluster::start(2).await;
    let world = Env::memory(&cluster.network).unwrap();
    let start = |cluster: &Cluster| {
        let inside = world.clone();
        let builder = cluster.builder_in(3, world.clone());
        builder.storage(move |identity, _| Ok(memory::open(&inside, identity)))
    };
    cluster.join(start(&cluster)).await;
    cluster.stop(3).await;
    cluster.run(start(&cluster)).await;
    let failure = cluster.node(3).failed().await;
    assert!(matches!(failure, NodeFailure::Refused(_)), "{failure}");
    cluster.close().await;
}

#[tokio::test]
async fn a_store_that_fails_ends_its_node() {
    let mut cluster = Cluster::of(1);
    let world = Env::memory(&cluster.network).unwrap();
    let (inside, handler) = (world.clone(), Arc::new(Mutex::new(None::<FailureHandler>)));
    let kept = Arc::clone(&handler);
    let builder = cluster.builder_in(1, world).storage(move |identity, on_failure| {
        *kept.lock().unwrap() = Some(on_failure);
        Ok(memory::open(&inside, identity))
    });
    let node = cluster.run(builder).await;
    cluster.leader().await;
    let error = StorageError::Io {
        file: "own".to_owned(),
        reason: "broken".to_owned(),
    };
    let report = handler.lock().unwrap().take().unwrap();
    report(error.clone());
    assert_eq!(cluster.node(1).failed().await, NodeFailure::Storage(error));
    assert_eq!(
        node.replicate::<String>(P, text("late")).await,
        Err(PartitionError::Stopping)
    );
    cluster.close().await;
}

#[tokio::test]
async fn a_store_that_cannot_be_opened_is_no_start() {
    let cluster = Cluster::of(1);
    let error = StorageError::Io {
        file: "own".to_owned(),
        reason: "not there".to_owned(),
    };
    let told = error.clone();
    let started = cluster.builder(1).storage(move |_, _| Err(told)).start().await;
    assert_eq!(started.err().unwrap().to_string(), error.to_string());
}

/// Symptom: the node went on without the partitions of one event loop, and looked healthy.
#[tokio::test]
async fn a_panic_between_the_turns_of_partitions_ends_the_node() {
    let mut cluster = Cluster::of(1);
    let breaks = Arc::new(AtomicBool::new(false));
    let (world, flag) = (Env::memory(&cluster.network).unwrap(), Arc::clone(&breaks));
    let bug = Hook::Write(Box::new(move |_| {
        assert!(!flag.load(Ordering::Relaxed), "a bug of the store")
    }));
    let node = cluster.run(hooked::builder(&cluster, 1, world, bug)).await;
    cluster.leader().await;
    breaks.store(true, Ordering::Relaxed);
    assert!(node.replicate::<String>(P, text("x")).await.is_err());
    let failure = cluster.node(1).failed().await;
    assert!(matches!(failure, NodeFailure::Panicked(_)), "{failure}");
}

/// Symptom: a node answered nothing at all, and reported no hung disk.
/// Cause: its runtime opened or dropped a view of the state, and redb holds a lock while it syncs a file that grows.
#[tokio::test]
async fn views_for_snapshots_and_backups_are_opened_and_dropped_on_other_threads() {
    let mut cluster = Cluster::of(1);
    let world = Env {
        spawn: Arc::new(TokioSpawn),
        ..Env::memory(&cluster.network).unwrap()
    };
    let threads = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&threads);
    let hook = Hook::View(Arc::new(move || record.lock().unwrap().push(thread::current().id())));
    let node = cluster.run(hooked::builder(&cluster, 1, world, hook)).await;
    cluster.replicate("a").await;
    cluster.administrator().back_up_partition(P, |_| ()).await.unwrap();
    eventually(|| status(&node).base.0 > 0).await;
    cluster.join(cluster.builder(2)).await;
    cluster.close().await;
    eventually(|| threads.lock().unwrap().len() >= 4).await;
    let threads = threads.lock().unwrap();
    assert!(!threads.contains(&thread::current().id()), "{threads:?}");
}
