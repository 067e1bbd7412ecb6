//! Lock requests to a node in memory, with each kind of error that it returns.

mod disk;
mod forwarding;
mod limits;
mod slow_disk;
mod stopping;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::oneshot::Receiver;

use super::*;
use crate::clock::{BoxFuture, Clock, SystemClock};
use crate::error::{NotLeader, RequestError};
use crate::lock::{Acquire, Bookmark, Command, HoldId, Holder, Outcome, Query, Request, WatchRequest};
use crate::network::MemoryNetwork;
use crate::node::NodeFailure;
use crate::types::{AcquisitionId, ClusterId, FencingToken, NodeId, Owner, PartitionId, Resource};

/// The settings of node `id` in a cluster of `nodes` nodes.
fn voter(id: NodeId, nodes: u64) -> NodeConfig {
    NodeConfig::voter(
        id,
        &(1..=nodes).map(|id| (NodeId(id), format!("node-{id}:1"))).collect(),
    )
}

/// Starts only the first node of a cluster of `nodes` nodes.
async fn start_one_of(nodes: u64, first_token: FencingToken) -> (Node, LockHandle) {
    let world = Env::memory(&MemoryNetwork::default()).unwrap();
    let config = voter(NodeId(1), nodes);
    let node = start(world, config, first_token).await.unwrap();
    let locks = LockHandle::new(node.handle());
    (node, locks)
}

fn try_lock(owner: &str) -> Request {
    Request::Command(Command::Lock(Acquire::new(
        Resource::new("name").unwrap(),
        Owner::new(owner.as_bytes()).unwrap(),
        60_000,
        AcquisitionId::default(),
    )))
}

fn unlock(owner: &str) -> Request {
    Request::Command(Command::Unlock {
        resource: Resource::new("name").unwrap(),
        owner: Owner::new(owner.as_bytes()).unwrap(),
        hold: HoldId::Any,
    })
}

/// Sends a request without waiting for its outcome.
fn send(locks: &LockHandle, request: Request, timeout: Duration) -> Receiver<Result<Outcome, RequestError>> {
    let (reply, outcome) = tokio::sync::oneshot::channel();
    locks.submit(request, timeout, Box::new(|result| drop(reply.send(result))));
    outcome
}

fn get() -> Request {
    let resource = Resource::new("name").unwrap();
    Request::Query(Query::Get { resource })
}

#[tokio::test]
async fn a_lock_is_granted_once() {
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let first = locks.request(try_lock("a")).await.unwrap();
    let second = locks.request(try_lock("b")).await.unwrap();
    let got = locks.request(get()).await.unwrap();
    let token = FencingToken(1);
    assert!(matches!(first, Outcome::Locked { fencing_token, .. } if fencing_token == token));
    assert!(matches!(second, Outcome::Busy(_)));
    assert!(matches!(got, Outcome::Got { holder, .. } if holder.fencing_token == token));
    node.stop().await;
}

#[tokio::test]
async fn a_busy_lock_is_refused_without_an_entry() {
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let last = || locks.node().status().partitions[0].last;
    locks.request(try_lock("a")).await.unwrap();
    let before = last();
    for _ in 0..10 {
        assert!(matches!(locks.request(try_lock("b")).await, Ok(Outcome::Busy(_))));
    }
    // While a lease is held, the node writes a stamp from time to time.
    assert!(last().0 <= before.0 + 2, "{} after {before}", last());
    // The second request sees the first one, also if it is sent before the reply.
    let (unlocked, locked) = tokio::join!(locks.request(unlock("a")), locks.request(try_lock("b")));
    assert_eq!(unlocked, Ok(Outcome::Unlocked));
    assert!(matches!(locked, Ok(Outcome::Locked { .. })), "{locked:?}");
    node.stop().await;
}

/// Symptom: a cancelled request got the lock after its own clean-up, and nobody could use the lock for the whole lease.
#[tokio::test]
async fn a_request_never_takes_effect_after_a_later_one() {
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    for _ in 0..20 {
        locks.request(try_lock("a")).await.unwrap();
        let requests = [try_lock("b"), unlock("b"), unlock("a")];
        let [attempt, release, others] = requests.map(|request| send(&locks, request, Duration::MAX));
        assert_eq!(others.await, Ok(Ok(Outcome::Unlocked)));
        assert!(matches!(attempt.await, Ok(Ok(Outcome::Busy(_)))));
        release.await.unwrap().unwrap();
        assert_eq!(locks.request(get()).await, Ok(Outcome::LockDoesNotExist));
    }
    node.stop().await;
}

/// Symptom: after a recovery, a watcher with an old position missed the first events of the new cluster.
#[tokio::test]
async fn a_bookmark_of_another_cluster_is_replaced() {
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let watch = async |after| {
        let (partition, prefix) = (PartitionId(0), String::new());
        let watch = WatchRequest {
            partition,
            prefix,
            after,
        };
        locks.request(Request::Watch(watch)).await.unwrap()
    };
    let Outcome::Watched { next, .. } = watch(None).await else {
        panic!("a watch begins with a bookmark")
    };
    locks.request(try_lock("a")).await.unwrap();
    let cluster = ClusterId(next.cluster.0 + 1);
    let Outcome::Compacted { next: later } = watch(Some(Bookmark { cluster, ..next })).await else {
        panic!("another cluster has other events")
    };
    assert!(later.revision > next.revision);
    assert!(matches!(watch(Some(next)).await, Outcome::Watched { events, .. } if events.len() == 1));
    node.stop().await;
}

/// Symptom: after a restore with fewer partitions, a watcher waited for a leader of its old partition.
#[tokio::test]
async fn a_watcher_of_another_cluster_learns_of_this_one_also_if_its_partition_is_gone() {
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let (own, forwarder) = (locks.node().cluster().unwrap(), forwarder(locks.clone()));
    // Number 1 is the system partition.
    for (number, cluster) in [(1, ClusterId(!own.0)), (9, ClusterId(!own.0)), (1, own)] {
        let revision = Default::default();
        let watch = Request::Watch(WatchRequest {
            partition: PartitionId(number),
            prefix: String::new(),
            after: Some(Bookmark { cluster, revision }),
        });
        let result = locks.request(watch.clone()).await;
        assert_eq!(forwarder.request(watch, Duration::MAX).await, result);
        match result {
            Ok(Outcome::Compacted { next }) if cluster != own => assert_eq!(next.cluster, own),
            Err(RequestError::NotLeader(_)) if cluster == own => {}
            other => panic!("partition {number}: {other:?}"),
        }
    }
    node.stop().await;
}

fn forwarder(locks: LockHandle) -> Forwarder {
    let (clock, spawn) = (Arc::new(SystemClock), Arc::new(crate::env::TokioSpawn));
    let peers = Arc::new(crate::client::GrpcCaller::between_nodes(
        clock.clone(),
        spawn.clone(),
        Default::default(),
    ));
    Forwarder::new(locks, peers, clock, spawn)
}

fn lock(owner: &str) -> Request {
    Request::Command(Command::Lock(
        Acquire::new(
            Resource::new("name").unwrap(),
            Owner::new(owner.as_bytes()).unwrap(),
            60_000,
            AcquisitionId(1),
        )
        .waiting(),
    ))
}

#[tokio::test]
async fn a_waiter_gets_the_lock_or_at_its_deadline_its_place() {
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    locks.request(try_lock("a")).await.unwrap();
    let first = send(&locks, lock("b"), Duration::MAX);
    let second = send(&locks, lock("c"), Duration::from_millis(50));
    let place = second.await.unwrap().unwrap();
    let holder = Owner::new(b"a").unwrap();
    assert!(
        matches!(&place, Outcome::Waiting { ahead: 1, holder: seen } if seen.owner == holder),
        "{place:?}"
    );
    locks.request(unlock("a")).await.unwrap();
    let token = FencingToken(2);
    assert!(matches!(first.await.unwrap().unwrap(), Outcome::Locked { fencing_token, .. } if fencing_token == token));
    node.stop().await;
}

/// The clock of a machine that has been suspended for 10 s if this is true.
struct Suspended(AtomicBool);

impl Clock for Suspended {
    fn now(&self) -> Duration {
        SystemClock.now()
    }

    fn now_with_suspend(&self) -> Duration {
        let suspended = if self.0.load(Relaxed) { 10 } else { 0 };
        SystemClock.now() + Duration::from_secs(suspended)
    }

    fn wall(&self) -> Duration {
        SystemClock.wall()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        SystemClock.sleep(duration)
    }
}

/// Symptom: a leader whose machine had been suspended reported 1,726 ms of a lease, and the next leader granted the
/// lock after 810 ms. Cause: the log time of the first leader had stopped during the suspension.
#[tokio::test]
async fn a_lease_also_passes_while_the_machine_of_the_leader_is_suspended() {
    let clock = Arc::new(Suspended(AtomicBool::new(false)));
    let world = Env {
        clock: Arc::clone(&clock) as Arc<dyn Clock>,
        ..Env::memory(&MemoryNetwork::default()).unwrap()
    };
    let config = voter(NodeId(1), 1);
    let node = start(world, config, FencingToken(1)).await.unwrap();
    let locks = LockHandle::new(node.handle());
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    locks.request(try_lock("a")).await.unwrap();
    clock.0.store(true, Relaxed);
    let got = locks.request(get()).await.unwrap();
    assert!(
        matches!(
            got,
            Outcome::Got {
                holder: Holder {
                    expires_in_ms: 40_000..=50_000,
                    is_lost: false,
                    ..
                },
                ..
            }
        ),
        "{got:?}"
    );
    node.stop().await;
}

/// Only a newer version can write such a command.
#[tokio::test]
async fn a_command_that_cannot_be_decoded_stops_the_node() {
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let answer = locks
        .node()
        .replicate::<Outcome>(PartitionId(0), vec![8, 9].into())
        .await;
    assert!(answer.is_err_and(|error| !error.is_definite()));
    let failure = node.failed().await;
    assert!(matches!(failure, NodeFailure::Unreadable(_)), "{failure}");
}

#[tokio::test]
async fn the_first_token_of_a_cluster_can_be_chosen() {
    let (node, locks) = start_one_of(1, FencingToken(1_000)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let granted = locks.request(try_lock("a")).await.unwrap();
    assert!(matches!(granted, Outcome::Locked { fencing_token, .. } if fencing_token == FencingToken(1_000)));
    node.stop().await;
}

/// A cluster whose nodes were all restored from a backup needs it: the backup lacks the latest tokens.
#[tokio::test]
async fn the_first_token_of_existing_data_can_be_raised() {
    let world = Env::memory(&MemoryNetwork::default()).unwrap();
    for first in [1, 1_000].map(FencingToken) {
        let config = voter(NodeId(1), 1);
        let node = start(world.clone(), config, first).await.unwrap();
        let locks = LockHandle::new(node.handle());
        locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
        let granted = locks.request(try_lock("a")).await.unwrap();
        assert!(matches!(granted, Outcome::Locked { fencing_token, .. } if fencing_token == first));
        let unlocked = locks.request(unlock("a")).await.unwrap();
        assert_eq!(unlocked, Outcome::Unlocked);
        node.stop().await;
    }
}

#[tokio::test]
async fn a_node_that_does_not_lead_or_has_stopped_says_so() {
    let (node, locks) = start_one_of(2, FencingToken(1)).await;
    let nobody_leads = RequestError::NotLeader(NotLeader {
        partition: PartitionId(0),
        partitions: 1,
        leader: None,
    });
    assert_eq!(locks.request(try_lock("a")).await, Err(nobody_leads.clone()));
    assert_eq!(locks.request(get()).await, Err(nobody_leads));
    node.close().await;
    assert_eq!(locks.request(try_lock("a")).await, Err(RequestError::Stopping));
    assert_eq!(locks.request(get()).await, Err(RequestError::Stopping));
}

/// Symptom: idle watchers used up the limit of a node, which then refused to extend and to unlock.
#[tokio::test]
async fn watchers_at_their_limit_do_not_block_other_requests() {
    use futures_util::FutureExt;
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let forwarder = forwarder(locks);
    let watch = Request::Watch(WatchRequest {
        partition: PartitionId(0),
        prefix: String::new(),
        after: None,
    });
    let mut watchers = Vec::new();
    for _ in 0..crate::limits::FORWARDED_REQUESTS_MAX {
        let mut watcher = Box::pin(forwarder.request(watch.clone(), Duration::MAX));
        assert_eq!((&mut watcher).now_or_never(), None);
        watchers.push(watcher);
        if watchers.len() % 1000 == 0 {
            forwarder.request(get(), Duration::MAX).await.unwrap();
        }
    }
    assert!(matches!(
        forwarder.request(watch, Duration::MAX).await,
        Err(RequestError::Overloaded(_))
    ));
    assert_eq!(
        forwarder.request(unlock("a"), Duration::MAX).await,
        Ok(Outcome::LockDoesNotExist)
    );
    node.stop().await;
}

/// Symptom: a flood of reads used up the limit of a follower, which then refused renewals.
#[tokio::test]
async fn other_requests_at_their_limit_do_not_block_renewals() {
    use futures_util::FutureExt;
    let (node, locks) = start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let (forwarder, mut reads) = (forwarder(locks.clone()), Vec::new());
    for _ in 0..crate::limits::FORWARDED_REQUESTS_MAX {
        let mut read = Box::pin(forwarder.request(get(), Duration::MAX));
        assert_eq!((&mut read).now_or_never(), None);
        reads.push(read);
        if reads.len() % 1000 == 0 {
            locks.request(get()).await.unwrap();
        }
    }
    assert!(matches!(
        forwarder.request(get(), Duration::MAX).await,
        Err(RequestError::Overloaded(_))
    ));
    let renewal = Command::Extend {
        resource: Resource::new("name").unwrap(),
        owner: Owner::new("a".as_bytes()).unwrap(),
        ttl_ms: 5_000,
        hold: HoldId::Any,
        is_final: false,
    };
    assert_eq!(
        forwarder.request(Request::Command(renewal), Duration::MAX).await,
        Ok(Outcome::LockDoesNotExist)
    );
    node.stop().await;
}
