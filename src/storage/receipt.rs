//! The number of the last durable group commit, in a file of its own.
//!
//! After a crash, redb and `SQLite` take a damaged last commit for an interrupted one, and drop it without an error.
//! The receipt is written after the commit is durable, and before it is acknowledged. So a start that finds fewer
//! commits than the receipt names has lost one. This costs a second sync. The ring finds such damage itself, and has no
//! receipt.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::StorageError;
use super::named_file::NamedFile;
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
    /// Opens or creates the file.
    ///
    /// # Errors
    /// [`StorageError`], as for all methods.
    pub fn open(disk: &dyn Disk, storage_id: StorageId) -> Result<Self, StorageError> {
        let file = NamedFile::open(disk, RECEIPT_FILE)?;
        Ok(Self { file, storage_id })
    }

    /// The number of a commit that was durable. Call this only if a receipt was written.
    pub fn read(&self) -> Result<u64, StorageError> {
        let mut found = Content::default();
        if self.file.len()? >= size_of::<Content>() as u64 {
            self.file.read(0, found.as_flattened_mut())?;
        }
        let seq = u64::from_le_bytes(found[0]);
        let reason = "it is missing or damaged, so the last commits before the crash cannot be checked";
        match found == self.encode(seq) {
            true => Ok(seq),
            false => Err(self.file.corrupt(reason)),
        }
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
