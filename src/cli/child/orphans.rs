//! Reaps the processes of the command whose parents have ended.
//!
//! A process that has ended stays in its group until its parent *reaps* it, with `wait`. An orphan gets process 1 as
//! its parent. In a container, that is often `kapu` itself, or a program that never reaps, such as `sleep infinity`.
//! The group would then never end. So `kapu` becomes the parent of these orphans.

use std::convert::Infallible;

use rustix::process::{Pid, WaitOptions, getpid, wait, waitpid};
use tokio::signal::unix::SignalKind;

use super::group::children;
use crate::cli::signals::{catch, received};

/// Makes this process the parent of the orphans of `command`. It does not if `/proc` does not list the command as a
/// child, because [`reap_except`] could not find the orphans either.
pub fn adopt(command: Pid) {
    if children(getpid()).contains(&command) {
        // If the system refuses this, the orphans go to process 1.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(Some(getpid()));
    }
}

/// Reaps the children that have ended, except for those whose exit status other code needs.
pub fn reap_except(awaited: &[u32]) {
    for child in children(getpid()) {
        if !awaited.contains(&child.as_raw_pid().unsigned_abs()) {
            // This fails if tokio has just reaped an earlier watcher.
            let _ = waitpid(Some(child), WaitOptions::NOHANG);
        }
    }
}

/// Reaps each child that ends, such as an orphan of `docker exec`. Do not use this while a command runs: it would take
/// the exit status of the command.
pub async fn reap_all() -> Infallible {
    let mut ends = catch(SignalKind::child()).ok();
    loop {
        while matches!(wait(WaitOptions::NOHANG), Ok(Some(_))) {}
        received(&mut ends).await;
    }
}
