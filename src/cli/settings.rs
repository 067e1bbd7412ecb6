//! The settings of `kapu serve`.
//!
//! Flags, `KAPU_*` variables and the TOML file have the same settings. A flag overrides a variable, a variable
//! overrides the file, and the file overrides the default. [`crate::config`] validates the values.

mod limit;
mod peers;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use serde::{Deserialize, Deserializer, de};

use crate::cli::exit::{Exit, Failure};
use crate::cli::{duration, first_token};
use crate::config::{self, ConfigError, LogEngine, NodeConfig};
use crate::limits;
use crate::network::PeerProtocol;
use crate::security::NODE_NAME_DEFAULT;
use crate::types::{ClusterId, FeatureLevel, FencingToken, NodeId};
use peers::Peers;

/// The default data directory.
pub const DATA_DIR_DEFAULT: &str = "./kapu-data";

/// The settings as given by the user; all are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The id of this node, from 1; required with --peers [default: 1; with --join the id that the cluster assigns]
    #[arg(long, env = "KAPU_NODE_ID", value_name = "N")]
    pub node_id: Option<u64>,
    /// The address to listen on for clients [default: 127.0.0.1:2070]
    #[arg(long, env = "KAPU_LISTEN", value_name = "ADDR")]
    pub listen: Option<String>,
    /// The address to listen on for peers [default: this node's address in --peers]
    #[arg(long, env = "KAPU_PEER_LISTEN", value_name = "ADDR")]
    pub peer_listen: Option<String>,
    /// The peer addresses of all nodes, including this one. Needed to create a cluster, and later to find nodes whose
    /// address has changed [default: a single node]
    #[arg(long, env = "KAPU_PEERS", value_name = "1=ADDR,2=ADDR,..")]
    pub peers: Option<Peers>,
    /// Nodes of --peers that will not start: the cluster is created without them. All other nodes need the same value
    #[arg(long, env = "KAPU_FOUND_WITHOUT", value_name = "N,..", value_delimiter = ',')]
    pub found_without: Option<Vec<u64>>,
    /// Adds this node, which has no data yet, to a running cluster. Give the client addresses of some of its nodes, or
    /// a way to find them: dns:NAME:PORT, srv:NAME, multicast:GROUP:PORT or etcd:HOST:PORT
    #[arg(long, env = "KAPU_JOIN", value_name = "ADDR,..", value_delimiter = ',')]
    #[serde(deserialize_with = "addresses")]
    pub join: Option<Vec<String>>,
    /// The address at which peers can reach this node [default: its address in --peers, or --peer-listen]
    #[arg(long, env = "KAPU_PEER_ADVERTISE", value_name = "ADDR")]
    pub peer_advertise: Option<String>,
    /// The priority of this node as a leader, 0 to 255: if possible, a voter with the highest priority leads [default:
    /// 1]
    #[arg(long, env = "KAPU_PRIORITY", value_name = "N")]
    pub priority: Option<u8>,
    /// The data directory [default: ./kapu-data]
    #[arg(long, env = "KAPU_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The number of partitions, fixed when a cluster is created [default: the number of the existing cluster, or 16
    /// for a new one]
    #[arg(long, env = "KAPU_PARTITIONS", value_name = "N")]
    pub partitions: Option<u32>,
    /// The number of nodes that store each partition, 1 to 5. To change it, give it to all nodes [default: the number
    /// of the existing cluster, or 3 for a new one]
    #[arg(long, env = "KAPU_REPLICATION", value_name = "N")]
    pub replication: Option<usize>,
    /// A name for the nodes that may fail together, such as a rack. Each partition is spread over the zones
    /// [default: the zone that the node had before; all nodes without a zone count as one zone]
    #[arg(long, env = "KAPU_ZONE", value_name = "NAME")]
    pub zone: Option<String>,
    /// How long a node may be down before other nodes take over its replicas; the same on all nodes [default: 5m]
    #[arg(long, env = "KAPU_REPLACE_AFTER", value_name = "TIME", value_parser = duration::parse, allow_hyphen_values = true)]
    #[serde(deserialize_with = "duration::deserialize_option")]
    pub replace_after: Option<Duration>,
    /// The lowest fencing token to grant, after a move from another cluster or a start on old copies of the data. Give
    /// it to every node. It also works on existing data, is stored, and cannot be lowered [default: 1]
    #[arg(long, env = "KAPU_FIRST_TOKEN", value_name = "N")]
    pub first_token: Option<u64>,
    /// Allow a --first-token above 2^52, although JavaScript rounds numbers above 2^53
    #[arg(long, env = "KAPU_ALLOW_LARGE_TOKENS", value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, default_missing_value = "true", hide_possible_values = true)]
    pub allow_large_tokens: Option<bool>,
    /// The cluster's name; nodes with different names refuse each other [default: kapu]. On the command line it is a
    /// global flag.
    #[arg(skip)]
    pub cluster: Option<String>,
    /// The address at which clients can reach this node [default: --listen]
    #[arg(long, env = "KAPU_ADVERTISE", value_name = "ADDR")]
    pub advertise: Option<String>,
    /// How long a follower waits for its leader before it starts an election; the real time is random, up to twice this
    /// value. Use at least three times the round trip time between the nodes. While disks are slow, nodes wait up to 16
    /// times as long. A node that stops waits for the next leaders for twice this value, but at least 1s and at most
    /// 3s. Give all nodes the same value; in a rolling restart, at most double or halve it [default: 400ms]
    #[arg(long, env = "KAPU_ELECTION_TIMEOUT", value_name = "TIME", value_parser = duration::parse, allow_hyphen_values = true)]
    #[serde(deserialize_with = "duration::deserialize_option")]
    pub election_timeout: Option<Duration>,
    /// The memory limit for held locks and waiting clients on this node, such as 256MiB; at the limit, new ones are
    /// refused, and so is a longer --info of a holder [default: 1GiB]
    #[arg(long, env = "KAPU_STATE_BYTES_MAX", value_name = "SIZE", value_parser = limit::parse_size)]
    #[serde(deserialize_with = "limit::deserialize_size")]
    pub state_bytes_max: Option<usize>,
    /// The maximum number of locks that an owner holds or waits for in the partitions of one node; not for leases of
    /// etcd, which have their own limit [default: no limit]
    #[arg(long, env = "KAPU_OWNER_LOCKS_MAX", value_name = "N", value_parser = limit::parse_count)]
    #[serde(deserialize_with = "limit::deserialize_count")]
    pub owner_locks_max: Option<NonZeroUsize>,
    /// The maximum number of clients that wait for the same lock [default: 65536]
    #[arg(long, env = "KAPU_LOCK_WAITERS_MAX", value_name = "N", value_parser = limit::parse_count)]
    #[serde(deserialize_with = "limit::deserialize_count")]
    pub lock_waiters_max: Option<NonZeroUsize>,
    /// The maximum number of clients that watch the locks of a partition [default: 4096]
    #[arg(long, env = "KAPU_WATCHERS_MAX", value_name = "N", value_parser = limit::parse_count)]
    #[serde(deserialize_with = "limit::deserialize_count")]
    pub watchers_max: Option<NonZeroUsize>,
    /// The maximum number of open gRPC streams of all clients of this node; each takes 16 to 100 KiB. One connection
    /// can use at most half of the limit. Its first 8 streams are accepted even above the limit [default: 65536]
    #[arg(long, env = "KAPU_STREAMS_MAX", value_name = "N", value_parser = limit::parse_count)]
    #[serde(deserialize_with = "limit::deserialize_count")]
    pub streams_max: Option<NonZeroUsize>,
    /// The maximum number of locks of a session, or of a lease of etcd, in one partition: 1 to 4096. A lease also
    /// needs one for each other partition that it has used, so choose more than --partitions [default: 4096]
    #[arg(long, env = "KAPU_SESSION_LOCKS_MAX", value_name = "N")]
    pub session_locks_max: Option<usize>,
    /// The maximum of --permits: 1 to 1024. Shared locks, which have 1024 permits, are always allowed [default: 1024]
    #[arg(long, env = "KAPU_PERMITS_MAX", value_name = "N")]
    pub permits_max: Option<u32>,
    /// The maximum size of the information about a holder: 1 to 4096. A session may always store 20 bytes, which leases
    /// of etcd need [default: 4096]
    #[arg(long, env = "KAPU_INFO_BYTES_MAX", value_name = "BYTES")]
    pub info_bytes_max: Option<usize>,
    /// How the log is stored: ring, redb, or sqlite if kapu was built with that feature; fixed when the data directory
    /// is created [default: the engine of the existing directory, or ring for a new one]
    #[arg(long, env = "KAPU_LOG_ENGINE", value_name = "NAME")]
    #[serde(deserialize_with = "log_engine")]
    pub log_engine: Option<LogEngine>,
    /// The number of worker threads [default: 1 on one or two cores, else one per core, at most 8]
    #[arg(long, env = "KAPU_THREADS", value_name = "N")]
    pub threads: Option<usize>,
    /// Whether gRPC reflection describes the services to tools such as grpcurl [default: true]
    #[arg(long, env = "KAPU_REFLECTION", value_name = "BOOL")]
    pub reflection: Option<bool>,
    /// Whether the port for clients serves /metrics for Prometheus [default: true]
    #[arg(long, env = "KAPU_METRICS", value_name = "BOOL")]
    pub metrics: Option<bool>,
    /// Keep the cluster at this feature level, so that an upgrade can be undone [default: the newest of this version]
    #[arg(long, env = "KAPU_FEATURE_LEVEL", value_name = "N")]
    pub feature_level: Option<u32>,
    /// How this node sends to its peers; each node receives both [default: grpc]
    #[arg(
        long,
        env = "KAPU_PEER_PROTOCOL",
        value_name = "grpc|rest",
        hide_possible_values = true
    )]
    pub peer_protocol: Option<PeerProtocol>,
    /// Publishes the address of this node for the --join of new nodes: multicast:GROUP:PORT or etcd:HOST:PORT. The
    /// methods in its own --join are used anyway
    #[arg(long, env = "KAPU_ANNOUNCE", value_name = "METHOD,..", value_delimiter = ',')]
    #[serde(deserialize_with = "addresses")]
    pub announce: Option<Vec<String>>,
    /// A file with the secret that all nodes share for multicast; `kapu token` creates one
    #[arg(long, env = "KAPU_MULTICAST_KEY_FILE", value_name = "FILE")]
    pub multicast_key_file: Option<PathBuf>,
    /// As --tls-dir, for the connection to etcd [default: no TLS]
    #[arg(long, env = "KAPU_REGISTRY_TLS_DIR", value_name = "DIR")]
    pub registry_tls_dir: Option<PathBuf>,
    /// The folder with the certificates. On the command line it is a global flag.
    #[arg(skip)]
    pub tls_dir: Option<PathBuf>,
    /// The DNS name in the certificates of all nodes. On the command line it is a global flag.
    #[arg(skip)]
    pub tls_node_name: Option<String>,
    /// A TOML file with the identities of clients and their permissions [default: with --tls-dir, only the certificate
    /// `admin`]
    #[arg(long, env = "KAPU_ACCESS", value_name = "FILE")]
    pub access: Option<PathBuf>,
    /// Allow ports without TLS that other machines can reach
    #[arg(long, env = "KAPU_INSECURE", value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, default_missing_value = "true", hide_possible_values = true)]
    pub insecure: Option<bool>,
    /// Give unknown clients the status code of /livez and /readyz
    #[arg(long, env = "KAPU_OPEN_PROBES", value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, default_missing_value = "true", hide_possible_values = true)]
    pub open_probes: Option<bool>,
    /// Append a line of JSON to this file for each beginning and end of a hold, and each change of the members
    #[arg(long, env = "KAPU_AUDIT_LOG", value_name = "FILE")]
    pub audit_log: Option<PathBuf>,
}

/// The validated settings of `kapu serve`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServeConfig {
    /// The settings of the node, validated.
    pub node: NodeConfig,
    /// The address to listen on for clients.
    pub listen: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The number of worker threads.
    pub threads: usize,
    /// Whether gRPC reflection is served.
    pub reflection: bool,
    /// The limit for the open gRPC streams of all clients.
    pub streams_max: usize,
    /// Which of these settings were given. Missing ones come from the data directory, if it belongs to a cluster.
    pub given: Given,
    /// Smaller fencing tokens are not granted.
    pub first_token: FencingToken,
    /// The endpoints of the cluster to join.
    pub join: Option<Vec<String>>,
    /// The name of the cluster, or its id, if it was given.
    pub cluster: Option<String>,
    /// The id of the cluster, if the id was given instead of the name. A new cluster cannot have it.
    pub cluster_id: Option<ClusterId>,
    /// How frames are sent.
    pub peer_protocol: PeerProtocol,
    /// Who may connect.
    pub security: SecurityConfig,
    /// What the methods of discovery need.
    pub discovery: DiscoveryConfig,
}

/// The settings of security, with their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecurityConfig {
    pub(super) tls_dir: Option<PathBuf>,
    pub(super) node_name: String,
    pub(super) access: Option<PathBuf>,
    pub(super) is_insecure: bool,
    pub(super) open_probes: bool,
    pub(super) audit_log: Option<PathBuf>,
}

/// The settings of discovery, with their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryConfig {
    pub(super) announce: Vec<String>,
    pub(super) multicast_key_file: Option<PathBuf>,
    pub(super) registry_tls_dir: Option<PathBuf>,
}

/// Which of the settings that a data directory contains too were given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Given {
    /// `node_id` or `peers`.
    pub node_id: bool,
    /// The name in `cluster`.
    pub cluster: bool,
    /// `partitions`.
    pub partitions: bool,
}

impl Settings {
    /// Parses a TOML file.
    ///
    /// # Errors
    /// [`Failure`] with the position of the error.
    pub fn from_toml(text: &str) -> Result<Self, Failure> {
        toml::from_str(text).map_err(|error| Failure::new(Exit::Usage, error.to_string().trim_end()))
    }

    /// Fills in missing settings from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            node_id: self.node_id.or(other.node_id),
            listen: self.listen.or(other.listen),
            peer_listen: self.peer_listen.or(other.peer_listen),
            peers: self.peers.or(other.peers),
            found_without: self.found_without.or(other.found_without),
            join: self.join.or(other.join),
            peer_advertise: self.peer_advertise.or(other.peer_advertise),
            priority: self.priority.or(other.priority),
            first_token: self.first_token.or(other.first_token),
            allow_large_tokens: self.allow_large_tokens.or(other.allow_large_tokens),
            data_dir: self.data_dir.or(other.data_dir),
            partitions: self.partitions.or(other.partitions),
            replication: self.replication.or(other.replication),
            zone: self.zone.or(other.zone),
            replace_after: self.replace_after.or(other.replace_after),
            cluster: self.cluster.or(other.cluster),
            advertise: self.advertise.or(other.advertise),
            election_timeout: self.election_timeout.or(other.election_timeout),
            state_bytes_max: self.state_bytes_max.or(other.state_bytes_max),
            owner_locks_max: self.owner_locks_max.or(other.owner_locks_max),
            lock_waiters_max: self.lock_waiters_max.or(other.lock_waiters_max),
            watchers_max: self.watchers_max.or(other.watchers_max),
            streams_max: self.streams_max.or(other.streams_max),
            session_locks_max: self.session_locks_max.or(other.session_locks_max),
            permits_max: self.permits_max.or(other.permits_max),
            info_bytes_max: self.info_bytes_max.or(other.info_bytes_max),
            log_engine: self.log_engine.or(other.log_engine),
            threads: self.threads.or(other.threads),
            reflection: self.reflection.or(other.reflection),
            metrics: self.metrics.or(other.metrics),
            feature_level: self.feature_level.or(other.feature_level),
            peer_protocol: self.peer_protocol.or(other.peer_protocol),
            announce: self.announce.or(other.announce),
            multicast_key_file: self.multicast_key_file.or(other.multicast_key_file),
            registry_tls_dir: self.registry_tls_dir.or(other.registry_tls_dir),
            tls_dir: self.tls_dir.or(other.tls_dir),
            tls_node_name: self.tls_node_name.or(other.tls_node_name),
            access: self.access.or(other.access),
            insecure: self.insecure.or(other.insecure),
            open_probes: self.open_probes.or(other.open_probes),
            audit_log: self.audit_log.or(other.audit_log),
        }
    }

    /// Fills in the defaults and validates all settings.
    ///
    /// # Errors
    /// [`ConfigError`] for the first invalid setting.
    pub fn resolve(self, cores: usize) -> Result<ServeConfig, ConfigError> {
        let (node_id, security, discovery) = (self.own_id()?, self.security(), self.discovery());
        let cluster_id = self.cluster.as_deref().and_then(|cluster| cluster.parse().ok());
        let name = self.cluster.clone().filter(|_| cluster_id.is_none());
        let given = self.given(name.is_some());
        let listen = self.listen.unwrap_or_else(|| config::CLIENT_ADDRESS_DEFAULT.to_owned());
        config::check_address("the listen address", &listen)?;
        let own_address = self
            .peers
            .as_ref()
            .and_then(|Peers(peers)| peers.get(&node_id).cloned());
        let is_joining = self.join.is_some();
        let default = || is_joining.then(|| config::PEER_ADDRESS_DEFAULT.to_owned());
        let peer_listen = self.peer_listen.or_else(|| own_address.clone()).or_else(default);
        let peer_address = self.peer_advertise.or(own_address).or_else(|| peer_listen.clone());
        let peer_address = peer_address.unwrap_or_else(|| config::PEER_ADDRESS_DEFAULT.to_owned());
        let single = || BTreeMap::from([(node_id, peer_address.clone())]);
        let mut voters = match (self.peers, is_joining) {
            (Some(_), true) => return Err(ConfigError::JoinWithPeers),
            (Some(Peers(peers)), false) => peers,
            (None, true) => BTreeMap::new(),
            (None, false) => single(),
        };
        let excluded = exclude(&mut voters, self.found_without.unwrap_or_default(), node_id)?;
        let threads = check_threads(self.threads.unwrap_or_else(|| threads_default(cores)))?;
        let node = NodeConfig {
            cluster: name.unwrap_or_else(|| config::CLUSTER_DEFAULT.to_owned()),
            node_id,
            client_address: self.advertise.unwrap_or_else(|| listen.clone()),
            voters,
            excluded,
            peer_listen,
            peer_address: peer_address.clone(),
            priority: self.priority.unwrap_or(config::PRIORITY_DEFAULT),
            partitions: self.partitions.unwrap_or(config::PARTITIONS_DEFAULT),
            replication: self.replication,
            zone: self.zone.unwrap_or_default(),
            replace_after: self.replace_after.unwrap_or(config::REPLACE_AFTER_DEFAULT),
            tick: self.election_timeout.unwrap_or(config::ELECTION_TIMEOUT_DEFAULT) / config::ELECTION_TICKS,
            state_bytes_max: self.state_bytes_max.unwrap_or(config::STATE_BYTES_MAX_DEFAULT),
            owner_locks_max: self.owner_locks_max.map(|max| max.get() as u64),
            lock_waiters_max: self.lock_waiters_max.unwrap_or(limits::LOCK_WAITERS_MAX_DEFAULT),
            watchers_max: self
                .watchers_max
                .map_or(limits::WATCHERS_MAX_DEFAULT, NonZeroUsize::get),
            session_locks_max: self.session_locks_max.unwrap_or(limits::SESSION_LOCKS_MAX),
            permits_max: self.permits_max.unwrap_or(limits::PERMITS_MAX),
            info_bytes_max: self.info_bytes_max.unwrap_or(limits::INFO_BYTES_MAX),
            log_engine: self.log_engine,
            has_metrics: self.metrics.unwrap_or(true),
            level: self.feature_level.map_or(FeatureLevel::CURRENT, FeatureLevel),
            ..NodeConfig::newcomer(node_id, &peer_address)
        };
        Ok(ServeConfig {
            join: self.join,
            cluster: self.cluster,
            cluster_id,
            given,
            first_token: first_token::check(self.first_token.unwrap_or(1), self.allow_large_tokens == Some(true))?,
            node: node.checked()?,
            listen,
            data_dir: self.data_dir.unwrap_or_else(|| DATA_DIR_DEFAULT.into()),
            threads,
            reflection: self.reflection.unwrap_or(true),
            streams_max: self.streams_max.map_or(limits::STREAMS_MAX_DEFAULT, NonZeroUsize::get),
            peer_protocol: self.peer_protocol.unwrap_or_default(),
            security,
            discovery,
        })
    }

    const fn given(&self, has_name: bool) -> Given {
        Given {
            node_id: self.node_id.is_some() || self.peers.is_some(),
            cluster: has_name,
            partitions: self.partitions.is_some(),
        }
    }

    fn security(&self) -> SecurityConfig {
        SecurityConfig {
            tls_dir: self.tls_dir.clone(),
            node_name: self.tls_node_name.as_deref().unwrap_or(NODE_NAME_DEFAULT).to_owned(),
            access: self.access.clone(),
            is_insecure: self.insecure.unwrap_or_default(),
            open_probes: self.open_probes.unwrap_or_default(),
            audit_log: self.audit_log.clone(),
        }
    }

    fn discovery(&self) -> DiscoveryConfig {
        DiscoveryConfig {
            announce: self.announce.clone().unwrap_or_default(),
            multicast_key_file: self.multicast_key_file.clone(),
            registry_tls_dir: self.registry_tls_dir.clone(),
        }
    }

    /// The id of this node. A single node is node 1 by default; with peers the id is required, or all nodes would be
    /// node 1.
    fn own_id(&self) -> Result<NodeId, ConfigError> {
        match (self.node_id, &self.peers) {
            (Some(id), _) => Ok(NodeId(id)),
            // The cluster assigns the id.
            (None, _) if self.join.is_some() => Ok(NodeId(0)),
            (None, Some(Peers(peers))) if peers.len() > 1 => Err(ConfigError::WhichNode(peers.len())),
            (None, _) => Ok(NodeId(1)),
        }
    }
}

/// Takes the nodes of `--found-without` out of `voters`, and returns them.
fn exclude(
    voters: &mut BTreeMap<NodeId, String>,
    absent: Vec<u64>,
    node_id: NodeId,
) -> Result<BTreeMap<NodeId, String>, ConfigError> {
    let listed = voters.len();
    let mut excluded = BTreeMap::new();
    for absent in absent.into_iter().map(NodeId) {
        let address = voters.remove(&absent).filter(|_| absent != node_id);
        excluded.insert(absent, address.ok_or(ConfigError::FoundWithout(absent))?);
    }
    if 2 * voters.len() <= listed && voters.len() < listed {
        return Err(ConfigError::FoundersTooFew(voters.len(), listed));
    }
    Ok(excluded)
}

const fn check_threads(threads: usize) -> Result<usize, ConfigError> {
    match threads {
        1..=limits::THREADS_MAX => Ok(threads),
        _ => Err(ConfigError::Threads(threads)),
    }
}

/// One thread on small machines, where more threads would only compete; else one per core, up to the number that still
/// helps.
#[must_use]
pub const fn threads_default(cores: usize) -> usize {
    match cores {
        0..=2 => 1,
        3..=8 => cores,
        _ => 8,
    }
}

fn log_engine<'de, D: Deserializer<'de>>(source: D) -> Result<Option<LogEngine>, D::Error> {
    let name = String::deserialize(source)?;
    name.parse().map(Some).map_err(de::Error::custom)
}

/// Addresses as a list, or as one text with commas as on the command line.
fn addresses<'de, D: Deserializer<'de>>(source: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "give addresses as \"ADDR,ADDR\" or as [\"ADDR\", \"ADDR\"]")]
    enum Shape {
        Text(String),
        List(Vec<String>),
    }
    Ok(Some(match Shape::deserialize(source)? {
        Shape::Text(text) => text.split(',').map(|address| address.trim().to_owned()).collect(),
        Shape::List(list) => list,
    }))
}

#[cfg(test)]
mod tests;
