//! The basic types of the domain: ids, times and positions.
//!
//! Each kind of number has its own type, so that a term cannot be confused with an index. This module does no I/O,
//! reads no clock and uses no random numbers.

mod checks;
mod lease;
mod owner;
mod session;

use std::borrow::Borrow;
use std::fmt;

use std::sync::Arc;

use crate::limits;
pub use checks::{check_lock_delay, check_permits, check_prefix, check_ttl};
#[doc(hidden)]
pub use lease::LeaseId;
pub use owner::{Identity, Owner};
pub use session::SESSION_PREFIX;

/// Declares a type for a number: ordered, hashable, and displayed as the plain number.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// A node of the cluster. Zero means none; in a request to add a node, it means that the cluster assigns the id.
    NodeId(u64)
}
number! {
    /// A Raft group and its state machine, numbered from zero.
    PartitionId(u32)
}
number! {
    /// A Raft term (Raft section 5.1). Zero is before the first election.
    Term(u64)
}
number! {
    /// The index of an entry in a partition's log. Zero is before the first entry.
    Index(u64)
}
number! {
    /// Milliseconds of replicated time. It is part of each entry, never decreases, and does not depend on wall clocks.
    LogTime(u64)
}
number! {
    /// A number with which a resource detects outdated lock holders. In a partition it only grows, and is never used
    /// twice. Never zero.
    FencingToken(u64)
}
number! {
    /// Identifies one acquisition: a random number of the client, the same in all retries. Zero means none.
    ///
    /// An owner may lock the same name several times. The id distinguishes a retry of the first acquisition from a
    /// second one.
    AcquisitionId(u64)
}
number! {
    /// How many owners may hold a lock at the same time, as one of them sees it. The holder with the fewest permits
    /// limits the number of holders.
    Permits(u32)
}
number! {
    /// Identifies one write to the log store. Grows by one with each write of a partition.
    PersistId(u64)
}
number! {
    /// One run of a node on its data directory: the number of starts, and a random number.
    ///
    /// The number of starts is in the upper bits, so later incarnations are greater. The random number distinguishes
    /// two processes that were started from copies of the same directory. Zero is before the first start.
    Incarnation(u64)
}
/// An earlier incarnation, as stored on the node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastLife {
    /// The incarnation.
    pub incarnation: Incarnation,
    /// The number of the last group commit at its end.
    pub commits: u64,
}

number! {
    /// The id of a data directory: a random number from its creation, so that no two directories have the same.
    StorageId(u64)
}

number! {
    /// The commands and formats that a version of kapu supports. A cluster uses the highest level that all members
    /// support, and never a lower one again.
    FeatureLevel(u32)
}

impl FeatureLevel {
    /// The level that all versions support.
    pub const LOWEST: Self = Self(1);
    /// Commands in the log may have a trace.
    pub const TRACES: Self = Self(2);
    /// A recovery ends all sessions. After a restore, holds of different locks may have the same token.
    pub const SUCCESSORS: Self = Self(2);
    /// The level that this version supports. A command that older versions do not know needs a new level, and enters
    /// the log only when the cluster has reached that.
    pub const CURRENT: Self = Self::TRACES;
}

impl Permits {
    /// Nobody else may hold the lock.
    pub const EXCLUSIVE: Self = Self(1);
    /// All others that share it may hold the lock, too.
    pub const SHARED: Self = Self(limits::PERMITS_MAX);
}

/// The permanent id of a cluster, created at its founding. Zero means that a node belongs to no cluster yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// This id, or `None` if it is zero.
    #[must_use]
    pub const fn known(self) -> Option<Self> {
        if self.0 == 0 { None } else { Some(self) }
    }
}

/// A text with the ids of several nodes, such as `1, 3`.
#[must_use]
pub fn list_nodes<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let nodes: Vec<_> = nodes.into_iter().map(NodeId::to_string).collect();
    nodes.join(", ")
}

/// The text is not a cluster id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a cluster id; give the 16 hexadecimal digits that `kapu status` prints")]
pub struct BadClusterId(String);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl std::str::FromStr for ClusterId {
    type Err = BadClusterId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = u64::from_str_radix(text, 16).ok().filter(|id| is_hex && *id != 0);
        id.map(Self)
            .ok_or_else(|| BadClusterId(text.chars().take(32).collect()))
    }
}

impl PartitionId {
    /// The system partition of a cluster with `partitions` partitions, whose id follows the last one. It replicates the
    /// cluster map and has no keys.
    #[must_use]
    pub const fn system(partitions: u32) -> Self {
        Self(partitions)
    }

    /// All partitions of a cluster, including the system partition.
    pub fn all(partitions: u32) -> impl Iterator<Item = Self> + Clone {
        (0..=Self::system(partitions).0).map(Self)
    }

    /// The partition of `key` in a cluster with `partitions` partitions, at least one: xxh3-64 of its bytes, modulo
    /// their number.
    #[must_use]
    pub fn of_key(key: &[u8], partitions: u32) -> Self {
        assert!(partitions > 0, "a cluster has at least one partition");
        let hash = xxhash_rust::xxh3::xxh3_64(key);
        Self(u32::try_from(hash % u64::from(partitions)).expect("below a u32"))
    }
}

impl Incarnation {
    /// The number of random bits.
    const LUCK_BITS: u32 = 24;

    /// The incarnation of start number `starts`, with the lower bits of the random number `luck`.
    #[must_use]
    pub const fn new(starts: u64, luck: u64) -> Self {
        Self((starts << Self::LUCK_BITS) | (luck & ((1 << Self::LUCK_BITS) - 1)))
    }

    /// The number of starts of the node, including this one.
    #[must_use]
    pub const fn starts(self) -> u64 {
        self.0 >> Self::LUCK_BITS
    }

    /// The next incarnation.
    #[must_use]
    pub const fn next(self, luck: u64) -> Self {
        Self::new(self.starts() + 1, luck)
    }
}

/// A position in the events of a partition: after the first `number` events of the entry at `index`. Written as
/// `17.2.5`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// The entry.
    pub index: Index,
    /// The number of its events.
    pub number: u32,
    /// The term of the last entry up to there. If a cluster was restored from a backup, the same index has another
    /// term.
    pub term: Term,
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.index, self.number, self.term)
    }
}

impl Index {
    /// The index after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The index before this one; zero stays zero.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Term {
    /// The term after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl LogTime {
    /// This time plus `ms` milliseconds.
    #[must_use]
    pub const fn after(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// The milliseconds from this time until `later`; zero if `later` is not in the future.
    #[must_use]
    pub const fn until(self, later: Self) -> u64 {
        later.0.saturating_sub(self.0)
    }
}

/// The name of a lock: 1 to [`limits::RESOURCE_BYTES_MAX`] bytes of UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource(Arc<str>);

/// What an owner tells others about itself, such as its host and its command: up to [`limits::INFO_BYTES_MAX`] bytes of
/// text. Empty if it tells nothing.
///
/// It takes 8 bytes and not 16, because there are millions of locks, and most owners tell nothing.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Info(Option<Arc<Box<str>>>);

/// Why a request is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidInput {
    /// The resource name is empty.
    #[error("the resource name is empty; give 1 to {max} bytes", max = limits::RESOURCE_BYTES_MAX)]
    EmptyResource,
    /// The resource name is too long.
    #[error("the resource name has {0} bytes; the limit is {max}", max = limits::RESOURCE_BYTES_MAX)]
    LongResource(usize),
    /// The owner is empty.
    #[error("the owner is empty; give 1 to {max} bytes", max = limits::OWNER_BYTES_MAX)]
    EmptyOwner,
    /// The owner is too long.
    #[error("the owner has {0} bytes; the limit is {max}", max = limits::OWNER_BYTES_MAX)]
    LongOwner(usize),
    /// The owner in a request for a lock is not UTF-8.
    #[error(
        "the owner is not a text in UTF-8; write random bytes as hexadecimal digits. With grpcurl, give the owner in base64. \
         In Node.js, give Buffer.from(owner): a string is read as base64, and different owners can become equal"
    )]
    BinaryOwner,
    /// The name of an identity is invalid.
    #[error("an identity has at most {max} bytes, and no slash or control character", max = limits::IDENTITY_BYTES_MAX)]
    BadIdentity,
    /// The ttl is outside of the limits.
    #[error("the ttl is {0} ms; give {min} to {max} ms", min = limits::TTL_MS_MIN, max = limits::TTL_MS_MAX)]
    BadTtl(u64),
    /// The information about the owner is too long.
    #[error("the information about the owner has {0} bytes; the limit is {max}", max = limits::INFO_BYTES_MAX)]
    LongInfo(usize),
    /// The lock may not have that many holders.
    #[error("a lock cannot have {0} permits; give 1 to {max}", max = limits::PERMITS_MAX)]
    ManyPermits(u32),
    /// The request has more permits than this setting of the node allows.
    #[error("this cluster allows at most {0} permits for a lock; give fewer, or raise --permits-max on every node")]
    PermitsAboveSetting(u32),
    /// The information about the owner is longer than this setting of the node allows.
    #[error(
        "this cluster allows at most {0} bytes of information about an owner; raise --info-bytes-max on every node, or send a shorter text. On the command line, --info replaces the default with user and host"
    )]
    InfoAboveSetting(usize),
    /// The time for which a lock stays closed after a loss is too long.
    #[error("the lock delay is {0} ms; the limit is {max} ms", max = limits::LOCK_DELAY_MS_MAX)]
    LongDelay(u32),
    /// A request keeps no hold alive, or too many.
    #[error("the holds to keep alive have {0} bytes; send at least one hold, and at most {max} bytes in one request", max = limits::KEPT_ALIVE_BYTES_MAX)]
    BadHolds(usize),
    /// The owner is a session that is not in the partition of the lock.
    #[error(
        "the owner is a session of another partition; this lock is in partition {0}, so use a session whose name begins with {SESSION_PREFIX}{0}/"
    )]
    SessionPartition(PartitionId),
    /// The owner in an extension is a session.
    #[error("a lock of a session cannot be extended alone; extend the session itself, with the owner that opened it")]
    SessionExtension,
    /// The request takes or releases a lock that only links the parts of a lease of etcd.
    #[error(
        "a lock with this name links two partitions of an etcd lease, and cannot be taken or released alone: keep-alives would no longer renew \
         the right locks. To end the lease, use `etcdctl lease revoke ID`; to free one of its locks, name that lock"
    )]
    LeaseLink,
    /// The request has no known operation; a newer client may have sent it.
    #[error("the request has no operation that this node supports; the client may be newer than the node")]
    NoOperation,
    /// A newer node has sent a reason that this version does not know.
    #[error("a newer version of kapu refuses the request; upgrade this program to see the reason")]
    Other,
}

/// A configurable limit of the state is reached. Requests that release or extend locks are still accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Full {
    /// The memory limit for all held locks, in bytes.
    #[error(
        "the leader has reached its memory limit of {0} bytes for locks and pending requests, so it refuses new locks and longer `info` \
         texts. Holders keep their locks. Release locks, shorten leases, or raise --state-bytes-max on every node"
    )]
    Node(u64),
    /// The limit of locks for one owner.
    #[error(
        "cannot grant a new lock to this owner: it has reached the limit of {0} locks; release some of them, or raise --owner-locks-max on every node"
    )]
    Owner(u64),
    /// The limit of waiters for one lock.
    #[error(
        "cannot wait for this lock: it has reached the limit of {0} waiters; wait with fewer clients, or raise --lock-waiters-max on every node"
    )]
    Line(u64),
    /// The limit of holds and waiters for one session.
    #[error(
        "this session or lease has reached the limit of {0} locks; release some of them, or use another one. The setting is --session-locks-max"
    )]
    Session(u64),
    /// The limit of watchers for one partition.
    #[error(
        "cannot watch these locks: {0} clients watch their partition already; wait, or raise --watchers-max on every node"
    )]
    Watchers(u64),
}

impl Resource {
    /// Validates a name.
    ///
    /// # Errors
    /// [`InvalidInput`] if it is empty or too long.
    pub fn new(name: &str) -> Result<Self, InvalidInput> {
        match name.len() {
            0 => Err(InvalidInput::EmptyResource),
            n if n > limits::RESOURCE_BYTES_MAX => Err(InvalidInput::LongResource(n)),
            _ => Ok(Self(name.into())),
        }
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The partition of this name in a cluster with `partitions` partitions: xxh3-64 of the name's bytes, modulo the
    /// number of partitions. The name of a session contains its partition instead: see [`SESSION_PREFIX`].
    ///
    /// This is part of the wire protocol, because clients use it to find the leader.
    #[must_use]
    pub fn partition(&self, partitions: u32) -> PartitionId {
        match self.named_partition() {
            Some(number) => PartitionId(number % partitions),
            None => PartitionId::of_key(self.0.as_bytes(), partitions),
        }
    }
}

/// So a map with names can be searched for a text.
impl Borrow<str> for Resource {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Info {
    /// Validates a text.
    ///
    /// # Errors
    /// [`InvalidInput`] if it is too long.
    pub fn new(text: &str) -> Result<Self, InvalidInput> {
        match text.len() {
            0 => Ok(Self(None)),
            n if n > limits::INFO_BYTES_MAX => Err(InvalidInput::LongInfo(n)),
            _ => Ok(Self(Some(Arc::new(text.into())))),
        }
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_ref().map_or("", |text| text)
    }
}

impl fmt::Display for Info {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Info {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Info({:?})", self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_reads_as_it_is_printed() {
        let id = ClusterId(0xbeef);
        assert_eq!(id.to_string(), "000000000000beef");
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in ["", "beef", "0000000000000000", "+00000000000beef", "kapu"] {
            assert!(bad.parse::<ClusterId>().is_err(), "{bad}");
        }
    }
}
