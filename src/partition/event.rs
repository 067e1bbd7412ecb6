//! The events of a partition, and the replies to callers.

use std::time::Duration;

use bytes::Bytes;

use crate::error::{NotLeader, Overloaded, PartitionError};
use crate::machine::Answer;
use crate::map::Assignment;
use crate::partition::mailbox::Place;
use crate::partition::snapshots::Finished;
use crate::partition::watches::WatchRequest;
use crate::raft::{Entry, Fetch, Leadership, Message, Position, ReconfigureError, SnapshotRows};
use crate::storage::{StateMark, StorageError};
use crate::types::{NodeId, PersistId};

/// An event that a partition processes.
pub enum Event {
    /// A tick of the clock.
    Tick,
    /// It is time to save changed rows. All partitions do that together, so they share one sync.
    Save,
    /// A sleeping replica must look at the time, or at its peers.
    Wake {
        /// Whether a peer has failed or returned.
        checks_peers: bool,
    },
    /// Another partition has found that writes hang, while this one sleeps as a leader.
    WritesHang,
    /// The part of this node's heartbeat that is about this partition.
    NodeHeartbeat(NodeId, Leadership),
    /// A message from a peer's replica.
    Message(Message),
    /// This write to the log and all earlier ones are durable.
    Persisted(PersistId),
    /// A read of old entries for a follower has ended.
    Fetched {
        /// The request.
        fetch: Fetch,
        /// Its result.
        read: Result<Vec<Entry>, Box<StorageError>>,
    },
    /// The node has waited too long for such a read, of any partition. It comes with each tick.
    FetchHangs,
    /// The node cannot store facts, so it drops the messages of each peer that starts. Another node should lead.
    FactWritesHang,
    /// The rows of the state are durable up to this mark.
    StateSaved(StateMark),
    /// A caller proposes a command.
    Propose {
        /// The command.
        command: Bytes,
        /// The waiting caller.
        reply: Reply,
    },
    /// A caller queries the state.
    Query {
        /// The query.
        query: Bytes,
        /// The waiting caller.
        reply: Reply,
    },
    /// A caller watches for events of the state.
    Watch {
        /// Which events.
        watch: WatchRequest,
        /// The waiting caller.
        reply: Reply,
    },
    /// A caller asks whether this replica leads. Only Raft is involved.
    Confirm(Reply),
    /// A snapshot of the saved state up to this entry is open and can be offered to followers.
    SnapshotOpened(Position),
    /// Rows of the open snapshot that a follower requested.
    SnapshotRead {
        /// The follower.
        to: NodeId,
        /// The rows.
        rows: Box<SnapshotRows>,
    },
    /// Received rows of a snapshot are being stored, and there is room for more.
    SnapshotStaged {
        /// The position of the snapshot.
        at: Position,
        /// The last key.
        after: Bytes,
        /// The complete state, if these were the last rows, and all are durable.
        finished: Option<Box<Finished>>,
    },
    /// This snapshot cannot be received.
    SnapshotDropped(Position),
    /// The received snapshot is now the durable state.
    SnapshotInstalled,
    /// The cluster map has a new placement for this partition. The members will be changed to match it.
    Assigned(Assignment),
    /// An operator asks whether a node could be removed from the partition now.
    CheckRemoval {
        /// The node.
        node: NodeId,
        /// Receives the result.
        reply: AdminCallback<()>,
    },
    /// Transfer the leadership.
    TransferLeader {
        /// The next leader, or `None` for the best candidate.
        to: Option<NodeId>,
        /// Receives the next leader.
        reply: AdminCallback<NodeId>,
    },
    /// Save the state, and reply when everything that is applied now is saved. Remove that part of the log as soon as
    /// all live replicas have it.
    Checkpoint(Reply),
    /// The node is about to stop: start no more elections, and transfer the leadership. Call this when the next leader
    /// is known, or at once if no election needs this replica.
    BeginStop(Box<dyn FnOnce() + Send>),
    /// The node stops.
    Stop,
}

/// Receives the result of an administration request.
pub type AdminCallback<T> = Box<dyn FnOnce(Result<T, AdminRefusal>) + Send>;

/// Why an administration request was refused. Definite: it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminRefusal {
    /// This replica does not lead, or does not serve requests yet.
    #[error(transparent)]
    NotLeader(NotLeader),
    /// This change of members is not possible, or not at the moment.
    #[error(transparent)]
    Change(ReconfigureError),
    /// There is no other voter, or none is live.
    #[error("there is no other voter that is reachable and could become leader")]
    NoSuccessor,
    /// The chosen leader has no vote in this partition.
    #[error("node {0} is not a voter of this partition; `kapu partition list` shows its members")]
    NoVoter(NodeId),
    /// The chosen leader is not live, or is impaired.
    #[error(
        "node {0} cannot lead now: it is down, stopping or cut off from the leader of this partition, or its disk hangs (see `kapu status`). Repair the node, or choose another voter"
    )]
    NotLive(NodeId),
    /// The leadership is already being transferred, for example because the node is stopping.
    #[error("another transfer of the leadership is in progress")]
    Transferring,
    /// Too many requests are waiting.
    #[error(transparent)]
    Overloaded(Overloaded),
}

impl AdminRefusal {
    /// Whether a retry may succeed without further action.
    #[must_use]
    pub const fn is_passing(&self) -> bool {
        matches!(
            self,
            Self::NotLeader(_)
                | Self::NotLive(_)
                | Self::Transferring
                | Self::Overloaded(_)
                | Self::Change(
                    ReconfigureError::UnderWay
                        | ReconfigureError::CatchingUp { .. }
                        | ReconfigureError::NotLeader
                        | ReconfigureError::NotHeardYet
                )
        )
    }
}

/// Receives the result of a request.
type Receive = Box<dyn FnOnce(Result<Answer, PartitionError>) + Send>;

/// Replies to one caller exactly once. If it is dropped unused, the result is `Unknown`.
pub struct Reply {
    receive: Option<Receive>,
    /// The deadline of the caller, on the node's monotonic clock.
    deadline: Duration,
    /// The caller's place in the mailbox, which is free after the reply, or earlier.
    place: Option<Place>,
}

impl Reply {
    /// A reply that calls `receive`.
    #[must_use]
    pub fn new(receive: impl FnOnce(Result<Answer, PartitionError>) + Send + 'static) -> Self {
        Self {
            receive: Some(Box::new(receive)),
            deadline: Duration::MAX,
            place: None,
        }
    }

    /// Sets the deadline of the caller, on the node's monotonic clock.
    #[must_use]
    pub const fn until(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Adds the place that the caller takes in a mailbox.
    #[must_use]
    pub(super) fn at(mut self, place: Place) -> Self {
        self.place = Some(place);
        self
    }

    /// The deadline of the caller.
    #[must_use]
    pub const fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Leaves the mailbox: the caller goes on waiting, but does not count as a request in progress.
    pub(super) fn leave_mailbox(&mut self) {
        self.place = None;
    }

    /// Sends the result to the caller.
    pub fn send(mut self, result: Result<Answer, PartitionError>) {
        self.finish(result);
    }

    fn finish(&mut self, result: Result<Answer, PartitionError>) {
        self.place = None;
        if let Some(receive) = self.receive.take() {
            receive(result);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if self.receive.is_some() {
            self.finish(Err(PartitionError::Unknown(
                "the partition stopped before the outcome was known",
            )));
        }
    }
}
