//! The log engine `sqlite`: the recent group commits are rows of an `SQLite` database, as users of Kommander know it.
//!
//! Each blob is one transaction in the write-ahead log of `SQLite`, with one sync; the receipt adds a second one.
//! `SQLite` copies that log to its main file between two writes and not during one. A failed sync is final: nothing is
//! written after it, not even when the file is closed. `SQLite` opens its files itself, so this engine needs a
//! directory in the file system.

use std::ops::Range;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OptionalExtension as _};

use super::blobs::{Blobs, SQLITE_WAL_FILE};
use super::named_file::NamedFile;
use super::{StorageError, lock};
use crate::config::LogEngine;
use crate::env::Disk;
use crate::types::StorageId;

/// The log of `SQLite` is copied to the main file when it has grown by this number of bytes.
const CHECKPOINT_BYTES: usize = 4 * 1024 * 1024;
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
    writer: Mutex<Connection>,
    /// Reads do not wait for a write.
    reader: Mutex<Connection>,
    state: Mutex<State>,
}

#[derive(Clone, Debug)]
struct State {
    /// The first row that may still exist.
    stored_from: u64,
    seqs: Range<u64>,
    /// The bytes that were written since the last checkpoint.
    logged: usize,
}

impl SqliteBlobs {
    /// Opens the database. The blob `first` is the first one that is still needed.
    ///
    /// # Errors
    /// [`StorageError`], also if a blob is missing, or if the file belongs to another data directory.
    pub fn open(disk: &dyn Disk, storage_id: StorageId, first: u64) -> Result<Self, StorageError> {
        let name = LogEngine::Sqlite.file();
        let file = format!("{}/{name}", disk.location());
        let Some(directory) = disk.directory() else {
            let reason = "SQLite needs a directory in the file system".to_owned();
            return Err(StorageError::Io { file, reason });
        };
        let path = directory.join(name);
        let log = read_log(disk)?;
        // SQLite would create a new database, and delete the log.
        let is_missing = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
        if !log.is_empty() && path.metadata().map_or_else(is_missing, |file| file.len() == 0) {
            let reason = format!("it is missing or empty, but {SQLITE_WAL_FILE} was written before");
            return Err(StorageError::Corrupt { file, reason });
        }
        let opened = connect(&path).and_then(|writer| {
            let recovered = writer.query_row("PRAGMA wal_checkpoint(PASSIVE)", (), |row| row.get::<_, i64>(1))?;
            writer.execute_batch(SCHEMA)?;
            Ok((recovered, scan(&writer, first)?, writer, connect(&path)?))
        });
        let (recovered, found, writer, reader) = opened.map_err(|error| from_sqlite(&file, &error))?;
        let Found { start, stored, seqs } = found;
        // The receipt would show this, too. But earlier versions wrote none.
        if !is_header_intact(&log) || commits_after(&log, recovered) > 1 {
            let reason = format!("its log is damaged after frame {recovered}");
            return Err(StorageError::Corrupt { file, reason });
        }
        let (owner, last_epoch) = start.unwrap_or_else(|| (storage_id.to_string(), 0));
        if owner != storage_id.to_string() {
            let reason = format!("belongs to storage {owner}, and not to {storage_id}");
            return Err(StorageError::Mismatch { file, reason });
        }
        if stored != seqs.end - seqs.start {
            let reason = format!("one of the blobs {} to {} is missing", seqs.start, seqs.end - 1);
            return Err(StorageError::Corrupt { file, reason });
        }
        Ok(Self {
            file,
            storage_id,
            last_epoch: last_epoch.unsigned_abs(),
            writer: Mutex::new(writer),
            reader: Mutex::new(reader),
            state: Mutex::new(State {
                stored_from: 0,
                seqs,
                logged: 0,
            }),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn write(
        &self,
        seq: u64,
        blob: &[u8],
        State {
            stored_from,
            seqs,
            logged,
        }: &State,
    ) -> rusqlite::Result<()> {
        let mut writer = lock(&self.writer);
        if *logged > CHECKPOINT_BYTES {
            writer.query_row("PRAGMA wal_checkpoint(PASSIVE)", (), |_| Ok(()))?;
        }
        let transaction = writer.transaction()?;
        if *stored_from < seqs.start {
            transaction.execute("DELETE FROM blobs WHERE seq < ?1", [number(seqs.start)])?;
        }
        transaction
            .prepare_cached("INSERT INTO blobs (seq, bytes) VALUES (?1, ?2)")?
            .execute((number(seq), blob))?;
        transaction.commit()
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
        let mut writer = lock(&self.writer);
        let mut store = || {
            // Copies all blobs to the main file. After a failed sync, the system may keep parts of the log in memory
            // that no later sync writes.
            writer.query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |_| Ok(()))?;
            let transaction = writer.transaction()?;
            transaction.execute("DELETE FROM start", ())?;
            let row = (self.storage_id.to_string(), number(epoch));
            transaction.execute("INSERT INTO start (storage_id, epoch) VALUES (?1, ?2)", row)?;
            transaction.commit()
        };
        store().map_err(|error| from_sqlite(&self.file, &error))
    }

    fn seqs(&self) -> Range<u64> {
        self.state().seqs.clone()
    }

    fn append(&self, seq: u64, blob: &[u8]) -> Result<(), StorageError> {
        let before = self.state().clone();
        assert_eq!(seq, before.seqs.end, "blobs have consecutive numbers");
        let written = self.write(seq, blob, &before);
        written.map_err(|error| from_sqlite(&self.file, &error))?;
        let mut state = self.state();
        state.stored_from = before.seqs.start;
        state.seqs.end = seq + 1;
        let before = if before.logged > CHECKPOINT_BYTES {
            0
        } else {
            before.logged
        };
        state.logged = before + (blob.len().div_ceil(PAGE) + PATH_PAGES) * PAGE;
        Ok(())
    }

    fn read(&self, seq: u64) -> Result<Option<Vec<u8>>, StorageError> {
        let reader = lock(&self.reader);
        let blob = reader
            .prepare_cached("SELECT bytes FROM blobs WHERE seq = ?1")
            .and_then(|mut select| select.query_row([number(seq)], |row| row.get(0)).optional());
        blob.map_err(|error| from_sqlite(&self.file, &error))
    }

    fn remove_below(&self, seq: u64) {
        let mut state = self.state();
        assert!(state.seqs.contains(&seq), "the first remaining blob exists");
        state.seqs.start = seq;
    }
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open(path)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", "FULL")?;
    connection.pragma_update(None, "wal_autocheckpoint", 0)?;
    // The `-wal` file grows while another program reads the database. This limit lets it shrink afterwards.
    connection.pragma_update(None, "journal_size_limit", number(4 * CHECKPOINT_BYTES as u64))?;
    Ok(connection)
}

/// The content of the log of `SQLite`.
fn read_log(disk: &dyn Disk) -> Result<Vec<u8>, StorageError> {
    let file = NamedFile::open(disk, SQLITE_WAL_FILE)?;
    let length = usize::try_from(file.len()?).expect("the log fits into memory");
    let mut log = vec![0; length];
    file.read(0, &mut log)?;
    Ok(log)
}

/// The number of commits in the log after its first frames, which `SQLite` has recovered. `SQLite` drops everything
/// after the first damaged frame. A single commit there may have been interrupted; a second one proves that the first
/// was complete. See <https://www.sqlite.org/fileformat2.html#the_write_ahead_log>.
fn commits_after(log: &[u8], recovered: i64) -> usize {
    const HEADER: usize = 32;
    const FRAME_HEADER: usize = 24;
    let Some((header, frames)) = log.split_at_checked(HEADER) else {
        return 0;
    };
    let page = u32::from_be_bytes(header[8..12].try_into().expect("four bytes"));
    let frames = frames.chunks_exact(FRAME_HEADER + page as usize);
    let is_commit = |frame: &&[u8]| frame[8..16] == header[16..24] && frame[4..8] != [0; 4];
    frames
        .skip(usize::try_from(recovered).unwrap_or(0))
        .filter(is_commit)
        .count()
}

/// Whether the checksum of the header is right. Otherwise `SQLite` ignores all frames. The header is durable before the
/// first frame is written.
fn is_header_intact(log: &[u8]) -> bool {
    let Some((header, frames)) = log.split_at_checked(32) else {
        return true;
    };
    let word = |at: usize| {
        let bytes: [u8; 4] = header[at..at + 4].try_into().expect("four bytes");
        match header[3] & 1 {
            0 => u32::from_le_bytes(bytes),
            _ => u32::from_be_bytes(bytes),
        }
    };
    let sum = (0..24).step_by(8).fold((0_u32, 0_u32), |(first, second), at| {
        let first = first.wrapping_add(word(at)).wrapping_add(second);
        (first, second.wrapping_add(word(at + 4)).wrapping_add(first))
    });
    let stored = [24, 28].map(|at| u32::from_be_bytes(header[at..at + 4].try_into().expect("four bytes")));
    stored == [sum.0, sum.1] || frames.iter().all(|byte| *byte == 0)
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
    let (count, last) = connection.query_row(blobs, [number(first)], |row| {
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
fn number(value: u64) -> i64 {
    i64::try_from(value).expect("sequence numbers grow by one, from one")
}

fn from_sqlite(file: &str, error: &rusqlite::Error) -> StorageError {
    let (file, reason) = (file.to_owned(), error.to_string());
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => StorageError::Corrupt { file, reason },
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => StorageError::InUse { file },
        _ => StorageError::Io { file, reason },
    }
}
