//! The file of `--audit-log`.
//!
//! It is opened for each write, so a rotation only has to rename it. If it cannot be written, the node continues to
//! grant locks, and a later line has the number of the lost ones.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::cli::exit::{Exit, Failure};
use crate::cli::lines::Lines;
use crate::cli::output::note;
use crate::{audit, limits};

/// A write hangs if it takes this long.
const WRITE_TIME_MAX: Duration = Duration::from_secs(5);

static LINES: OnceLock<Arc<Lines>> = OnceLock::new();
static IS_FAILING: AtomicBool = AtomicBool::new(false);

/// Checks that the file can be written, and returns its writer.
pub fn start(path: &Path) -> Result<Arc<Lines>, Failure> {
    // Opening a named pipe waits for a reader. With `NONBLOCK`, it fails with `NXIO` instead.
    let opened = match open(path, OFlags::NONBLOCK) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NXIO) => {
            note(format_args!(
                "waiting for a program that reads the audit log {}",
                path.display()
            ));
            open(path, OFlags::empty())
        }
        // Another process, such as Samba, has a file lease (`F_SETLEASE`). A blocking open waits until that ends.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            note(format_args!(
                "waiting for another program to release the audit log {}",
                path.display()
            ));
            open(path, OFlags::empty())
        }
        opened => opened,
    };
    opened.map_err(|error| {
        Failure::new(
            Exit::Usage,
            format_args!("cannot open the audit log {}: {error}", path.display()),
        )
    })?;
    let mut file = AuditFile {
        path: path.to_owned(),
        lost: 0,
    };
    let start = || {
        Lines::start("audit", limits::AUDIT_BYTES_MAX, move |lines, dropped| {
            file.write(lines, dropped);
            IS_FAILING.store(dropped > 0 || file.lost > 0, Ordering::Relaxed);
        })
    };
    Ok(Arc::clone(LINES.get_or_init(start)))
}

/// A warning if a write hangs, or if lines were lost at the last write.
pub fn warning() -> Option<&'static str> {
    if LINES.get()?.write_time() >= WRITE_TIME_MAX {
        return Some("a write to its audit log hangs, so a stop would lose lines; check the disk or the reader");
    }
    let is_failing = IS_FAILING.load(Ordering::Relaxed);
    is_failing.then_some("its audit log loses lines; for the cause, see the ERROR lines of that node")
}

/// Call this at the end of the program.
pub fn flush() {
    if let Some(lines) = LINES.get() {
        // The number of lost lines is written only with another line.
        audit::record!(audit::NOW, "stopped", pid = std::process::id());
        if !lines.flush() {
            tracing::error!("the audit log has lost its last lines, because its disk or its reader is too slow");
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the file is not in the data directory")]
fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o640);
    options.custom_flags(flags.bits().cast_signed()).open(path)
}

struct AuditFile {
    path: PathBuf,
    /// The lost lines that the file does not mention yet.
    lost: u64,
}

impl AuditFile {
    fn write(&mut self, lines: &[u8], dropped: u64) {
        let (lost, time) = (self.lost + dropped, audit::time(audit::NOW));
        let gap = (lost > 0).then(|| format!("{{\"time\":\"{time}\",\"event\":\"lost\",\"lines\":{lost}}}\n"));
        if dropped > 0 {
            tracing::error!(
                "the audit log has lost {dropped} lines, because {} is too slow",
                self.path.display()
            );
        }
        self.lost = match self.append(&[lines, gap.unwrap_or_default().as_bytes()].concat()) {
            Ok(()) => 0,
            Err(error) => {
                if self.lost == 0 {
                    tracing::error!(
                        "the audit log loses lines: cannot write {}: {error}",
                        self.path.display()
                    );
                }
                lost + lines.iter().filter(|byte| **byte == b'\n').count() as u64
            }
        };
    }

    /// Leaves no half line behind if the disk is full.
    fn append(&self, lines: &[u8]) -> io::Result<()> {
        let mut file = open(&self.path, OFlags::empty())?;
        let length = file.metadata()?.len();
        file.write_all(lines).inspect_err(|_| drop(file.set_len(length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_lines_are_counted_once() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = AuditFile {
            path: "/dev/full".into(),
            lost: 0,
        };
        file.write(b"1\n2\n", 3);
        file.path = folder.path().join("audit");
        file.write(b"6\n", 0);
        file.write(b"7\n", 0);
        let text = std::fs::read_to_string(&file.path).unwrap();
        assert!(
            text.starts_with("6\n{") && text.ends_with("\"lines\":5}\n7\n"),
            "{text}"
        );
    }
}
