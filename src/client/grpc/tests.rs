//! The gRPC caller against a test double on a loopback port.
//!
//! No test sleeps to synchronise; each waits for the condition that it needs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic::Status;

use super::double::Double;
use super::*;
use crate::admin::BackupStep;
use crate::clock::SystemClock;
use crate::env::TokioSpawn;
use crate::error::RequestError;
use crate::lock::Query;
use crate::types::{NodeId, PartitionId, Resource};
use crate::wire::pb;
use pb::pipeline_reply::Result as PbResult;

const LONG: Duration = Duration::from_secs(60);

fn caller() -> Arc<GrpcCaller> {
    Arc::new(GrpcCaller::new(
        Arc::new(SystemClock),
        Arc::new(TokioSpawn),
        Default::default(),
    ))
}

fn get(name: &str) -> Request {
    Request::Query(Query::Get {
        resource: Resource::new(name).unwrap(),
    })
}

/// Starts a call in the background.
fn call(caller: &GrpcCaller, at: SocketAddr, name: &str, timeout: Duration) -> oneshot::Receiver<Answer> {
    let call = caller.call(&at.to_string(), CallOptions::default(), get(name), timeout);
    let (sender, receiver) = oneshot::channel();
    TokioSpawn.spawn("call", Box::pin(async move { _ = sender.send(call.await) }));
    receiver
}

type Answer = Result<Outcome, CallError>;

fn token(answer: Answer) -> u64 {
    match answer {
        Ok(Outcome::Got { holder, .. }) => holder.fencing_token.0,
        other => panic!("{other:?}"),
    }
}

/// The number of calls that wait on the open stream to `at`.
fn waiting(caller: &GrpcCaller, at: SocketAddr) -> usize {
    caller.connection(&at.to_string()).waiting()
}

#[tokio::test]
async fn answers_find_their_calls_in_any_order() {
    let (mut double, caller) = (Double::start().await, caller());
    let calls = ["1", "2", "3"].map(|name| call(&caller, double.address, name, LONG));
    let mut stream = double.stream().await;
    let mut requests = Vec::new();
    for _ in 0..3 {
        requests.push(stream.request().await);
    }
    for (id, name) in requests.iter().rev() {
        stream.answer(*id, name).await;
    }
    for (call, expected) in calls.into_iter().zip(1..) {
        assert_eq!(token(call.await.unwrap()), expected);
    }
    assert_eq!(waiting(&caller, double.address), 0);
}

#[tokio::test]
async fn ten_thousand_calls_share_one_stream() {
    let (mut double, caller) = (Double::start().await, caller());
    let calls: Vec<_> = (1..=10_000)
        .map(|n| call(&caller, double.address, &n.to_string(), LONG))
        .collect();
    let mut stream = double.stream().await;
    let echo = async move {
        for _ in 0..10_000 {
            let (id, name) = stream.request().await;
            stream.answer(id, &name).await;
        }
        stream
    };
    let (sender, echoed) = oneshot::channel();
    TokioSpawn.spawn("echo", Box::pin(async move { _ = sender.send(echo.await) }));
    for (call, expected) in calls.into_iter().zip(1..) {
        assert_eq!(token(call.await.unwrap()), expected);
    }
    assert!(echoed.await.is_ok());
    assert!(double.streams.try_recv().is_err(), "no second stream");
    assert_eq!(waiting(&caller, double.address), 0);
}

#[tokio::test]
async fn a_node_that_vanishes_leaves_its_calls_lost_and_the_next_one_connects_again() {
    let (mut double, caller) = (Double::start().await, caller());
    let (at, lost) = (
        double.address,
        ["1", "2"].map(|name| call(&caller, double.address, name, LONG)),
    );
    let mut stream = double.stream().await;
    for _ in 0..2 {
        stream.request().await;
    }
    drop(double);
    for call in lost {
        assert!(matches!(call.await.unwrap(), Err(CallError::Lost { .. })));
    }
    let mut double = Double::start_at(at).await;
    let again = call(&caller, at, "5", LONG);
    let mut stream = double.stream().await;
    let (id, name) = stream.request().await;
    stream.answer(id, &name).await;
    assert_eq!(token(again.await.unwrap()), 5);
}

#[tokio::test]
async fn a_stream_that_the_node_ends_is_opened_again() {
    let (mut double, caller) = (Double::start().await, caller());
    let lost = call(&caller, double.address, "1", LONG);
    let mut stream = double.stream().await;
    stream.request().await;
    stream
        .replies
        .send(Err(Status::unavailable("going down")))
        .await
        .unwrap();
    let Err(CallError::Lost { reason, .. }) = lost.await.unwrap() else {
        panic!("it may take effect")
    };
    assert!(reason.contains("going down"), "{reason}");
    let again = call(&caller, double.address, "2", LONG);
    let mut stream = double.stream().await;
    let (id, name) = stream.request().await;
    stream.answer(id, &name).await;
    assert_eq!(token(again.await.unwrap()), 2);
}

#[tokio::test]
async fn a_call_without_an_answer_is_lost_when_its_time_is_over_and_forgotten() {
    let (mut double, caller) = (Double::start().await, caller());
    let first = call(&caller, double.address, "9", LONG);
    let mut stream = double.stream().await;
    let (id, name) = stream.request().await;
    stream.answer(id, &name).await;
    first.await.unwrap().unwrap();
    let silent = call(&caller, double.address, "1", Duration::from_millis(50));
    let (id, name) = stream.request().await;
    assert!(matches!(silent.await.unwrap(), Err(CallError::Lost { .. })));
    assert_eq!(waiting(&caller, double.address), 0);
    stream.answer(id, &name).await;
    let next = call(&caller, double.address, "2", LONG);
    let (id, name) = stream.request().await;
    stream.answer(id, &name).await;
    assert_eq!(token(next.await.unwrap()), 2, "the late reply was dropped");
}

#[tokio::test]
async fn a_dropped_call_is_forgotten() {
    let (mut double, caller) = (Double::start().await, caller());
    let mut dropped = caller.call(&double.address.to_string(), CallOptions::default(), get("1"), LONG);
    let mut stream = tokio::select! {
        biased;
        _ = &mut dropped => panic!("the call got no reply"),
        stream = double.stream() => stream,
    };
    tokio::select! {
        biased;
        _ = &mut dropped => panic!("the call got no reply"),
        _ = stream.request() => {}
    }
    assert_eq!(waiting(&caller, double.address), 1);
    drop(dropped);
    assert_eq!(waiting(&caller, double.address), 0);
}

#[tokio::test]
async fn a_port_without_listener_is_unreachable_for_all_waiting_calls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    drop(listener);
    let caller = caller();
    let calls: Vec<_> = (0..100).map(|n| call(&caller, at, &n.to_string(), LONG)).collect();
    for call in calls {
        let Err(CallError::Unreachable { endpoint, reason }) = call.await.unwrap() else {
            panic!("nothing was sent")
        };
        assert_eq!(endpoint, at.to_string());
        assert!(reason.contains("refused"), "{reason}");
    }
}

#[tokio::test]
async fn a_port_that_accepts_and_says_nothing_is_unreachable() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let call = call(&caller(), at, "1", LONG);
    assert!(matches!(call.await.unwrap(), Err(CallError::Unreachable { .. })));
}

/// Symptom: none of 2,000 clients with TLS connected. Each call that timed out took its handshake with it.
#[tokio::test]
async fn an_attempt_to_connect_outlives_its_call() {
    let (mut double, caller) = (Double::start().await, caller());
    let call = caller.call(&double.address.to_string(), CallOptions::default(), get("1"), LONG);
    assert!(futures_util::FutureExt::now_or_never(call).is_none());
    tokio::select! {
        biased;
        _ = double.stream() => {}
        () = SystemClock.sleep(LONG) => panic!("the attempt has ended with its call"),
    }
}

#[tokio::test]
async fn a_refusal_comes_with_all_that_routing_needs() {
    let (mut double, caller) = (Double::start().await, caller());
    let refused = call(&caller, double.address, "1", LONG);
    let mut stream = double.stream().await;
    let (id, _) = stream.request().await;
    let leader_address = "10.0.0.7:2070".to_owned();
    let not_leader = pb::NotLeader {
        leader_term: 7,
        partition: 2,
        partitions: 8,
        leader_node: 7,
        leader_address,
    };
    let code = pb::failure::Code::NotLeader.into();
    let failure = pb::Failure {
        code,
        not_leader: Some(not_leader),
        ..Default::default()
    };
    stream.result(id, Some(PbResult::Failure(failure))).await;
    let Err(CallError::Request(RequestError::NotLeader(error))) = refused.await.unwrap() else {
        panic!("a definite refusal")
    };
    let leader = error.leader.unwrap();
    assert_eq!(
        (error.partitions, leader.node, leader.address.as_str()),
        (8, NodeId(7), "10.0.0.7:2070")
    );
}

#[tokio::test]
async fn an_answer_of_no_known_kind_is_no_answer() {
    let (mut double, caller) = (Double::start().await, caller());
    let nothing = call(&caller, double.address, "1", LONG);
    let newer = call(&caller, double.address, "2", LONG);
    let mut stream = double.stream().await;
    let ids = [stream.request().await.0, stream.request().await.0];
    stream.result(ids[0], None).await;
    let reply = pb::LockReply {
        outcome: 99,
        ..Default::default()
    };
    stream.result(ids[1], Some(PbResult::Reply(reply))).await;
    for call in [nothing, newer] {
        assert!(matches!(call.await.unwrap(), Err(CallError::Lost { .. })));
    }
}

#[tokio::test]
async fn an_answer_over_the_limit_ends_the_stream_and_not_the_client() {
    let (mut double, caller) = (Double::start().await, caller());
    let huge = call(&caller, double.address, "1", LONG);
    let mut stream = double.stream().await;
    let (id, _) = stream.request().await;
    let owner = vec![0; crate::limits::REPLY_BYTES_MAX + 1].into();
    stream
        .result(
            id,
            Some(PbResult::Reply(pb::LockReply {
                owner,
                ..Default::default()
            })),
        )
        .await;
    assert!(matches!(huge.await.unwrap(), Err(CallError::Lost { .. })));
    let again = call(&caller, double.address, "2", LONG);
    let mut stream = double.stream().await;
    let (id, name) = stream.request().await;
    stream.answer(id, &name).await;
    assert_eq!(token(again.await.unwrap()), 2);
}

#[tokio::test]
async fn a_node_returns_its_status() {
    let (double, caller) = (Double::start().await, caller());
    let status = caller.status(&double.address.to_string(), LONG).await.unwrap();
    assert_eq!(status.node_id, NodeId(7));
    assert_eq!(status.partitions[0].term.0, 3);
}

/// Symptom: a reply of 62 MiB with empty rows took 2 GiB of memory.
#[tokio::test]
async fn a_part_of_a_backup_that_is_larger_than_a_frame_is_not_decoded() {
    let (double, caller) = (Double::start().await, caller());
    let request = AdminRequest::Backup(BackupStep::Open(PartitionId(0)));
    let reply = caller.administer(&double.address.to_string(), ClusterId(0), request, LONG);
    let error = reply.await.map(drop).unwrap_err().to_string();
    assert!(error.contains("too large"), "{error}");
}

#[tokio::test]
async fn connections_to_ever_new_endpoints_are_bounded() {
    let caller = caller();
    for n in 0..1000 {
        drop(caller.connection(&format!("n{n}:1")));
    }
    assert!(caller.connections.lock().unwrap().len() <= limits::CLIENT_ENDPOINTS_MAX);
}

/// The test moves the time, and runs the attempts to connect.
#[derive(Default)]
struct Manual {
    now: Mutex<Duration>,
    attempts: Mutex<Vec<BoxFuture<'static, ()>>>,
}

impl Clock for Manual {
    fn now(&self) -> Duration {
        *self.now.lock().unwrap()
    }

    fn now_with_suspend(&self) -> Duration {
        self.now()
    }

    fn wall(&self) -> Duration {
        self.now()
    }

    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        SystemClock.sleep(LONG)
    }
}

impl Spawn for Manual {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        match name {
            "client connect" => self.attempts.lock().unwrap().push(task),
            _ => TokioSpawn.spawn(name, task),
        }
    }

    fn spawn_blocking(&self, name: &'static str, _: BoxFuture<'static, ()>) {
        panic!("the client must not block: {name}");
    }
}

#[tokio::test]
async fn a_working_stream_is_replaced_at_most_once_a_second_and_only_by_one_that_works() {
    let (mut double, manual) = (Double::start().await, Arc::new(Manual::default()));
    let (at, caller) = (
        double.address,
        GrpcCaller::new(manual.clone(), manual.clone(), Default::default()),
    );
    let connects_at = async |ms| {
        *manual.now.lock().unwrap() = Duration::from_millis(ms);
        caller.reconnect(&at.to_string());
        let attempt = manual.attempts.lock().unwrap().pop();
        futures_util::future::OptionFuture::from(attempt).await.is_some()
    };
    assert!(connects_at(0).await);
    let (mut old, early) = (double.stream().await, call(&caller, at, "1", LONG));
    let (early_id, _) = old.request().await;
    assert!(!connects_at(999).await);
    assert!(connects_at(1000).await);
    let mut new = double.stream().await;
    old.answer(early_id, "1").await;
    assert_eq!(token(early.await.unwrap()), 1, "the old stream stays for its calls");

    // From now on, the double refuses new streams.
    double.streams.close();
    assert!(connects_at(2000).await);
    let late = call(&caller, at, "2", LONG);
    let (id, name) = new.request().await;
    new.answer(id, &name).await;
    assert_eq!(token(late.await.unwrap()), 2);
}

/// Symptom: after one panic at the limit of threads, the client never used this endpoint again, and lost its lock.
#[tokio::test]
async fn an_attempt_whose_task_was_dropped_is_repeated() {
    let manual = Arc::new(Manual::default());
    let caller = GrpcCaller::new(manual.clone(), manual.clone(), Default::default());
    let connection = caller.connection("localhost:1");
    for _ in 0..2 {
        let drop_task = async { drop(manual.attempts.lock().unwrap().pop().expect("a new attempt")) };
        let (result, ()) = tokio::join!(biased; connection.pipeline(), drop_task);
        assert!(result.is_err_and(|error| error.to_string().contains("limit of threads")));
        *manual.now.lock().unwrap() += Duration::from_secs(1);
    }
}
