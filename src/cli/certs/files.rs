//! Writes files that appear whole or not at all. Only their owner can read keys and tokens.

use std::fs::Permissions;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::NamedTempFile;

use crate::cli::exit::Failure;
use crate::security::FileError;

const SECRET: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// Creates or replaces a file, and its folder. It is secret if its name ends with `.key`.
pub fn replace(path: &Path, text: &str) -> Result<(), FileError> {
    let mode = if path.extension().is_some_and(|end| end == "key") {
        SECRET
    } else {
        PUBLIC
    };
    prepare(path, text, mode)
        .and_then(|file| Ok(file.persist(path)?))
        .map(drop)
        .map_err(at(path))
}

/// Creates a file that must not exist yet.
pub fn create_secret(path: &Path, text: &str) -> Result<(), FileError> {
    prepare(path, text, SECRET)
        .and_then(|file| Ok(file.persist_noclobber(path)?))
        .map(drop)
        .map_err(at(path))
}

/// Creates a folder with what `fill` writes. An empty folder is replaced.
pub fn create_whole(folder: &Path, fill: impl FnOnce(&Path) -> Result<(), Failure>) -> Result<(), Failure> {
    if folder.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(FileError::new(
            folder,
            "it is not empty. To add or renew a certificate, use `kapu certs node` or `kapu certs client`",
        )
        .into());
    }
    let draft = parent_of(folder).and_then(tempfile::tempdir_in).map_err(at(folder))?;
    fill(draft.path())?;
    Ok(std::fs::rename(&draft, folder).map_err(at(folder))?)
}

/// Adds the path to an error.
pub fn at<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> FileError {
    |error| FileError::new(path, error)
}

fn prepare(path: &Path, text: &str, mode: u32) -> io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new()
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
