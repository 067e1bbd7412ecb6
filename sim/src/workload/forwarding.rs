//! Clients that do not look for leaders, as those of REST, etcd and Kahuna: the nodes forward their requests.
//!
//! Their attempts are recorded like all others. So the checkers find a forwarded request that takes effect twice, or
//! after a refusal.

use std::sync::Arc;
use std::time::Duration;

use kapu::admin::AdminCaller;
use kapu::client::{CallOptions, Caller};
use kapu::clock::{BoxFuture, millis};
use kapu::error::{CallError, RequestError};
use kapu::lock::{ListRange, Outcome, Query, Request};
use kapu::status::NodeStatus;
use kapu::types::{PartitionId, Resource};
use rand::RngExt;
use tokio::sync::{mpsc, watch};

use super::client::{Actor, UNRECORDED};
use super::recorder::HistoryRecorder;
use super::{Common, Workload, acts};

/// The requests that each node gets while the leader changes, and the pause between them.
const REQUESTS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of the client that checks refusals. Its attempts last long enough for an election.
const PROBER: u64 = UNRECORDED;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_millis(10);

/// The caller of a client, which may let the nodes forward its requests.
pub fn caller_of(common: &Common, client: u64, caller: Arc<dyn Caller>) -> Arc<dyn Caller> {
    let mut rng = kapu::env::rng(common.setting.seed, &format!("forwarding of client {client}"));
    match rng.random_range(0..100) < common.setting.load.forwarding_percent {
        true => Arc::new(Forwarding(caller, common.recorder.clone())),
        false => caller,
    }
}

struct Forwarding(Arc<dyn Caller>, HistoryRecorder);

impl AdminCaller for Forwarding {
    fn status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        self.0.status(endpoint, timeout)
    }
}

impl Caller for Forwarding {
    fn call(
        &self,
        endpoint: &str,
        options: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let options = CallOptions {
            forward: true,
            ..options
        };
        let (call, recorder) = (self.0.call(endpoint, options, request, timeout), self.1.clone());
        Box::pin(async move {
            let result = call.await;
            recorder.note(match &result {
                Ok(_) => "forwards_answered",
                Err(error) if error.is_definite() => "forwards_refused",
                Err(_) => "forwards_unknown",
            });
            result
        })
    }
}

/// Sends single forwarded attempts, each for a new lock, and checks that a refused one has had no effect. Other clients
/// repeat a refused request, which hides the effect of the first attempt.
pub async fn check_refusals(common: Arc<Common>, stopped: watch::Receiver<bool>) {
    let mut actor = Actor::numbered(Arc::clone(&common), PROBER, stopped);
    let (endpoints, cluster) = (&common.setting.endpoints, common.setting.cluster);
    let mut at = 0;
    while !actor.is_stopped() {
        let owner = actor.client.new_owner();
        let resource = Resource::new(&format!("forwarded-{owner}")).expect("it is short");
        let request = acts::try_lock(&resource, &owner, 2 * millis(PROBE_TIMEOUT));
        let options = CallOptions {
            forward: true,
            ..cluster.into()
        };
        let result = actor.caller.call(&endpoints[at], options, request, PROBE_TIMEOUT).await;
        if result.as_ref().is_err_and(CallError::is_definite) {
            let holder = actor.client.holder(resource.as_str()).await;
            assert!(!matches!(holder, Ok(Some(_))), "{resource} is held after {result:?}");
        } else {
            // Without a reply, the lock ends with its lease.
            let _ = actor.client.request(acts::unlock(&resource, &owner)).await;
        }
        if result.is_err() {
            at = actor.rng.random_range(0..endpoints.len());
        }
        actor.rest(PROBE_PAUSE).await;
    }
}

impl Workload {
    /// Sends queries to the nodes of a healthy cluster while `transfer` moves the leader of partition 0. Each node must
    /// find the new leader, although its route is outdated. Returns the errors.
    pub async fn check_forwarding(&self, endpoints: &[String], transfer: impl Future) -> Vec<String> {
        let (actor, setting) = (self.observer(), &self.common.setting);
        let options = CallOptions {
            forward: true,
            ..setting.cluster.into()
        };
        let (partition, range) = (PartitionId(0), ListRange::default());
        let request = Request::Query(Query::List { partition, range });
        let (sender, mut results) = mpsc::unbounded_channel();
        let send = async move {
            for _ in 0..REQUESTS {
                for endpoint in endpoints {
                    let (call, sender) = (
                        actor.caller.call(endpoint, options, request.clone(), TIMEOUT),
                        sender.clone(),
                    );
                    setting
                        .spawn
                        .spawn("query", Box::pin(async move { drop(sender.send(call.await)) }));
                }
                actor.pass(PAUSE).await;
            }
        };
        tokio::join!(send, transfer);
        let mut errors = Vec::new();
        while let Some(result) = results.recv().await {
            if let Err(CallError::Request(RequestError::NotLeader(error))) = result {
                errors.push(format!("a forwarded query in a healthy cluster: {error}"));
            }
        }
        errors
    }
}
