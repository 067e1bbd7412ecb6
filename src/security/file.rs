//! Reads the files with certificates, keys, tokens and permissions.

use std::fmt::Display;
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use crate::limits::SECURITY_FILE_BYTES_MAX;

/// Why a file cannot be used. It never contains a secret from the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct FileError {
    path: PathBuf,
    reason: String,
}

impl FileError {
    pub(crate) fn new(path: &Path, reason: impl Display) -> Self {
        let (path, reason) = (path.to_owned(), reason.to_string());
        Self { path, reason }
    }
}

/// Refuses an item of PEM that does not begin its line. The parser would silently skip it.
pub fn check_pem_lines(path: &Path, text: &str) -> Result<(), FileError> {
    if text.starts_with("\u{feff}-----BEGIN ") {
        return Err(FileError::new(
            path,
            "it begins with a byte order mark; save it as UTF-8 without BOM",
        ));
    }
    let begins_late = |line: &str| line.rfind("-----BEGIN ").is_some_and(|at| at > 0);
    match text.split(['\n', '\r']).any(begins_late) {
        true => Err(FileError::new(
            path,
            "-----BEGIN does not begin its line; add a line break before it, or delete that item",
        )),
        false => Ok(()),
    }
}

/// Reads a text of at most [`SECURITY_FILE_BYTES_MAX`].
pub fn read(path: &Path) -> Result<String, FileError> {
    let mut text = String::new();
    #[expect(clippy::disallowed_methods, reason = "the file is not in the data directory")]
    let file = File::open(path);
    match file.and_then(|file| file.take(SECURITY_FILE_BYTES_MAX as u64 + 1).read_to_string(&mut text)) {
        Ok(..=SECURITY_FILE_BYTES_MAX) => Ok(text),
        Ok(_) => Err(FileError::new(
            path,
            format!("it has more than {SECURITY_FILE_BYTES_MAX} bytes"),
        )),
        Err(error) if error.kind() == ErrorKind::InvalidData => Err(FileError::new(
            path,
            "it is not a text in UTF-8. If it has the format DER, convert it to PEM",
        )),
        Err(error) => Err(FileError::new(path, format!("cannot read it: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_file_without_end_is_refused() {
        let error = super::read("/dev/zero".as_ref()).unwrap_err();
        assert_eq!(error.to_string(), "/dev/zero: it has more than 4194304 bytes");
    }
}
