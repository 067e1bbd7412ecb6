//! Writes files that appear whole or not at all, and survive a power failure.
//! Only their owner can read keys and tokens.

use std::fs::Permissions;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::fs::{Access, access};
use tempfile::{Builder, NamedTempFile};

use crate::cli::exit::Failure;
use crate::security::FileError;
use crate::storage::file::sync_directory;

const SECRET: u32 = 0o600;
const PUBLIC: u32 = 0o644;
/// The mode of a new folder, before the umask.
const FOLDER: u32 = 0o777;
const OWNER_OF_FOLDER: u32 = 0o700;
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
pub fn create_certs_folder(folder: &Path, fill: impl FnOnce(&Path) -> Result<(), Failure>) -> Result<(), Failure> {
    // This comes first: the system may forbid a link of another user, but `canonicalize` does not check that.
    check_path(folder)?;
    // A private folder stays private. But the old mode must not add permissions: another user may have created it.
    let old_mode = folder.metadata().map_or(FOLDER, |old| old.permissions().mode());
    let mode = old_mode & FOLDER | OWNER_OF_FOLDER;
    let target = folder.canonicalize().unwrap_or_else(|_| folder.components().collect());
    let refuse = |reason: &str| {
        let inside = folder.join("certs");
        FileError::new(
            folder,
            format!("{reason}. Name a new folder, such as {}", inside.display()),
        )
    };
    match target.read_dir().map(|mut entries| entries.next()) {
        Ok(Some(_)) => return Err(refuse("it is not empty").into()),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(cannot("read", folder, error.kind()).into()),
        _ => {}
    }
    // The rename would leave the shell in a deleted directory.
    if std::env::current_dir().is_ok_and(|current| current == target) {
        return Err(refuse("it is the working directory").into());
    }
    // The text of the error would name the draft.
    let failed = |kind: ErrorKind| match kind {
        // An empty folder may be a mount point, or in a parent that this user cannot change.
        // The advice to use a folder inside it helps only if this user can write there.
        ErrorKind::ResourceBusy | ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
            if access(&target, Access::WRITE_OK).is_ok() =>
        {
            refuse(&format!("it cannot be replaced: {kind}"))
        }
        _ => cannot("create", folder, kind),
    };
    let draft = parent_of(&target)
        .and_then(|parent| draft_builder(mode).tempdir_in(parent))
        .map_err(|error| failed(error.kind()))?;
    fill(draft.path())?;
    std::fs::rename(&draft, &target).map_err(|error| match error.kind() {
        // File systems differ in which of these they return.
        ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists => FileError::new(
            folder,
            "it is not empty, so no certificate was created; another program may have just written into it",
        ),
        kind => failed(kind),
    })?;
    Ok(sync_name(&target)?)
}

/// Checks that the longest existing prefix of `folder` is a folder, and that the rest can be created in it.
fn check_path(folder: &Path) -> Result<(), FileError> {
    // With a slash at the end, `symlink_metadata` would follow a link.
    let prefixes = folder.components().as_path().ancestors();
    let is_missing = |prefix: &&Path| {
        let kind = prefix.symlink_metadata().err().map(|error| error.kind());
        matches!(kind, Some(ErrorKind::NotFound | ErrorKind::NotADirectory))
    };
    let existing = prefixes.clone().find(|prefix| !is_missing(prefix));
    let existing = existing.unwrap_or(Path::new("."));
    match existing.metadata() {
        Ok(found) if !found.is_dir() => Err(FileError::new(existing, "it is a file. Name another folder")),
        Ok(_) if prefixes.take_while(is_missing).any(|prefix| prefix.ends_with("..")) => Err(FileError::new(
            folder,
            "the folder before `..` does not exist. Name another folder",
        )),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(FileError::new(
            existing,
            "it is a link, and its target does not exist. Create the target, or name another folder",
        )),
        Err(error) => Err(cannot("read", folder, error.kind())),
    }
}

fn cannot(action: &str, folder: &Path, kind: ErrorKind) -> FileError {
    FileError::new(folder, format!("cannot {action} it: {kind}. Name another folder"))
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
    let mut file = draft_builder(mode).tempfile_in(parent_of(path)?)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn draft_builder(mode: u32) -> Builder<'static, 'static> {
    let mut builder = Builder::new();
    builder.prefix(DRAFT_PREFIX).permissions(Permissions::from_mode(mode));
    builder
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

    /// Symptom: the slower of two commands got the advice to create a second CA inside the first.
    #[test]
    fn a_folder_that_is_filled_in_the_meantime_is_kept() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("certs");
        let other_command = |_: &Path| Ok(replace(&folder.join("ca.key"), "other")?);
        let said = create_certs_folder(&folder, other_command).unwrap_err().message;
        assert!(said.contains("another program") && !said.contains("such as"), "{said}");
        assert_eq!(std::fs::read_to_string(folder.join("ca.key")).unwrap(), "other");
        assert_eq!(parent.path().read_dir().unwrap().count(), 1);
    }

    /// Symptoms: "Not a directory", "File exists", and a folder `new` that was left behind.
    #[test]
    fn a_path_that_cannot_be_a_folder_is_explained() {
        let parent = tempfile::tempdir().unwrap();
        replace(&parent.path().join("file"), "").unwrap();
        std::os::unix::fs::symlink("missing", parent.path().join("link")).unwrap();
        let (other, create) = ("Name another folder", "Create the target, or name another folder");
        for (path, reason, advice) in [
            ("file", "file: it is a file", other),
            ("file/", "file: it is a file", other),
            ("file/certs", "file: it is a file", other),
            ("link/certs", "link: it is a link", create),
            ("new/..", "before `..`", other),
            ("new/../certs", "before `..`", other),
        ] {
            let failure = create_certs_folder(&parent.path().join(path), |_| Ok(())).unwrap_err();
            assert!(failure.message.contains(reason), "{}", failure.message);
            assert!(failure.message.contains(advice), "{}", failure.message);
        }
        assert_eq!(parent.path().read_dir().unwrap().count(), 2);
    }
}
