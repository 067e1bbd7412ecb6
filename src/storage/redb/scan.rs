//! The initial scan of the log's files, which builds the indexes of the partitions.
//!
//! It applies `BASES`, then `MOVED`, then all blobs in order. It does not change the file. It stops at the first
//! damaged row, with an error that names it.

use redb::{ReadTransaction, ReadableTable as _};

use super::database::NamedDatabase;
use super::log_file::{BASES, MOVED, read_blob, row_error, slot};
use crate::raft::Position;
use crate::storage::StorageError;
use crate::storage::blobs::{Blobs, blob_error};
use crate::storage::log::index::{Location, LogIndex};
use crate::storage::log::record::{self, Record, RecordError};
use crate::types::{Index, PartitionId};

/// The result of the scan, in addition to the indexes.
#[derive(Debug, Default)]
pub struct Scanned {
    /// The number of the first blob, or of the next one if there is none.
    pub first_blob: u64,
    /// The length of each blob in bytes.
    pub blob_bytes: Vec<usize>,
    /// The base of each partition in `BASES`. The index may have a later one from a blob.
    pub saved_bases: Vec<Position>,
    /// The first and the last row of each partition in `MOVED`.
    pub moved: Vec<Option<(Index, Index)>>,
}

/// Scans the files of `logs` partitions, which include the system partition.
///
/// # Errors
/// [`StorageError::Corrupt`] with the first damaged blob or row.
pub fn scan(database: &NamedDatabase, blobs: &dyn Blobs, logs: u32) -> Result<(Vec<LogIndex>, Scanned), StorageError> {
    let mut scan = Scan {
        database,
        indexes: (0..logs).map(|_| LogIndex::default()).collect(),
        found: Scanned {
            moved: (0..logs).map(|_| None).collect(),
            ..Scanned::default()
        },
    };
    let transaction = database.begin_read()?;
    scan.bases(&transaction)?;
    scan.found.saved_bases = scan.indexes.iter().map(LogIndex::base).collect();
    scan.moved(&transaction)?;
    scan.blobs(blobs)?;
    scan.check()?;
    Ok((scan.indexes, scan.found))
}

/// The state of the scan.
struct Scan<'d> {
    database: &'d NamedDatabase,
    indexes: Vec<LogIndex>,
    found: Scanned,
}

impl Scan<'_> {
    fn index(&mut self, partition: PartitionId) -> Result<&mut LogIndex, StorageError> {
        let last = self.indexes.len() - 1;
        let unknown = || {
            self.database.corrupt(format!(
                "it contains partition {partition}, but the last one is the system partition {last}"
            ))
        };
        self.indexes.get_mut(slot(partition)).ok_or_else(unknown)
    }

    fn bases(&mut self, transaction: &ReadTransaction) -> Result<(), StorageError> {
        let database = self.database;
        let rows = transaction.open_table(BASES).map_err(|error| database.error(error))?;
        for row in rows.iter().map_err(|error| database.error(error))? {
            let (key, value) = row.map_err(|error| database.error(error))?;
            let number = key.value();
            let bad = |error| database.corrupt(format!("the row of partition {number} is damaged: {error}"));
            for item in record::decode(value.value(), u64::from(number)).map_err(bad)? {
                let (partition, record) = item.map_err(bad)?;
                if partition.0 != number {
                    return Err(bad(RecordError::Field("partition")));
                }
                self.replay(partition, record, None)?;
            }
        }
        Ok(())
    }

    fn moved(&mut self, transaction: &ReadTransaction) -> Result<(), StorageError> {
        let database = self.database;
        let rows = transaction.open_table(MOVED).map_err(|error| database.error(error))?;
        for row in rows.iter().map_err(|error| database.error(error))? {
            let (key, value) = row.map_err(|error| database.error(error))?;
            let (number, index) = key.value();
            let bad = |error| row_error(database, PartitionId(number), index, error);
            for item in record::decode(value.value(), index).map_err(bad)? {
                let (partition, record) = item.map_err(bad)?;
                if partition.0 != number {
                    return Err(bad(RecordError::Field("partition")));
                }
                self.replay(partition, record, None)?;
                let moved = &mut self.found.moved[slot(partition)];
                *moved = Some((moved.map_or(Index(index), |(first, _)| first), Index(index)));
            }
        }
        Ok(())
    }

    fn blobs(&mut self, blobs: &dyn Blobs) -> Result<(), StorageError> {
        self.found.first_blob = blobs.seqs().start;
        for seq in blobs.seqs() {
            self.blob(blobs, seq)?;
        }
        Ok(())
    }

    fn blob(&mut self, blobs: &dyn Blobs, seq: u64) -> Result<(), StorageError> {
        let blob = read_blob(blobs, seq)?;
        for item in record::decode(&blob, seq).map_err(|error| blob_error(blobs.file(), seq, error))? {
            let (partition, record) = item.map_err(|error| blob_error(blobs.file(), seq, error))?;
            self.replay(partition, record, Some(seq))?;
        }
        self.found.blob_bytes.push(blob.len());
        Ok(())
    }

    /// Applies a record of the blob `seq`, or of a row.
    fn replay(&mut self, partition: PartitionId, record: Record<'_>, seq: Option<u64>) -> Result<(), StorageError> {
        let index = self.index(partition)?;
        match record {
            Record::HardState(hard_state) => index.set_hard_state(hard_state, seq),
            Record::Entries(entries) => {
                let location = seq.map_or(Location::Moved, |seq| Location::Blob(seq, entries.span));
                index.append(entries.first, entries.iter().map(|(_, term, _)| term), location);
            }
            Record::Reset(position) | Record::Base(position) => index.reset(position),
        }
        Ok(())
    }

    fn check(&self) -> Result<(), StorageError> {
        for (partition, index) in self.indexes.iter().enumerate() {
            if let Some(gap) = index.gap() {
                return Err(self
                    .database
                    .corrupt(format!("entry {gap} of partition {partition} is missing")));
            }
        }
        Ok(())
    }
}
