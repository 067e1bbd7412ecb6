//! The crate `etcd-client` against real nodes.

#![expect(clippy::unwrap_used, reason = "the helpers are part of the tests")]

mod election;
mod proxy;

use bytes::Bytes;
use etcd_client::{Client, Error, LeaseGrantOptions, LeaseTimeToLiveOptions, LockOptions, LockResponse};
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full};
use kapu::limits;
use kapu::lock::Outcome;
use kapu::types::{Identity, Info, LeaseId, NodeId, PartitionId};
use tokio::task::JoinSet;
use tonic::Code;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt as _;

use crate::harness::Cluster;
use crate::ledger::HELD;
use crate::process::until;
use crate::requests::{get, holder, must_lock, name, owner, try_lock};

/// Names in all partitions.
const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

async fn connect(cluster: &Cluster, node: NodeId) -> Client {
    Client::connect([cluster.endpoint(node)], None).await.unwrap()
}

/// The leader of a lock, and a client of another node.
async fn at_follower(cluster: &Cluster, lock: &str) -> (NodeId, Client) {
    let leader = cluster.leader_of(&name(lock)).await;
    (leader, connect(cluster, NodeId(leader.0 % 3 + 1)).await)
}

async fn grant(client: &Client, ttl: i64) -> i64 {
    client.clone().lease_grant(ttl, None).await.unwrap().id()
}

async fn lock(mut client: Client, name: &str, lease: i64) -> Result<LockResponse, Error> {
    client.lock(name, Some(LockOptions::new().with_lease(lease))).await
}

fn code<T>(result: Result<T, Error>) -> Code {
    match result {
        Ok(_) => Code::Ok,
        Err(Error::GRpcStatus(status)) => status.code(),
        Err(error) => panic!("{error}"),
    }
}

async fn wait_for_waiters(cluster: &Cluster, lock: &str, count: u64) {
    let own = cluster.client().await;
    until(&format!("{count} clients wait"), async || {
        let outcome = own.request(get(&name(lock))).await;
        matches!(outcome, Ok(Outcome::Got { waiters, .. }) if waiters == count).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_lease_keeps_its_locks_in_all_partitions_while_a_leader_fails() {
    let mut cluster = Cluster::start(3).await;
    let (own, mut client) = (cluster.client().await, connect(&cluster, NodeId(1)).await);
    let (lease, mut tokens) = (grant(&client, 8).await, Vec::new());
    for name in NAMES {
        let locked = lock(client.clone(), name, lease).await.unwrap();
        tokens.push(locked.header().unwrap().revision().cast_unsigned());
    }
    lock(client.clone(), "not renewed", grant(&client, 8).await)
        .await
        .unwrap();
    cluster.kill(NodeId(1));
    client = connect(&cluster, NodeId(2)).await;
    let (mut keeper, mut replies) = client.lease_keep_alive(lease).await.unwrap();
    until("a later lease has ended", async || {
        keeper.keep_alive().await.unwrap();
        assert_eq!(replies.message().await.unwrap().unwrap().ttl(), 8);
        holder(&own, &name("not renewed")).await.is_none().then_some(())
    })
    .await;
    for (lock, token) in NAMES.into_iter().zip(tokens) {
        assert_eq!(holder(&own, &name(lock)).await.unwrap().1.0, token);
    }
    let with_keys = Some(LeaseTimeToLiveOptions::new().with_keys());
    let found = client.lease_time_to_live(lease, with_keys).await.unwrap();
    assert_eq!((found.granted_ttl(), found.keys().len()), (8, NAMES.len()));
    assert!(
        client
            .leases()
            .await
            .unwrap()
            .leases()
            .iter()
            .any(|listed| listed.id() == lease)
    );

    client.lease_revoke(lease).await.unwrap();
    for lock in NAMES {
        assert_eq!(holder(&own, &name(lock)).await, None);
    }
    keeper.keep_alive().await.unwrap();
    assert_eq!(replies.message().await.unwrap().unwrap().ttl(), 0);
}

#[tokio::test]
async fn waiters_keep_their_order_while_the_leader_fails() {
    let mut cluster = Cluster::start(3).await;
    let (leader, mut client) = at_follower(&cluster, "a").await;
    let mut held = lock(client.clone(), "a", grant(&client, 600).await).await.unwrap();
    let (mut waiters, mut handles) = (JoinSet::new(), Vec::new());
    for count in 1..=4 {
        handles.push(waiters.spawn(lock(client.clone(), "a", grant(&client, 600).await)));
        wait_for_waiters(&cluster, "a", count).await;
    }
    handles.remove(1).abort();
    assert!(waiters.join_next().await.unwrap().is_err());
    wait_for_waiters(&cluster, "a", 3).await;
    cluster.kill(leader);
    for handle in handles {
        client.unlock(held.key()).await.unwrap();
        let (id, next) = waiters.join_next_with_id().await.unwrap().unwrap();
        let before = std::mem::replace(&mut held, next.unwrap());
        assert_eq!(id, handle.id());
        assert!(held.header().unwrap().revision() > before.header().unwrap().revision());
    }
}

#[tokio::test]
async fn a_keep_alive_fails_if_one_session_has_ended() {
    let cluster = Cluster::start(1).await;
    let (own, mut client) = (cluster.client().await, connect(&cluster, NodeId(1)).await);
    client
        .lease_grant(600, Some(LeaseGrantOptions::new().with_id(4)))
        .await
        .unwrap();
    for name in NAMES {
        lock(client.clone(), name, 4).await.unwrap();
    }
    let session = ".session/1/lease/0000000000000004";
    let (_, token, _) = holder(&own, &name(session)).await.unwrap();
    for (prefix, is_shown) in [("", false), (".session/", true)] {
        let listed = String::from_utf8(cluster.run_kapu(&["list", prefix]).await.stdout).unwrap();
        assert_eq!(
            listed.lines().any(|line| line.starts_with(session)),
            is_shown,
            "{listed}"
        );
        assert_eq!(
            listed.lines().any(|line| line.starts_with(NAMES[0])),
            !is_shown,
            "{listed}"
        );
    }
    own.force_release(session, token).await.unwrap();
    assert_eq!(client.lease_time_to_live(4, None).await.unwrap().ttl(), 0);
    assert!(matches!(
        client.lease_keep_alive(4).await,
        Err(Error::LeaseKeepAliveError(_))
    ));
    assert_eq!(own.list("").await.unwrap().next().await, Ok(None));
}

#[tokio::test]
async fn mistakes_get_clear_errors_and_free_no_lock() {
    let cluster = Cluster::start(1).await;
    let (own, mut client) = (cluster.client().await, connect(&cluster, NodeId(1)).await);
    let error = client.get("key", None).await.unwrap_err();
    assert!(error.to_string().contains("no key-value store"), "{error}");
    for name in NAMES {
        assert_eq!(code(lock(client.clone(), name, -7).await), Code::NotFound);
    }
    assert_eq!(code(client.lease_revoke(-7).await), Code::NotFound);
    assert_eq!(client.lease_time_to_live(-7, None).await.unwrap().ttl(), -1);
    for (ttl, expected) in [
        (i64::MAX, Code::OutOfRange),
        (600, Code::Ok),
        (600, Code::FailedPrecondition),
    ] {
        assert_eq!(
            code(
                client
                    .lease_grant(ttl, Some(LeaseGrantOptions::new().with_id(-7)))
                    .await
            ),
            expected
        );
    }
    assert_eq!(code(lock(client.clone(), "", -7).await), Code::InvalidArgument);
    let earlier = lock(client.clone(), "a", -7).await.unwrap();
    client.unlock(earlier.key()).await.unwrap();
    lock(client.clone(), "a", -7).await.unwrap();
    client.unlock(earlier.key()).await.unwrap();
    assert!(holder(&own, &name("a")).await.is_some());
    let short = grant(&client, 2).await;
    assert_eq!(
        code(lock(client.clone(), "a", short).await),
        Code::NotFound,
        "its lease ends in the line"
    );

    client.lock("b", None).await.unwrap();
    let lease = client.leader("b").await.unwrap().kv().unwrap().lease();
    assert_eq!(client.lease_time_to_live(lease, None).await.unwrap().granted_ttl(), 60);
}

/// Symptom: waiting calls took all streams of a connection, so that its holder could not unlock.
#[tokio::test]
async fn waiting_calls_leave_streams_for_an_unlock() {
    let cluster = Cluster::start(1).await;
    let mut client = connect(&cluster, NodeId(1)).await;
    // `observe` waits for a holder, and on a busy machine the calls take longer than the default lease.
    let held = lock(client.clone(), "a", grant(&client, 86_400).await).await.unwrap();
    let calls = stream::repeat(client.election_client()).take(limits::CONNECTION_WAITERS_MAX);
    let calls = calls.map(|mut client| async move { client.observe("a").await.unwrap() });
    let _observers: Vec<_> = calls.buffer_unordered(256).collect().await;
    assert_eq!(code(client.lock("a", None).await), Code::ResourceExhausted);
    client.unlock(held.key()).await.unwrap();
}

/// Symptom, in the simulation: a call was cancelled while it opened a session. That session ended early, and the next
/// keep-alive ended the whole lease.
#[tokio::test]
async fn a_link_that_never_became_ready_does_not_end_its_lease() {
    let cluster = Cluster::start(1).await;
    let (own, mut client) = (cluster.client().await, connect(&cluster, NodeId(1)).await);
    client
        .lease_grant(600, Some(LeaseGrantOptions::new().with_id(4)))
        .await
        .unwrap();
    let home = ".session/0/lease/0000000000000004";
    must_lock(&own, &name(&format!("{home}/1")), &owner(home), HELD).await;
    client.lease_keep_alive(4).await.unwrap();
    assert!(holder(&own, &name(".session/1/lease/0000000000000004")).await.is_some());
    for name in NAMES {
        lock(client.clone(), name, 4).await.unwrap();
    }
    client.lease_revoke(4).await.unwrap();
    assert_eq!(own.list("").await.unwrap().next().await, Ok(None));
}

/// Symptom: the Erlang client could not connect, because it checks each node with these calls.
#[tokio::test]
async fn a_client_finds_the_members_and_a_leader() {
    let mut cluster = Cluster::start(3).await;
    let mut client = connect(&cluster, NodeId(2)).await;
    let expected = [1, 2, 3].map(|id| (id, vec![format!("http://{}", cluster.endpoint(NodeId(id)))]));
    until("the node knows all addresses and leaders", async || {
        let (list, status) = (client.member_list().await.unwrap(), client.status().await.unwrap());
        let members = list.members().iter();
        let is_complete = members
            .map(|member| (member.id(), member.client_urls().to_vec()))
            .eq(expected.clone());
        (is_complete && status.leader() != 0 && status.errors().is_empty()).then_some(())
    })
    .await;
    let error = client.member_remove(1).await.unwrap_err();
    assert!(error.to_string().contains("this is kapu"), "{error}");

    cluster.kill(NodeId(1));
    cluster.kill(NodeId(3));
    until("the node reports that it has no leader", async || {
        let status = client.status().await.unwrap();
        (status.leader() == 0 && !status.errors().is_empty()).then_some(())
    })
    .await;
}

/// Symptom: the Erlang client lost its locks after a short outage, and never learned that it had won an election.
#[tokio::test]
async fn replies_have_the_frames_of_etcd() {
    const COUNT: usize = 200;
    /// A message with the id 7 in its first field.
    const REQUEST: [u8; 7] = [0, 0, 0, 0, 2, 8, 7];
    let cluster = Cluster::start(1).await;
    let url = format!("http://{}", cluster.endpoint(NodeId(1)));
    let channel = Channel::from_shared(url).unwrap().connect().await.unwrap();
    let call = async |method: &str, count| {
        let request = http::Request::post(format!("/etcdserverpb.Lease/{method}"));
        let body = Body::new(Full::new(Bytes::from(REQUEST.repeat(count))));
        let request = request.header("content-type", "application/grpc").body(body);
        channel.clone().oneshot(request.unwrap()).await.unwrap()
    };

    let mut replies = call("LeaseKeepAlive", COUNT).await.into_body();
    let mut next = async || replies.frame().await.unwrap().unwrap();
    for _ in 0..COUNT {
        let data = next().await.into_data().unwrap();
        assert_eq!(data.len(), 5 + usize::from(data[4]), "the frame has one message");
    }
    let trailers = next().await.into_trailers().unwrap();
    let trailers = Vec::from_iter(
        trailers
            .iter()
            .map(|(name, value)| (name.as_str(), value.to_str().unwrap())),
    );
    assert_eq!(trailers, [("grpc-status", "0"), ("grpc-message", "")]);

    let refused = call("LeaseRevoke", 1).await;
    assert_eq!(
        refused.headers()["grpc-message"],
        "etcdserver: requested lease not found"
    );
    assert!(refused.into_body().frame().await.is_none());
}
