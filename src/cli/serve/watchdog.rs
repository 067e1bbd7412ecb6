//! Reports a start that is blocked by the disk, and lets a signal end it.
//!
//! The start reads and writes the data directory on the main thread, which handles no signals in that time.

use std::path::{Path, PathBuf};

use tokio::sync::watch;

use super::{STOP_MAX, build_runtime};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::signals::Signals;
use crate::cli::stderr;
use crate::clock::{Clock as _, SystemClock};

/// Runs `start`, while another thread checks that it does not block for longer than [`STOP_MAX`] at a time. It may
/// wait for other nodes as long as it needs.
pub async fn guard<T>(data_dir: PathBuf, start: impl Future<Output = T>) -> T {
    let (heartbeat, heartbeats) = watch::channel(());
    // If the system has no resources for this thread, the start fails too, and reports that.
    #[expect(clippy::disallowed_methods, reason = "a task of the runtime could be blocked")]
    let _ = std::thread::Builder::new()
        .name("watchdog".to_owned())
        .spawn(move || build_runtime(1)?.block_on(check(&data_dir, heartbeats)));
    tokio::pin!(start);
    loop {
        tokio::select! {
            biased;
            result = &mut start => return result,
            () = SystemClock.sleep(STOP_MAX / 10) => heartbeat.send_replace(()),
        }
    }
}

/// Returns when the start has ended.
async fn check(data_dir: &Path, mut heartbeats: watch::Receiver<()>) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    drop(signals.take_hangups()?);
    let mut is_blocked = false;
    loop {
        tokio::select! {
            biased;
            heartbeat = heartbeats.changed() => match heartbeat {
                Ok(()) => is_blocked = false,
                Err(_ended) => return Ok(()),
            },
            () = SystemClock.sleep(STOP_MAX), if !is_blocked => {
                is_blocked = true;
                tracing::warn!(
                    "still opening the data directory {} after {STOP_MAX:?}. That is normal with millions of locks; otherwise check whether the disk \
                     hangs (`dmesg`)",
                    data_dir.display()
                );
            }
            _ = signals.next(), if is_blocked => {
                note("a signal ends the unfinished start. No acknowledged request is lost");
                stderr::flush();
                std::process::exit(Exit::Yes.code().into());
            }
        }
    }
}
