//! The work that a replica returns after a batch of events: writes, messages, and entries to apply.

use crate::raft::fetch::Fetch;
use crate::raft::message::{Entry, HardState, Message, Position};
use crate::types::{Index, NodeId, PersistId, Term};

/// One write to the log store.
///
/// The writes of a partition complete in the order of their ids. An entry at index i replaces all entries from i on:
/// there is no separate record for a truncation, and committed entries are never replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// The id to pass to `Raft::persisted`.
    pub id: PersistId,
    /// The new term and vote, if they have changed.
    pub hard_state: Option<HardState>,
    /// If set, the log is cleared and starts after this position: a snapshot has replaced it. Then `entries` are added.
    pub reset: Option<Position>,
    /// Consecutive entries; may be empty.
    pub entries: Vec<Entry>,
}

/// The role of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    /// Receives entries from a leader, or waits for one.
    #[default]
    Follower,
    /// Asks whether it would win an election.
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Appends and replicates entries.
    Leader,
}

impl Role {
    /// The name for display.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

/// A change of role, term or leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    /// The current role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
}

/// A read that a quorum has confirmed. It can be answered from any state that has applied `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// The value that was passed to `Raft::read_index`.
    pub context: u64,
    /// The commit index when the read began.
    pub index: Index,
}

/// The work to do after a batch of events.
///
/// - `send` may be sent immediately, in parallel with `persist`: a message that depends on a write (a vote, an
///   acknowledgement) is only created after that write is durable. So the caller cannot use a wrong order.
/// - The entries in `apply` are committed, and durable on this node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// The next write; after it is durable, its id must be passed to `Raft::persisted`.
    pub persist: Option<Persist>,
    /// Messages to send now.
    pub send: Vec<Message>,
    /// Committed entries to apply, consecutive from the last applied one.
    pub apply: Vec<Entry>,
    /// The latest change of role, term or leader.
    pub role_change: Option<RoleChange>,
    /// Reads that a quorum confirmed.
    pub reads_confirmed: Vec<ReadState>,
    /// Reads that failed, because this replica is no longer the leader.
    pub reads_failed: Vec<u64>,
    /// Entries to read from the disk. Each result must be passed to [`super::Raft::fetched`], at any later time.
    pub fetch: Vec<Fetch>,
    /// Followers that need compacted entries. The caller offers them a snapshot ([`super::Raft::offer_snapshot`]).
    pub behind: Vec<NodeId>,
    /// The snapshot that this replica needs: the leader that offers it, and its position.
    pub offered: Option<(NodeId, Position)>,
    /// The leader does not have the entries that are committed here. The replica must stop.
    pub conflict: Option<Conflict>,
}

/// A committed entry of this replica that the leader has with another term. This cannot happen (Raft section 5.4.3)
/// unless old copies of disks have replaced those of a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "entry {index} is committed here with term {here}, but the leader, node {leader}, has it with term {there}: either this data directory or those \
     of the other nodes were replaced by old copies. Choose the nodes with the right data, and replace the others"
)]
pub struct Conflict {
    /// The entry.
    pub index: Index,
    /// Its term here.
    pub here: Term,
    /// The leader.
    pub leader: NodeId,
    /// Its term there.
    pub there: Term,
}

impl Ready {
    /// Whether there is no work.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        // A comparison with the default would call `memcmp` for empty lists, which is slow on some processors.
        let Self {
            persist,
            send,
            apply,
            role_change,
            reads_confirmed,
            reads_failed,
            fetch,
            behind,
            offered,
            conflict,
        } = self;
        persist.is_none()
            && send.is_empty()
            && apply.is_empty()
            && role_change.is_none()
            && reads_confirmed.is_empty()
            && reads_failed.is_empty()
            && fetch.is_empty()
            && behind.is_empty()
            && offered.is_none()
            && conflict.is_none()
    }
}
