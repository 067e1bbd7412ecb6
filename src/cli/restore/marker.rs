//! A file that marks a data directory from the start of a restore until its success. No node starts beside it.
//!
//! The mark in `log.redb` also blocks a start, but comes only after the whole backup was read, and needs many writes.
//! If a restore fails before that, a node would found a new cluster there, and repeat the tokens.
//!
//! The file is locked while the restore runs. Its length is zero until the restore writes other files. It has no
//! content, so it usually fits even on a full disk.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::cli::exit::{Exit, Failure};
use crate::storage::file::sync_directory;
use crate::storage::file_names;

/// The marker's file name in the data directory.
pub const UNFINISHED_RESTORE: &str = "unfinished-restore";
/// What to do after a restore has failed in its writes.
pub(super) const START_OVER: &str =
    "Move all files except unfinished-restore out of the data directory, and repeat the restore";

/// The marker, locked by this process.
pub(super) struct Marker<'a> {
    pub data_dir: &'a Path,
    file: File,
}

impl<'a> Marker<'a> {
    /// Marks an empty directory, and creates it if needed. Takes over the marker of a restore that has failed.
    #[expect(
        clippy::disallowed_methods,
        reason = "the marker exists before a node opens its disk"
    )]
    pub fn acquire(data_dir: &'a Path) -> Result<Self, Failure> {
        let (path, cannot_write) = (data_dir.join(UNFINISHED_RESTORE), |error| {
            Failure::cannot_write(data_dir, &error)
        });
        if !path.exists() {
            check_empty(data_dir)?;
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(data_dir)
            .map_err(cannot_write)?;
        // The marker of an earlier restore may belong to another user.
        let blocked = if path.exists() { &path } else { data_dir };
        let file = File::options().append(true).create(true).open(&path);
        let file = file.map_err(|error| Failure::cannot_write(blocked, &error))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Failure::new(
                Exit::No,
                format_args!(
                    "another `kapu restore` runs in {}; wait for its end",
                    data_dir.display()
                ),
            ),
            TryLockError::Error(error) => cannot_write(error),
        })?;
        sync_directory(data_dir).map_err(cannot_write)?;
        if has_written(&path) && other_file(data_dir).is_some() {
            refuse_unfinished_restore(data_dir)?;
        }
        check_empty(data_dir)?;
        // The files of a failed restore are gone. Old data that is put back later must not be taken for them.
        file.set_len(0).map_err(cannot_write)?;
        Ok(Self { data_dir, file })
    }

    /// Records that all other files in the directory are from this restore.
    pub fn begin_writing(&self) -> Result<(), Failure> {
        // A node may have begun its start before the marker existed.
        check_empty(self.data_dir)?;
        let recorded = self.file.set_len(1).and_then(|()| self.file.sync_all());
        recorded.map_err(|error| Failure::cannot_write(self.data_dir, &error))
    }

    pub fn remove(self) -> io::Result<()> {
        fs::remove_file(self.data_dir.join(UNFINISHED_RESTORE))?;
        sync_directory(self.data_dir)
    }
}

/// Refuses a data directory whose restore has begun and not ended.
pub fn refuse_unfinished_restore(data_dir: &Path) -> Result<(), Failure> {
    let path = data_dir.join(UNFINISHED_RESTORE);
    if !path.exists() {
        return Ok(());
    }
    let advice = match has_written(&path) {
        true => format!(
            "it has failed. {START_OVER}. If you no longer want to restore, also delete {}",
            path.display()
        ),
        false => format!(
            "repeat it. If you no longer want to restore, delete only the file {}",
            path.display()
        ),
    };
    let message = format!(
        "`kapu restore` has not finished in {}. Unless it still runs, {advice}",
        data_dir.display()
    );
    Err(Failure::new(Exit::NeedsOperator, message))
}

fn has_written(marker: &Path) -> bool {
    marker.metadata().is_ok_and(|marker| marker.len() > 0)
}

fn check_empty(data_dir: &Path) -> Result<(), Failure> {
    let Some(path) = other_file(data_dir) else {
        return Ok(());
    };
    let advice = match is_data_file(&path) {
        true => {
            "Data of an old node is newer than a backup: see `kapu recover --help`. But if the files are from a restore \
             that was never used, or from a node that was started by mistake, move them away while no node runs"
        }
        false => "Move all its files away, or choose another directory",
    };
    let message = format!("the data directory is not empty: {} exists. {advice}", path.display());
    Err(Failure::new(Exit::Usage, message))
}

/// A file beside the marker; a data file if there is one.
fn other_file(data_dir: &Path) -> Option<PathBuf> {
    let paths = data_dir
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let others = paths.filter(|path| !path.ends_with("lost+found") && !path.ends_with(UNFINISHED_RESTORE));
    others.max_by_key(|path| is_data_file(path))
}

fn is_data_file(path: &Path) -> bool {
    file_names().any(|name| path.ends_with(name))
}
