//! An empty file that marks a data directory until its restore is complete.
//!
//! The mark in `log.redb` also blocks a start, but comes only after the whole backup was read, and needs many writes.
//! If a restore dies before that, a node would found a new cluster there, and repeat the tokens. An empty file usually
//! fits even on a full disk.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use crate::cli::exit::{Exit, Failure};
use crate::storage::file::sync_directory;

/// The marker's file name in the data directory.
pub const UNFINISHED_RESTORE: &str = "unfinished-restore";
/// What to do after a restore has failed in its writes.
pub(super) const START_OVER: &str = "Delete all files in the data directory, and repeat the restore";
/// Without the marker, nothing stops a node.
pub(super) const DO_NOT_START: &str =
    "Do not start the node before a restore succeeds: it could found an empty cluster";

/// The marker of this process. If the restore is refused before it writes, the directory is left as it was.
pub(super) struct Marker<'a> {
    pub data_dir: &'a Path,
    is_directory_new: bool,
    has_begun_writing: bool,
}

impl<'a> Marker<'a> {
    /// Also creates the directory if needed. Fails if another restore has created the marker.
    pub fn create(data_dir: &'a Path) -> Result<Self, Failure> {
        let is_directory_new = !data_dir.exists();
        let created = (DirBuilder::new().recursive(true).mode(0o700).create(data_dir))
            .and_then(|()| File::create_new(data_dir.join(UNFINISHED_RESTORE)))
            .and_then(|_| sync_directory(data_dir));
        created.map_err(|error| Failure::cannot_write(data_dir, &error))?;
        Ok(Self {
            data_dir,
            is_directory_new,
            has_begun_writing: false,
        })
    }

    /// From now on, the marker stays if the restore fails.
    pub const fn begin_writing(&mut self) {
        self.has_begun_writing = true;
    }

    pub fn remove(&self) -> io::Result<()> {
        fs::remove_file(self.data_dir.join(UNFINISHED_RESTORE))?;
        sync_directory(self.data_dir)
    }
}

impl Drop for Marker<'_> {
    fn drop(&mut self) {
        if self.has_begun_writing || std::thread::panicking() {
            return;
        }
        // If the marker stays, the next command says what to do.
        if self.remove().is_ok() && self.is_directory_new {
            drop(fs::remove_dir(self.data_dir));
        }
    }
}

/// Refuses a data directory whose restore has begun and not ended.
pub fn refuse_unfinished_restore(data_dir: &Path) -> Result<(), Failure> {
    if !data_dir.join(UNFINISHED_RESTORE).exists() {
        return Ok(());
    }
    Err(Failure::new(
        Exit::NeedsOperator,
        format_args!(
            "`kapu restore` has not finished in {}. Unless it still runs, it has failed. {START_OVER}. {DO_NOT_START}",
            data_dir.display()
        ),
    ))
}
