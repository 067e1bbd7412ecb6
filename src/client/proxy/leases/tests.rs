//! Tests of the limits of leases. The simulation and `tests/cluster/etcd.rs` test their rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt as _;
use tokio::sync::Semaphore;

use super::*;
use crate::admin::AdminCaller;
use crate::client::{CallOptions, Caller, Client, ClientEnv};
use crate::clock::{BoxFuture, SystemClock};
use crate::env::TokioSpawn;
use crate::error::CallError;
use crate::status::NodeStatus;
use crate::types::{ClusterId, Identity};

/// Counts the requests, and answers none.
#[derive(Default)]
struct Silent(AtomicUsize);

impl AdminCaller for Silent {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(std::future::pending())
    }
}

impl Caller for Silent {
    fn call(&self, _: &str, _: CallOptions, _: Request, _: Duration) -> BoxFuture<'static, Result<Outcome, CallError>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::pending())
    }
}

/// Symptom: one stream of keep-alives for leases in 1,000 partitions made the node refuse the requests of all clients.
#[test]
fn a_proxy_and_its_clones_renew_a_limited_number_of_sessions_at_a_time() {
    let caller = Arc::new(Silent::default());
    let env = ClientEnv {
        caller: Arc::clone(&caller) as _,
        clock: Arc::new(SystemClock),
        spawn: Arc::new(TokioSpawn),
        seed: 1,
    };
    let client = Client::new(env, ["a:1"]).unwrap();
    client.use_cluster(ClusterId(1));
    let proxy = Proxy::new(client, 1, Identity::default(), Arc::new(Semaphore::new(1)));
    let session = Session {
        partition: PartitionId(0),
        token: FencingToken(1),
    };
    let renew = |proxy: Proxy| Box::pin(async move { proxy.renew(LeaseId(1), session, 5_000).await });
    let mut renewals = Vec::from_iter((0..=limits::PROXY_RENEWALS_MAX).map(|_| renew(proxy.clone())));
    assert!(renewals.iter_mut().all(|renewal| renewal.now_or_never().is_none()));
    assert_eq!(caller.0.load(Ordering::Relaxed), limits::PROXY_RENEWALS_MAX);
    drop(renewals.remove(0));
    assert!(renewals.last_mut().unwrap().now_or_never().is_none());
    assert_eq!(caller.0.load(Ordering::Relaxed), limits::PROXY_RENEWALS_MAX + 1);
}
