//! The limits of the storage, and the purposes for which a data directory is opened.

use crate::config::LogEngine;
use crate::limits;

/// The limits of the storage. The defaults are for servers; tests use smaller ones.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The engine of the recent group commits; `None` for the stored one, or for the default in a new directory.
    pub log_engine: Option<LogEngine>,
    /// The page cache of the log, in bytes.
    pub log_cache_bytes: usize,
    /// The page cache of the state, in bytes.
    pub state_cache_bytes: usize,
    /// The maximum number of group commits before old ones are removed.
    pub log_blobs_max: usize,
    /// The maximum size of all group commits before old ones are removed.
    pub log_blob_bytes_max: usize,
    /// The maximum number of obsolete rows that one transaction removes.
    pub leftover_rows_max: usize,
    /// Refuses rows that are ahead of their log, or behind it. Tests that write rows without entries turn this off.
    pub checks_marks: bool,
    /// Why the directory is opened.
    pub purpose: Purpose,
}

/// Why a data directory is opened.
///
/// A *copy* is a directory that was copied while its node ran, or after the node had crashed.
///
/// | | a stored refusal of the peers | a copy | an unfinished recovery | the last commits are lost |
/// |---|---|---|---|---|
/// | `Run` | error | error | error | error |
/// | `RunOnCopy` | error | becomes the original | error | error |
/// | `RunDespiteRefusal` | is deleted | becomes the original | error | error |
/// | `Inspect` | stays | stays a copy | allowed | allowed |
/// | `FindLoss` | stays | stays a copy | allowed | error |
/// | `Recover` | is deleted | becomes the original | allowed | allowed |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A node starts.
    Run,
    /// A node starts, and its peers can check that a copy is complete.
    RunOnCopy,
    /// A node starts with `--ignore-refusal`.
    RunDespiteRefusal,
    /// A command reads the directory of a stopped node. No start is counted, and the caller must not write to the
    /// stores. Opening still commits to both databases, so it needs write access.
    Inspect,
    /// The same, to learn whether the last commits are lost.
    FindLoss,
    /// A command prepares the directory for a new cluster.
    Recover,
}

impl Purpose {
    pub(super) const fn is_inspection(self) -> bool {
        matches!(self, Self::Inspect | Self::FindLoss)
    }

    pub(super) const fn deletes_refusal(self) -> bool {
        matches!(self, Self::RunDespiteRefusal | Self::Recover)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            log_engine: None,
            log_cache_bytes: limits::LOG_CACHE_BYTES_MAX,
            state_cache_bytes: limits::STATE_CACHE_BYTES_MAX,
            log_blobs_max: limits::LOG_BLOBS_MAX,
            log_blob_bytes_max: limits::LOG_BLOB_BYTES_MAX,
            leftover_rows_max: limits::LEFTOVER_ROWS_MAX,
            checks_marks: true,
            purpose: Purpose::Run,
        }
    }
}
