//! Reports that the main thread is blocked, and then lets a signal end the process.
//!
//! The main thread uses the disk during and shortly after the start. It handles no signals in that time. The limit is
//! [`STOP_MAX`], so that a signal ends a blocked node as fast as any other.

use tokio::sync::watch;

use super::{STOP_MAX, build_runtime};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::signals::Signals;
use crate::cli::stderr;
use crate::clock::{Clock as _, SystemClock};

/// The number of missed checks before the warning. Checks are counted instead of time, so a paused process causes no
/// warning.
const CHECKS: u32 = 10;

/// Runs `work`, while another thread checks that it does not block for longer than [`STOP_MAX`] at a time.
pub async fn guard<T>(work: impl Future<Output = T>) -> T {
    let (alive, is_alive) = watch::channel(());
    // The start has checked the limit of threads. If this one fails all the same, the node can run without it.
    #[expect(clippy::disallowed_methods, reason = "a task of the runtime could be blocked")]
    let _ = std::thread::Builder::new()
        .name("watchdog".to_owned())
        .spawn(move || build_runtime(1)?.block_on(watch_main_thread(is_alive)));
    tokio::pin!(work);
    loop {
        tokio::select! {
            biased;
            result = &mut work => return result,
            () = SystemClock.sleep(STOP_MAX / CHECKS) => alive.send_replace(()),
        }
    }
}

/// Returns when the work has ended. A signal that came before the warning takes effect right after it.
async fn watch_main_thread(mut is_alive: watch::Receiver<()>) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    // SIGHUP may only ask for a reload.
    signals.ignore_hangups()?;
    let mut missed = 0;
    loop {
        tokio::select! {
            biased;
            result = is_alive.changed() => match result {
                Ok(()) => missed = 0,
                Err(_ended) => return Ok(()),
            },
            () = SystemClock.sleep(STOP_MAX / CHECKS), if missed < CHECKS => missed += 1,
            _ = signals.next(), if missed == CHECKS => {
                note("stopping immediately, because the main thread is blocked. No acknowledged request is lost");
                stderr::flush();
                std::process::exit(Exit::Yes.code().into());
            }
        }
        if missed == CHECKS {
            tracing::warn!(
                "the main thread has been blocked for {STOP_MAX:?}. That is normal during a start with millions of locks; otherwise check whether the \
                 disk hangs (`dmesg`), and see \"A disk hangs\" in OPERATIONS.md"
            );
        }
    }
}
