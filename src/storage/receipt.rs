//! The number of the last durable group commit, in a file of its own.
//!
//! After a crash, redb and `SQLite` take a damaged last commit for an interrupted one, and drop it without an error.
//! The receipt is written after the commit is durable, and before it is acknowledged. So a start that finds fewer
//! commits than the receipt names has lost one. This costs a second sync. The ring finds such damage itself, and has no
//! receipt.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::StorageError;
use super::named_file::NamedFile;
use crate::config::LogEngine;
use crate::env::Disk;
use crate::types::StorageId;

/// The file of the receipt.
pub(super) const RECEIPT_FILE: &str = "blobs.last";

/// The number of a commit, and its checksum.
type Content = [[u8; 8]; 2];

/// The open file.
#[derive(Debug)]
pub struct Receipt {
    file: NamedFile,
    storage_id: StorageId,
}

impl Receipt {
    /// Opens or creates the file; `None` if the engine needs none.
    ///
    /// # Errors
    /// [`StorageError`], as for all methods.
    pub fn open(disk: &dyn Disk, engine: LogEngine, storage_id: StorageId) -> Result<Option<Self>, StorageError> {
        if engine == LogEngine::Ring {
            return Ok(None);
        }
        let file = NamedFile::open(disk, RECEIPT_FILE)?;
        Ok(Some(Self { file, storage_id }))
    }

    /// The number of a commit that was durable. Zero if the file is new, damaged, or from another data directory: that
    /// alone loses no commit.
    pub fn read(&self) -> Result<u64, StorageError> {
        let mut found = Content::default();
        if self.file.len()? < size_of::<Content>() as u64 {
            return Ok(0);
        }
        self.file.read(0, found.as_flattened_mut())?;
        let seq = u64::from_le_bytes(found[0]);
        Ok(if found == self.encode(seq) { seq } else { 0 })
    }

    /// Records that the commit `seq` is the last durable one.
    pub fn write(&self, seq: u64) -> Result<(), StorageError> {
        self.file.write(0, self.encode(seq).as_flattened())?;
        self.file.sync_data()
    }

    fn encode(&self, seq: u64) -> Content {
        let seq = seq.to_le_bytes();
        [seq, xxh3_64_with_seed(&seq, self.storage_id.0).to_le_bytes()]
    }
}
