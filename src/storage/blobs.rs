//! The recent group commits of the logs, one blob for each.
//!
//! An engine stores them in its own way; indexes, moved entries and metadata are the same for all engines.
//!
//! STORAGE.md compares the engines, and says what another one needs.

mod redb;
mod ring;
#[cfg(feature = "sqlite")]
mod sqlite;
mod sqlite_wal;

use std::fmt::Debug;
use std::ops::Range;

use self::redb::RedbBlobs;
use self::ring::Ring;
pub use self::sqlite_wal::WAL_FILE;
use super::StorageError;
use super::log::record::{self, RecordError};
use super::named_file::NamedFile;
use crate::config::LogEngine;
use crate::env::Disk;
use crate::types::StorageId;

impl LogEngine {
    /// The name of the file with the blobs.
    pub(super) const fn file(self) -> &'static str {
        match self {
            Self::Ring => "log.blobs",
            Self::Redb => "blobs.redb",
            Self::Sqlite => "blobs.sqlite",
        }
    }

    /// Whether the engine may drop damaged blobs at its end without an error. See [`super::receipt`].
    pub(super) const fn needs_receipt(self) -> bool {
        match self {
            Self::Ring => false,
            Self::Redb | Self::Sqlite => true,
        }
    }

    /// Looks for damage that [`Self::open`] would hide by dropping the last blobs.
    pub(super) fn check_files(self, disk: &dyn Disk) -> Result<(), StorageError> {
        match self {
            Self::Ring | Self::Redb => Ok(()),
            Self::Sqlite => sqlite_wal::check(disk),
        }
    }

    /// Opens the blobs from `first` on, and checks that none is missing.
    pub(super) fn open(
        self,
        disk: &dyn Disk,
        storage_id: StorageId,
        #[cfg_attr(not(feature = "sqlite"), expect(unused_variables, reason = "only SQLite needs it"))] is_new: bool,
        first: Place,
    ) -> Result<Box<dyn Blobs>, StorageError> {
        Ok(match self {
            Self::Ring => Box::new(Ring::open(NamedFile::open(disk, self.file())?, storage_id, first)?),
            Self::Redb => Box::new(RedbBlobs::open(disk, storage_id, first.seq)?),
            #[cfg(feature = "sqlite")]
            Self::Sqlite => Box::new(sqlite::SqliteBlobs::open(disk, storage_id, is_new, first.seq)?),
            #[cfg(not(feature = "sqlite"))]
            Self::Sqlite => {
                let directory = disk.location();
                return Err(StorageError::NoSqlite { directory });
            }
        })
    }
}

/// Where a blob is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The sequence number of the blob.
    pub seq: u64,
    /// The number of its first sector. The ring numbers sectors in the order of writing, so the numbers keep growing
    /// when it returns to the start of the file. Zero for the other engines.
    pub first_number: u64,
    /// The position of its first sector in the file.
    pub position: u64,
}

impl Place {
    /// The place of the first blob of a new file.
    pub const FIRST: Self = Self {
        seq: 1,
        first_number: 1,
        position: 1,
    };

    /// The place of a blob that has no sectors.
    const fn of_row(seq: u64) -> Self {
        let (first_number, position) = (0, 0);
        Self {
            seq,
            first_number,
            position,
        }
    }
}

/// The blobs of one data directory, with consecutive sequence numbers. One task writes, and several threads read.
pub trait Blobs: Debug + Send + Sync {
    /// The path of the file, for messages.
    fn file(&self) -> &str;
    /// The epoch that the file had when it was opened; zero if it was new. If the node has started later than that, the
    /// file was lost, or replaced by an older one.
    fn last_epoch(&self) -> u64;
    /// Checks the space for the blob after the last one, before [`Blobs::start`], which repairs it.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if it is damaged. It may have contained an acknowledged blob.
    fn check_end(&self) -> Result<(), StorageError> {
        Ok(())
    }
    /// Begins an epoch, and stores it. It is the number of this start of the node, so it grows. After this, the blobs
    /// that were found at the start are durable: the earlier process may have ended between a write and its sync.
    ///
    /// # Errors
    /// [`StorageError`], as for all methods. The state of the file is unknown then, and nothing is written any more.
    fn start(&self, epoch: u64) -> Result<(), StorageError>;
    /// The sequence numbers of the blobs.
    fn seqs(&self) -> Range<u64>;
    /// The place of a blob; `None` if it was removed or never written.
    fn place(&self, seq: u64) -> Option<Place> {
        self.seqs().contains(&seq).then_some(Place::of_row(seq))
    }
    /// Whether a blob of `bytes` can be written now. If not, the first blobs must be removed; there is always room
    /// beside a single one.
    fn has_room(&self, _bytes: usize) -> bool {
        true
    }
    /// Writes the blob `seq`, and makes it durable.
    ///
    /// # Errors
    /// As [`Blobs::start`].
    ///
    /// # Panics
    /// If `seq` does not follow the last blob, or if there is no room.
    fn append(&self, seq: u64, blob: &[u8]) -> Result<(), StorageError>;
    /// Reads the blob `seq`; `None` if it was never written. A removed blob may still be returned.
    ///
    /// # Errors
    /// As [`Blobs::start`], also if the blob was removed during the call.
    fn read(&self, seq: u64) -> Result<Option<Vec<u8>>, StorageError>;
    /// Reads the first of these parts, and those after it that need no further read of the disk. Empty if the first
    /// blob has no [place](Blobs::place).
    ///
    /// # Errors
    /// As [`Blobs::read`].
    fn read_parts(&self, parts: &[Part]) -> Result<Vec<Vec<u8>>, StorageError> {
        let Part { seq, bytes } = parts[0].clone();
        let Some(blob) = self.read(seq)? else {
            return Ok(Vec::new());
        };
        record::decode(&blob, seq).map_err(|error| blob_error(self.file(), seq, error))?;
        Ok(vec![blob[bytes].to_vec()])
    }
    /// Forgets the blobs below `seq`, so that their space can be used again. The caller has already stored the place of
    /// the blob `seq`, which must exist.
    fn remove_below(&self, seq: u64);
}

/// A part of a blob.
#[derive(Clone, Debug)]
pub struct Part {
    /// The blob.
    pub seq: u64,
    /// The bytes in it.
    pub bytes: Range<usize>,
}

/// Returns one part after the other, with few reads of the disk.
pub struct PartReader<'b> {
    blobs: &'b dyn Blobs,
    unread: &'b [Part],
    read: std::vec::IntoIter<Vec<u8>>,
}

impl<'b> PartReader<'b> {
    /// The parts are in the order in which they were written.
    pub fn new(blobs: &'b dyn Blobs, parts: &'b [Part]) -> Self {
        Self {
            blobs,
            unread: parts,
            read: Vec::new().into_iter(),
        }
    }

    /// The next part; `None` if its blob has no [place](Blobs::place), or after the last one.
    ///
    /// # Errors
    /// As [`Blobs::read`].
    pub fn next_part(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        if self.read.len() == 0 && !self.unread.is_empty() {
            self.read = self.blobs.read_parts(self.unread)?.into_iter();
            self.unread = &self.unread[self.read.len()..];
        }
        Ok(self.read.next())
    }
}

pub(super) fn blob_error(file: &str, seq: u64, error: RecordError) -> StorageError {
    match error {
        RecordError::Version(_) => StorageError::Mismatch {
            file: file.to_owned(),
            reason: format!("contains blob {seq} of a newer version of kapu: {error}; start that version"),
        },
        error => StorageError::corrupt(file, format!("blob {seq} is damaged: {error}")),
    }
}
