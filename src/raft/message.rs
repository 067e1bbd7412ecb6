//! The messages between replicas, and their parts: entries, positions, and the hard state.
//!
//! There is one variant for each message of the protocol. [`crate::wire`] encodes them.

use std::sync::Arc;

use bytes::Bytes;

use crate::hlc::Hlc;
use crate::raft::membership::Membership;
use crate::types::{Index, LogTime, NodeId, PartitionId, Term};

/// One entry of the log. An empty payload is the first entry of a leader's term; a payload that begins with a zero byte
/// is a [`Membership`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its index.
    pub index: Index,
    /// The term of the leader that created it.
    pub term: Term,
    /// The content, which Raft does not interpret.
    pub payload: Bytes,
}

/// The term and the vote. They are written together, and must be durable before a message that depends on them is sent
/// (Raft section 5.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current term.
    pub term: Term,
    /// The candidate that has this replica's vote in that term.
    pub vote: Option<NodeId>,
}

/// The position of an entry. If two logs contain the same position, they are equal up to it (Raft section 5.3, log
/// matching).
///
/// Positions are ordered by term first: the log with the greater last position is more up to date (Raft section 5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The entry's term. First, so that the derived order is the order of votes.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
}

/// Consecutive rows of a snapshot, ordered by key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRows {
    /// The position of the snapshot.
    pub at: Position,
    /// The requested key, after which the rows start; empty for the first rows.
    pub after: Bytes,
    /// Keys and values. A key is never empty.
    pub rows: Vec<(Bytes, Bytes)>,
    /// xxh3-64 of `after` and these rows: [`SnapshotRows::computed_checksum`].
    pub checksum: u64,
    /// The rest of the state, with the last rows.
    pub end: Option<SnapshotEnd>,
}

impl SnapshotRows {
    /// The expected checksum: over `after` and all keys and values, each with its length.
    #[must_use]
    pub fn computed_checksum(&self) -> u64 {
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        let fields = self.rows.iter().flat_map(|(key, value)| [key, value]);
        for field in std::iter::once(&self.after).chain(fields) {
            hash.update(&(field.len() as u64).to_le_bytes());
            hash.update(field);
        }
        hash.digest()
    }
}

/// The part of a state that is not in its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotEnd {
    /// The log time at that entry.
    pub log_time: LogTime,
    /// The hybrid time of the last entry up to it that has one.
    pub hlc: Option<Hlc>,
    /// The membership that was in force at that entry.
    pub membership: Membership,
}

/// A message between two replicas of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term. For a pre-vote and its grant, the term in which the candidate would start an election.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Asks whether the receiver would vote for the sender, without a change of its state (Ongaro's thesis, section
    /// 9.6).
    PreVote {
        /// The candidate's last entry.
        last: Position,
    },
    /// The reply to a pre-vote.
    PreVoteResponse {
        /// Whether the sender would vote for the candidate.
        granted: bool,
    },
    /// Requests a vote (Raft section 5.2).
    Vote {
        /// The candidate's last entry.
        last: Position,
        /// Whether the leader has requested this election to transfer its leadership. Then the receiver votes even if
        /// it has a leader.
        transfer: bool,
    },
    /// The reply to a vote request.
    VoteResponse {
        /// Whether the sender voted for the candidate.
        granted: bool,
    },
    /// Entries after `prev` (Raft section 5.3). Without entries, it only checks whether `prev` matches.
    Append {
        /// The position before the first entry.
        prev: Position,
        /// Consecutive entries, starting at `prev.index + 1`.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
        /// The leader's latest read round. Any reply with it confirms the leadership for that round.
        round: u64,
    },
    /// An acknowledgement: the sender's log equals the leader's up to `matched` and is durable there.
    AppendResponse {
        /// The last acknowledged entry.
        matched: Index,
        /// The latest read round that was received from this leader.
        round: u64,
    },
    /// The sender does not have the entry at `prev`.
    AppendRejected {
        /// The index of `prev` in the rejected append.
        prev: Index,
        /// The sender's last entry that may match: at or below `prev`, with a term at or below that of `prev`.
        hint: Position,
        /// The latest read round that was received from this leader.
        round: u64,
    },
    /// Shows that the leader is alive. Does not change the log.
    Heartbeat {
        /// The receiver may commit up to here; never more than it has acknowledged.
        commit: Index,
        /// The leader's latest read round.
        round: u64,
        /// All live replicas have the entries up to here durably, so the receiver may compact them.
        compact: Index,
        /// All members have the entries up to here, also those that are down, so the receiver need not keep them in
        /// memory.
        held_by_all: Index,
    },
    /// The reply to a heartbeat.
    HeartbeatResponse {
        /// The latest read round that was received from this leader.
        round: u64,
    },
    /// Start an election now, without a pre-vote: the leader transfers its leadership (thesis, section 3.10).
    TimeoutNow {
        /// Whether an operator has requested the transfer. The new leader then does not transfer the leadership
        /// automatically.
        stays: bool,
    },
    /// Offers a snapshot, because the leader has compacted entries that the receiver needs (Raft section 7).
    Snapshot {
        /// The last entry in the offered state. It is applied at the leader, so it is committed.
        at: Position,
    },
    /// Requests rows of the state up to `at`. Raft itself does not process this message.
    SnapshotRequest {
        /// The position of the snapshot.
        at: Position,
        /// Return the rows after this key; empty for the first rows. Keys are never empty.
        after: Bytes,
        /// The maximum size of the rows in the reply; not zero. A reply has at least one row.
        bytes_max: usize,
    },
    /// Rows of a snapshot. Raft itself does not process this message.
    SnapshotRows(Box<SnapshotRows>),
    /// The reply of a [vacated](Membership::vacated) replica to an append: it has no state to apply entries to.
    SnapshotWanted,
    /// Asks the leader whether it has removed the sender. Raft itself does not process this message.
    VacateRequest,
    /// The receiver is not a member, and may delete its state. Raft itself processes only the term.
    Removed {
        /// A committed entry at which the receiver is not a member.
        at: Position,
    },
    /// A message for all replicas of the receiving node. Its partition and its term have no meaning.
    NodeHeartbeat(Arc<NodeHeartbeat>),
}

/// The heartbeats of many partitions, and the replies to such heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeHeartbeat {
    /// Whether the sender cannot store entries, is stopping, or gets no heartbeats of the receiver. It then counts as
    /// down for placements.
    pub is_impaired: bool,
    /// The partitions that the sender leads, also those of which the receiver has no replica.
    pub led: Arc<[Leadership]>,
    /// The partitions in which the sender follows the receiver, with their terms.
    pub followed: Vec<(PartitionId, Term)>,
    /// A node with its new peer address, which the cluster map of the sender lacks.
    pub moved: Option<(NodeId, String)>,
    /// The speed of the sender's disk.
    pub disk: DiskSpeed,
}

/// What a node says about its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpeed {
    /// The usual time of a recent write to the log, in microseconds; zero if it is unknown.
    pub write_us: u32,
    /// Whether the disk is so much slower than the others that the node should not lead.
    pub is_slow: bool,
}

/// What a leader that serves requests says about its partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The partition.
    pub partition: PartitionId,
    /// The last committed entry. Its term is the term of the leader.
    pub commit: Position,
    /// As in [`Body::Heartbeat`].
    pub compact: Index,
    /// The revision of the last placement that the committed members have matched.
    pub placed: u64,
    /// The number of requests since the start of the leader's node.
    pub requests: u64,
}
