//! Durable storage: the logs of all partitions, and the rows of their state machines.
//!
//! Both stores are traits, so programs can provide their own. A store reports the completion of each write to its
//! caller.
//!
//! Every storage error stops the node. After an error, a store completes no more writes, calls its [`FailureHandler`]
//! once, and never retries a sync: a failed fsync may have dropped the dirty pages, and a second one would then report
//! success.

pub(crate) mod advice;
mod blobs;
pub mod conformance;
pub mod file;
mod log;
pub mod memory;
mod memory_disk;
mod named_file;
mod open;
mod origin;
mod panic_watch;
mod read;
mod receipt;
mod recovery;
mod redb;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rustix::io::Errno;

pub use self::log::LastCommit;
pub use self::memory_disk::MemoryDisk;
pub(crate) use self::open::fit_log;
pub use self::open::{
    Home, Identity, Opened, Options, Purpose, TEMPORARY_FILES, admit, choose_log_engine, file_names, home, open,
    open_with, prepare,
};
pub use self::origin::{Founded, Origin};
pub use self::recovery::{
    begin_recovery, end_recovery, is_recovering, is_refused_by_any_peer, remember_first_token, stored_first_token,
    was_removed,
};
use crate::hlc::Hlc;
use crate::machine::Row;
pub use crate::raft::{DurableLog, Entry, HardState, Membership, Persist, Position};
pub use crate::types::{FeatureLevel, Incarnation, Index, LogTime, NodeId, PartitionId, StorageId, Term};

/// The stored state of one partition's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The term and the vote.
    pub hard_state: HardState,
    /// The log.
    pub log: DurableLog,
}

/// Called after a write is durable. Dropped without a call if the write failed.
pub type Completion = Box<dyn FnOnce() + Send>;

/// The disk of a peer, and its incarnation on that disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerLife {
    /// Its data directory.
    pub storage_id: StorageId,
    /// The start on that directory.
    pub incarnation: Incarnation,
    /// The highest number of a group commit that the peer has reported as durable in this incarnation. A node
    /// acknowledges entries only after their commit.
    pub commits: u64,
}

impl PeerLife {
    /// Whether both are the same incarnation, regardless of `commits`.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (self.storage_id, self.incarnation) == (other.storage_id, other.incarnation)
    }
}

/// A fact that a node stores in addition to logs and rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// The latest incarnation of a peer that has contacted this node; `None` deletes the peer.
    Peer(NodeId, Option<PeerLife>),
    /// The state of the node in its cluster.
    Origin(Origin),
    /// The members that refuse this disk. The node is suspended until they accept it again, also after a restart.
    Doubted(BTreeSet<NodeId>),
    /// Why the cluster refuses this disk permanently, and what to do. The store cannot be opened again.
    Refused(String),
    /// A peer has said that the cluster has removed this node. Only `kapu recover` reads it, so a custom storage need
    /// not keep it.
    Removed,
    /// The commands and formats that the cluster uses. A version that does not support them cannot open the store.
    Level(FeatureLevel),
}

/// Makes a fact durable, and then calls the completion. Never blocks. It does not keep the store open, but accepted
/// facts are written before the store closes.
pub type Remember = Arc<dyn Fn(Fact, Completion) + Send + Sync>;

/// Called once with the first error, on any thread.
pub type FailureHandler = Arc<dyn Fn(StorageError) + Send + Sync>;

/// One write of one partition.
pub struct LogWrite {
    /// The partition.
    pub partition: PartitionId,
    /// The data to write.
    pub persist: Persist,
}

/// The logs of all partitions of a node.
///
/// - Calls of [`LogStore::write`] complete in the order in which they were made.
/// - A read sees all completed writes, and may see later ones.
/// - A write that cannot follow the earlier ones is a bug of the caller. The store refuses it with an error or a panic.
pub trait LogStore: Send + Sync {
    /// The durable state of a partition at the time when the store was opened.
    ///
    /// # Errors
    /// If it cannot be read.
    fn recover(&self, partition: PartitionId) -> Result<Recovered, StorageError>;
    /// Stores the writes in order, and calls `done` when all of them are durable. Each write is atomic: its term and
    /// vote, then its reset, then its entries. Never blocks.
    fn write(&self, writes: Vec<LogWrite>, done: Completion);
    /// The entries from `first` to `last`, both included, limited to `bytes_max` bytes of payload but with at least one
    /// entry. It may block, and may run at the same time as any other call.
    ///
    /// # Errors
    /// If they cannot be read, or if one of them is not in the log. In the second case, the store continues and does
    /// not call its [`FailureHandler`]: a compaction may have overtaken the read.
    fn read(
        &self,
        partition: PartitionId,
        first: Index,
        last: Index,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError>;
    /// Removes the entries up to `through` at some later time, and keeps its position as the base. A position at or
    /// below the base has no effect. A position that the log does not contain is a bug of the caller, and is refused.
    /// Never blocks.
    fn compact(&self, partition: PartitionId, through: Position);
    /// The name that the status of the node shows.
    fn engine(&self) -> &'static str {
        "custom"
    }
}

/// The position of a partition's durable rows, with the other state at that entry. It is written in the same
/// transaction as the rows. The default is the mark of an empty partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateMark {
    /// The last applied entry in the rows.
    pub applied: Position,
    /// The log time at that entry.
    pub log_time: LogTime,
    /// The hybrid time of the last entry that has one.
    pub hlc: Option<Hlc>,
    /// The membership at that entry.
    pub membership: Membership,
}

/// The result of [`StateStore::load`], in addition to the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loaded {
    /// The mark of the rows.
    pub mark: StateMark,
    /// Whether the rows come from an installed snapshot and were not changed since. Then the log may end before them.
    pub installed: bool,
}

impl Loaded {
    /// Whether the rows come from a snapshot that is not part of `log`. The node has crashed before it could replace
    /// that log.
    pub(crate) fn replaces(&self, log: &DurableLog) -> bool {
        self.installed && !log.has(self.mark.applied)
    }
}

/// Changed rows, with the new mark.
pub struct StateWrite {
    /// The partition.
    pub partition: PartitionId,
    /// The new mark.
    pub mark: StateMark,
    /// The changed rows.
    pub rows: Vec<Row>,
    /// Called when the write is durable.
    pub done: Completion,
}

/// A part of a snapshot that is being received.
pub struct StageWrite {
    /// The partition.
    pub partition: PartitionId,
    /// The position of the snapshot, which identifies it.
    pub at: Position,
    /// Keys and values to add. Empty if the snapshot has no rows.
    pub rows: Vec<(Bytes, Bytes)>,
    /// Called when the write is durable.
    pub done: Completion,
}

/// Replaces the state with the staged snapshot.
pub struct InstallWrite {
    /// The partition.
    pub partition: PartitionId,
    /// The mark of the staged rows.
    pub mark: StateMark,
    /// Called when the write is durable.
    pub done: Completion,
}

/// Receives the key and the value of a row. An error contains the reason why the row is invalid.
pub type VisitRow<'v> = dyn FnMut(&[u8], &[u8]) -> Result<(), String> + 'v;

/// The rows of the state machines of all partitions of a node.
///
/// - The writes of a partition, of all three kinds, are applied and completed in the order in which they were made.
/// - Staged rows are not part of the state until they are installed; then they replace it completely.
pub trait StateStore: Send + Sync {
    /// Passes all rows of a partition to `row`, ordered by key, and returns the mark.
    ///
    /// # Errors
    /// If the rows cannot be read, or if `row` returns an error.
    fn load(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Loaded, StorageError>;
    /// Writes changed rows. Never blocks.
    fn write(&self, write: StateWrite);
    /// A consistent view of the current durable state. It keeps the store open, and the disk space of rows that are
    /// replaced in the meantime, so it should be dropped soon. This call and the drop may block.
    ///
    /// # Errors
    /// If it cannot be read.
    fn snapshot(&self, partition: PartitionId) -> Result<Box<dyn StateSnapshot>, StorageError>;
    /// Adds rows to the staged snapshot. Staged rows of another position are deleted first. Never blocks.
    fn stage(&self, write: StageWrite);
    /// Passes all staged rows of a partition to `row`, ordered by key, and returns the position of the snapshot; `None`
    /// if no snapshot is staged. Staged rows survive a restart, so that a transfer can continue.
    ///
    /// # Errors
    /// If the rows cannot be read, or if `row` returns an error.
    fn staged(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Option<Position>, StorageError>;
    /// Replaces the state with the staged snapshot, atomically and in constant time. A mark that has a different
    /// position than the staged snapshot, or is behind the current one, is a bug of the caller. The store refuses it
    /// with an error or a panic. Never blocks.
    fn install(&self, write: InstallWrite);
}

/// The state of one partition at one point in time.
pub trait StateSnapshot: Send {
    /// The mark of the state.
    fn mark(&self) -> &StateMark;
    /// The next rows after the key `after`, or the first rows, ordered by key. Returns as many rows as fit into
    /// `bytes_max` bytes of keys and values, but at least one. An empty result is the end.
    ///
    /// # Errors
    /// If they cannot be read.
    fn rows(&self, after: Option<&[u8]>, bytes_max: usize) -> Result<Vec<(Bytes, Bytes)>, StorageError>;
}

/// Why storage has failed, with the name of the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// Another process uses the directory.
    #[error("{file} is in use by another process; stop that one, or choose another --data-dir")]
    InUse {
        /// The file.
        file: String,
    },
    /// The operating system returned an error.
    #[error("{file}: {reason}")]
    Io {
        /// The file.
        file: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The content is damaged.
    #[error("{file} is corrupt: {reason}. {}", advice::unusable())]
    Corrupt {
        /// The file.
        file: String,
        /// What is wrong.
        reason: String,
    },
    /// The last commits may be lost. The rest is intact, so a recovery can use it.
    #[error("{file} is corrupt: {reason}. {}", advice::recoverable())]
    LostCommits {
        /// The file.
        file: String,
        /// How the loss was noticed.
        reason: String,
    },
    /// A majority of the voters has refused the directory, or it has founded a second cluster.
    #[error(
        "{file} was refused by the other nodes: {reason}.\nOnly if the refusal was a mistake, start this node once with --ignore-refusal. If it was not, a \
         lock can then have two holders"
    )]
    Refused {
        /// The file.
        file: String,
        /// The reason of the other nodes, and what to do.
        reason: String,
    },
    /// The directory may be an outdated copy.
    #[error(
        "{directory} is a copy of a data directory whose node was running or had crashed. It may lack the latest locks, so fencing tokens could \
         repeat. No other node can check that, because this one is the only voter of a partition. Start the node on the original, if that exists. If \
         the copy was made after the last run of the node had ended, start it once with --ignore-refusal. Otherwise, or if you are not sure, stop \
         all other nodes, and run `kapu recover --data-dir {directory} --pause LONGEST_LEASE`"
    )]
    Copied {
        /// The data directory.
        directory: String,
    },
    /// The cluster of the directory uses a feature level that this version does not know.
    #[error(
        "{file} uses features of level {level}, and this kapu knows them up to level {}; start the newer kapu that wrote it",
        crate::types::FeatureLevel::CURRENT
    )]
    Newer {
        /// The file.
        file: String,
        /// The level.
        level: u64,
    },
    /// The directory uses a log engine that this build does not have.
    #[error("{directory} uses SQLite, but this kapu has none; use a build with `--features sqlite`")]
    NoSqlite {
        /// The data directory.
        directory: String,
    },
    /// The directory does not match the settings or this version of kapu. A restart does not help.
    #[error("{file} {reason}")]
    Mismatch {
        /// The file.
        file: String,
        /// The difference, with both values, and what to do.
        reason: String,
    },
}

impl StorageError {
    fn corrupt(file: &str, reason: String) -> Self {
        let file = file.to_owned();
        Self::Corrupt { file, reason }
    }

    /// Marks damage as one that affects only the last commits.
    fn of_last_commits(self) -> Self {
        match self {
            Self::Corrupt { file, reason } => Self::LostCommits { file, reason },
            other => other,
        }
    }

    fn from_io(file: &str, error: &std::io::Error) -> Self {
        let (file, reason) = (file.to_owned(), error.to_string());
        match error.kind() {
            ErrorKind::WouldBlock => Self::InUse { file },
            // A file that ends too early was truncated.
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => Self::Corrupt { file, reason },
            _ if Errno::from_io_error(error) == Some(Errno::IO) => {
                let reason = format!("{reason}; check the disk (`dmesg`), and see \"A disk died\" in OPERATIONS.md");
                Self::Io { file, reason }
            }
            _ => Self::Io { file, reason },
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
