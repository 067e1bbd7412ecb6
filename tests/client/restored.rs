//! Lists and watches after a restore with another number of partitions, while an old node without a quorum still runs.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use kapu::admin::AdminCaller;
use kapu::client::{CallOptions, Caller, ClientError, Watch, WatchTarget};
use kapu::clock::BoxFuture;
use kapu::error::{CallError, NotLeader};
use kapu::lock::{Bookmark, Outcome};
use kapu::status::{NodeStatus, PartitionStatus};
use kapu::types::{ClusterId, NodeId, Revision};

use super::*;

const OLD: ClusterId = ClusterId(1);
const NEW: ClusterId = ClusterId(2);
const OLD_PARTITIONS: u32 = 2;

/// Two nodes without locks. Only the second one leads, and only that one is restored.
#[derive(Default)]
struct Nodes {
    is_restored: AtomicBool,
    new_partitions: u32,
    /// Whether the old node knows that its leaders are gone.
    has_noticed: AtomicBool,
    /// Whether lists lack the number of partitions.
    is_earlier_version: AtomicBool,
    /// The number of partitions that were listed.
    listed: AtomicU32,
}

impl Nodes {
    /// The cluster of a node, and its number of partitions.
    fn cluster_at(&self, endpoint: &str) -> (ClusterId, u32) {
        match endpoint == "second:1" && self.is_restored.load(Relaxed) {
            true => (NEW, self.new_partitions),
            false => (OLD, OLD_PARTITIONS),
        }
    }
}

impl AdminCaller for Nodes {
    fn status(&self, endpoint: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let (cluster_id, partitions) = self.cluster_at(endpoint);
        let partition = PartitionStatus {
            leader: (cluster_id == NEW || !self.has_noticed.load(Relaxed)).then_some(NodeId(2)),
            ..PartitionStatus::default()
        };
        Box::pin(std::future::ready(Ok(NodeStatus {
            cluster_id,
            predecessors: (cluster_id == NEW).then_some(OLD).into_iter().collect(),
            partitions: vec![partition; partitions as usize],
            ..NodeStatus::default()
        })))
    }
}

impl Caller for Nodes {
    fn call(
        &self,
        endpoint: &str,
        _: CallOptions,
        request: Request,
        _: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let ((cluster, partitions), revision) = (self.cluster_at(endpoint), Revision::default());
        let partition = request.partition(partitions);
        // For the watch of a partition that is gone, this is the reply of earlier versions.
        if endpoint != "second:1" || partition.0 >= partitions {
            let refusal = NotLeader::without_leader(partition, partitions);
            return Box::pin(async { Err(CallError::Request(refusal.into())) });
        }
        let Request::Watch(watch) = request else {
            self.listed.fetch_add(1, Relaxed);
            let items = Vec::new();
            let partitions = (!self.is_earlier_version.load(Relaxed)).then_some(partitions);
            return Box::pin(async move {
                Ok(Outcome::Listed {
                    items,
                    partitions,
                    is_last: true,
                })
            });
        };
        let (next, events) = (Bookmark { cluster, revision }, Vec::new());
        Box::pin(async move {
            match watch.after {
                None => Ok(Outcome::Watched { events, next }),
                Some(after) if after == next => std::future::pending().await,
                Some(_) => Ok(Outcome::Compacted { next }),
            }
        })
    }
}

/// A client and its watch from before the restore.
fn restore(new_partitions: u32, target: WatchTarget) -> (Executor, Arc<Nodes>, Client, Watch) {
    let mut executor = Executor::new();
    let nodes = Arc::new(Nodes {
        new_partitions,
        ..Nodes::default()
    });
    let env = ClientEnv {
        caller: nodes.clone(),
        clock: Arc::new(executor.world.clone()),
        spawn: Arc::new(executor.world.clone()),
        seed: 1,
    };
    let client = Client::new(env, ["first:1", "second:1"]).unwrap();
    let watcher = client.clone();
    let watch = executor.block_on(async move { watcher.watch(target).await }).unwrap();
    nodes.is_restored.store(true, Relaxed);
    (executor, nodes, client, watch)
}

/// Symptom: the watch took the number of partitions from the old node, and silently missed the events of the others.
#[test]
fn a_running_watch_continues_with_all_new_partitions() {
    let (mut executor, _, _, mut watch) = restore(3, "".into());
    executor.block_on(async move {
        assert_eq!(watch.next().await, Err(ClientError::Compacted));
        assert_eq!(watch.position().to_string(), format!("{NEW}/0:0.0.0,1:0.0.0,2:0.0.0"));
    });
}

#[test]
fn a_new_watch_of_a_running_client_has_all_new_partitions() {
    for (partitions, revisions) in [(3, "0:0.0.0,1:0.0.0,2:0.0.0"), (1, "0:0.0.0")] {
        let (mut executor, _, client, _) = restore(partitions, "".into());
        let watch = executor.block_on(async move { client.watch("").await }).unwrap();
        assert_eq!(watch.position().to_string(), format!("{NEW}/{revisions}"));
    }
}

/// Symptom: the position did not fit the partitions of the old node, so the client reported a gap that did not exist.
#[test]
fn a_watch_continues_at_a_position_of_the_new_cluster() {
    let (mut executor, _, client, _) = restore(3, "".into());
    executor.block_on(async move {
        let position = format!("{NEW}/0:0.0.0,1:0.0.0,2:0.0.0").parse().unwrap();
        assert_eq!(client.watch_after("", &position).await.unwrap().position(), position);
        for other in [NEW, ClusterId(9)] {
            let position = format!("{other}/0:0.0.0").parse().unwrap();
            assert_eq!(
                client.watch_after("", &position).await.err(),
                Some(ClientError::Compacted)
            );
        }
    });
}

#[test]
fn a_watch_leaves_a_partition_that_is_gone_also_if_no_node_says_so() {
    let mut names = (0..).map(|number| Resource::new(&format!("lock-{number}")).unwrap());
    let name = names.find(|name| name.partition(OLD_PARTITIONS).0 == 1).unwrap();
    let (mut executor, _, _, mut watch) = restore(1, WatchTarget::Lock(name));
    executor.block_on(async move {
        assert_eq!(watch.next().await, Err(ClientError::Compacted));
        assert_eq!(watch.position().to_string(), format!("{NEW}/0:0.0.0"));
    });
}

#[test]
fn a_list_from_an_earlier_version_takes_the_partitions_of_a_node_with_a_leader() {
    let (mut executor, nodes, client, _) = restore(3, "".into());
    nodes.is_earlier_version.store(true, Relaxed);
    nodes.has_noticed.store(true, Relaxed);
    executor
        .block_on(async move { client.list("").await?.next().await })
        .unwrap();
    assert_eq!(nodes.listed.load(Relaxed), 3);
}

/// Symptom: while the old node still named a leader, the list silently left out partitions, or asked for missing ones.
#[test]
fn a_list_of_a_running_client_has_all_new_partitions() {
    for partitions in [3, 1] {
        let (mut executor, nodes, client, _) = restore(partitions, "".into());
        let first = executor.block_on(async move { client.list("").await?.next().await });
        assert_eq!((first, nodes.listed.load(Relaxed)), (Ok(None), partitions));
    }
}

/// Symptom: the list said again and again that a partition had no leader, although that did not exist any more.
#[test]
fn a_list_does_not_continue_after_a_restore_with_fewer_partitions() {
    let (mut executor, nodes, client, _) = restore(1, "".into());
    nodes.is_restored.store(false, Relaxed);
    executor.block_on(async move {
        let mut list = client.list("").await.unwrap();
        nodes.is_restored.store(true, Relaxed);
        assert_eq!(list.next().await, Err(ClientError::PartitionsChanged));
    });
}
