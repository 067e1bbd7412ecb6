//! A node: partitions, storage, connections to peers and a ticker. This is the library to embed in other programs.
//!
//! [`Node::start`] creates a node for any [`StateMachine`], and a [`NodeHandle`] is its interface. The lock service
//! uses only this interface. The node does not interpret the commands that it replicates. After a storage error it
//! stops and reports the error.
//!
//! # Example
//! A counter that is replicated on three nodes in this process. To run the nodes on separate machines, use
//! [`Env::system`] as the environment; the rest of the code stays the same.
//!
//! ```
//! use std::collections::BTreeMap;
//!
//! use bytes::Bytes;
//! use kapu::node::{Env, LogTime, MemoryNetwork, Node, NodeConfig, NodeId, PartitionError, PartitionId};
//! use kapu::node::{Answer, Outbox, RestoreError, Row, StateMachine, Ticket};
//!
//! /// A counter. All replicas apply the same commands in the same order, so they have the same count.
//! #[derive(Default)]
//! struct Counter {
//!     count: u64,
//!     is_changed: bool,
//! }
//!
//! impl StateMachine for Counter {
//!     fn apply(&mut self, _now: LogTime, ticket: Ticket, _command: &[u8], out: &mut Outbox) {
//!         self.count += 1;
//!         self.is_changed = true;
//!         out.answer(ticket, self.count);
//!     }
//!
//!     fn query(&self, _now: LogTime, _query: &[u8]) -> Answer {
//!         Answer::new(self.count)
//!     }
//!
//!     fn changes(&self) -> usize {
//!         usize::from(self.is_changed)
//!     }
//!
//!     fn take_changes(&mut self) -> Vec<Row> {
//!         let is_changed = std::mem::take(&mut self.is_changed);
//!         let value = Bytes::copy_from_slice(&self.count.to_be_bytes());
//!         Vec::from_iter(is_changed.then(|| Row { key: "count".into(), value: Some(value) }))
//!     }
//!
//!     fn restore(&mut self, _key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
//!         let bytes = value.try_into().map_err(|_| RestoreError("a count has 8 bytes".to_owned()))?;
//!         self.count = u64::from_be_bytes(bytes);
//!         Ok(())
//!     }
//!
//!     fn digest(&self) -> u64 {
//!         self.count
//!     }
//! }
//!
//! /// Increments the counter at the leader. Retries only if the command has certainly had no effect.
//! async fn count(nodes: &BTreeMap<NodeId, Node>, partition: PartitionId) -> Result<u64, PartitionError> {
//!     let mut leader = NodeId(1);
//!     loop {
//!         leader = nodes[&leader].handle().wait_for_leader(partition).await?;
//!         match nodes[&leader].handle().replicate(partition, "one more".into()).await {
//!             Err(PartitionError::NotLeader(_)) => {}
//!             result => return result,
//!         }
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let network = MemoryNetwork::default();
//!     let voters: BTreeMap<_, _> = (1..=3).map(|id| (NodeId(id), format!("node-{id}:1"))).collect();
//!     let mut nodes = BTreeMap::new();
//!     for &id in voters.keys() {
//!         let (env, config) = (Env::memory(&network)?, NodeConfig::voter(id, &voters));
//!         nodes.insert(id, Node::start(env, config, |_| Box::new(Counter::default())).await?);
//!     }
//!     let partition = nodes[&NodeId(1)].handle().partition_of(b"visitors");
//!     for expected in 1..=3_u64 {
//!         assert_eq!(count(&nodes, partition).await?, expected);
//!     }
//!     for node in nodes.into_values() {
//!         node.stop().await;
//!     }
//!     Ok(())
//! }
//! ```

mod administer;
mod backup;
mod builder;
mod checks;
mod directory;
mod environment;
mod exchange;
mod failure;
mod handle;
mod housekeeping;
mod inspect;
mod join;
mod local;
mod mailboxes;
mod map;
mod metrics;
mod partitions;
mod recovery;
mod restore;
mod roster;
mod slow_disks;
mod start;
mod ticker;
mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::clock::{BoxFuture, Clock};
use crate::config::ConfigError;
use crate::env::NetworkError;
use crate::map::TooOld;
use crate::partition::Event;
use crate::raft::Conflict;
use crate::storage::StorageError;
use crate::types::{ClusterId, list_nodes};

pub use crate::config::{LogEngine, NodeConfig};
pub use crate::env::Env;
pub use crate::error::PartitionError;
pub use crate::events::{Events, Lagged, NodeEvent};
pub use crate::machine::{
    Answer, AppliedAs, NewMachine, Outbox, Recovery, RestoreError, Row, StateEvent, StateMachine, Ticket,
};
pub use crate::network::{GrpcNetwork, MemoryNetwork, PeerProtocol};
pub use crate::partition::{WatchRequest, Watched};
#[doc(inline)]
pub use crate::storage;
pub use crate::types::{LogTime, NodeId, PartitionId, Revision};
pub use builder::{NodeBuilder, OpenStorage};
pub use handle::NodeHandle;
pub use inspect::{
    KnownAddresses, StoredCluster, StoredState, last_entries, lost_commits, stored_cluster, stored_state,
};
pub use join::{JoinError, OnProgress};
use mailboxes::Mailboxes;
pub use recovery::{RecoverError, check_member, check_recovery, recover, stored_home};
pub use restore::{InitialState, restore};
pub use start::check_settings;

/// A running node. Call [`Node::stop`] or [`Node::close`]: if it is only dropped, its files stay open as long as a
/// handle exists.
pub struct Node {
    handle: NodeHandle,
    running: Running,
}

/// The parts that end with the node.
struct Running {
    /// Dropping it stops the ticker, the listener and the streams to peers.
    stop: tokio::sync::watch::Sender<bool>,
    /// Each completes when an event loop has ended.
    loops: Vec<oneshot::Receiver<()>>,
    /// Completes when the peer listener is closed.
    listener: oneshot::Receiver<()>,
    /// Completes when the files are closed.
    storage: BoxFuture<'static, ()>,
}

/// Why a node could not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The peer address cannot be used.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The data directory has a feature level that this node does not support. Only on a copy, or with
    /// [`crate::config::NodeConfig::ignore_refusal`]; other nodes start, and fail with [`NodeFailure::TooOld`].
    #[error(transparent)]
    TooOld(#[from] TooOld),
    /// The settings contain nodes that were never in the cluster of the data directory.
    #[error(
        "the data directory belongs to cluster {cluster} with the nodes {members}, which never had the nodes {strangers} of --peers. To start this node in the \
         cluster of the data directory, remove them from --peers; also if they joined that cluster while this node was down. To add it \
         to the cluster of those nodes, start it with an empty data directory and `kapu serve --join ADDR`, where ADDR is one of them. After `kapu restore`, \
         start this one node without --peers, and all others with empty data directories and --join"
    )]
    Strangers {
        /// The cluster of the data directory.
        cluster: ClusterId,
        /// Its members.
        members: String,
        /// The nodes that were never in it.
        strangers: String,
    },
    /// The cluster has other nodes, but this one does not listen for peers.
    #[error(
        "this node belongs to a cluster with node {others}, but does not listen for peers; start it with the same --peer-listen or --peers as before"
    )]
    NoPeerListener {
        /// The other members.
        others: String,
    },
}

/// Why a running node stopped by itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeFailure {
    /// Storage failed. The node refuses all requests.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The other nodes refuse this node's data directory permanently. The text contains the reason and what to do.
    #[error("{0}")]
    Refused(String),
    /// This node was removed from its cluster. This is the normal end of a removal.
    #[error(
        "this node was removed from its cluster and has stopped; its id is never used again. Disable its service before you delete \
         its data: with --peers and empty disks, removed nodes would found a second cluster"
    )]
    Removed,
    /// An invariant of a partition does not hold.
    #[error("partition {0} stopped because an invariant does not hold; see the log for details")]
    Panicked(PartitionId),
    /// The log contains an entry that this version cannot decode.
    #[error("{0}; a newer version may have written it")]
    Unreadable(String),
    /// The cluster has risen to a feature level that this node does not support.
    #[error(transparent)]
    TooOld(TooOld),
    /// The leader of a partition does not have the committed entries of this node.
    #[error("partition {0}: {1}. {advice}", advice = storage::advice::unusable())]
    Conflict(PartitionId, Conflict),
}

impl Node {
    /// A handle for requests to this node.
    #[must_use]
    pub fn handle(&self) -> NodeHandle {
        self.handle.clone()
    }

    /// Waits until the node has failed and refuses all requests.
    pub fn failed(&self) -> impl Future<Output = NodeFailure> + Send + use<> {
        let failure = self.handle.0.failure.clone();
        async move { failure.wait().await }
    }

    /// Transfers the leadership of its partitions if possible, stops, and completes when everything is closed.
    ///
    /// From this call on, a waiter of kapu's own protocols keeps its place in line when its call ends. So call this
    /// before you stop the port for clients.
    pub fn stop(self) -> impl Future<Output = ()> {
        self.stop_after(async {})
    }

    /// Like [`Self::stop`], but closes only after `last_requests` has completed too. Until then, the node votes, learns
    /// of new leaders, and serves the partitions of which it is the only voter. A node that has failed does not wait.
    pub fn stop_after(self, last_requests: impl Future<Output = ()>) -> impl Future<Output = ()> {
        self.handle.0.directory.record_stop();
        self.hand_over_and_close(last_requests)
    }

    async fn hand_over_and_close(self, last_requests: impl Future<Output = ()>) {
        if !self.handle.0.failure.is_set() {
            let has_warned = warn_if_needed_for_majority(&self.handle);
            let timeout = self.handle.0.config.hand_over_timeout();
            hand_over(&self.handle.0.mailboxes, &*self.handle.0.clock, timeout).await;
            tokio::select! {
                biased;
                _ = self.failed() => {}
                () = last_requests => {}
            }
            // Another node may have been stopped at the same moment.
            if !has_warned {
                warn_if_needed_for_majority(&self.handle);
            }
        }
        self.close().await;
    }

    /// Stops without a transfer of leadership. Returns when everything is closed.
    pub async fn close(self) {
        let Running {
            stop,
            loops,
            listener,
            storage,
        } = self.running;
        self.handle.0.failure.close();
        let mailboxes = self.handle.0.mailboxes.all();
        mailboxes.iter().for_each(|mailbox| mailbox.push(Event::Stop));
        for ended in loops {
            // An error means that a partition has panicked, so the loop has ended too.
            drop(ended.await);
        }
        drop(stop);
        storage.await;
        // The address is free only after this.
        drop(listener.await);
        self.handle.0.feed.end();
    }
}

/// Returns whether it has warned.
fn warn_if_needed_for_majority(node: &NodeHandle) -> bool {
    let partitions = node.partitions_that_need_this_node();
    let count = partitions.len();
    if count > 0 {
        tracing::warn!(
            count,
            "partitions may have no majority without this node, and then grant no locks. These nodes are down, are stopping, have a hung disk, or have not connected yet: {}. See `kapu status`",
            list_nodes(BTreeSet::from_iter(partitions.iter().flatten()))
        );
    }
    count > 0
}

async fn hand_over(mailboxes: &Mailboxes, clock: &dyn Clock, timeout: Duration) {
    let mut waiting = Vec::new();
    for mailbox in mailboxes.all() {
        let (done, handed_over) = oneshot::channel();
        mailbox.push(Event::BeginStop(Box::new(move || done.send(()).unwrap_or_default())));
        waiting.push(handed_over);
    }
    let all = async {
        for handed_over in waiting {
            // An error means that the partition has ended, so it leads nothing.
            drop(handed_over.await);
        }
    };
    tokio::select! {
        biased;
        () = all => {}
        () = clock.sleep(timeout) => tracing::warn!(
            "not all partitions have a new leader yet; the stop continues. This is normal if all nodes stop. No lock is lost"
        ),
    }
}
