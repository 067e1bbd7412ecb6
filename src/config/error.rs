//! The errors of invalid settings.

use std::time::Duration;

use super::CLIENT_ADDRESS_DEFAULT;
use crate::limits;
use crate::types::{ClusterId, FeatureLevel, NodeId};

/// Why a setting is invalid, with its value and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The cluster name is empty, too long or not printable.
    #[error("the cluster name {0:?} is invalid; give 1 to {max} printable bytes", max = limits::CLUSTER_BYTES_MAX)]
    Cluster(String),
    /// The name of a new cluster would be the id of another one, which clients could not distinguish.
    #[error(
        "{0} is the id of a cluster, not a name. To create a new cluster, give a name, such as billing, or unset KAPU_CLUSTER"
    )]
    ClusterId(ClusterId),
    /// This version does not know the feature level.
    #[error("this version has no feature level {0}; give {min} to {max}", min = FeatureLevel::LOWEST, max = FeatureLevel::CURRENT)]
    Level(FeatureLevel),
    /// The node id is zero.
    #[error("node id 0 is reserved; number the nodes from 1")]
    NodeIdZero,
    /// The node id is so high that the cluster could not assign further ones.
    #[error("node id {0} is too high; the first nodes of a cluster have ids up to {max}", max = limits::FOUNDER_ID_MAX)]
    NodeIdTooHigh(NodeId),
    /// An item of the peer list is not `ID=ADDR`.
    #[error("peer {0:?} is invalid; give ID=HOST:PORT, such as 2=10.0.0.2:2071")]
    Peer(String),
    /// The peer list contains a node id twice.
    #[error("the peer list contains node {0} twice; use a different id for each node")]
    DuplicatePeer(NodeId),
    /// The peer list contains an address twice.
    #[error("nodes {0} and {1} have the same peer address {2}; use a different address for each node")]
    DuplicateAddress(NodeId, NodeId, String),
    /// The peer list does not contain this node.
    #[error("the peer list ({listed}) does not contain this node, {node}; add it to the list, or correct --node-id")]
    NotListed {
        /// This node.
        node: NodeId,
        /// The ids in the list.
        listed: String,
    },
    /// So many founders are excluded that the others could found another cluster.
    #[error(
        "with --found-without, only {0} of {1} nodes remain, which is not a majority: the other nodes could found another cluster. Correct --peers instead"
    )]
    FoundersTooFew(usize, usize),
    /// There is a peer list, but no node id.
    #[error("the peer list contains {0} nodes; give the id of this one with --node-id")]
    WhichNode(usize),
    /// An excluded founder is not in the peer list, or is this node.
    #[error("--found-without cannot exclude node {0}; give the id of another node in --peers")]
    FoundWithout(NodeId),
    /// There are both a peer list and a cluster to join.
    #[error("give either --peers, to create a new cluster, or --join, to join an existing one, but not both")]
    JoinWithPeers,
    /// There are more nodes than a cluster may have.
    #[error("a cluster cannot have {0} nodes; the maximum is {max}", max = limits::NODES_MAX)]
    TooManyNodes(usize),
    /// An address is not `HOST:PORT`.
    #[error("{what} {address:?} is invalid: {reason}; give HOST:PORT, such as {CLIENT_ADDRESS_DEFAULT}")]
    Address {
        /// The name of the setting.
        what: &'static str,
        /// Its value.
        address: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The address for peers is a wildcard address.
    #[error(
        "other nodes cannot connect to the wildcard address {0}; give the address of this node with --peer-advertise HOST:PORT"
    )]
    PeerAdvertise(String),
    /// The address for clients is a wildcard address.
    #[error(
        "clients cannot connect to the wildcard address {0}; give the address of this node with --advertise HOST:PORT"
    )]
    Advertise(String),
    /// Only this machine can connect to the address for clients, but a peer is on another one.
    #[error(
        "the peer address {peer} is for a cluster on several machines, but only this machine can connect to the client address {client}; give an address \
         that all clients can reach with --listen HOST:PORT"
    )]
    LocalClientAddress {
        /// The address for clients.
        client: String,
        /// The peer address.
        peer: String,
    },
    /// Other nodes are on other machines, and cannot connect to this one.
    #[error(
        "the other nodes, such as the one at {other}, cannot connect to the loopback address {own}; give --listen and --peer-listen with addresses of \
         this machine that they can reach"
    )]
    LocalPeerAddress {
        /// The peer address of this node.
        own: String,
        /// That of another member.
        other: String,
    },
    /// The number of partitions is outside of the limits.
    #[error("the number of partitions is {0}; give 1 to {max}", max = limits::PARTITIONS_MAX)]
    Partitions(u32),
    /// The election timeout is outside of the limits.
    #[error(
        "the election timeout is {0:?}; give {min}ms to {max}ms",
        min = limits::ELECTION_TIMEOUT_MS_MIN, max = limits::ELECTION_TIMEOUT_MS_MAX
    )]
    ElectionTimeout(Duration),
    /// The number of replicas is outside of the limits.
    #[error("the replication is {0}; give 1 to {max}", max = limits::REPLICATION_MAX)]
    Replication(usize),
    /// The name of the zone is too long or not printable.
    #[error("the zone {0:?} is invalid; give at most {max} printable bytes", max = limits::ZONE_BYTES_MAX)]
    Zone(String),
    /// Each short pause of a node would move all its replicas.
    #[error("--replace-after is {0:?}; give at least four election timeouts, which is {1:?}")]
    ReplaceAfter(Duration, Duration),
    /// The setting for a limit is zero, or above the fixed limit.
    #[error("{name} is {value}; give 1 to {max}")]
    Limit {
        /// The flag.
        name: &'static str,
        /// Its value.
        value: usize,
        /// The fixed limit.
        max: usize,
    },
    /// The log engine is unknown.
    #[error("there is no log engine {0:?}; give ring, redb or sqlite")]
    LogEngine(String),
    /// The log engine is not in this build.
    #[error("this kapu has no SQLite; build it with `--features sqlite`, or choose the log engine ring or redb")]
    NoSqlite,
    /// The number of threads is outside of the limits.
    #[error("the number of threads is {0}; give 1 to {max}", max = limits::THREADS_MAX)]
    Threads(usize),
    /// The first fencing token is outside of the limits.
    #[error("the first token is {0}; give 1 to {max}", max = limits::FIRST_TOKEN_MAX)]
    FirstToken(u64),
    /// The first fencing token probably has too many digits.
    #[error(
        "the first token is {0}, which is above 2^52. JavaScript and jq 1.6 round numbers above 2^53, \
         and tokens can never be lowered again. Check the value; if it is right, add --allow-large-tokens"
    )]
    LargeFirstToken(u64),
}
