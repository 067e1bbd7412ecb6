//! Writes files that appear whole or not at all, and survive a power failure.
//! Only their owner can read keys and tokens.

use std::fs::{Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::{NamedTempFile, TempDir};

use crate::cli::exit::Failure;
use crate::security::FileError;
use crate::storage::file::sync_directory;

const SECRET: u32 = 0o600;
const PUBLIC: u32 = 0o644;
/// Lets an operator recognize the drafts of a killed command. They may contain keys.
const DRAFT_PREFIX: &str = ".unfinished-kapu-";

/// Creates or replaces a file, and its folder. It is secret if its name ends with `.key`.
pub fn replace(path: &Path, text: &str) -> Result<(), FileError> {
    replace_together(&[(path, text)])
}

/// Like [`replace`], but writes all files before it replaces the first. So a full disk leaves all of them unchanged.
/// A crash between the renames can still leave old and new files.
pub fn replace_together(files: &[(&Path, &str)]) -> Result<(), FileError> {
    let mut drafts = Vec::new();
    for (path, text) in files {
        let is_key = path.extension().is_some_and(|end| end == "key");
        let mode = if is_key { SECRET } else { PUBLIC };
        drafts.push((path, prepare(path, text, mode).map_err(at(path))?));
    }
    for (path, draft) in drafts {
        draft.persist(path).map_err(io::Error::from).map_err(at(path))?;
    }
    files.iter().try_for_each(|(path, _)| sync_name(path))
}

/// Creates a file that must not exist yet.
pub fn create_secret(path: &Path, text: &str) -> Result<(), FileError> {
    prepare(path, text, SECRET)
        .and_then(|file| Ok(file.persist_noclobber(path)?))
        .map_err(at(path))?;
    sync_name(path)
}

/// Creates a folder of certificates with what `fill` writes. Follows a symbolic link, and replaces an empty folder.
pub fn create_whole(folder: &Path, fill: impl FnOnce(&Path) -> Result<(), Failure>) -> Result<(), Failure> {
    let target = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    let refuse = |reason: &str| {
        let inside = folder.join("certs");
        FileError::new(
            folder,
            format!("{reason}. Name a new folder, such as {}", inside.display()),
        )
    };
    if target.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(refuse("it is not empty").into());
    }
    // The rename would leave the shell in a deleted directory.
    if std::env::current_dir().is_ok_and(|current| current == target) {
        return Err(refuse("it is the working directory").into());
    }
    // An empty folder may be a mount point, or in a parent that this user cannot change.
    let failed = |error: io::Error| match target.is_dir() {
        true => refuse(&format!("it cannot be replaced: {}", error.kind())),
        false => FileError::new(folder, error),
    };
    let draft = parent_of(&target)
        .and_then(|parent| TempDir::with_prefix_in(DRAFT_PREFIX, parent))
        .map_err(failed)?;
    fill(draft.path())?;
    if let Some(old) = target.metadata().ok().filter(Metadata::is_dir) {
        std::fs::set_permissions(&draft, old.permissions()).map_err(failed)?;
    }
    std::fs::rename(&draft, &target).map_err(failed)?;
    Ok(sync_name(&target)?)
}

/// Makes a rename to `path` durable.
fn sync_name(path: &Path) -> Result<(), FileError> {
    sync_directory(&path.with_file_name(".")).map_err(at(path))
}

/// Adds the path to an error.
pub fn at<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> FileError {
    |error| FileError::new(path, error)
}

fn prepare(path: &Path, text: &str, mode: u32) -> io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new()
        .prefix(DRAFT_PREFIX)
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(parent_of(path)?)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn parent_of(path: &Path) -> io::Result<&Path> {
    let parent = path.parent().unwrap_or(path);
    std::fs::create_dir_all(parent).map(|()| parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: a renewal on a full disk left the new key beside the old certificate, and the node could not restart.
    #[test]
    fn no_file_is_replaced_if_one_cannot_be_written() {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join("tls.key");
        replace(&key, "old").unwrap();
        let impossible = key.join("tls.crt");
        replace_together(&[(&key, "new"), (&impossible, "new")]).unwrap_err();
        assert_eq!(std::fs::read_to_string(&key).unwrap(), "old");
        assert_eq!(folder.path().read_dir().unwrap().count(), 1);
    }
}
