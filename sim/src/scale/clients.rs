//! The load of many clients, which take a lock and release it at once.
//!
//! They want more than the cluster can do, so only a fixed number of them have a request in progress. These gather at
//! the slowest node, so that node limits the whole cluster. The clients know the leaders, and share connections.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use kapu::error::RequestError;
use kapu::lock::{Acquire, Command, HoldId, Outcome, Request};
use kapu::node::NodeHandle;
use kapu::service::LockHandle;
use kapu::types::{AcquisitionId, NodeId, Owner, Resource};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::Scale;
use super::core::{Queue, Work};
use super::machine::{LATENCY, Machine};

/// The requests in progress, for each node.
const ACTIVE_PER_NODE: usize = 512;
const HOT_LOCKS: f64 = 100.0;
const TTL_MS: u64 = 60_000;
/// The pause after a refusal without a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

pub struct Clients {
    scale: Scale,
    /// The node whose knowledge of the leaders the clients use.
    guide: NodeHandle,
    /// By node: for new requests, and for those that pause first.
    ports: Vec<[Queue<Request>; 2]>,
    rng: Mutex<StdRng>,
    answered: AtomicU64,
}

impl Clients {
    pub fn start(scale: &Scale, machines: &[Machine]) -> Arc<Self> {
        let clients = Arc::new_cyclic(|clients| Self {
            scale: scale.clone(),
            guide: machines[0].node.handle(),
            ports: machines
                .iter()
                .map(|machine| [2 * LATENCY, RETRY_PAUSE].map(|delay| port(machine, delay, clients.clone())))
                .collect(),
            rng: kapu::env::rng(scale.seed, "clients").into(),
            answered: AtomicU64::new(0),
        });
        let active = (ACTIVE_PER_NODE * machines.len()).min(scale.clients as usize);
        (0..active).for_each(|_| clients.send(clients.next_lock(), None, false));
        clients
    }

    /// The number of requests with an outcome. `Busy` is one, too.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    fn next_lock(&self) -> Request {
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        let client = format!("client-{}", rng.random_range(0..self.scale.clients));
        // The share of hot lock `n` falls with 1 / `n`, as in Zipf's law.
        let hot = rng
            .random_ratio(self.scale.hot_percent, 100)
            .then(|| format!("hot-{}", (HOT_LOCKS + 1.0).powf(rng.random()).floor()));
        let resource = Resource::new(hot.as_ref().unwrap_or(&client)).expect("a short name");
        Acquire::new(
            resource,
            Owner::new(client.as_bytes()).expect("a short name"),
            TTL_MS,
            AcquisitionId::default(),
        )
        .into()
    }

    fn send(&self, request: Request, hint: Option<NodeId>, pauses: bool) {
        let leader = hint.or_else(|| self.guide.leader(request.partition(self.scale.partitions)));
        let place = usize::try_from(leader.map_or(0, |node| node.0 - 1)).expect("few nodes");
        self.ports[place][usize::from(pauses)].send(request);
    }

    fn receive(&self, request: Request, result: Result<Outcome, RequestError>) {
        let next = match (result, request) {
            (Ok(Outcome::Locked { .. }), Request::Command(Command::Lock(Acquire { resource, owner, .. }))) => {
                Request::Command(Command::Unlock {
                    resource,
                    owner,
                    hold: HoldId::Any,
                })
            }
            (Ok(_), _) => self.next_lock(),
            (Err(RequestError::NotLeader(refusal)), request) => {
                return self.send(
                    request,
                    refusal.leader.as_ref().map(|leader| leader.node),
                    refusal.leader.is_none(),
                );
            }
            (Err(_), request) => return self.send(request, None, true),
        };
        self.answered.fetch_add(1, Ordering::Relaxed);
        self.send(next, None, false);
    }
}

fn port(machine: &Machine, delay: Duration, clients: Weak<Clients>) -> Queue<Request> {
    let node = LockHandle::new(machine.node.handle());
    machine.core.queue(delay, move |core, request: Request| {
        core.charge(Work::Request, 1);
        let (clients, sent) = (clients.clone(), request.clone());
        let reply = move |result| {
            if let Some(clients) = clients.upgrade() {
                clients.receive(sent, result);
            }
        };
        node.submit(request, Duration::MAX, Box::new(reply));
    })
}
