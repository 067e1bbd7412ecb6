//! The log engine `redb`: the recent group commits are rows of their own database.
//!
//! Removed rows are deleted together with the next write, so a removal costs no commit. Each commit has one
//! sync: the receipt or the epoch shows if redb has dropped it.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::{ReadableTable as _, TableDefinition};

use crate::config::LogEngine;
use crate::env::Disk;
use crate::limits;
use crate::storage::blobs::Blobs;
use crate::storage::redb::database::NamedDatabase;
use crate::storage::{StorageError, advice};
use crate::types::StorageId;

const BLOBS: TableDefinition<u64, &[u8]> = TableDefinition::new("blobs");
/// The id of the data directory, and the epoch.
const START: TableDefinition<(), (u64, u64)> = TableDefinition::new("start");

/// The open database.
#[derive(Debug)]
pub struct RedbBlobs {
    database: NamedDatabase,
    storage_id: StorageId,
    last_epoch: u64,
    state: Mutex<State>,
}

#[derive(Clone, Debug)]
struct State {
    /// The first row that may still exist.
    stored_from: u64,
    seqs: Range<u64>,
}

impl RedbBlobs {
    /// Opens the database. The blob `first` is the first one that is still needed.
    ///
    /// # Errors
    /// [`StorageError`], also if a blob is missing, or if the file belongs to another data directory.
    pub fn open(disk: &dyn Disk, storage_id: StorageId, first: u64) -> Result<Self, StorageError> {
        let database = NamedDatabase::open(disk, LogEngine::Redb.file(), limits::LOG_CACHE_BYTES_MAX)?;
        let transaction = database.begin_write()?;
        let (mut stored_from, mut seqs) = (first, first..first);
        let last_epoch;
        {
            let start = transaction.open_table(START).map_err(|error| database.error(error))?;
            let start = start.get(()).map_err(|error| database.error(error))?;
            let (owner, epoch) = start.map_or((storage_id.0, 0), |row| row.value());
            if owner != storage_id.0 {
                let owner = StorageId(owner);
                return Err(database.mismatch(advice::other_storage(owner, storage_id)));
            }
            last_epoch = epoch;
            let blobs = transaction.open_table(BLOBS).map_err(|error| database.error(error))?;
            for row in blobs.iter().map_err(|error| database.error(error))? {
                let seq = row.map_err(|error| database.error(error))?.0.value();
                stored_from = stored_from.min(seq);
                match seq {
                    removed if removed < first => {}
                    next if next == seqs.end => seqs.end += 1,
                    _ => return Err(database.corrupt(advice::missing_at_start(format_args!("blob {}", seqs.end)))),
                }
            }
        }
        database.commit_with_one_sync(transaction)?;
        let state = State { stored_from, seqs };
        Ok(Self {
            database,
            storage_id,
            last_epoch,
            state: Mutex::new(state),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Blobs for RedbBlobs {
    fn file(&self) -> &str {
        self.database.file()
    }

    fn last_epoch(&self) -> u64 {
        self.last_epoch
    }

    fn start(&self, epoch: u64) -> Result<(), StorageError> {
        let transaction = self.database.begin_write()?;
        {
            let start = transaction.open_table(START);
            let mut start = start.map_err(|error| self.database.error(error))?;
            start
                .insert((), (self.storage_id.0, epoch))
                .map_err(|error| self.database.error(error))?;
        }
        self.database.commit_with_one_sync(transaction)
    }

    fn seqs(&self) -> Range<u64> {
        self.lock().seqs.clone()
    }

    fn append(&self, seq: u64, blob: &[u8]) -> Result<(), StorageError> {
        let State { stored_from, seqs } = self.lock().clone();
        assert_eq!(seq, seqs.end, "blobs have consecutive numbers");
        let transaction = self.database.begin_write()?;
        {
            let blobs = transaction.open_table(BLOBS);
            let mut blobs = blobs.map_err(|error| self.database.error(error))?;
            if stored_from < seqs.start {
                let removed = blobs.retain_in(stored_from..seqs.start, |_, _| false);
                removed.map_err(|error| self.database.error(error))?;
            }
            blobs.insert(seq, blob).map_err(|error| self.database.error(error))?;
        }
        self.database.commit_with_one_sync(transaction)?;
        let mut state = self.lock();
        state.stored_from = seqs.start;
        state.seqs.end = seq + 1;
        Ok(())
    }

    fn read(&self, seq: u64) -> Result<Option<Vec<u8>>, StorageError> {
        let transaction = self.database.begin_read()?;
        let blobs = transaction
            .open_table(BLOBS)
            .map_err(|error| self.database.error(error))?;
        let row = blobs.get(seq).map_err(|error| self.database.error(error))?;
        Ok(row.map(|row| row.value().to_vec()))
    }

    fn remove_below(&self, seq: u64) {
        let mut state = self.lock();
        assert!(state.seqs.contains(&seq), "the first remaining blob exists");
        state.seqs.start = seq;
    }
}
