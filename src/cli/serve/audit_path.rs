//! Keeps the audit log out of the data files.

use std::path::{Path, PathBuf, absolute};

use super::data_dir::file_id;
use crate::cli::exit::{Exit, Failure};
use crate::cli::restore::UNFINISHED_RESTORE;
use crate::cli::rivals::OLD_NODES;
use crate::storage;

/// As in Linux. Links may form a loop.
const LINKS_MAX: usize = 40;

/// Refuses an audit log that is a data file of this node. Also refuses the name of a data file in any directory,
/// because another node may use that directory.
///
/// The audit log is opened before the data, and may be in a new data directory or one of its parents. So this creates
/// the data directory if the directory of the audit log is missing.
pub fn prepare(path: &Path, data_dir: &Path) -> Result<(), Failure> {
    if has_reserved_name(path) || is_data_file(path, data_dir) {
        let message = format!(
            "--audit-log {} is a data file of kapu, or has the name of one. An audit log there would damage the data; \
             choose another file, such as audit.log",
            path.display()
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    if with_targets(path).any(|step| is_same_or_parent(&step, data_dir)) {
        let message = format!(
            "--audit-log {} is the data directory, or one of its parents; give a file, such as audit.log",
            path.display()
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    if !path.with_file_name(".").exists() {
        std::fs::create_dir_all(data_dir).map_err(|error| Failure::cannot_write(data_dir, &error))?;
    }
    Ok(())
}

fn is_same_or_parent(path: &Path, data_dir: &Path) -> bool {
    matches!((resolved(path), resolved(data_dir)), (Some(path), Some(data_dir)) if data_dir.starts_with(&path))
}

/// Resolves the links and `..` in the part of `path` that exists.
fn resolved(path: &Path) -> Option<PathBuf> {
    let path = absolute(path).ok()?;
    let resolve = |parent: &Path| Some(parent.canonicalize().ok()?.join(path.strip_prefix(parent).ok()?));
    path.ancestors().find_map(resolve)
}

/// The names of all files that a data directory may have.
fn reserved_names() -> impl Iterator<Item = &'static str> {
    let markers = [UNFINISHED_RESTORE, OLD_NODES];
    storage::file_names().chain(storage::TEMPORARY_FILES).chain(markers)
}

/// Whether `path`, or a symbolic link that it leads through, has the name of a data file. That file may not exist yet.
fn has_reserved_name(path: &Path) -> bool {
    with_targets(path).any(|step| reserved_names().any(|name| step.ends_with(name)))
}

/// `path`, and the target of each symbolic link that it leads through.
fn with_targets(path: &Path) -> impl Iterator<Item = PathBuf> {
    let target = |link: &PathBuf| Some(link.with_file_name(link.read_link().ok()?));
    std::iter::successors(Some(path.to_owned()), target).take(LINKS_MAX)
}

fn is_data_file(path: &Path, data_dir: &Path) -> bool {
    let mut ids = reserved_names().filter_map(|name| file_id(&data_dir.join(name)).ok());
    file_id(path).is_ok_and(|id| ids.any(|known| known == id))
}
