//! The files of a data directory in the file system: the production implementation of [`Disk`].
//!
//! Each open file has an exclusive lock, which the system releases at the end of the process, so only one process can
//! use the directory. A sync is one fdatasync; after a file was created, its directory is synced too. Files grow by
//! chunks that are filled with zeros in advance: a sync then writes to existing blocks, and the file system need not
//! record new ones in its journal (measured: 0.3 ms instead of 0.4 ms for a commit of 9 KiB).
//!
//! Errors are not retried, and data is not cached here: redb and the system have page caches.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use rustix::process::{Resource, getrlimit};

use crate::env::{BoxFuture, Disk, DiskFile};

/// A data directory. It is created when the first file is opened.
#[derive(Clone, Debug)]
pub struct FileDisk {
    directory: PathBuf,
}

impl FileDisk {
    /// The data directory at `directory`. Does not access it yet.
    #[must_use]
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: directory.into(),
        }
    }
}

impl Disk for FileDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        std::fs::create_dir_all(&self.directory)?;
        let file = open_file(&self.directory.join(name))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::ErrorKind::WouldBlock.into(),
            TryLockError::Error(error) => error,
        })?;
        if file.metadata()?.len() == 0 {
            sync_directory(&self.directory)?;
        }
        Ok(Box::new(LockedFile::new(file)?))
    }

    fn pace(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn location(&self) -> String {
        self.directory.display().to_string()
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.directory)
    }
}

#[expect(clippy::disallowed_methods, reason = "only the production disk opens files")]
fn open_file(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
}

/// Makes the names of new files durable. The parents of `directory` may be new too, so this syncs all of them that are
/// in the same file system. Skips a directory that this user may not read, because it cannot be opened for a sync.
#[expect(clippy::disallowed_methods, reason = "only the production disk opens files")]
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    let device = directory.metadata()?.dev();
    for path in directory.canonicalize()?.ancestors() {
        // A mount point is not new, so its parents need no sync.
        if path.metadata()?.dev() != device {
            break;
        }
        match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            opened => opened?.sync_all()?,
        }
    }
    Ok(())
}

/// When a file was created, in microseconds since 1970, if its file system records that.
pub(super) fn created_us(path: &Path) -> Option<u64> {
    let created = path.metadata().ok()?.created().ok()?;
    u64::try_from(created.duration_since(UNIX_EPOCH).ok()?.as_micros()).ok()
}

/// An open file with an exclusive lock.
#[derive(Debug)]
struct LockedFile {
    file: File,
    /// Whether the blocks of each chunk exist. A chunk is filled before data is written to it.
    filled: Mutex<Vec<bool>>,
}

/// The size of a chunk: small enough that filling it causes no noticeable delay.
const CHUNK_BYTES: u64 = 256 * 1024;
const ZEROS: &[u8] = &[0; 256 * 1024];

impl LockedFile {
    fn new(file: File) -> io::Result<Self> {
        let chunks = chunks(file.metadata()?.len());
        Ok(Self {
            file,
            filled: Mutex::new(vec![true; chunks]),
        })
    }

    fn filled(&self) -> MutexGuard<'_, Vec<bool>> {
        self.filled.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fills the chunks between `offset` and `end` with zeros, if they are not filled yet. Never changes the length of
    /// the file.
    fn fill(&self, offset: u64, end: u64) -> io::Result<()> {
        let mut filled = self.filled();
        if filled.len() < chunks(end) {
            filled.resize(chunks(end), false);
        }
        let (first, mut is_changed) = (chunks(offset + 1) - 1, false);
        for (chunk, filled) in (first..).zip(&mut filled[first..chunks(end)]) {
            if !std::mem::replace(filled, true) {
                self.write_zeros(chunk as u64 * CHUNK_BYTES)?;
                is_changed = true;
            }
        }
        // Otherwise the disk might read a sector while its zeros are replaced by data, and store half of each.
        if is_changed { self.sync_data() } else { Ok(()) }
    }

    fn write_zeros(&self, start: u64) -> io::Result<()> {
        let length = self.file.metadata()?.len().saturating_sub(start).min(CHUNK_BYTES);
        let length = usize::try_from(length).expect("a chunk fits into memory");
        self.file.write_all_at(&ZEROS[..length], start)
    }
}

impl Drop for LockedFile {
    /// Closing is not enough: while another thread starts a child process, the child has a copy of the descriptor.
    fn drop(&mut self) {
        // If this fails, the lock ends with the last descriptor.
        let _ = self.file.unlock();
    }
}

/// After a failed sync, the system may keep data in memory that is not on the disk, and would show it to the next
/// start.
fn forget_cached(file: &File) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed) {
        tracing::warn!(%error, "cannot discard the cached data of a file after a failed sync; restart the machine, not only the node");
    }
    #[cfg(not(target_os = "linux"))]
    let _ = file;
}

/// Refuses a write that would end beyond the limit of this process for file sizes. The system would write the part
/// below the limit, also in an existing file. That can be half a sector, which the next start would report as damage.
///
/// The limit is read for each write, because `prlimit` can lower it while the node runs.
fn check_size_limit(end: u64) -> io::Result<()> {
    match getrlimit(Resource::Fsize).current {
        Some(limit) if end > limit => Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!(
                "File too large: this process may write only the first {limit} bytes of a file. Remove that limit \
                 (`ulimit -f`, or LimitFSIZE in systemd)"
            ),
        )),
        _ => Ok(()),
    }
}

/// The number of chunks of a file with `length` bytes.
fn chunks(length: u64) -> usize {
    usize::try_from(length.div_ceil(CHUNK_BYTES)).expect("the system has no such files")
}

impl DiskFile for LockedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if len > self.len()? {
            check_size_limit(len)?;
        }
        self.file.set_len(len)?;
        self.filled().truncate(chunks(len));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data().inspect_err(|_| forget_cached(&self.file))
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let end = offset + data.len() as u64;
        check_size_limit(end)?;
        self.fill(offset, end)?;
        self.file.write_all_at(data, offset)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Op {
        Write(u64, u8, usize),
        SetLen(u64),
        Reopen,
    }

    fn op() -> impl Strategy<Value = Op> {
        let offset = 0..4 * CHUNK_BYTES;
        prop_oneof![
            6 => (offset.clone(), 1..=255_u8, 1..9000_usize).prop_map(|(at, byte, length)| Op::Write(at, byte, length)),
            2 => offset.prop_map(Op::SetLen),
            1 => Just(Op::Reopen),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn zeros_are_never_written_over_data(ops in prop::collection::vec(op(), 1..40)) {
            let directory = tempfile::tempdir().unwrap();
            let disk = FileDisk::new(directory.path());
            let mut file = disk.open("f").unwrap();
            let mut model: Vec<u8> = Vec::new();
            for op in ops {
                match op {
                    Op::Write(at, byte, length) => {
                        file.write(at, &vec![byte; length]).unwrap();
                        let at = usize::try_from(at).unwrap();
                        model.resize(model.len().max(at + length), 0);
                        model[at..at + length].fill(byte);
                    }
                    Op::SetLen(length) => {
                        file.set_len(length).unwrap();
                        model.resize(usize::try_from(length).unwrap(), 0);
                    }
                    Op::Reopen => {
                        drop(file);
                        file = disk.open("f").unwrap();
                    }
                }
                prop_assert_eq!(file.len().unwrap(), model.len() as u64);
            }
            let mut found = vec![0; model.len()];
            file.read(0, &mut found).unwrap();
            prop_assert!(found == model, "the file is not what was written");
        }
    }

    #[test]
    fn a_file_is_for_one_opener_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::new(directory.path().join("made/on/demand"));
        let file = disk.open("f").unwrap();
        assert_eq!(disk.open("f").unwrap_err().kind(), io::ErrorKind::WouldBlock);
        disk.open("g").unwrap();
        drop(file);
        disk.open("f").unwrap();
    }

    /// Symptom: a test could not open its data directory a second time, while other tests started processes.
    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let file = open_file(&directory.path().join("f")).unwrap();
        file.try_lock().unwrap();
        let _in_child = file.try_clone().unwrap();
        drop(LockedFile::new(file).unwrap());
        FileDisk::new(directory.path()).open("f").unwrap();
    }

    #[test]
    fn reading_behind_the_end_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let file = FileDisk::new(directory.path()).open("f").unwrap();
        file.write(0, &[1; 10]).unwrap();
        assert!(file.read(5, &mut [0; 6]).is_err());
    }
}
