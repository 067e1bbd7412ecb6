//! Raft, the consensus algorithm by Diego Ongaro and John Ousterhout: the replicas of a partition agree on one log.
//!
//! A replica is a synchronous struct, [`Raft`]. It has one method for each event: a tick, a message, a durable write, a
//! proposal, a read. [`Raft::ready`] then returns the work to do: writes, messages, and entries to apply. The caller
//! may do this work in any order and in parallel, and reports completed writes. Nothing in this module waits, so tests
//! can produce every order of events.
//!
//! # The protocol
//! - **Terms and votes** (section 5.2): [`candidate`]. A campaign starts with a pre-vote (thesis section 9.6), which
//!   uses the same function as the vote. A replica with a live leader refuses to vote (thesis section 4.2.3).
//! - **Replication** (section 5.3): [`leader`], [`progress`], [`follower`]. Each append contains the position of the
//!   previous entry. A follower truncates its log only at a conflict, and acknowledges only durable entries. The leader
//!   writes its own log in parallel, and counts itself when the write is durable.
//! - **Commitment** (section 5.4): [`quorum`]. Only entries of the leader's own term are committed by counting
//!   replicas. A new leader first appends an empty entry, and serves no requests until that is applied
//!   ([`Raft::may_serve`]).
//! - **Reads**: [`read`]. Read-index, with a round trip to a majority and without a leader lease.
//! - **Transfer of leadership**: [`transfer`] (thesis section 3.10). [`stop`] uses it before a node ends.
//! - **Members** (section 6): [`membership`] defines the quorums during a change of voters, and [`reconfigure`] when a
//!   change may start.
//! - **Snapshots** (section 7): [`snapshot`]. A follower that needs compacted entries gets an offer of the state
//!   instead.
//! - **Old entries**: [`fetch`]. A leader does not wait while they are read from its disk for a follower.
//! - **Idle replicas**: [`sleep`]. They need no ticks, and share one heartbeat for each pair of nodes.
//! - **Check-quorum**: a leader steps down if a majority does not reply, or if its own disk hangs while others work.
//! - **Slow disks and networks**: [`election_timeout`]. The election timeout grows while elections fail or syncs are
//!   slow.
//! - **Durable terms and votes**: [`Raft`] holds messages back until the term and the vote in them are durable. No
//!   message that it returns depends on a write in progress.
//!
//! # Not included
//! - The content of snapshots and its transfer between nodes. The caller is responsible for them.
//! - Client requests, their timeouts and duplicates. Payloads are opaque bytes here.
//!
//! This module reads no clock and no system entropy: election timeouts are counted in ticks, and drawn from a generator
//! that the caller provides.

pub mod candidate;
pub mod election_timeout;
pub mod fetch;
pub mod follower;
mod invariants;
pub mod leader;
pub mod log;
pub mod membership;
pub mod memberships;
pub mod message;
pub mod progress;
pub mod quorum;
pub mod read;
pub mod ready;
pub mod reconfigure;
pub mod replica;
mod sizes;
pub mod sleep;
pub mod snapshot;
pub mod stop;
pub mod transfer;

pub use fetch::Fetch;
pub use leader::ProposeError;
pub use log::{DurableLog, EntryReader};
pub use membership::{Change, ChangeError, Member, Membership, Standing, is_membership};
pub use message::{
    Body, DiskSpeed, Entry, HardState, Leadership, Message, NodeHeartbeat, Position, SnapshotEnd, SnapshotRows,
};
pub use ready::{Conflict, Persist, ReadState, Ready, Role, RoleChange};
pub use reconfigure::{FollowerStatus, Missing, ReconfigureError};
pub use replica::{Config, Raft};
