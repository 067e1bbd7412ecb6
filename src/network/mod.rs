//! The transport of messages between nodes, in frames that contain messages of all partitions.
//!
//! There is one stream for each ordered pair of nodes. All messages that wait for a peer are sent in one frame, so
//! thousands of partitions need only one write. Messages may be lost: if a queue is full or a peer is unreachable, they
//! are dropped, and Raft sends them again.
//!
//! ```text
//! partition ─▶ Peers ─▶ queue of a peer ─▶ sender task ─▶ env.network ··· env.network ─▶ Inbound ─▶ MessageSink
//!                                              ▲                                             │
//!                                              └──── Gate: may this node exchange messages ◀─┘
//! ```
//!
//! [`Gate`] decides whether a sender belongs to the same cluster, and whether the partitions of this node may take
//! part. A node that belongs to no cluster exchanges greetings until it has founded one ([`founding`]).
//!
//! The network does not interpret messages, and does not keep the order of frames.

mod accepted;
pub mod founding;
pub mod gate;
pub mod grpc;
pub mod inbound;
mod memory;
pub mod peer;
mod queue;
mod skew;
#[cfg(test)]
mod tests;

pub use accepted::describe_unconfirmed;
pub use founding::Founding;
pub use gate::Gate;
pub use grpc::{ForwardedRequests, GrpcNetwork, PeerProtocol};
pub use inbound::Inbound;
pub use memory::MemoryNetwork;
pub use peer::Peers;

use crate::map::MapNode;
use crate::raft::Message;
use crate::types::{ClusterId, NodeId, PartitionId, PastLife};
use crate::wire::FrameHeader;

/// Receives the messages that arrive.
pub trait MessageSink: Send + Sync {
    /// Receives one message. Never blocks; may drop the message.
    fn deliver(&self, partition: PartitionId, message: Message);
    /// Receives a message of a peer whose incarnation is not stored yet, as a hint for routing. It must not reach Raft:
    /// after a crash, this node would accept an older disk of that peer.
    fn preview(&self, message: &Message);
}

/// What a node says of itself in each frame. [`Gate`] adds the cluster id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnNode {
    /// The cluster's name.
    pub cluster: String,
    /// Its id.
    pub id: NodeId,
    /// Its entry in the cluster map.
    pub node: MapNode,
    /// The earlier incarnations of its disk.
    pub earlier: Vec<PastLife>,
    /// Whether an operator has overruled the refusals of its disk, with `--ignore-refusal`.
    pub overrules: bool,
}

/// The members of the cluster, as far as the network needs them.
pub trait Roster: Send + Sync {
    /// Whether `node` was a member and has been removed permanently.
    fn was_removed(&self, node: NodeId) -> bool;
    /// Whether `node` is a member of any partition, voter or not.
    fn is_member(&self, node: NodeId) -> bool;
    /// Whether this node is the only member of its cluster.
    fn is_alone(&self) -> bool;
    /// Whether `node` is the only voter of some partition, or takes part in a move to or from an only voter.
    fn may_be_only_voter(&self, node: NodeId) -> bool;
    /// Whether the cluster of this node was recovered from `cluster`.
    fn succeeds(&self, cluster: ClusterId) -> bool;
    /// Called when `node` has opened a stream to this node or has sent a greeting, so it is reachable.
    fn greeted(&self, node: NodeId);
    /// Called for each accepted frame. The header contains the current information about the sender.
    fn accepted(&self, header: &FrameHeader);
}
