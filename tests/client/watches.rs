//! Watches of a partition that has no room for further watchers.

use std::sync::Mutex;

use futures_util::FutureExt as _;
use kapu::admin::AdminCaller;
use kapu::client::{CallOptions, Caller, ClientError};
use kapu::clock::{BoxFuture, Clock as _};
use kapu::error::{CallError, RequestError};
use kapu::lock::{Bookmark, Outcome};
use kapu::status::{NodeStatus, PartitionStatus};
use kapu::types::{ClusterId, Full, NodeId, Revision};

use super::*;

const CLUSTER: ClusterId = ClusterId(1);
const FULL: Full = Full::Watchers(1);

/// The leader of two partitions without events. The second one replies slowly, and always has room.
struct Leader {
    world: World,
    /// The number of requests with a revision that the first partition answers before it is full.
    answers: usize,
    /// All requests for that partition.
    requests: Mutex<usize>,
}

impl AdminCaller for Leader {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let partition = PartitionStatus {
            leader: Some(NodeId(1)),
            ..PartitionStatus::default()
        };
        Box::pin(std::future::ready(Ok(NodeStatus {
            cluster_id: CLUSTER,
            partitions: vec![partition; 2],
            ..NodeStatus::default()
        })))
    }
}

impl Caller for Leader {
    fn call(
        &self,
        _: &str,
        _: CallOptions,
        request: Request,
        _: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let (cluster, revision, mut requests) = (CLUSTER, Revision::default(), self.requests.lock().unwrap());
        let (events, next) = (Vec::new(), Bookmark { cluster, revision });
        if let Request::Watch(watch) = request
            && watch.partition.0 == 1
        {
            let pause = self.world.sleep(ms(if watch.after.is_some() { 6_000 } else { 100 }));
            return Box::pin(pause.map(move |()| Ok(Outcome::Watched { events, next })));
        }
        let reply = match *requests <= self.answers {
            true => Ok(Outcome::Watched { events, next }),
            false => Err(RequestError::from(FULL).into()),
        };
        *requests += 1;
        Box::pin(std::future::ready(reply))
    }
}

/// The error of a watch in its first 9.5 s, and the number of requests that were refused.
fn watch_until_full(answers: usize) -> (Option<ClientError>, usize) {
    let mut executor = Executor::new();
    let (world, requests) = (executor.world.clone(), Mutex::default());
    let leader = Arc::new(Leader {
        world: world.clone(),
        answers,
        requests,
    });
    let env = ClientEnv {
        caller: leader.clone(),
        clock: Arc::new(world.clone()),
        spawn: Arc::new(world.clone()),
        seed: 1,
    };
    let error = executor.block_on(async move {
        let mut watch = Client::new(env, ["leader:1"]).unwrap().watch("").await.unwrap();
        tokio::select! {
            biased;
            event = watch.next() => Some(event.unwrap_err()),
            () = world.sleep(ms(9_500)) => None,
        }
    });
    (error, *leader.requests.lock().unwrap() - 1 - answers)
}

/// Symptom: the start failed, if the refusal came before the first reply of another partition.
#[test]
fn a_new_watch_starts_and_then_reports_that_a_partition_is_full() {
    assert_eq!(watch_until_full(0), (Some(ClientError::Full(FULL)), 2));
}

/// Symptom: a client that opened and closed many watches ended the streams of all others.
#[test]
fn a_running_watch_that_has_lost_its_place_asks_once_a_second() {
    assert_eq!(watch_until_full(1), (None, 10));
}
