//! What `log.redb` knows of the last run of the node, so that the next start notices files that are outdated copies.
//!
//! Peers notice that, too. The only voter of a partition has only these checks, and would otherwise repeat
//! fencing tokens.

use redb::{ReadableTable as _, Table, TableDefinition, WriteTransaction};

use super::database::NamedDatabase;
use crate::storage::StorageError;

const LAST_RUN: TableDefinition<&str, u64> = TableDefinition::new("last_run");
/// The number of the last blob at the last start or clean stop.
const LAST_BLOB: &str = "last_blob";
/// When the file of the blobs was created, in microseconds. A copy has a later time.
const FILE_CREATED: &str = "file_created";
/// The number of the last blob in a copy that was made after a clean stop.
const LAST_BLOB_OF_COPY: &str = "last_blob_of_copy";
/// Exists from a start until a clean stop.
const IS_RUNNING: &str = "is_running";
/// The number of a start that writes receipts, until its clean stop. Versions without receipts leave this row
/// unchanged, so it counts only if it is the number of the last start.
const RECEIPT_OF: &str = "receipt_of";
/// The highest `--first-token` so far. The log has it, too, but may lose it with its last commits.
const FIRST_TOKEN: &str = "first_token";
/// Only earlier versions store this, when they refuse a copy. They also store its time of creation.
const IS_COPY: &str = "is_copy";

/// The table `last_run`, in a transaction. All methods fail if redb fails.
pub struct LastRun<'t> {
    table: Table<'t, &'static str, u64>,
    database: &'t NamedDatabase,
}

impl<'t> LastRun<'t> {
    pub fn open(database: &'t NamedDatabase, transaction: &'t WriteTransaction) -> Result<Self, StorageError> {
        let table = transaction.open_table(LAST_RUN);
        let table = table.map_err(|error| database.error(error))?;
        Ok(Self { table, database })
    }

    /// The number of the last blob at the last start or clean stop; zero if there was none.
    pub fn last_blob(&self) -> Result<u64, StorageError> {
        Ok(self.get(LAST_BLOB)?.unwrap_or_default())
    }

    /// Whether the last run has stopped cleanly, with this blob as its last one.
    pub fn stopped_at(&self, last_blob: u64) -> Result<bool, StorageError> {
        Ok(self.get(IS_RUNNING)?.is_none() && self.get(LAST_BLOB)? == Some(last_blob))
    }

    /// Whether the directory is a copy of one that was not stopped cleanly. `created` is the time at which the file of
    /// the blobs was created, if the file system knows it.
    pub fn is_copy(&self, created: Option<u64>) -> Result<bool, StorageError> {
        Ok((self.is_other_file(created)? && self.get(IS_RUNNING)?.is_some()) || self.get(IS_COPY)?.is_some())
    }

    /// Whether the run `start` wrote receipts, and did not stop cleanly. Then only the receipt knows its last blob.
    pub fn crashed_with_receipt(&self, start: u64) -> Result<bool, StorageError> {
        Ok(self.get(RECEIPT_OF)? == Some(start))
    }

    /// Records that the run `start` writes receipts.
    pub fn expect_receipt(&mut self, start: u64) -> Result<(), StorageError> {
        self.set(RECEIPT_OF, Some(start))
    }

    /// Records a start. From now on, a copy counts as the original.
    pub fn start(&mut self, created: Option<u64>, last_blob: u64) -> Result<(), StorageError> {
        if self.is_other_file(created)? && self.get(IS_RUNNING)?.is_none() {
            self.set(LAST_BLOB_OF_COPY, Some(last_blob))?;
        }
        // A start that fails writes no blob. The next start then warns again.
        if self.get(LAST_BLOB_OF_COPY)? == Some(last_blob) {
            tracing::warn!(
                "this data directory is a copy that was made after a clean stop. It is outdated if the node has run since then. A single node, or one with \
                 --replication 1, then repeats fencing tokens: stop it, and use the latest directory or `kapu recover`"
            );
        }
        // A recovery may continue with fewer blobs.
        self.set(LAST_BLOB, Some(last_blob))?;
        self.set(IS_COPY, None)?;
        self.set(IS_RUNNING, Some(1))?;
        self.set(FILE_CREATED, created)
    }

    /// Records a clean stop. From now on, a copy of the directory is complete.
    pub fn stop(&mut self, last_blob: u64) -> Result<(), StorageError> {
        self.set(LAST_BLOB, Some(last_blob))?;
        self.set(RECEIPT_OF, None)?;
        self.set(IS_RUNNING, None)
    }

    /// The highest `--first-token` so far.
    pub fn first_token(&self) -> Result<Option<u64>, StorageError> {
        self.get(FIRST_TOKEN)
    }

    /// Records the `--first-token` of a start or a recovery.
    pub fn raise_first_token(&mut self, token: u64) -> Result<(), StorageError> {
        self.set(FIRST_TOKEN, self.first_token()?.max(Some(token)))
    }

    fn is_other_file(&self, created: Option<u64>) -> Result<bool, StorageError> {
        let times = self.get(FILE_CREATED)?.zip(created);
        Ok(times.is_some_and(|(then, now)| then != now))
    }

    fn get(&self, name: &str) -> Result<Option<u64>, StorageError> {
        let row = self.table.get(name).map_err(|error| self.database.error(error))?;
        Ok(row.map(|row| row.value()))
    }

    fn set(&mut self, name: &str, value: Option<u64>) -> Result<(), StorageError> {
        let changed = match value {
            Some(value) => self.table.insert(name, value),
            None => self.table.remove(name),
        };
        changed.map(drop).map_err(|error| self.database.error(error))
    }
}
