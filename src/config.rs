//! The settings of a node: validated once, then immutable.
//!
//! `cli` reads the settings from flags, variables and files. They are validated here, so that the same rules
//! apply to all ways to create a node. Only the format of addresses is checked; names are not resolved.

mod address;
mod error;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::str::FromStr;
use std::time::Duration;

use crate::clock::millis;
use crate::limits;
use crate::types::{FeatureLevel, NodeId, list_nodes};
pub(crate) use address::check_host;
pub use address::{check_address, check_reachable, is_local};
use address::{check_client_address, is_unspecified};
pub use error::ConfigError;

/// The default name of a cluster.
pub const CLUSTER_DEFAULT: &str = "kapu";
/// The default address for clients, at which a node listens and to which clients connect.
pub const CLIENT_ADDRESS_DEFAULT: &str = "127.0.0.1:2070";
/// The default address for peers. A single node does not listen there.
pub const PEER_ADDRESS_DEFAULT: &str = "127.0.0.1:2071";
/// The default number of partitions of a new cluster.
pub const PARTITIONS_DEFAULT: u32 = 16;
/// The default number of replicas of a partition.
pub const REPLICATION_DEFAULT: usize = 3;
/// The default of [`NodeConfig::replace_after`]: enough to restart a machine.
pub const REPLACE_AFTER_DEFAULT: Duration = Duration::from_mins(5);
/// The default priority of a node, which is also that of the first voters of a cluster.
pub const PRIORITY_DEFAULT: u8 = 1;
/// The default of the minimum time that a follower waits for a leader.
pub const ELECTION_TIMEOUT_DEFAULT: Duration = Duration::from_millis(400);
/// The default memory limit for the held locks of a node: 1 GiB, about three million locks with short names.
pub const STATE_BYTES_MAX_DEFAULT: usize = 1024 * 1024 * 1024;
/// The number of ticks in an election timeout.
pub const ELECTION_TICKS: u32 = 20;
/// The number of ticks between two heartbeats of a leader: there are six heartbeats in the minimum election timeout.
pub const HEARTBEAT_TICKS: u32 = 3;

/// The settings of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The cluster's name; nodes with different names refuse each other.
    pub cluster: String,
    /// The id of this node. Zero if the cluster will assign the id.
    pub node_id: NodeId,
    /// The address that is sent to clients, so that they can connect to this node.
    pub client_address: String,
    /// The address to listen on for peers; `None` for a single node to which no other node will be added.
    pub peer_listen: Option<String>,
    /// The first voters of the cluster with their peer addresses, including this node; a single entry means a single
    /// node. Empty for a node that is to be added to a cluster. After the node has data, its log determines the
    /// members, and this list only contains additional addresses to find them.
    pub voters: BTreeMap<NodeId, String>,
    /// Founders that are excluded, with their peer addresses. They are contacted, and if one of them belongs to a
    /// cluster, no other one is founded.
    pub excluded: BTreeMap<NodeId, String>,
    /// The members of the cluster to which this node returns, with their current peer addresses.
    pub known_members: BTreeMap<NodeId, String>,
    /// The address at which peers can reach this node.
    pub peer_address: String,
    /// If possible, a voter with the highest priority leads.
    pub priority: u8,
    /// The number of partitions of the cluster. Fixed when its data is created.
    pub partitions: u32,
    /// The number of replicas of each partition. Most nodes must agree to raise it, and all to lower it. `None` keeps
    /// it.
    pub replication: Option<usize>,
    /// Nodes that may fail together have the same zone. If possible, the replicas of a partition are in different ones.
    pub zone: String,
    /// While this node leads the system partition, it replaces the replicas of nodes that are silent for this time.
    pub replace_after: Duration,
    /// Start even if this data directory was refused by mistake, as an outdated copy or as a second cluster.
    pub ignore_refusal: bool,
    /// The duration of a tick.
    pub tick: Duration,
    /// The number of ticks between two heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// The minimum number of ticks that a follower waits for a leader before it starts an election. The maximum is
    /// twice this.
    pub election_ticks: u32,
    /// How the recent group commits are stored; `None` for the engine of the data directory, or for the default.
    pub log_engine: Option<LogEngine>,
    /// The number of group commits that the log keeps; above it, the oldest are removed.
    pub log_blobs_max: usize,
    /// How much of its log a partition keeps, and how often it saves its state.
    pub keeping: Keeping,
    /// The memory limit for the state of all partitions, in bytes. At the limit, leaders refuse commands that need
    /// more.
    pub state_bytes_max: usize,
    /// The number of locks that one owner may hold on this node; `None` for no limit.
    pub owner_locks_max: Option<u64>,
    /// The number of waiters in the line of one lock.
    pub lock_waiters_max: NonZeroUsize,
    /// The number of callers that wait for the events of one partition.
    pub watchers_max: usize,
    /// The number of holds and waiters of one session.
    pub session_locks_max: usize,
    /// The number of permits of a semaphore. It does not limit shared locks.
    pub permits_max: u32,
    /// The size of the information of one hold, in bytes.
    pub info_bytes_max: usize,
    /// The node behaves like a version with this feature level. So the cluster does not rise above it, and that version
    /// can be started again.
    pub level: FeatureLevel,
    /// Whether a node of the lock service records metrics.
    pub has_metrics: bool,
}

/// How a node stores the recent group commits of its logs. Fixed when its data directory is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogEngine {
    /// One file that is written in a circle: the fastest engine.
    #[default]
    Ring,
    /// A redb database.
    Redb,
    /// An `SQLite` database. Needs the feature `sqlite`.
    Sqlite,
}

impl LogEngine {
    /// All engines.
    pub const ALL: [Self; 3] = [Self::Ring, Self::Redb, Self::Sqlite];

    /// The name in settings and data directories.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ring => "ring",
            Self::Redb => "redb",
            Self::Sqlite => "sqlite",
        }
    }

    /// Checks that this build has the engine.
    pub(crate) const fn checked(self) -> Result<Self, ConfigError> {
        match self {
            Self::Sqlite if !cfg!(feature = "sqlite") => Err(ConfigError::NoSqlite),
            _ => Ok(self),
        }
    }
}

impl FromStr for LogEngine {
    type Err = ConfigError;

    fn from_str(name: &str) -> Result<Self, ConfigError> {
        let found = Self::ALL.into_iter().find(|engine| engine.name() == name);
        found.ok_or_else(|| ConfigError::LogEngine(name.to_owned()))
    }
}

/// How much of its log a partition keeps, and how often it saves its state. The defaults are for servers; the
/// simulation uses smaller values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keeping {
    /// Rows are saved when this number of rows has changed. It is greater than the number of callers in most clusters,
    /// so locks that are held only for a short time are not saved,
    pub save_rows: usize,
    /// and once in this number of ticks, if entries were applied.
    pub save_ticks: u32,
    /// The minimum number of entries that one compaction of the log removes.
    pub compact_entries: u64,
    /// The maximum number of entries that are kept for slow followers while the state is small,
    pub log_entries_max: u64,
    /// and their maximum size in bytes.
    pub log_bytes_max: u64,
    /// The maximum size of the rows in one message of a snapshot. A message has at least one row.
    pub snapshot_bytes_max: usize,
    /// How long events are kept after the last request of a watcher.
    pub events_for: Duration,
}

impl Default for Keeping {
    fn default() -> Self {
        Self {
            save_rows: 32 * 1024,
            save_ticks: 100,
            compact_entries: 1024,
            log_entries_max: limits::LOG_ENTRIES_KEPT_MAX,
            log_bytes_max: limits::LOG_BYTES_KEPT_MAX,
            snapshot_bytes_max: limits::SNAPSHOT_ROWS_BYTES_MAX,
            events_for: limits::STATE_EVENTS_KEPT_FOR,
        }
    }
}

impl NodeConfig {
    /// The settings of one of the first `voters` of a new cluster with one partition. All other settings have their
    /// defaults. Clients get the peer address, if there are any.
    #[must_use]
    pub fn voter(node_id: NodeId, voters: &BTreeMap<NodeId, String>) -> Self {
        let address = voters.get(&node_id).cloned().unwrap_or_default();
        Self {
            cluster: CLUSTER_DEFAULT.to_owned(),
            node_id,
            client_address: address.clone(),
            peer_listen: Some(address.clone()),
            voters: voters.clone(),
            excluded: BTreeMap::new(),
            known_members: BTreeMap::new(),
            peer_address: address,
            priority: PRIORITY_DEFAULT,
            partitions: 1,
            replication: None,
            zone: String::new(),
            replace_after: REPLACE_AFTER_DEFAULT,
            ignore_refusal: false,
            tick: ELECTION_TIMEOUT_DEFAULT / ELECTION_TICKS,
            heartbeat_ticks: HEARTBEAT_TICKS,
            election_ticks: ELECTION_TICKS,
            log_engine: None,
            log_blobs_max: limits::LOG_BLOBS_MAX,
            keeping: Keeping::default(),
            state_bytes_max: STATE_BYTES_MAX_DEFAULT,
            owner_locks_max: None,
            lock_waiters_max: limits::LOCK_WAITERS_MAX_DEFAULT,
            watchers_max: limits::WATCHERS_MAX_DEFAULT,
            session_locks_max: limits::SESSION_LOCKS_MAX,
            permits_max: limits::PERMITS_MAX,
            info_bytes_max: limits::INFO_BYTES_MAX,
            level: FeatureLevel::CURRENT,
            has_metrics: false,
        }
    }

    /// The settings of a node at `address` that is to be added to a running cluster with
    /// [`crate::node::NodeBuilder::join`]. If `node_id` is zero, the cluster assigns the id. The cluster also provides
    /// its name and the number of partitions. All other settings are as for [`NodeConfig::voter`].
    #[must_use]
    pub fn newcomer(node_id: NodeId, address: &str) -> Self {
        let alone = BTreeMap::from([(node_id, address.to_owned())]);
        Self {
            voters: BTreeMap::new(),
            ..Self::voter(node_id, &alone)
        }
    }

    /// The election timeout, before slow disks extend it.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }

    /// How long a node that stops waits for the next leaders of its partitions.
    #[must_use]
    pub fn hand_over_timeout(&self) -> Duration {
        // If the chosen voter crashes, the leader notices it after one timeout. The next voter needs a second one.
        (2 * self.election_timeout()).clamp(limits::HAND_OVER_TIMEOUT_MIN, limits::HAND_OVER_TIMEOUT_MAX)
    }

    /// Validates the settings, and returns them unchanged.
    ///
    /// # Errors
    /// [`ConfigError`] for the first invalid setting.
    pub fn checked(self) -> Result<Self, ConfigError> {
        check_cluster(&self.cluster)?;
        self.check_voters()?;
        self.check_addresses()?;
        self.check_limits()?;
        if !(1..=limits::PARTITIONS_MAX).contains(&self.partitions) {
            return Err(ConfigError::Partitions(self.partitions));
        }
        let timeout = self.election_timeout();
        let allowed = limits::ELECTION_TIMEOUT_MS_MIN..=limits::ELECTION_TIMEOUT_MS_MAX;
        if !allowed.contains(&millis(timeout)) {
            return Err(ConfigError::ElectionTimeout(timeout));
        }
        if self.replace_after < 4 * timeout {
            return Err(ConfigError::ReplaceAfter(self.replace_after, 4 * timeout));
        }
        if let Some(wrong) = self
            .replication
            .filter(|count| !(1..=limits::REPLICATION_MAX).contains(count))
        {
            return Err(ConfigError::Replication(wrong));
        }
        if !(FeatureLevel::LOWEST..=FeatureLevel::CURRENT).contains(&self.level) {
            return Err(ConfigError::Level(self.level));
        }
        if self.zone.len() > limits::ZONE_BYTES_MAX || self.zone.contains(char::is_control) {
            return Err(ConfigError::Zone(self.zone));
        }
        self.log_engine.map(LogEngine::checked).transpose()?;
        Ok(self)
    }

    /// These settings can only lower a fixed limit.
    fn check_limits(&self) -> Result<(), ConfigError> {
        let settings = [
            ("--session-locks-max", self.session_locks_max, limits::SESSION_LOCKS_MAX),
            ("--permits-max", self.permits_max as usize, limits::PERMITS_MAX as usize),
            ("--info-bytes-max", self.info_bytes_max, limits::INFO_BYTES_MAX),
        ];
        let wrong = settings.into_iter().find(|(_, value, max)| !(1..=*max).contains(value));
        wrong.map_or(Ok(()), |(name, value, max)| {
            Err(ConfigError::Limit { name, value, max })
        })
    }

    fn check_voters(&self) -> Result<(), ConfigError> {
        let is_nameless = self.node_id == NodeId(0) && !self.voters.is_empty();
        if is_nameless || self.voters.contains_key(&NodeId(0)) {
            return Err(ConfigError::NodeIdZero);
        }
        if let Some(id) = self.voters.keys().find(|id| id.0 > limits::FOUNDER_ID_MAX) {
            return Err(ConfigError::NodeIdTooHigh(*id));
        }
        if self.voters.len() > limits::NODES_MAX {
            return Err(ConfigError::TooManyNodes(self.voters.len()));
        }
        if !self.voters.is_empty() && !self.voters.contains_key(&self.node_id) {
            return Err(ConfigError::NotListed {
                node: self.node_id,
                listed: list_nodes(self.voters.keys()),
            });
        }
        Ok(())
    }

    fn check_addresses(&self) -> Result<(), ConfigError> {
        check_client_address(&self.client_address)?;
        if let Some(address) = &self.peer_listen {
            check_address("the peer address", address)?;
        }
        check_address("the peer address", &self.peer_address)?;
        let mut seen = BTreeMap::new();
        for (&node, address) in &self.voters {
            check_address("the peer address", address)?;
            if let Some(other) = seen.insert(address, node) {
                return Err(ConfigError::DuplicateAddress(other, node, address.clone()));
            }
        }
        let mut peers = self
            .voters
            .values()
            .chain(self.excluded.values())
            .chain(self.known_members.values())
            .chain([&self.peer_address]);
        let remote = peers.find(|address| !is_local(address));
        if (self.voters.len() != 1 || remote.is_some()) && is_unspecified(&self.client_address) {
            return Err(ConfigError::Advertise(self.client_address.clone()));
        }
        if let Some(peer) = remote.filter(|_| is_local(&self.client_address)) {
            return Err(ConfigError::LocalClientAddress {
                client: self.client_address.clone(),
                peer: peer.clone(),
            });
        }
        if self.voters.len() != 1 && is_unspecified(&self.peer_address) {
            return Err(ConfigError::PeerAdvertise(self.peer_address.clone()));
        }
        Ok(())
    }
}

/// Parses a peer list such as `1=10.0.0.1:2071,2=10.0.0.2:2071`.
///
/// # Errors
/// [`ConfigError`] if an item is not `ID=HOST:PORT`, an id is zero, or an id exists twice.
pub fn parse_peers(list: &str) -> Result<BTreeMap<NodeId, String>, ConfigError> {
    let items = list.split(',').map(|item| {
        let (id, address) = item.split_once('=').ok_or_else(|| ConfigError::Peer(item.to_owned()))?;
        Ok((id, address))
    });
    collect_peers(items.collect::<Result<Vec<_>, _>>()?)
}

/// Creates a peer list from ids and addresses as texts.
///
/// # Errors
/// As [`parse_peers`].
pub fn collect_peers<'a>(
    items: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<BTreeMap<NodeId, String>, ConfigError> {
    let mut peers = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for (id, address) in items {
        let (id, address) = (id.trim(), address.trim());
        let node = id
            .parse()
            .map(NodeId)
            .map_err(|_| ConfigError::Peer(format!("{id}={address}")))?;
        if node == NodeId(0) {
            return Err(ConfigError::NodeIdZero);
        }
        check_address("the peer address", address)?;
        if !seen.insert(node) {
            return Err(ConfigError::DuplicatePeer(node));
        }
        peers.insert(node, address.to_owned());
    }
    Ok(peers)
}

fn check_cluster(name: &str) -> Result<(), ConfigError> {
    if let Ok(id) = name.parse() {
        return Err(ConfigError::ClusterId(id));
    }
    let printable = name.chars().all(|c| !c.is_control());
    if printable && (1..=limits::CLUSTER_BYTES_MAX).contains(&name.len()) {
        Ok(())
    } else {
        Err(ConfigError::Cluster(
            name.chars().take(limits::CLUSTER_BYTES_MAX).collect(),
        ))
    }
}

#[cfg(test)]
mod tests;
