//! The files of the logs: one with the recent group commits, and `log.redb` with everything that is older.
//!
//! - One blob for each group commit, with consecutive numbers (see [`crate::storage::blobs`]).
//! - `FIRST_BLOB`: the place of the first blob that is still needed.
//! - `MOVED`: (partition, index) -> blob with one entry, for live entries whose original blob was removed.
//! - `BASES`: partition -> blob with the base and the hard state at the time when blobs were last removed.
//!
//! The state of the log results from `BASES`, then `MOVED`, then all blobs in order. Damage is never repaired or
//! skipped: if a blob is missing or damaged, the error contains its number.
//!
//! This module is in `redb`, and not in `log`, because only this folder uses the tables of redb.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use redb::{ReadTransaction, ReadableTable as _, TableDefinition, WriteTransaction};

use super::database::NamedDatabase;
use super::last_run::LastRun;
use super::meta::Meta;
use super::scan::{self, Scanned};
use crate::config::LogEngine;
use crate::env::Disk;
use crate::raft::{Entry, Persist};
use crate::storage::blobs::{Blobs, Part, PartReader, Place, blob_error};
use crate::storage::log::index::{Location, LogIndex, Run};
use crate::storage::log::record::{self, Record, RecordError, Span};
use crate::storage::read::{Budget, missing};
use crate::storage::receipt::Receipt;
use crate::storage::{Fact, LogWrite, StorageError};
use crate::types::{Index, PartitionId, StorageId};

/// Sequence number, number of the first sector, and position.
const FIRST_BLOB: TableDefinition<(), (u64, u64, u64)> = TableDefinition::new("first_blob");
pub(super) const MOVED: TableDefinition<(u32, u64), &[u8]> = TableDefinition::new("rewrite");
pub(super) const BASES: TableDefinition<u32, &[u8]> = TableDefinition::new("parts");
/// The number of moved entries that are read at a time.
const MOVED_READ_ENTRIES: u64 = 16;

/// The open files, with the index of each partition.
#[derive(Debug)]
pub struct LogFile {
    database: NamedDatabase,
    blobs: Box<dyn Blobs>,
    receipt: Option<Receipt>,
    indexes: RwLock<Vec<LogIndex>>,
    /// False in an inspection.
    has_started: AtomicBool,
}

impl LogFile {
    /// Creates missing tables.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn create_tables(database: &NamedDatabase, transaction: &WriteTransaction) -> Result<(), StorageError> {
        transaction
            .open_table(FIRST_BLOB)
            .map_err(|error| database.error(error))?;
        transaction.open_table(MOVED).map_err(|error| database.error(error))?;
        transaction.open_table(BASES).map_err(|error| database.error(error))?;
        Ok(())
    }

    /// Opens the recent group commits. Their file must be empty if the storage is new.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] with the first damaged blob.
    pub fn open_blobs(
        disk: &dyn Disk,
        database: &NamedDatabase,
        transaction: &WriteTransaction,
        (storage_id, is_new): (StorageId, bool),
        engine: LogEngine,
    ) -> Result<Box<dyn Blobs>, StorageError> {
        let first = transaction
            .open_table(FIRST_BLOB)
            .map_err(|error| database.error(error))?;
        let first = first.get(()).map_err(|error| database.error(error))?;
        let place = |(seq, first_number, position)| Place {
            seq,
            first_number,
            position,
        };
        let first = first.map(|row| place(row.value()));
        let blobs = engine.open(disk, storage_id, is_new, first.unwrap_or(Place::FIRST));
        let was_written = match &blobs {
            Ok(blobs) => !blobs.seqs().is_empty(),
            Err(error) => matches!(error, StorageError::Corrupt { .. } | StorageError::Mismatch { .. }),
        };
        if is_new && was_written {
            return Err(lost_log(database, engine.file()));
        }
        let blobs = blobs?;
        match first {
            Some(first) if blobs.seqs().is_empty() => Err(StorageError::corrupt(
                blobs.file(),
                format!("blob {} is missing", first.seq),
            )),
            _ => Ok(blobs),
        }
    }

    /// Begins an epoch. After this, blobs may be written.
    ///
    /// # Errors
    /// As [`Blobs::start`].
    pub fn start(&self, epoch: u64) -> Result<(), StorageError> {
        self.has_started.store(true, Relaxed);
        self.blobs.start(epoch)?;
        // A recovery may continue with fewer blobs.
        self.write_receipt(self.blobs.seqs().end - 1)
    }

    /// Writes the blob `seq`. After this, it may be acknowledged.
    ///
    /// # Errors
    /// As [`Blobs::append`].
    pub fn append(&self, seq: u64, blob: &[u8]) -> Result<(), StorageError> {
        self.blobs.append(seq, blob)?;
        self.write_receipt(seq)
    }

    /// Whether each blob is followed by a receipt.
    #[must_use]
    pub const fn writes_receipts(&self) -> bool {
        self.receipt.is_some()
    }

    fn write_receipt(&self, seq: u64) -> Result<(), StorageError> {
        self.receipt.as_ref().map_or(Ok(()), |receipt| receipt.write(seq))
    }

    /// Records a clean stop, for the checks of the next start. Does nothing after an inspection.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn record_stop(&self) -> Result<(), StorageError> {
        if !self.has_started.load(Relaxed) {
            return Ok(());
        }
        let transaction = self.database.begin_write()?;
        LastRun::open(&self.database, &transaction)?.stop(self.blobs.seqs().end - 1)?;
        // Without this commit, the next start makes the checks for a crash.
        self.database.commit_with_one_sync(transaction)
    }

    /// Stores the first blob that is still needed.
    pub(super) fn set_first_blob(&self, transaction: &WriteTransaction, seq: u64) -> Result<(), StorageError> {
        let place = self.blobs.place(seq).expect("the last blob is never removed");
        let mut first = transaction
            .open_table(FIRST_BLOB)
            .map_err(|error| self.database.error(error))?;
        first
            .insert((), (seq, place.first_number, place.position))
            .map_err(|error| self.database.error(error))?;
        Ok(())
    }

    /// Scans the files.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] with the first damaged blob or row.
    pub fn load(
        database: NamedDatabase,
        blobs: Box<dyn Blobs>,
        receipt: Option<Receipt>,
        logs: u32,
    ) -> Result<(Self, Scanned), StorageError> {
        let (indexes, found) = scan::scan(&database, &*blobs, logs)?;
        Ok((
            Self {
                database,
                blobs,
                receipt,
                indexes: RwLock::new(indexes),
                has_started: AtomicBool::new(false),
            },
            found,
        ))
    }

    /// The database, for the tasks that write.
    #[must_use]
    pub const fn database(&self) -> &NamedDatabase {
        &self.database
    }

    /// As [`NamedDatabase::close_or_warn`].
    pub fn close_or_warn(self) {
        self.database.close_or_warn();
    }

    /// The indexes of all partitions.
    pub fn indexes(&self) -> RwLockReadGuard<'_, Vec<LogIndex>> {
        self.indexes.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The indexes, to change them. Only the committer does this, and only for a short time: readers wait for it.
    pub fn indexes_mut(&self) -> RwLockWriteGuard<'_, Vec<LogIndex>> {
        self.indexes.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The recent group commits.
    #[must_use]
    pub fn blobs(&self) -> &dyn Blobs {
        &*self.blobs
    }

    /// Makes facts durable, atomically.
    ///
    /// # Errors
    /// [`StorageError`]. The state of the file is unknown then.
    pub fn remember<'f>(&self, facts: impl Iterator<Item = &'f Fact>) -> Result<(), StorageError> {
        let transaction = self.database.begin_write()?;
        {
            let mut meta = Meta::open(&self.database, &transaction)?;
            for fact in facts {
                match fact {
                    Fact::Peer(peer, life) => meta.set_peer(*peer, *life)?,
                    Fact::Origin(origin) => meta.set_origin(origin)?,
                    Fact::Doubted(members) => meta.set_doubts(members)?,
                    Fact::Refused(reason) => meta.set_refusal(Some(reason))?,
                    Fact::Removed => meta.set_removed(true)?,
                    Fact::Level(level) => meta.set_level(*level)?,
                }
            }
        }
        self.database.commit(transaction)
    }

    /// Makes the writes of a durable blob visible to readers.
    pub fn publish(&self, seq: u64, writes: &[(LogWrite, Span)]) {
        let mut indexes = self.indexes_mut();
        for (LogWrite { partition, persist }, span) in writes {
            let index = &mut indexes[slot(*partition)];
            let Persist {
                hard_state,
                reset,
                entries,
                ..
            } = persist;
            if let Some(hard_state) = hard_state {
                index.set_hard_state(*hard_state, Some(seq));
            }
            if let Some(position) = reset {
                index.reset(*position);
            }
            if let Some(first) = entries.first() {
                let location = Location::Blob(seq, *span);
                index.append(first.index, entries.iter().map(|entry| entry.term), location);
            }
        }
    }

    /// Reads entries: see [`super::super::LogStore::read`].
    ///
    /// # Errors
    /// If they cannot be read, or if one of them was compacted or never written.
    pub fn read(
        &self,
        partition: PartitionId,
        first: Index,
        last: Index,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut failed = None;
        loop {
            // The view contains the moved entries of this moment.
            let (runs, transaction) = {
                let indexes = self.indexes();
                let runs = indexes.get(slot(partition)).and_then(|index| index.find(first, last));
                let runs = runs.ok_or_else(|| missing(self.database.file(), partition, first, last))?;
                (runs, self.database.begin_read()?)
            };
            let read = self.read_runs(&transaction, partition, &runs, bytes_max);
            // If a blob was removed in the meantime, the index has a new location.
            if read.is_ok() || failed.as_ref() == Some(&runs) {
                return read;
            }
            failed = Some(runs);
        }
    }

    fn read_runs(
        &self,
        transaction: &ReadTransaction,
        partition: PartitionId,
        runs: &[Run],
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let part = |run: &Run| match run.location {
            Location::Blob(seq, span) => Some(Part {
                seq,
                bytes: span.range(),
            }),
            Location::Moved => None,
        };
        let parts = Vec::from_iter(runs.iter().filter_map(part));
        let mut records = PartReader::new(&*self.blobs, &parts);
        let mut budget = Budget::new(bytes_max);
        let mut entries = Vec::new();
        for run in runs {
            let mut next = run.first;
            while next <= run.last {
                for entry in self.read_from(transaction, &mut records, partition, Run { first: next, ..*run })? {
                    if !budget.take(entry.payload.len()) {
                        return Ok(entries);
                    }
                    next = entry.index.next();
                    entries.push(entry);
                }
            }
        }
        Ok(entries)
    }

    /// Reads at least the first entry of a run. A run of moved entries may be as large as the whole log, so it is read
    /// in parts. A run in a blob is the next one of `records`.
    fn read_from(
        &self,
        transaction: &ReadTransaction,
        records: &mut PartReader<'_>,
        partition: PartitionId,
        mut run: Run,
    ) -> Result<Vec<Entry>, StorageError> {
        let entries = match run.location {
            Location::Blob(seq, _) => {
                let record = records.next_part()?.ok_or_else(|| missing_blob(&*self.blobs, seq))?;
                record::decode_entries(&record, partition, (run.first, run.last))
                    .map_err(|error| blob_error(self.blobs.file(), seq, error))?
            }
            Location::Moved => {
                run.last = run.last.min(Index(run.first.0 + MOVED_READ_ENTRIES - 1));
                self.read_moved(transaction, partition, run)?
            }
        };
        let wanted = run.first.0..=run.last.0;
        if !entries.iter().map(|entry| entry.index.0).eq(wanted) {
            let Run { first, last, location } = run;
            return Err(self.database.corrupt(format!(
                "entries {first} to {last} of partition {partition} are missing in {location:?}"
            )));
        }
        Ok(entries)
    }

    /// Reads a blob.
    pub(super) fn blob(&self, seq: u64) -> Result<Vec<u8>, StorageError> {
        read_blob(&*self.blobs, seq)
    }

    fn read_moved(
        &self,
        transaction: &ReadTransaction,
        partition: PartitionId,
        run: Run,
    ) -> Result<Vec<Entry>, StorageError> {
        let moved = transaction
            .open_table(MOVED)
            .map_err(|error| self.database.error(error))?;
        let range = (partition.0, run.first.0)..=(partition.0, run.last.0);
        let mut entries = Vec::new();
        for row in moved.range(range).map_err(|error| self.database.error(error))? {
            let (key, value) = row.map_err(|error| self.database.error(error))?;
            let (_, index) = key.value();
            let damaged = |error| row_error(&self.database, partition, index, error);
            for item in record::decode(value.value(), index).map_err(damaged)? {
                if let (_, Record::Entries(read)) = item.map_err(damaged)? {
                    entries.extend(read.copy(run.first, run.last));
                }
            }
        }
        Ok(entries)
    }
}

/// The error if the blobs exist, but the database does not know of them.
pub(in crate::storage) fn lost_log(database: &NamedDatabase, other_file: &str) -> StorageError {
    database.corrupt(format!("it was missing or empty, but {other_file} was written before"))
}

/// Reads a blob.
pub(super) fn read_blob(blobs: &dyn Blobs, seq: u64) -> Result<Vec<u8>, StorageError> {
    blobs.read(seq)?.ok_or_else(|| missing_blob(blobs, seq))
}

fn missing_blob(blobs: &dyn Blobs, seq: u64) -> StorageError {
    StorageError::corrupt(blobs.file(), format!("blob {seq} is missing"))
}

/// The position of a partition in a list of all partitions.
pub(in crate::storage) fn slot(partition: PartitionId) -> usize {
    usize::try_from(partition.0).unwrap_or(usize::MAX)
}

pub(super) fn row_error(
    database: &NamedDatabase,
    partition: PartitionId,
    index: u64,
    error: RecordError,
) -> StorageError {
    database.corrupt(format!("entry {index} of partition {partition} is damaged: {error}"))
}
