//! The log engine `sqlite`: the recent group commits are rows of an `SQLite` database, as users of Kommander know it.
//!
//! Each blob is one transaction in the write-ahead log (WAL) of `SQLite`, with one sync; the receipt adds a second one.
//! When the WAL has grown, the next write first copies it to the main file, and its batch waits for that. A failed sync
//! is final: nothing is written after it, not even when the file is closed. `SQLite` opens its files itself, so this
//! engine needs a directory in the file system. [`super::sqlite_wal`] checks the WAL before `SQLite` reads it.

use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OptionalExtension as _, ffi};

use super::Blobs;
use super::sqlite_wal::WAL_FILE;
use crate::config::LogEngine;
use crate::env::Disk;
use crate::storage::named_file::NamedFile;
use crate::storage::{StorageError, advice, lock};
use crate::types::StorageId;

/// The WAL is copied to the main file when it has grown by this number of bytes.
const CHECKPOINT_BYTES: usize = 4 * 1024 * 1024;
/// The `-wal` file shrinks to this size when the WAL begins again. It does that after a checkpoint, if nobody reads.
const WAL_BYTES_KEPT: usize = 4 * CHECKPOINT_BYTES;
/// Above this size of the WAL, the node warns. Its own reads are too short to let it grow so far.
const WAL_BYTES_WARNING: usize = 8 * CHECKPOINT_BYTES;
/// A transaction writes whole pages: those of the blob, and the path to it in the tree.
const PAGE: usize = 4096;
const PATH_PAGES: usize = 2;

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS blobs (seq INTEGER PRIMARY KEY, bytes BLOB NOT NULL);
    CREATE TABLE IF NOT EXISTS start (storage_id TEXT NOT NULL, epoch INTEGER NOT NULL);";

/// The open database.
#[derive(Debug)]
pub struct SqliteBlobs {
    file: String,
    storage_id: StorageId,
    last_epoch: u64,
    writer: Mutex<Writer>,
    /// Reads do not wait for a write.
    reader: Mutex<Connection>,
    seqs: Mutex<Range<u64>>,
}

#[derive(Debug)]
struct Writer {
    connection: Connection,
    /// The first row that may still exist.
    stored_from: u64,
    /// An estimate of the bytes that were written since the last checkpoint.
    wal_bytes: usize,
    /// Whether the WAL was above [`WAL_BYTES_WARNING`] at the last checkpoint.
    was_too_long: bool,
}

impl SqliteBlobs {
    /// Opens the database, or creates it if the data directory `is_new`. The blob `first` is the first one that is
    /// still needed.
    ///
    /// # Errors
    /// [`StorageError`], also if a blob is missing, or if the file belongs to another data directory.
    pub fn open(disk: &dyn Disk, storage_id: StorageId, is_new: bool, first: u64) -> Result<Self, StorageError> {
        let name = LogEngine::Sqlite.file();
        let file = format!("{}/{name}", disk.location());
        let Some(directory) = disk.directory() else {
            let reason = "SQLite needs a directory in the file system".to_owned();
            return Err(StorageError::Io { file, reason });
        };
        let path = directory.join(name);
        let has_wal = NamedFile::open(disk, WAL_FILE)?.len()? > 0;
        // SQLite would create a new database with a new WAL. That WAL would damage the right file when it is put back.
        let is_missing = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
        let is_empty = path.metadata().map_or_else(is_missing, |file| file.len() == 0);
        if is_empty && (has_wal || !is_new) {
            let reason = "it is missing or empty, but it was written before".to_owned();
            return Err(StorageError::Corrupt { file, reason });
        }
        let opened = connect(&path).and_then(|writer| {
            writer.execute_batch(SCHEMA)?;
            Ok((scan(&writer, first)?, writer, connect(&path)?))
        });
        let (found, writer, reader) = opened.map_err(|error| match from_sqlite(&file, &error) {
            // A database that was created just now has no old damage.
            StorageError::Corrupt { file, .. } if is_empty => disk_failure(file, &error),
            error => error,
        })?;
        let Found { start, stored, seqs } = found;
        let (owner, last_epoch) = start.unwrap_or_else(|| (storage_id.to_string(), 0));
        if owner != storage_id.to_string() {
            let reason = advice::other_storage(owner, storage_id);
            return Err(StorageError::Mismatch { file, reason });
        }
        if stored != seqs.end - seqs.start {
            let reason = advice::missing_at_start(format_args!("one of the blobs {} to {}", seqs.start, seqs.end - 1));
            return Err(StorageError::Corrupt { file, reason });
        }
        Ok(Self {
            // The latest blobs are in the second file, so the checks of a start cannot tell which one is wrong.
            file: format!("{file} (or its -wal file)"),
            storage_id,
            last_epoch: last_epoch.unsigned_abs(),
            writer: Mutex::new(Writer {
                connection: writer,
                stored_from: 0,
                wal_bytes: 0,
                was_too_long: false,
            }),
            reader: Mutex::new(reader),
            seqs: Mutex::new(seqs),
        })
    }
}

impl Writer {
    /// Adds the blob `seq`, and deletes the rows below `first`.
    fn write(&mut self, seq: u64, blob: &[u8], first: u64) -> rusqlite::Result<()> {
        if self.wal_bytes > CHECKPOINT_BYTES {
            self.checkpoint()?;
        }
        let transaction = self.connection.transaction()?;
        if self.stored_from < first {
            transaction.execute("DELETE FROM blobs WHERE seq < ?1", [signed(first)])?;
        }
        transaction
            .prepare_cached("INSERT INTO blobs (seq, bytes) VALUES (?1, ?2)")?
            .execute((signed(seq), blob))?;
        transaction.commit()?;
        self.stored_from = first;
        self.wal_bytes += (blob.len().div_ceil(PAGE) + PATH_PAGES) * PAGE;
        Ok(())
    }

    /// Copies the WAL to the main file, as far as no reader needs it.
    fn checkpoint(&mut self) -> rusqlite::Result<()> {
        let pages: i64 = self
            .connection
            .query_row("PRAGMA wal_checkpoint(PASSIVE)", (), |row| row.get(1))?;
        let is_too_long = pages > signed((WAL_BYTES_WARNING / PAGE) as u64);
        if is_too_long && !self.was_too_long {
            tracing::warn!(
                "{WAL_FILE} grows, and may fill the disk. Probably another program reads the database, for example sqlite3; end that program"
            );
        }
        (self.wal_bytes, self.was_too_long) = (0, is_too_long);
        Ok(())
    }
}

impl Blobs for SqliteBlobs {
    fn file(&self) -> &str {
        &self.file
    }

    fn last_epoch(&self) -> u64 {
        self.last_epoch
    }

    fn start(&self, epoch: u64) -> Result<(), StorageError> {
        let writer = &mut lock(&self.writer).connection;
        let mut store = || {
            // After a failed sync, the system may keep parts of the WAL in memory that no later sync writes.
            empty_wal(writer)?;
            let transaction = writer.transaction()?;
            transaction.execute("DELETE FROM start", ())?;
            let row = (self.storage_id.to_string(), signed(epoch));
            transaction.execute("INSERT INTO start (storage_id, epoch) VALUES (?1, ?2)", row)?;
            transaction.commit()
        };
        store().map_err(|error| from_sqlite(&self.file, &error))
    }

    fn seqs(&self) -> Range<u64> {
        lock(&self.seqs).clone()
    }

    fn append(&self, seq: u64, blob: &[u8]) -> Result<(), StorageError> {
        let seqs = self.seqs();
        assert_eq!(seq, seqs.end, "blobs have consecutive numbers");
        let written = lock(&self.writer).write(seq, blob, seqs.start);
        written.map_err(|error| from_sqlite(&self.file, &error))?;
        lock(&self.seqs).end = seq + 1;
        Ok(())
    }

    fn read(&self, seq: u64) -> Result<Option<Vec<u8>>, StorageError> {
        let reader = lock(&self.reader);
        let blob = reader
            .prepare_cached("SELECT bytes FROM blobs WHERE seq = ?1")
            .and_then(|mut select| select.query_row([signed(seq)], |row| row.get(0)).optional());
        blob.map_err(|error| from_sqlite(&self.file, &error))
    }

    fn remove_below(&self, seq: u64) {
        let mut seqs = lock(&self.seqs);
        assert!(seqs.contains(&seq), "the first remaining blob exists");
        seqs.start = seq;
    }
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    // `SQLite` would read a relative path that begins with `file:` as a URI.
    let connection = Connection::open(Path::new(".").join(path))?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    // A failed write or sync is reported after the row of this statement. `pragma_update` would not read that far.
    connection.query_one("PRAGMA journal_mode = WAL", (), |_| Ok(()))?;
    connection.pragma_update(None, "synchronous", "FULL")?;
    connection.pragma_update(None, "wal_autocheckpoint", 0)?;
    // The `-wal` file grows while another program reads the database. This limit lets it shrink afterwards.
    connection.pragma_update(None, "journal_size_limit", signed(WAL_BYTES_KEPT as u64))?;
    Ok(connection)
}

/// Moves all blobs to the main file. `SQLite` reports a reader that prevents this in a column, and not as an error.
fn empty_wal(writer: &Connection) -> rusqlite::Result<()> {
    let is_busy = writer.query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |row| row.get(0))?;
    match is_busy {
        true => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None)),
        false => Ok(()),
    }
}

/// The rows of the database at the start.
struct Found {
    /// The owner of the file, and the epoch.
    start: Option<(String, i64)>,
    /// The number of blobs from the first one that is needed on.
    stored: u64,
    /// Their range, if none is missing.
    seqs: Range<u64>,
}

fn scan(connection: &Connection, first: u64) -> rusqlite::Result<Found> {
    let start = connection.query_row("SELECT storage_id, epoch FROM start", (), |row| {
        Ok((row.get(0)?, row.get(1)?))
    });
    let blobs = "SELECT COUNT(*), MAX(seq) FROM blobs WHERE seq >= ?1";
    let (count, last) = connection.query_row(blobs, [signed(first)], |row| {
        Ok((row.get::<_, i64>(0)?, row.get::<_, Option<i64>>(1)?))
    })?;
    let end = last.map_or(first, |last| last.unsigned_abs() + 1);
    Ok(Found {
        start: start.optional()?,
        stored: count.unsigned_abs(),
        seqs: first..end,
    })
}

/// `SQLite` has only signed numbers.
fn signed(value: u64) -> i64 {
    i64::try_from(value).expect("all stored numbers are far below 2^63")
}

fn from_sqlite(file: &str, error: &rusqlite::Error) -> StorageError {
    let (file, reason) = (file.to_owned(), error.to_string());
    match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => StorageError::Corrupt { file, reason },
        // SQLite turns EIO into this code. Only `unsafe` code could ask it for the error of the system.
        Some(ErrorCode::DatabaseCorrupt) => {
            let reason = format!(
                "{reason}. SQLite says the same if a read has failed, so first check the disk (`dmesg`), and start the node again. Follow the next \
                 steps only if the disk works and this error remains"
            );
            StorageError::Corrupt { file, reason }
        }
        Some(ErrorCode::SystemIoFailure) => disk_failure(file, error),
        // The other program is not kapu: a second node fails earlier, at the lock of `log.redb`.
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => {
            let reason = format!("{reason}; end the other program that has opened it, for example sqlite3");
            StorageError::Io { file, reason }
        }
        _ => StorageError::Io { file, reason },
    }
}

fn disk_failure(file: String, error: &rusqlite::Error) -> StorageError {
    let reason = format!("{error}; check whether the disk is full or broken");
    StorageError::Io { file, reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::file::FileDisk;

    /// Symptom: a forgotten transaction in sqlite3 filled the disk, and the log said nothing before.
    #[test]
    fn a_reader_that_lets_the_wal_grow_causes_one_warning() {
        let (directory, log) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let logger = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
        let _logger = tracing::subscriber::set_default(logger);
        let blobs = SqliteBlobs::open(&FileDisk::new(directory.path()), StorageId(1), true, 0).unwrap();
        let blob = vec![0; CHECKPOINT_BYTES];
        let warnings_after = |bytes: usize| {
            for _ in 0..bytes / blob.len() {
                blobs.append(blobs.seqs().end, &blob).unwrap();
            }
            let said = std::fs::read_to_string(&log).unwrap();
            said.matches("another program reads the database").count()
        };
        let too_much = WAL_BYTES_WARNING + 2 * CHECKPOINT_BYTES;
        assert_eq!(warnings_after(too_much), 0, "nobody reads");

        let reader = Connection::open(directory.path().join(LogEngine::Sqlite.file())).unwrap();
        reader.execute_batch("BEGIN").unwrap();
        reader.query_one("SELECT COUNT(*) FROM blobs", (), |_| Ok(())).unwrap();
        assert_eq!(warnings_after(too_much), 1);

        drop(reader);
        assert_eq!(warnings_after(3 * CHECKPOINT_BYTES), 1);
        let wal = directory.path().join(WAL_FILE).metadata().unwrap();
        assert!(wal.len() <= WAL_BYTES_KEPT as u64, "{} bytes", wal.len());
    }
}
