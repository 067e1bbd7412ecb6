//! A watcher queries the holders of locks on every node in turn, and ignores redirects.
//!
//! A normal client sends its requests to the node that it considers the leader, so it rarely reaches a leader that was
//! just deposed or just elected. A watcher does, and finds answers that such a leader must not give. It also tries to
//! take locks, because a node can refuse a held lock without asking the log. It holds them only for a moment, so it
//! hides no failure, and the nemesis never cuts it off.
//!
//! Most leases end before another leader is elected, so a deposed leader has no outdated holder to report. In some
//! runs, the first watcher has a lock of its own with a long lease, and often replaces the hold.

use std::sync::Arc;
use std::time::Duration;

use kapu::client::Caller;
use kapu::error::CallError;
use kapu::lock::{Acquire, Command, HoldId, Outcome, Query, Request};
use kapu::types::{AcquisitionId, Owner, Resource};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch;

use super::Common;
use super::acts::unlock;
use super::gate::Gate;

/// The number of the first watcher. Normal clients are counted from zero, and there are fewer.
const FIRST: u64 = 1_000;
/// The timeout of one query.
const PATIENCE: Duration = Duration::from_millis(30);
/// How often it queries a hot lock, in percent.
const HOT_PERCENT: u32 = 80;
/// How often it tries to take the lock, in percent.
const TRY_PERCENT: u32 = 40;
/// The lease of a lock that it has taken.
const TTL_MS: u64 = 30;
/// The name of its own lock, and the lease, which is longer than an election.
const OWN_LOCK: &str = "own";
const OWN_TTL_MS: u64 = 4_000;
/// How often it asks for its own lock, in percent.
const OWN_PERCENT: u32 = 50;
/// The percentage of `Busy` replies after which it replaces the hold of its own lock.
const REPLACE_PERCENT: u32 = 25;

struct Watcher {
    common: Arc<Common>,
    caller: Arc<dyn Caller>,
    number: u64,
    rng: StdRng,
}

/// Queries all nodes until the workload stops.
pub async fn watch(common: Arc<Common>, number: u64, mut stopped: watch::Receiver<bool>) {
    let mut watcher = Watcher::new(common, FIRST + number);
    let pause = Duration::from_millis(watcher.common.setting.load.watch_ms);
    let has_own_lock = number == 0 && watcher.common.setting.load.watcher_has_lock;
    while !*stopped.borrow() {
        for endpoint in watcher.common.setting.endpoints.clone() {
            match has_own_lock && watcher.rng.random_range(0..100) < OWN_PERCENT {
                true => watcher.try_own_lock(&endpoint).await,
                false => watcher.ask(&endpoint).await,
            }
        }
        let timer = watcher.common.setting.truth.sleep(pause);
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => {}
            () = timer => {}
        }
    }
}

impl Watcher {
    fn new(common: Arc<Common>, number: u64) -> Self {
        let setting = &common.setting;
        let spawn = Gate::default().spawner(Arc::clone(&setting.spawn));
        let machine = setting.machines.create(number, spawn);
        let caller = common.recorder.recording(number, machine.caller);
        let rng = kapu::env::rng(setting.seed, &format!("watcher {number}"));
        Self {
            common,
            caller,
            number,
            rng,
        }
    }

    async fn ask(&mut self, endpoint: &str) {
        let load = &self.common.setting.load;
        let resource =
            Resource::new(&load.name(HOT_PERCENT, &mut self.rng)).expect("the names of a load are resources");
        let wanted = self.new_request(resource.clone(), TTL_MS);
        let request = match self.rng.random_range(0..100) < TRY_PERCENT {
            true => wanted.clone().into(),
            false => Request::Query(Query::Get { resource }),
        };
        let answer = self.send(endpoint, request).await;
        self.common
            .recorder
            .note(if answer.is_ok() { "watched" } else { "watch_failed" });
        if matches!(answer, Ok(Outcome::Locked { .. })) {
            let release = Command::Unlock {
                resource: wanted.resource,
                owner: wanted.owner,
                hold: HoldId::Acquisition(wanted.acquisition),
            };
            // Without a reply, the lock ends with its lease.
            let _ = self.send(endpoint, Request::Command(release)).await;
        }
    }

    /// Requests its own lock, and sometimes replaces the hold. The unlock is sent only after `Busy`: a pending unlock
    /// would stop a deposed leader from answering without its log.
    async fn try_own_lock(&mut self, endpoint: &str) {
        let resource = Resource::new(OWN_LOCK).expect("it is short");
        let wanted = self.new_request(resource.clone(), OWN_TTL_MS);
        if let Ok(Outcome::Busy(holder)) = self.send(endpoint, wanted.into()).await
            && self.rng.random_range(0..100) < REPLACE_PERCENT
        {
            // The recorder has the answers.
            let _ = self.send(endpoint, unlock(&resource, &holder.owner)).await;
            let wanted = self.new_request(resource, OWN_TTL_MS);
            let _ = self.send(endpoint, wanted.into()).await;
        }
    }

    /// Each request has a new owner. A leader does not answer by itself while its log has a request of the same owner.
    fn new_request(&mut self, resource: Resource, ttl_ms: u64) -> Acquire {
        let acquisition = AcquisitionId(self.rng.random_range(1..=u64::MAX));
        let owner = format!("watcher {}/{:x}", self.number, acquisition.0);
        let owner = Owner::new(owner.as_bytes()).expect("it is short");
        Acquire::new(resource, owner, ttl_ms, acquisition)
    }

    async fn send(&self, endpoint: &str, request: Request) -> Result<Outcome, CallError> {
        let cluster = self.common.setting.cluster;
        self.caller.call(endpoint, cluster.into(), request, PATIENCE).await
    }
}
