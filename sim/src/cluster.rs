//! The cluster under test: real nodes on simulated machines, which can be crashed, stopped, paused and restarted.
//!
//! It builds `kapu::env::Env`, as the kapu binary does in production. The nemesis decides when a fault happens. A node
//! that ends without a planned reason is recorded as a failure, for the checkers.

mod admin;
mod backup;
mod damage;
mod founding;
mod inspect;
mod last_writes;
mod life;
mod operator;
mod placement;
mod register;
mod versions;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use kapu::clock::{BoxFuture, Clock};
use kapu::config::{ELECTION_TICKS, HEARTBEAT_TICKS, Keeping, LogEngine, NodeConfig};
use kapu::env::{Env, Spawn};
use kapu::node::NodeHandle;
use kapu::status::NodeStatus;
use kapu::types::{ClusterId, NodeId};
use rand::RngExt;
use tokio::sync::oneshot;

pub use self::damage::Damage;
use self::damage::{Damaged, EventCounts};
pub use self::inspect::PartitionLeader;
pub use self::register::{Register, Step};
use crate::evidence::Failure;
use crate::options::Options;
use crate::record::Recorder;
use crate::trace::Trace;
use crate::world::clock::SimClock;
use crate::world::disk::{DiskState, Done};
use crate::world::links::{Links, Place, Port};
use crate::world::network::{CLIENT_PORT, PEER_PORT, SimNetwork, node_address};
use crate::world::spawn::SimSpawn;
use crate::world::{true_ns, true_sleep};

/// So small that every run collects garbage many times.
const LOG_BLOBS_MAX: usize = 100;
/// The maximum number of waiters for one lock. Busy runs reach it.
const LOCK_WAITERS_MAX: NonZeroUsize = NonZeroUsize::new(8).expect("it is not zero");
/// How long the nodes keep events after the last request of a watcher.
pub const EVENTS_KEPT_FOR: Duration = Duration::from_secs(1);
/// The size of the rows in one message of a snapshot.
pub const SNAPSHOT_MESSAGE_BYTES: usize = 300;
/// So small that every run compacts many times, and that a node that was off for long needs a snapshot of many
/// messages.
const KEEPING: Keeping = Keeping {
    save_rows: 64,
    save_ticks: 15,
    compact_entries: 20,
    log_entries_max: 300,
    log_bytes_max: 64 * 1024,
    snapshot_bytes_max: SNAPSHOT_MESSAGE_BYTES,
    events_for: EVENTS_KEPT_FOR,
};
/// The same, for runs with very short logs.
const KEEPING_SHORT: Keeping = Keeping {
    save_rows: 4,
    save_ticks: 2,
    compact_entries: 2,
    ..KEEPING
};
/// After this time, a clean stop becomes a kill.
const STOP_MAX: Duration = Duration::from_secs(5);

/// Serves the clients of one node on a port until the node ends.
pub type Serve = Arc<dyn Fn(Started) -> BoxFuture<'static, ()> + Send + Sync>;

/// A process that serves clients, and what it needs for that.
pub struct Started {
    /// The node.
    pub node: NodeHandle,
    /// The port for clients.
    pub clients: Port,
    /// The port for the requests that it forwards to other nodes.
    pub peers: Port,
    /// The clock of its machine.
    pub clock: Arc<dyn Clock>,
    /// Starts its tasks.
    pub spawn: Arc<dyn Spawn>,
}

/// All machines. Cheap to clone.
#[derive(Clone)]
pub struct Cluster(Arc<Inner>);

struct Inner {
    options: Options,
    links: Links,
    trace: Trace,
    recorder: Recorder,
    spawn: SimSpawn,
    serve: Serve,
    machines: BTreeMap<u64, Machine>,
    failures: Mutex<Vec<Failure>>,
    events: Mutex<EventCounts>,
    register: Mutex<Register>,
    /// Set when all founders belong to the cluster.
    id: OnceLock<ClusterId>,
    /// Why the last removal of a node was not complete in time.
    last_refusal: Mutex<String>,
}

/// One machine, with everything that survives its process.
struct Machine {
    node: u64,
    host: madsim::task::NodeId,
    disk_state: DiskState,
    clock: SimClock,
    network: SimNetwork,
    /// The port on which it listens for peers.
    peer_port: AtomicU16,
    /// Its peer port according to the configuration of the other nodes.
    configured_port: AtomicU16,
    life: Mutex<Life>,
    damage: Mutex<Option<Damaged>>,
}

/// The process on a machine, and how many there were.
#[derive(Default)]
struct Life {
    boot: u64,
    phase: Phase,
    handle: Option<NodeHandle>,
    stop: Option<oneshot::Sender<()>>,
    /// Number of planned disk errors when this process started.
    errors_before: u64,
    /// A sync failed, so the machine loses power before the next start.
    power_cycle: bool,
    kills: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Off,
    Alive,
}

/// Approximate memory of a lock of the workload.
const LOCK_BYTES: usize = kapu::limits::HELD_LOCK_COST_BYTES + 30;

impl Cluster {
    /// All machines, switched off.
    #[must_use]
    pub fn new(options: &Options, links: &Links, trace: &Trace, spawn: &SimSpawn, serve: Serve) -> Self {
        let mut clocks = kapu::env::rng(options.seed, "clocks of nodes");
        let mut walls = kapu::env::rng(options.seed, "wall clocks of nodes");
        let runtime = madsim::runtime::Handle::current();
        let machine = |node: u64| {
            let offset = Duration::from_millis(clocks.random_range(1..1_000_000_000));
            let ppm = clocks.random_range(-options.drift_ppm_max..=options.drift_ppm_max);
            let clock = SimClock::new(offset, ppm);
            clock.step_wall(walls.random_range(-options.wall_error_ms_max..=options.wall_error_ms_max));
            let disk_state = DiskState::new(node, options.seed, trace.clone());
            if let Some(pace) = options.slow_syncs_ms {
                disk_state.set_pace(pace);
            }
            let machine = Machine {
                node,
                host: runtime.create_node().name(format!("node {node}")).build().id(),
                disk_state,
                clock,
                network: SimNetwork::new(node, links.clone(), Arc::new(|_| {})),
                peer_port: AtomicU16::new(PEER_PORT),
                configured_port: AtomicU16::new(PEER_PORT),
                life: Mutex::default(),
                damage: Mutex::default(),
            };
            (node, machine)
        };
        Self(Arc::new(Inner {
            machines: (1..=options.machines()).map(machine).collect(),
            register: Mutex::new(
                Register::new(options.nodes, options.machines()).with_replication(options.replication),
            ),
            options: options.clone(),
            links: links.clone(),
            trace: trace.clone(),
            recorder: Recorder::new(trace.clone()),
            spawn: spawn.clone(),
            serve,
            failures: Mutex::default(),
            events: Mutex::default(),
            id: OnceLock::new(),
            last_refusal: Mutex::default(),
        }))
    }

    /// The id of the cluster. A foreign cluster may have the same name, but never the same id.
    ///
    /// # Panics
    /// If [`Cluster::found`] has not returned yet.
    #[must_use]
    pub fn id(&self) -> ClusterId {
        *self.0.id.get().expect("the cluster is founded first")
    }

    /// Every node that has a machine, in order.
    pub fn nodes(&self) -> impl Iterator<Item = u64> + use<> {
        1..=self.0.options.machines()
    }

    /// The addresses that clients are configured with.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes()
            .map(|node| node_address(node, CLIENT_PORT).to_string())
            .collect()
    }

    /// The recorded observations of the cluster.
    #[must_use]
    pub fn recorder(&self) -> &Recorder {
        &self.0.recorder
    }

    /// The links between its nodes and clients.
    #[must_use]
    pub fn links(&self) -> &Links {
        &self.0.links
    }

    /// The disk of a machine.
    #[must_use]
    pub fn disk_state(&self, node: u64) -> &DiskState {
        &self.machine(node).disk_state
    }

    /// The clock of a machine.
    #[must_use]
    pub fn clock(&self, node: u64) -> &SimClock {
        &self.machine(node).clock
    }

    /// The status of a running node.
    #[must_use]
    pub fn status(&self, node: u64) -> Option<NodeStatus> {
        let life = self.machine(node).lock();
        life.handle.as_ref().map(NodeHandle::status)
    }

    /// The handle of a running node.
    #[must_use]
    pub fn handle(&self, node: u64) -> Option<NodeHandle> {
        self.machine(node).lock().handle.clone()
    }

    /// Whether a process runs on the machine.
    #[must_use]
    pub fn is_alive(&self, node: u64) -> bool {
        self.machine(node).lock().phase == Phase::Alive
    }

    /// Whether the node runs and its partitions may exchange messages with their peers.
    #[must_use]
    pub fn is_open(&self, node: u64) -> bool {
        self.handle(node).is_some_and(|handle| handle.is_open())
    }

    /// Whether a process was asked to stop and has not ended yet.
    #[must_use]
    pub fn is_stopping(&self, node: u64) -> bool {
        let life = self.machine(node).lock();
        life.phase == Phase::Alive && life.stop.is_none()
    }

    /// The number of the node's current start.
    #[must_use]
    pub fn boot(&self, node: u64) -> u64 {
        self.machine(node).lock().boot
    }

    /// The failures of nodes, in the order in which they happened.
    #[must_use]
    pub fn failures(&self) -> Vec<Failure> {
        self.lock_failures().clone()
    }

    /// How often nodes were started after their first start.
    #[must_use]
    pub fn restarts(&self) -> u64 {
        self.nodes().map(|node| self.boot(node).saturating_sub(1)).sum()
    }

    /// The counters of all disks.
    #[must_use]
    pub fn disks(&self) -> Done {
        let done = self.nodes().map(|node| self.disk_state(node).done());
        done.fold(Done::default(), |sum, one| Done {
            syncs: sum.syncs + one.syncs,
            errors: sum.errors + one.errors,
            crashes_with_loss: sum.crashes_with_loss + one.crashes_with_loss,
            sectors_lost: sum.sectors_lost + one.sectors_lost,
            hung_reads: sum.hung_reads + one.hung_reads,
        })
    }

    /// Records a failure of a node, for the checkers.
    pub fn report_failure(&self, node: u64, what: impl Into<String>) {
        let (at_ns, what) = (true_ns(), what.into());
        self.0.trace.describe(at_ns, "failure", node, &what);
        self.lock_failures().push(Failure { at_ns, node, what });
    }

    fn machine(&self, node: u64) -> &Machine {
        self.0.machines.get(&node).expect("plans name nodes that exist")
    }

    fn lock_failures(&self) -> MutexGuard<'_, Vec<Failure>> {
        self.0.failures.lock().expect("no panic while it is locked")
    }

    /// The current peer address of a node.
    fn peer_address(&self, node: u64) -> SocketAddr {
        node_address(node, self.machine(node).peer_port.load(Ordering::Relaxed))
    }

    /// The configuration of a node. The first nodes know each other; the others join later.
    fn config(&self, node: u64) -> NodeConfig {
        let options = &self.0.options;
        let configured = |node| node_address(node, self.machine(node).configured_port.load(Ordering::Relaxed));
        let peer = |node| (NodeId(node), configured(node).to_string());
        let first = 1..=options.nodes;
        let peer_address = self.peer_address(node).to_string();
        let config = NodeConfig {
            cluster: "sim".to_owned(),
            node_id: NodeId(node),
            client_address: node_address(node, CLIENT_PORT).to_string(),
            peer_listen: Some(peer_address.clone()),
            peer_address,
            priority: 1,
            voters: first.clone().filter(|_| first.contains(&node)).map(peer).collect(),
            excluded: BTreeMap::new(),
            known_members: BTreeMap::new(),
            partitions: options.partitions,
            replication: Some(options.replication),
            zone: options.zone(node),
            replace_after: options.replace_after_ms.map_or(Duration::MAX, Duration::from_millis),
            ignore_refusal: false,
            tick: Duration::from_millis(options.election_ms) / ELECTION_TICKS,
            heartbeat_ticks: HEARTBEAT_TICKS,
            election_ticks: ELECTION_TICKS,
            log_engine: (options.has_redb && node == 1).then_some(LogEngine::Redb),
            log_blobs_max: LOG_BLOBS_MAX,
            keeping: if options.short_logs { KEEPING_SHORT } else { KEEPING },
            state_bytes_max: options.locks_max.map_or(usize::MAX, |locks| {
                let nodes_before = usize::try_from(node - 1).expect("few nodes");
                locks * LOCK_BYTES * (10 + nodes_before) / 10
            }),
            lock_waiters_max: LOCK_WAITERS_MAX,
            watchers_max: kapu::limits::WATCHERS_MAX_DEFAULT,
            owner_locks_max: None,
            session_locks_max: kapu::limits::SESSION_LOCKS_MAX,
            permits_max: kapu::limits::PERMITS_MAX,
            info_bytes_max: kapu::limits::INFO_BYTES_MAX,
            level: self.level(node),
            has_metrics: node == 1,
        };
        config.checked().expect("options are within the limits")
    }

    /// The simulated environment for one start of a node.
    fn env(&self, machine: &Machine, boot: u64) -> Env {
        let sent = self
            .0
            .recorder
            .sent_hook(machine.node, boot, machine.disk_state.clone());
        let purpose = format!("life {boot} of node {}", machine.node);
        Env {
            clock: Arc::new(machine.clock.clone()),
            // A node of another cluster has its own terms and leaders.
            network: Arc::new(if self.is_foreign_node(machine.node) {
                machine.network.clone()
            } else {
                machine.network.watched(sent)
            }),
            disk: Arc::new(machine.disk_state.boot()),
            spawn: Arc::new(self.0.spawn.clone()),
            // Some nodes run their partitions in one event loop, and some in two.
            event_loops: 1 + usize::from(machine.node.is_multiple_of(2)),
            seed: kapu::env::rng(self.0.options.seed, &purpose).random(),
        }
    }
}

impl Machine {
    fn lock(&self) -> MutexGuard<'_, Life> {
        self.life.lock().expect("no panic while it is locked")
    }

    fn lock_damage(&self) -> MutexGuard<'_, Option<Damaged>> {
        self.damage.lock().expect("no panic while it is locked")
    }

    const fn place(&self) -> Place {
        Place::Node(self.node)
    }
}

/// Waits in true time until `done`, for at most `timeout`. Returns whether `done` became true.
pub async fn wait_until(timeout: Duration, mut done: impl FnMut() -> bool) -> bool {
    const LOOK_EVERY: Duration = Duration::from_millis(10);
    let mut waited = Duration::ZERO;
    while !done() {
        if waited >= timeout {
            return false;
        }
        true_sleep(LOOK_EVERY).await;
        waited += LOOK_EVERY;
    }
    true
}
