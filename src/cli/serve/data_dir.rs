//! Notices that the files of a running node were deleted, moved or replaced, or are only in memory.
//!
//! The node still writes to its open files, but the next start would not find them. It does not stop, because these
//! files may be the last copy of the locks.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cli::warnings::Warnings;
use crate::clock::{Clock as _, SystemClock};
use crate::status::Topic;
use crate::storage;

const CHECK_EVERY: Duration = Duration::from_secs(1);
const WARNING: &str =
    "its data directory was deleted, moved or replaced, so it loses its data when it stops; see its log";

/// The device and the inode of a file.
type FileId = (u64, u64);

/// Call this after the node has opened its files. The future never completes.
pub fn watch(data_dir: &Path, warnings: Warnings) -> impl Future<Output = ()> + use<> {
    let paths = storage::file_names().map(|name| data_dir.join(name));
    let files: Vec<(FileId, PathBuf)> = paths.filter_map(|path| Some((file_id(&path).ok()?, path))).collect();
    async move {
        let mut was_lost = false;
        loop {
            SystemClock.sleep(CHECK_EVERY).await;
            let lost = files.iter().find(|(id, path)| is_lost(path, *id));
            if was_lost == lost.is_some() {
                continue;
            }
            was_lost = lost.is_some();
            warnings.set(Topic::DataDirectory, was_lost.then_some(WARNING));
            match lost {
                None => tracing::info!("the files of the data directory are back"),
                Some((_, path)) => tracing::error!(
                    "{} was deleted, moved or replaced, so this node loses its data when it stops. Run `kapu backup` now. In a cluster, then \
                     add a new node with `kapu serve --join`, and remove this one with `kapu node remove`. Never start this node on a copy, such as \
                     one that `mv` has made on another file system: it lacks the latest locks",
                    path.display()
                ),
            }
        }
    }
}

/// Warns if the files are lost at the next start of the machine. That can be right for a test, so it is no error.
pub fn warn_if_in_memory(data_dir: &Path) {
    // tmpfs and ramfs, from statfs(2) of Linux.
    const IN_MEMORY: [i128; 2] = [0x0102_1994, 0x8584_58f6];
    if rustix::fs::statfs(data_dir).is_ok_and(|found| IN_MEMORY.contains(&found.f_type.into())) {
        tracing::warn!(
            "the data directory {} is in memory, so this node loses its locks when the machine restarts, and fencing tokens \
             may then repeat. Except for tests, choose a --data-dir on a disk",
            data_dir.display()
        );
    }
}

pub fn file_id(path: &Path) -> std::io::Result<FileId> {
    path.metadata().map(|file| (file.dev(), file.ino()))
}

/// Whether the path is missing or names another file. Other errors do not count as a loss.
fn is_lost(path: &Path, id: FileId) -> bool {
    file_id(path).map_or_else(|error| error.kind() == ErrorKind::NotFound, |found| found != id)
}
