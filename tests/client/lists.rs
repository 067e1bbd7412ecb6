//! Lists of many partitions: their order, their requests, and errors in the middle.

use futures_util::FutureExt;
use kapu::client::{ClientError, List};
use kapu::clock::Clock;
use kapu::limits::LIST_REQUESTS_MAX;

use super::cluster::Health;
use super::*;

/// A cluster with held locks, and their names in order.
fn with_locks(partitions: usize, locks: usize) -> (Executor, Cluster, Client, Vec<String>) {
    let executor = Executor::new();
    let cluster = Cluster::new(&executor.world, partitions, 1);
    let names: Vec<_> = (0..locks).map(|number| format!("lock-{number:04}")).collect();
    for name in &names {
        cluster.apply(&try_lock(name, "a", 600_000));
    }
    let client = client(&executor.world, &cluster, 1);
    (executor, cluster, client, names)
}

async fn read(mut list: List) -> Vec<String> {
    let mut names = Vec::new();
    while let Some(item) = list.next().await.unwrap() {
        names.push(item.resource.to_string());
    }
    names
}

/// Symptom: with 1,000 partitions, a list waited for up to 2,000 replies, one after the other.
#[test]
fn a_short_list_asks_each_partition_once_and_many_at_a_time() {
    // The first partition is asked alone.
    for (partitions, rounds) in [(1, 1), (1 + LIST_REQUESTS_MAX, 2), (2 + LIST_REQUESTS_MAX, 3)] {
        let (mut executor, cluster, client, names) = with_locks(partitions, 50);
        let listed = executor.block_on(async move { read(client.list("").await.unwrap()).await });
        assert_eq!(listed, names);
        assert_eq!(cluster.lock().attempts.len(), partitions);
        assert_eq!(executor.world.now(), cluster.lock().latency * 2 * rounds);
    }
}

/// One reply has about 110 of these locks, so one of the lists ends exactly with a full reply.
#[test]
fn a_list_has_all_locks_wherever_its_replies_end() {
    for locks in (100..120).chain([0, 500]) {
        let (mut executor, _, client, names) = with_locks(1, locks);
        let listed = executor.block_on(async move { read(client.list("").await.unwrap()).await });
        assert_eq!(listed, names);
    }
}

#[test]
fn a_list_continues_after_an_error_and_after_a_cancelled_call() {
    let (mut executor, cluster, client, names) = with_locks(2 * LIST_REQUESTS_MAX, 50);
    let world = executor.world.clone();
    cluster.lock().leaders[3] = None;
    executor.block_on(async move {
        let mut list = client.list("").await.unwrap();
        tokio::select! {
            biased;
            item = list.next() => panic!("{item:?} comes before a partition has replied"),
            () = world.sleep(ms(3)) => {}
        }
        assert!(matches!(list.next().await, Err(ClientError::NoLeader { .. })));
        cluster.lock().leaders[3] = Some(1);
        assert_eq!(read(list).await, names);
    });
}

#[test]
fn a_list_keeps_its_timeout_while_nodes_hang() {
    let (mut executor, cluster, client, _) = with_locks(3 * LIST_REQUESTS_MAX, 50);
    let (world, client) = (executor.world.clone(), client.with_timeout(ms(1000)));
    executor.block_on(async move {
        let mut list = client.list("").await.unwrap();
        cluster.lock().health.fill(Health::Hung);
        let start = world.now();
        assert!(list.next().await.is_err());
        assert!(world.now() - start <= ms(1000));
        assert!(client.list("").await.is_err());
        assert!(world.now() - start <= ms(2000));
    });
}

/// Symptom: a thousand lists put 64,000 requests before a renewal, and its holder lost the lock.
#[test]
fn lists_share_the_limit_of_requests_but_none_waits_for_another() {
    let (mut executor, cluster, client, names) = with_locks(2 * LIST_REQUESTS_MAX, 50);
    executor.block_on(async move {
        let (mut first, second) = (client.list("").await.unwrap(), client.list("").await.unwrap());
        cluster.lock().attempts.clear();
        let (mut stuck, mut other) = (Box::pin(first.next()), Box::pin(read(second)));
        assert!((&mut stuck).now_or_never().is_none() && (&mut other).now_or_never().is_none());
        assert_eq!(cluster.lock().attempts.len(), LIST_REQUESTS_MAX + 1);
        assert_eq!(other.await, names);
    });
}
