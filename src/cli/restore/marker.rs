//! An empty file that marks a data directory until its restore is complete.
//!
//! The mark in `log.redb` also blocks a start, but needs many writes. If a restore fails before that, a node would
//! found a new cluster there, and repeat the tokens. An empty file usually fits even on a full disk.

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

/// Creates the marker, and the directory if needed. Fails if another restore has created the marker.
pub(super) fn create(data_dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(data_dir)?;
    File::create_new(data_dir.join(UNFINISHED_RESTORE))?;
    sync_directory(data_dir)
}

pub(super) fn remove(data_dir: &Path) -> io::Result<()> {
    fs::remove_file(data_dir.join(UNFINISHED_RESTORE))?;
    sync_directory(data_dir)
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
