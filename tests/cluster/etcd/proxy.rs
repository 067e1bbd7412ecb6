//! The steps of a call, interrupted at each of them. The proxy runs in the test, and sends its requests to real nodes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use kapu::client::proxy::{Proxy, ProxyPermits};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::*;

pub fn proxy_with_tasks(cluster: &Cluster, own: &kapu::Client, count: usize) -> (Proxy, Arc<Semaphore>) {
    let (tasks, partitions) = (Arc::new(Semaphore::new(count)), cluster.partitions());
    let proxy = Proxy::new(
        own.clone(),
        partitions,
        Identity::default(),
        ProxyPermits {
            tasks: Arc::clone(&tasks),
            ..ProxyPermits::default()
        },
        CancellationToken::new(),
    );
    (proxy, tasks)
}

/// Polls a call at most that many times. Returns whether it has ended.
pub async fn advance(mut call: impl Future + Unpin, mut polls: u64) -> bool {
    std::future::poll_fn(|context| {
        polls -= 1;
        match Pin::new(&mut call).poll(context) {
            Poll::Pending if polls > 0 => Poll::Pending,
            result => Poll::Ready(result.is_ready()),
        }
    })
    .await
}

/// Symptom: a cancelled `Lock` left a session that outlived its lease, or a link that made the keep-alives of its lease
/// fail at the memory limit.
#[tokio::test]
async fn a_call_that_is_cancelled_at_any_step_leaves_no_half_open_session() {
    let cluster = Cluster::start(1).await;
    let (own, partitions) = (cluster.client().await, cluster.partitions());
    let (proxy, tasks) = proxy_with_tasks(&cluster, &own, 1);
    let mut names = NAMES.into_iter().map(name);
    let elsewhere = names.find(|name| name.partition(partitions) == PartitionId(1)).unwrap();
    for polls in 1.. {
        let id = LeaseId(polls * u64::from(partitions));
        proxy.create_lease_with_id(id, 600_000).await.unwrap();
        let is_done = advance(Box::pin(proxy.lock(id, elsewhere.clone(), Info::default())), polls).await;
        drop(tasks.acquire().await);
        let link = own.holder(&format!(".session/0/lease/{id}/1")).await.unwrap();
        let session = own.holder(&format!(".session/1/lease/{id}")).await.unwrap();
        // A session without a link does no harm if it ends soon.
        let session = session.filter(|session| link.is_some() || session.expires_in_ms > 1_000);
        assert_eq!(
            link.map(|link| link.info.to_string()),
            session.map(|session| session.fencing_token.to_string()),
            "after {polls} polls"
        );
        proxy.revoke(id).await.unwrap();
        if is_done {
            break;
        }
    }
}

/// Symptom: a client that retried one lock in a partition without a leader used up the places of all waiters.
#[tokio::test]
async fn a_call_needs_no_place_until_its_partition_has_accepted_the_session() {
    let cluster = Cluster::start(1).await;
    let (own, partitions) = (cluster.client().await, cluster.partitions());
    let (proxy, _) = proxy_with_tasks(&cluster, &own, 0);
    let mut names = NAMES.into_iter().map(name);
    let elsewhere = names.find(|name| name.partition(partitions) == PartitionId(1)).unwrap();
    let id = LeaseId(partitions.into());
    proxy.create_lease_with_id(id, 600_000).await.unwrap();
    must_lock(&own, &name(&format!(".session/1/lease/{id}")), &owner("other"), HELD).await;
    let error = proxy.lock(id, elsewhere, Info::default()).await.unwrap_err();
    assert!(error.to_string().contains("an earlier lease"), "{error}");
}

/// Symptom: a keep-alive created a session again that a revocation had just closed. A delayed `Lock` then got its lock,
/// and held it for the whole ttl.
#[tokio::test]
async fn a_keep_alive_that_a_revocation_overtakes_at_any_step_leaves_no_session() {
    let cluster = Cluster::start(1).await;
    let (own, partitions) = (cluster.client().await, cluster.partitions());
    let (proxy, _) = proxy_with_tasks(&cluster, &own, 1);
    let mut ids = (1..).map(|number| LeaseId(number * u64::from(partitions)));
    // The node that opens the session is still at work, or it has failed and the session has expired.
    for (has_session, polls_after) in [(true, 1), (true, u64::MAX), (false, u64::MAX)] {
        for (polls, id) in (1..).zip(&mut ids) {
            proxy.create_lease_with_id(id, 600_000).await.unwrap();
            let (home, session) = (format!(".session/0/lease/{id}"), format!(".session/1/lease/{id}"));
            must_lock(&own, &name(&format!("{home}/1")), &owner(&home), HELD).await;
            if has_session {
                proxy.keep_alive(id).await.unwrap();
                assert!(own.holder(&session).await.unwrap().is_some());
            }
            let mut call = Box::pin(proxy.keep_alive(id));
            let is_done = advance(&mut call, polls).await;
            proxy.revoke(id).await.unwrap();
            if !is_done {
                advance(&mut call, polls_after).await;
            }
            // Unlike a read, a command comes after those that the keep-alive has sent.
            let outcome = own.request(try_lock(&name(&session), &owner("other"), HELD)).await;
            let is_free = matches!(outcome, Ok(Outcome::Locked { .. }));
            assert!(is_free, "after {polls} and {polls_after} polls: {outcome:?}");
            if is_done {
                break;
            }
        }
    }
}

/// Symptom: cancelled calls to a partition without a leader took all places of the node, each for ten minutes.
#[tokio::test]
async fn a_partition_without_a_leader_takes_only_a_part_of_the_places() {
    let mut cluster = Cluster::start(1).await;
    let (own, partitions) = (cluster.client().await, cluster.partitions());
    let kept = limits::PROXY_TASKS_MAX - limits::PROXY_TASKS_CHECK_FROM;
    let (proxy, tasks) = proxy_with_tasks(&cluster, &own, kept + 2);
    let id = LeaseId(name("a").partition(partitions).0.into());
    proxy.create_lease_with_id(id, 600_000).await.unwrap();
    cluster.kill(NodeId(1));
    for _ in 0..5 {
        advance(Box::pin(proxy.lock(id, name("a"), Info::default())), 1).await;
    }
    assert_eq!(tasks.available_permits(), kept);
}
