//! The workload: real clients of the library, each in its own simulated process and with its own habits.
//!
//! ```text
//!  Workload ─▶ one client after another ─▶ act ─▶ Client, LockGuard   (the library, unchanged)
//!     │              (client.rs)        (acts/)     │
//!     │                                             ▼ Caller, Clock, Spawn
//!     │                                  HistoryRecorder: every attempt   (recorder.rs)
//!     │                                  Gate: pauses, kills the process  (gate.rs)
//!     ▼                                             │
//!  Fenced: every write of a holder                  ▼ ClientMachines: network and clock
//! ```
//!
//! The code of an act runs outside of the client's simulated process: it uses true time, and can pause or kill the
//! process while it holds a lock. Everything that the library starts runs inside of that process.
//!
//! The workload does not check outcomes, and does not retry failed operations, unless an act says so. It does not
//! depend on madsim: everything that differs between a simulation and a test is in [`Setting`].

mod acts;
mod client;
pub mod facts;
mod final_check;
mod forwarding;
pub mod gate;
mod holds;
mod lease_holder;
pub mod load;
mod recorder;
mod sharer;
mod subscriber;
#[cfg(test)]
mod tests;
mod watcher;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kapu::client::Caller;
use kapu::clock::Clock;
use kapu::env::Spawn;
use kapu::types::ClusterId;
use tokio::sync::watch;

use crate::fenced::Fenced;
use crate::history::{FencedWrite, Operation};
pub use load::{Act, Load};
pub use recorder::HistoryRecorder;

/// Maximum true time until all clients have finished their operations. It covers the longest operation: waiting for
/// the lock, a timeout, and an unlock in the background.
const DRAIN_MAX: Duration = Duration::from_secs(60);
/// How often the drain checks for unfinished operations.
const DRAIN_LOOK: Duration = Duration::from_millis(50);

/// Creates the machines of clients.
pub trait ClientMachines: Send + Sync {
    /// Creates the caller and the clock of a new client. The caller must start its tasks with `spawn`.
    fn create(&self, client: u64, spawn: Arc<dyn Spawn>) -> ClientMachine;
}

/// The machine of a client.
pub struct ClientMachine {
    /// Sends the requests of the client.
    pub caller: Arc<dyn Caller>,
    /// The clock of the client.
    pub clock: Arc<dyn Clock>,
}

/// The parameters of a workload.
#[derive(Clone)]
pub struct Setting {
    /// The seed for habits, names, owners and pauses.
    pub seed: u64,
    /// The load.
    pub load: Load,
    /// The addresses of the nodes.
    pub endpoints: Vec<String>,
    /// The number of partitions of the locks.
    pub partitions: u32,
    /// The id of the cluster. Some endpoints may belong to another cluster with the same name.
    pub cluster: ClusterId,
    /// True time.
    pub truth: Arc<dyn Clock>,
    /// Starts the tasks.
    pub spawn: Arc<dyn Spawn>,
    /// Creates the machines of clients.
    pub machines: Arc<dyn ClientMachines>,
}

/// The running clients.
pub struct Workload {
    common: Arc<Common>,
    stop: watch::Sender<bool>,
}

/// State that all clients share.
struct Common {
    setting: Setting,
    recorder: HistoryRecorder,
    fenced: Fenced,
    /// The current activity of each client, by its number.
    doing: Mutex<BTreeMap<u64, Activity>>,
    /// The earlier activities of all clients.
    done: Mutex<Vec<Activity>>,
    clients_started: Mutex<u64>,
}

/// One act of a client.
#[derive(Clone, Debug)]
pub struct Activity {
    /// The client.
    pub client: u64,
    /// The act.
    pub act: Act,
    /// The lock that was chosen for it. Some acts use another one.
    pub resource: String,
    /// When it began, in true nanoseconds.
    pub since_ns: u64,
    /// When it ended; none if it did not end.
    pub until_ns: Option<u64>,
}

impl Workload {
    /// Starts all clients.
    #[must_use]
    pub fn start(setting: Setting) -> Self {
        let (stop, stopped) = watch::channel(false);
        let common = Arc::new(Common {
            recorder: HistoryRecorder::new(Arc::clone(&setting.truth)),
            setting,
            fenced: Fenced::default(),
            doing: Mutex::default(),
            done: Mutex::default(),
            clients_started: Mutex::default(),
        });
        for _ in 0..common.setting.load.clients {
            let client = client::run(Arc::clone(&common), stopped.clone());
            common.setting.spawn.spawn("client", Box::pin(client));
        }
        for number in 0..common.setting.load.watchers {
            let watches = watcher::watch(Arc::clone(&common), number, stopped.clone());
            common.setting.spawn.spawn("watcher", Box::pin(watches));
        }
        for number in 0..common.setting.load.sharers {
            let shares = sharer::run(Arc::clone(&common), number, stopped.clone());
            common.setting.spawn.spawn("sharer", Box::pin(shares));
        }
        for number in 0..common.setting.load.subscribers {
            let subscribes = subscriber::run(Arc::clone(&common), number, stopped.clone());
            common.setting.spawn.spawn("subscriber", Box::pin(subscribes));
        }
        for number in 0..common.setting.load.lease_holders {
            let holds = lease_holder::run(Arc::clone(&common), number, stopped.clone());
            common.setting.spawn.spawn("lease holder", Box::pin(holds));
        }
        if common.setting.load.forwarding_percent > 0 {
            let checks = forwarding::check_refusals(Arc::clone(&common), stopped);
            common.setting.spawn.spawn("refusals", Box::pin(checks));
        }
        Self { common, stop }
    }

    /// Stops all clients after their current act. Returns a description of everything that did not end in time.
    pub async fn stop_and_drain(&self) -> Vec<String> {
        self.stop.send_replace(true);
        let truth = &self.common.setting.truth;
        let deadline = truth.now() + DRAIN_MAX;
        while truth.now() < deadline {
            let left = self.unfinished();
            if left.is_empty() {
                return left;
            }
            truth.sleep(DRAIN_LOOK).await;
        }
        self.unfinished()
    }

    /// All attempts so far on locks that have one holder, sorted by call time.
    #[must_use]
    pub fn operations(&self) -> Vec<Operation> {
        let mut operations = self.common.recorder.operations();
        // Lists and watches have no resource.
        operations.retain(|operation| !operation.resource.is_empty() && !sharer::is_shared(&operation.resource));
        operations
    }

    /// All attempts so far on locks that several may hold.
    #[must_use]
    pub fn shared_operations(&self) -> Vec<Operation> {
        let mut operations = self.common.recorder.operations();
        operations.retain(|operation| sharer::is_shared(&operation.resource));
        operations
    }

    /// The activities of all clients so far.
    #[must_use]
    pub fn activities(&self) -> Vec<Activity> {
        let done = self.common.done.lock().unwrap_or_else(PoisonError::into_inner);
        let doing = self.common.doing.lock().unwrap_or_else(PoisonError::into_inner);
        done.iter().chain(doing.values()).cloned().collect()
    }

    /// All writes to the fenced resources so far.
    #[must_use]
    pub fn writes(&self) -> Vec<FencedWrite> {
        self.common.recorder.name_writers(self.common.fenced.writes())
    }

    /// All counters: those of [`facts::count`], and those of the clients.
    #[must_use]
    pub fn facts(&self) -> BTreeMap<String, u64> {
        let mut facts = facts::count(&self.operations(), &self.writes());
        let noted = self.common.recorder.facts();
        facts.extend(noted.into_iter().map(|(name, value)| (name.to_owned(), value)));
        facts
    }

    /// Describes everything that has not ended yet.
    fn unfinished(&self) -> Vec<String> {
        let doing = self.common.doing.lock().unwrap_or_else(PoisonError::into_inner);
        let seconds = |ns: u64| format!("{}.{:03} s", ns / 1_000_000_000, ns / 1_000_000 % 1_000);
        let acts = doing.values().map(|doing| {
            let (client, act, resource) = (doing.client, doing.act, &doing.resource);
            format!(
                "client {client} has been at {act:?} of {resource} since {}",
                seconds(doing.since_ns)
            )
        });
        let waiting = self.common.recorder.waiting();
        let attempts = waiting.iter().map(|o| {
            let (client, op, resource, owner) = (o.client, o.op, &o.resource, &o.owner);
            let since = seconds(o.call_ns);
            format!("client {client} waits for the answer to {op:?} of {resource} by {owner} since {since}")
        });
        acts.chain(attempts).collect()
    }
}

impl Common {
    /// The number of a new client.
    fn next_client(&self) -> u64 {
        let mut started = self.clients_started.lock().unwrap_or_else(PoisonError::into_inner);
        *started += 1;
        *started - 1
    }

    fn begin(&self, client: u64, act: Act, resource: &str) {
        let activity = Activity {
            client,
            act,
            resource: resource.to_owned(),
            since_ns: self.recorder.now_ns(),
            until_ns: None,
        };
        let mut doing = self.doing.lock().unwrap_or_else(PoisonError::into_inner);
        doing.insert(client, activity);
    }

    fn end(&self, client: u64) {
        let mut doing = self.doing.lock().unwrap_or_else(PoisonError::into_inner);
        let until_ns = Some(self.recorder.now_ns());
        let ended = doing.remove(&client).map(|activity| Activity { until_ns, ..activity });
        let mut done = self.done.lock().unwrap_or_else(PoisonError::into_inner);
        done.extend(ended);
    }
}
