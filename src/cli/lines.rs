//! A queue of lines with a thread that writes them, so that a slow reader or disk never stops a node.

use std::io::{self, Write as _};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::cli::exit::Exit;
use crate::clock::{Clock as _, SystemClock};
use crate::env::THREAD_LIMIT_ADVICE;

/// How long the program waits at its end for lines that are not written yet.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// The lines that are not written yet.
#[derive(Default)]
pub struct Lines {
    bytes_max: usize,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: Vec<u8>,
    /// The start of the write that is in progress.
    writing_since: Option<Duration>,
    /// The number of texts that did not fit.
    lost: u64,
}

impl Lines {
    /// Starts the thread, or ends the process. `write` gets some lines, and the number of texts that were lost after
    /// them.
    pub fn start(name: &str, bytes_max: usize, mut write: impl FnMut(&[u8], u64) + Send + 'static) -> Arc<Self> {
        let lines = Arc::new(Self {
            bytes_max,
            ..Self::default()
        });
        let shared = Arc::clone(&lines);
        #[expect(clippy::disallowed_methods, reason = "a task of the runtime could be blocked")]
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                loop {
                    shared.write_next(&mut write);
                }
            })
            .unwrap_or_else(|error| {
                // A panic would wait forever for the queue of stderr, if that is this one.
                let _ = writeln!(
                    io::stderr(),
                    "kapu: cannot start a thread: {error}. {THREAD_LIMIT_ADVICE}"
                );
                std::process::exit(Exit::No.code().into())
            });
        lines
    }

    pub fn add(&self, text: &[u8]) {
        let mut state = self.state();
        if state.waiting.len() + text.len() > self.bytes_max {
            state.lost += 1;
            return;
        }
        let is_first = state.waiting.is_empty();
        state.waiting.extend_from_slice(text);
        drop(state);
        if is_first {
            self.changed.notify_all();
        }
    }

    /// Waits for lines and writes them.
    fn write_next(&self, write: impl FnOnce(&[u8], u64)) {
        let is_idle = |state: &mut State| state.waiting.is_empty();
        let state = self.changed.wait_while(self.state(), is_idle);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        let (lines, lost) = (std::mem::take(&mut state.waiting), std::mem::take(&mut state.lost));
        state.writing_since = Some(SystemClock.now());
        drop(state);
        write(&lines, lost);
        self.state().writing_since = None;
        self.changed.notify_all();
    }

    /// How long the current write has taken so far; zero if there is none.
    pub fn write_time(&self) -> Duration {
        let since = self.state().writing_since;
        since.map_or(Duration::ZERO, |since| SystemClock.now().saturating_sub(since))
    }

    /// Waits until everything is written, for at most a second. Returns whether that was enough.
    pub fn flush(&self) -> bool {
        let is_busy = |state: &mut State| state.writing_since.is_some() || !state.waiting.is_empty();
        let waited = self.changed.wait_timeout_while(self.state(), FLUSH_MAX, is_busy);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Never fails and never waits.
impl io::Write for &Lines {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.add(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_above_the_limit_are_counted_and_nobody_waits() {
        let lines = Lines {
            bytes_max: 4,
            ..Lines::default()
        };
        for _ in 0..5 {
            lines.add(b"a\n");
        }
        lines.write_next(|written, lost| assert_eq!((written, lost), (&b"a\na\n"[..], 3)));
        lines.add(b"b\n");
        lines.write_next(|written, lost| assert_eq!((written, lost), (&b"b\n"[..], 0)));
    }
}
