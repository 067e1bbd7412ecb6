//! One redb database: opening, closing, and the conversion of errors.
//!
//! All files use the same options: an explicit page cache, an integrity check of all pages at the start, default
//! durability, and no savepoints. Damage is reported as an error, with one exception: see
//! [`NamedDatabase::commit_with_one_sync`].

use std::io;
use std::sync::{Mutex, PoisonError};

use redb::{Database, ReadTransaction, StorageBackend, WriteTransaction};

use crate::env::{Disk, DiskFile};
use crate::storage::StorageError;

/// An open database with its file name, for messages.
#[derive(Debug)]
pub struct NamedDatabase {
    /// A read transaction of the last commit, kept until the next write begins.
    ///
    /// After each commit, redb frees the replaced pages in a second, in-memory commit. While a reader may still use
    /// those pages, redb instead frees them as part of the next commit, which costs nothing extra. The second commit
    /// takes a quarter of the time of a small commit, so this transaction makes sure that there is always a reader. As
    /// a consequence, pages are freed one commit later.
    latest: Mutex<Option<ReadTransaction>>,
    database: Database,
    file: String,
}

impl NamedDatabase {
    /// Opens or creates `name` on `disk`, with a page cache of `cache_bytes`. Reads and checks all pages in use.
    ///
    /// # Errors
    /// [`StorageError`] if the file is in use, unreadable, corrupt, or has another format.
    pub fn open(disk: &dyn Disk, name: &str, cache_bytes: usize) -> Result<Self, StorageError> {
        let file = format!("{}/{name}", disk.location());
        let backend = disk.open(name).map_err(|error| StorageError::from_io(&file, &error))?;
        discard_unborn(&*backend).map_err(|error| StorageError::from_io(&file, &error))?;
        let database = Database::builder()
            .set_cache_size(cache_bytes)
            .set_check_integrity_on_open(true)
            .create_with_backend(Backend(backend))
            .map_err(|error| from_redb(&file, error))?;
        Ok(Self {
            latest: Mutex::default(),
            database,
            file,
        })
    }

    /// The path of the file, for messages.
    #[must_use]
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Starts a write transaction. Waits while another one is open: `log.redb` has two writers, the committer when it
    /// removes old blobs, and the task that stores facts.
    ///
    /// # Errors
    /// [`StorageError`] if the database has failed before.
    pub fn begin_write(&self) -> Result<WriteTransaction, StorageError> {
        let latest = self.begin_read()?;
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(latest);
        self.database.begin_write().map_err(|error| self.error(error))
    }

    /// Makes a transaction durable. An empty commit follows it, so redb can only drop that one, and reports damage to
    /// this one. redb's commit in two phases also needs two syncs, but then one bit without a checksum decides which
    /// commit counts.
    ///
    /// # Errors
    /// [`StorageError`]. The state of the file is unknown then, and the commit must not be retried.
    pub fn commit(&self, transaction: WriteTransaction) -> Result<(), StorageError> {
        self.commit_with_one_sync(transaction)?;
        self.commit_with_one_sync(self.begin_write()?)
    }

    /// Makes a transaction durable in half the time. If it is the last one before a crash, and is then damaged, redb
    /// takes it for an incomplete write, and drops it without an error. So use this only if a start notices that loss
    /// in another file, or if the loss is harmless.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub fn commit_with_one_sync(&self, transaction: WriteTransaction) -> Result<(), StorageError> {
        transaction.commit().map_err(|error| self.error(error))
    }

    /// A consistent view of the last commit.
    ///
    /// # Errors
    /// [`StorageError`] if the database has failed before.
    pub fn begin_read(&self) -> Result<ReadTransaction, StorageError> {
        use redb::ReadableDatabase as _;
        self.database.begin_read().map_err(|error| self.error(error))
    }

    /// Closes the file cleanly, so that the next start need not repair it.
    ///
    /// # Errors
    /// [`StorageError`] if a write or a sync fails. No commit is lost.
    pub fn close(self) -> Result<(), StorageError> {
        let Self { latest, database, file } = self;
        drop(latest);
        database.close().map_err(|error| from_redb(&file, error))
    }

    /// Like [`Self::close`], but only logs an error. For background tasks, which cannot return one.
    pub fn close_or_warn(self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "cannot close the file cleanly; the next start will repair it");
        }
    }

    /// Converts an error of redb.
    pub fn error(&self, error: impl Into<redb::Error>) -> StorageError {
        from_redb(&self.file, error)
    }

    /// An error for damaged content.
    pub fn corrupt(&self, reason: impl Into<String>) -> StorageError {
        StorageError::corrupt(&self.file, reason.into())
    }

    /// An error for a file whose cluster uses this unknown feature level.
    pub fn newer(&self, level: u64) -> StorageError {
        let file = self.file.clone();
        StorageError::Newer { file, level }
    }

    /// An error for a file that belongs to another node or cluster.
    pub fn mismatch(&self, reason: impl Into<String>) -> StorageError {
        StorageError::Mismatch {
            file: self.file.clone(),
            reason: reason.into(),
        }
    }
}

/// The number of bytes that redb writes to a new file before it writes the magic number at the start.
const HEADER_BYTES: usize = 512;
/// New files are always smaller than this.
const UNBORN_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Clears a file whose creation was interrupted: redb would not recognise it, and the node could never start.
///
/// Such a file has no magic number, and only zeros after the header. A database that was used never looks like this.
fn discard_unborn(file: &dyn DiskFile) -> io::Result<()> {
    let length = file.len()?;
    if length == 0 || length > UNBORN_BYTES_MAX {
        return Ok(());
    }
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read(0, &mut bytes)?;
    let (header, rest) = bytes.split_at(bytes.len().min(HEADER_BYTES));
    let is_unborn = header.iter().take(8).chain(rest).all(|byte| *byte == 0);
    if is_unborn { file.set_len(0) } else { Ok(()) }
}

fn from_redb(file: &str, error: impl Into<redb::Error>) -> StorageError {
    let file = file.to_owned();
    match error.into() {
        redb::Error::DatabaseAlreadyOpen | redb::Error::LockProtocolMismatch => StorageError::InUse { file },
        redb::Error::Io(error) => StorageError::from_io(&file, &error),
        redb::Error::Corrupted(reason) => StorageError::Corrupt { file, reason },
        redb::Error::UpgradeRequired(version) => StorageError::Mismatch {
            file,
            reason: format!(
                "has the redb file format {version}, which this version of kapu cannot read; use the version that has written it"
            ),
        },
        error @ (redb::Error::TableTypeMismatch { .. } | redb::Error::TypeDefinitionChanged { .. }) => {
            StorageError::Corrupt {
                file,
                reason: error.to_string(),
            }
        }
        error => StorageError::Io {
            file,
            reason: error.to_string(),
        },
    }
}

/// redb needs a concrete type, and [`Disk`] returns a trait object.
#[derive(Debug)]
struct Backend(Box<dyn DiskFile>);

impl StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }
}
