//! Writes to stderr without waiting for its reader.
//!
//! A separate thread writes. If the reader hangs, the disk of the logs is full or the pipe is closed, lines are
//! lost, and nothing else happens.

use std::io::{self, Write};
use std::sync::{Arc, LazyLock};

use crate::cli::lines::Lines;
use crate::limits;

static LINES: LazyLock<Arc<Lines>> = LazyLock::new(|| {
    Lines::start("stderr", limits::STDERR_BYTES_MAX, |lines, lost| {
        let _ = io::stderr().write_all(lines);
        if lost > 0 {
            let _ = writeln!(
                io::stderr(),
                "kapu: {lost} messages were dropped here, because stderr was blocked"
            );
        }
    })
});

/// Writes text to stderr soon.
pub fn write(text: &[u8]) {
    LINES.add(text);
}

/// Waits until everything is written, for at most a second. Call this at the end of the program.
pub fn flush() {
    LINES.flush();
}

/// The writer for logs.
pub(super) fn writer() -> Arc<Lines> {
    Arc::clone(&LINES)
}
