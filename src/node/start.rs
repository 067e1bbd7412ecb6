//! The start of a node: first storage, then the network, then the partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use crate::clock::{BoxFuture, Clock};
use crate::config::{ConfigError, NodeConfig};
use crate::env::Env;
use crate::hlc::SharedHybridClock;
use crate::network::gate::{End, Phase};
use crate::network::{Founding, Gate, Inbound, OwnNode, Peers, Roster};
use crate::node::backup::Backups;
use crate::node::builder::{NodeBuilder, OpenStorage};
use crate::node::exchange::Exchange;
use crate::node::failure::FailureCell;
use crate::node::handle::Inner;
use crate::node::inspect::is_only_voter;
use crate::node::join::map_node;
use crate::node::map::{self, OnMap};
use crate::node::partitions::ActorStart;
use crate::node::roster::NodeRoster;
use crate::node::{Node, NodeFailure, NodeHandle, Running, StartError, checks, housekeeping, ticker};
use crate::partition::actor::{OnFailure, OnMembers};
use crate::partition::snapshots::SnapshotShared;
use crate::partition::{Failure, Fetcher, Shared, state_store_logger, time_fact_writes, time_state_writes};
use crate::raft::Membership;
use crate::storage::{self, Fact, FailureHandler, Origin, PeerLife, Purpose, Remember, StorageError};
use crate::types::{FeatureLevel, NodeId, PartitionId};

/// How long a node that founds its cluster alone waits for members that know it. They try to connect about every two
/// seconds, also after the machine of this node was off.
const FOUNDING_WAIT: Duration = Duration::from_secs(3);
/// After a power failure, the members may start later than that. If one contacts this node within this time after the
/// founding, this node has lost its data directory, and ends. After that, a contact more likely comes from an outdated
/// cluster, so this node continues.
const FOUNDING_DOUBT: Duration = Duration::from_secs(10 * 60);

impl NodeBuilder {
    /// Opens the storage, restores all partitions, listens for peers, and starts the node. Does not wait for a leader.
    /// Requires a tokio runtime, unless the environment provides its own tasks.
    ///
    /// # Errors
    /// [`StartError`] if the settings, the data directory or the address cannot be used.
    pub async fn start(self) -> Result<Node, StartError> {
        if self.config.node_id == NodeId(0) {
            return Err(ConfigError::NodeIdZero.into());
        }
        let (node, tasks) = self.launch().await?;
        tasks.begin(&node.handle);
        Ok(node)
    }

    /// Starts everything that does not contact other nodes.
    async fn launch(self) -> Result<(Node, Tasks), StartError> {
        let (env, config) = (self.env, self.config.checked()?);
        let failure = FailureCell::new();
        let opened = open_storage(&env, &config, self.storage, &failure).await?;
        // Most starts have not checked their settings yet.
        let (mut opened, logged_map) = checks::check_or_close(&config, opened).await?;
        let fact_writes = time_fact_writes(&mut opened.remember, &env.clock);
        let own = own_node(&config, &opened)?;
        let gate = gate(&config, &opened, &failure);
        let (stop, stopped) = watch::channel(false);
        let hybrid = Arc::new(SharedHybridClock::new(Arc::clone(&env.clock)));
        let known = KnownPeers::new(opened.peers, opened.remember, &gate, &hybrid);
        let peers = Peers::new(&env, &own, &gate, &hybrid);
        let roster = NodeRoster::new(&config, logged_map, peers, failure.clone());
        let (exchange, inboxes) = Exchange::new(&config, env.event_loops, roster, fact_writes);
        let (roster, mailboxes) = (Arc::clone(&exchange.roster), Arc::clone(&exchange.mailboxes));
        let on_map = on_map(&exchange, &known.remember, config.level, failure.clone());
        let machines = map::with_map(self.machines, mailboxes.system(), on_map);
        let (inbound, listener) = listen(&env, &config, own.clone(), known, &exchange, &stopped).await?;
        let (state, state_writes) = time_state_writes(opened.state, &env.clock);
        let shared = Shared {
            clock: Arc::clone(&env.clock),
            hybrid,
            fetcher: Fetcher::start(&env, &opened.log, on_failure(&failure)),
            log: opened.log,
            state,
            outbound: Arc::clone(&exchange) as _,
            feed: self.feed.clone(),
            observer: self.observer,
            metrics: self.metrics.clone(),
            spawn: Arc::clone(&env.spawn),
            snapshots: SnapshotShared::new(machines, config.keeping.snapshot_bytes_max),
            on_members: on_members(&roster, &gate, mailboxes.system()),
            on_failure: on_failure(&failure),
        };
        let start = ActorStart {
            env: &env,
            config: &config,
            shared: &shared,
            failure: &failure,
            initial: &opened.initial_membership,
        };
        let (partitions, loops) = start.all(mailboxes.all(), inboxes, &roster)?;
        let handle = NodeHandle(Arc::new(Inner {
            own: own.node,
            log_engine: shared.log.engine(),
            backups: Backups::new(&shared, stopped.clone()),
            emptying: tokio::sync::Mutex::default(),
            directory: Arc::clone(&exchange.directory),
            state_writes,
            snapshots: shared.snapshots.clone(),
            config,
            clock: Arc::clone(&env.clock),
            mailboxes,
            gate,
            inbound,
            roster,
            partitions,
            feed: self.feed,
            metrics: self.metrics,
            failure,
        }));
        let running = Running {
            stop,
            loops,
            listener,
            storage: opened.closed,
        };
        Ok((Node { handle, running }, Tasks { env, exchange, stopped }))
    }
}

/// The gate of this node. It fails the node if the cluster has removed or refused it.
fn gate(config: &NodeConfig, opened: &storage::Opened, failure: &FailureCell) -> Gate {
    let founders = match &opened.origin {
        Origin::New => config.voters.clone(),
        Origin::Pledged(founded) => {
            let address = |node| config.voters.get(node).cloned().unwrap_or_default();
            founded.disks.keys().map(|node| (*node, address(node))).collect()
        }
        Origin::Member(_) => BTreeMap::new(),
    };
    let founding = Founding::new(
        (config.node_id, opened.storage_id),
        config.cluster.clone(),
        config.partitions,
        founders,
        opened.origin.clone(),
    )
    .without(&config.excluded);
    let founding = match config.peer_listen {
        Some(_) => founding.waiting(),
        // No other node can know this one.
        None => founding,
    };
    let cell = failure.clone();
    let on_end = move |end| {
        cell.set(match end {
            End::Removed => NodeFailure::Removed,
            End::Refused(why) => NodeFailure::Refused(why),
        });
    };
    let storage = (Arc::clone(&opened.remember), Arc::clone(&opened.last_commit));
    Gate::new(founding, storage, opened.doubts.clone(), Arc::new(on_end))
}

/// Runs the ticker after the cluster is founded: before that, no partition may start an election.
fn after_founding(gate: &Gate, ticker: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    let mut said = gate.announcements();
    Box::pin(async move {
        if said.wait_for(|said| said.phase != Phase::Founding).await.is_ok() {
            ticker.await;
        }
    })
}

/// What the background tasks of a node need.
struct Tasks {
    env: Env,
    exchange: Arc<Exchange>,
    stopped: watch::Receiver<bool>,
}

impl Tasks {
    /// Connects to the peers, and starts the tasks.
    fn begin(self, handle: &NodeHandle) {
        let Self { env, exchange, stopped } = self;
        let gate = &handle.0.gate;
        handle.0.roster.connect();
        gate.set_voters(handle.0.roster.voters());
        let mut log_state_store = state_store_logger(Arc::clone(&handle.0.state_writes));
        let on_tick = move || {
            exchange.tick();
            log_state_store();
        };
        let ticker = ticker::run(Arc::clone(&env.clock), on_tick, handle.0.config.tick, stopped.clone());
        env.spawn.spawn("ticker", after_founding(gate, ticker));
        env.spawn.spawn(
            "founding",
            end_doubts(gate.clone(), Arc::clone(&env.clock), stopped.clone()),
        );
        let housekeeping = housekeeping::run(handle.clone(), stopped);
        env.spawn.spawn("housekeeping", housekeeping);
    }
}

/// Ends the times in which a node that founds its cluster alone depends on calls of other nodes.
fn end_doubts(gate: Gate, clock: Arc<dyn Clock>, stopped: watch::Receiver<bool>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let doubts = async {
            clock.sleep(FOUNDING_WAIT).await;
            gate.end_wait();
            clock.sleep(FOUNDING_DOUBT).await;
            gate.end_recent_founding();
        };
        tokio::select! {
            biased;
            () = until_dropped(stopped) => {}
            () = doubts => {}
        }
    })
}

/// Opens the storage, and counts a start in it. After that, a copy is no longer recognized as one, and
/// `ignore_refusal` has deleted the stored refusal. So in these cases, the settings are checked first.
async fn open_storage(
    env: &Env,
    config: &NodeConfig,
    own: Option<OpenStorage>,
    failure: &FailureCell,
) -> Result<storage::Opened, StartError> {
    let cell = failure.clone();
    let on_failure: FailureHandler = Arc::new(move |error| cell.set(NodeFailure::Storage(error)));
    if let Some(open) = own {
        return Ok(open(&identity(config), on_failure)?);
    }
    let open = |purpose| open_directory(env, config, purpose, Arc::clone(&on_failure));
    let check = async || checks::check_before_start(config, open(Purpose::Inspect)?).await;
    if config.ignore_refusal {
        check().await?;
        return Ok(open(Purpose::RunDespiteRefusal)?);
    }
    let directory = match open(Purpose::Run) {
        Err(StorageError::Copied { directory }) => directory,
        opened => return Ok(opened?),
    };
    let is_only_voter = check().await?;
    if is_only_voter {
        return Err(StorageError::Copied { directory }.into());
    }
    // Other voters know how many commits this node has made, and refuse a copy that lacks some.
    tracing::warn!(
        "{directory} is a copy of a data directory whose node was running or had crashed. The other nodes check that it is complete. If \
         they run on such copies, too, locks may be lost and fencing tokens may repeat: then stop them, and start each with --first-token N, \
         where N is greater than every token that was granted"
    );
    Ok(open(Purpose::RunOnCopy)?)
}

/// Checks `config` against the data directory of a member, without counting a start. This reads the log.
///
/// # Errors
/// [`StartError`] for the first setting that does not fit, or if the directory cannot be read.
pub async fn check_settings(env: &Env, config: &NodeConfig) -> Result<(), StartError> {
    let opened = open_directory(env, config, Purpose::Inspect, Arc::new(drop))?;
    checks::check_before_start(config, opened).await.map(drop)
}

fn open_directory(
    env: &Env,
    config: &NodeConfig,
    purpose: Purpose,
    on_failure: FailureHandler,
) -> Result<storage::Opened, StorageError> {
    let options = storage::Options {
        log_engine: config.log_engine,
        log_blobs_max: config.log_blobs_max,
        purpose,
        ..storage::Options::default()
    };
    storage::open_with(env, &identity(config), on_failure, options)
}

fn identity(config: &NodeConfig) -> storage::Identity {
    storage::Identity {
        cluster: config.cluster.clone(),
        node_id: config.node_id,
        partitions: config.partitions,
        membership: Membership::of_voters(config.voters.clone()),
    }
}

/// What this node says of itself to its peers.
fn own_node(config: &NodeConfig, opened: &storage::Opened) -> Result<OwnNode, StorageError> {
    Ok(OwnNode {
        cluster: config.cluster.clone(),
        id: config.node_id,
        node: map_node(config, opened.storage_id, opened.incarnation),
        earlier: opened.earlier.clone(),
        overrules: may_overrule(config, opened)?,
    })
}

/// Whether the peers must accept this disk, although they know a later state of it.
fn may_overrule(config: &NodeConfig, opened: &storage::Opened) -> Result<bool, StorageError> {
    // The only voter of a partition leads it without an election. If the partition has grown or moved since, the node
    // would be its second leader, and would grant the same locks.
    if config.ignore_refusal && is_only_voter(opened, config.node_id, config.partitions)? {
        tracing::warn!(
            "with --ignore-refusal, other nodes still check this node, because it is the only voter of a partition in this data directory. If \
             other nodes refuse it, start it on its latest data directory. If this is the latest one, or if that is lost, see \
             \"An only voter is refused\" in OPERATIONS.md"
        );
        return Ok(false);
    }
    Ok(config.ignore_refusal)
}

fn on_members(roster: &Arc<NodeRoster>, gate: &Gate, system: PartitionId) -> OnMembers {
    let (roster, gate) = (Arc::clone(roster), gate.clone());
    Arc::new(move |partition, members| {
        if partition == system {
            roster.set(members);
            gate.set_voters(roster.voters());
        }
    })
}

fn on_map(exchange: &Arc<Exchange>, remember: &Remember, supported: FeatureLevel, failure: FailureCell) -> OnMap {
    let (exchange, remember) = (Arc::clone(exchange), Arc::clone(remember));
    Arc::new(move |map| {
        if let Err(too_old) = checks::check_level(supported, &map) {
            failure.set(NodeFailure::TooOld(too_old));
        }
        if map.level > exchange.roster.map().level {
            tracing::info!(
                "the cluster has reached feature level {}; it never goes back",
                map.level
            );
            remember(Fact::Level(map.level), Box::new(|| ()));
        }
        exchange.set_map(&map);
    })
}

/// The peers that are stored on the disk, and what the receiver of their messages needs.
struct KnownPeers {
    peers: BTreeMap<NodeId, PeerLife>,
    remember: Remember,
    gate: Gate,
    hybrid: Arc<SharedHybridClock>,
}

impl KnownPeers {
    fn new(
        peers: BTreeMap<NodeId, PeerLife>,
        remember: Remember,
        gate: &Gate,
        hybrid: &Arc<SharedHybridClock>,
    ) -> Self {
        Self {
            peers,
            remember,
            gate: gate.clone(),
            hybrid: Arc::clone(hybrid),
        }
    }
}

/// Listens for peers, if an address is configured. The receiver completes when the listener has closed.
async fn listen(
    env: &Env,
    config: &NodeConfig,
    own: OwnNode,
    known: KnownPeers,
    exchange: &Arc<Exchange>,
    stopped: &watch::Receiver<bool>,
) -> Result<(Arc<Inbound>, oneshot::Receiver<()>), StartError> {
    let sink = Arc::clone(exchange);
    let roster: Arc<dyn Roster> = Arc::clone(&exchange.roster) as _;
    let inbound = Arc::new(Inbound::new(
        own,
        known.peers,
        roster,
        sink,
        (known.gate, known.remember),
        known.hybrid,
    ));
    let (end, ended) = oneshot::channel();
    if let Some(address) = config.peer_listen.clone() {
        let handler = Arc::clone(&inbound);
        let serving = env
            .network
            .listen(address, handler, until_dropped(stopped.clone()))
            .await?;
        let serving = async move {
            serving.await;
            // The receiver is gone if the node was dropped without a stop.
            let _ = end.send(());
        };
        env.spawn.spawn("peer listener", Box::pin(serving));
    }
    Ok((inbound, ended))
}

fn until_dropped(mut stopped: watch::Receiver<bool>) -> BoxFuture<'static, ()> {
    Box::pin(async move { drop(stopped.changed().await) })
}

fn on_failure(failure: &FailureCell) -> OnFailure {
    let cell = failure.clone();
    Arc::new(move |failure| {
        cell.set(match failure {
            Failure::Panicked(partition) => NodeFailure::Panicked(partition),
            Failure::Storage(error) => NodeFailure::Storage(error),
            Failure::Unreadable(reason) => NodeFailure::Unreadable(reason),
            Failure::Conflict(partition, conflict) => NodeFailure::Conflict(partition, conflict),
        });
    })
}
