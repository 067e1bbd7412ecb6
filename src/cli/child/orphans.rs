//! Reaps the processes of the command whose parents have ended.
//!
//! A process that has ended stays in its group until its parent *reaps* it, with `wait`. An orphan gets process 1 as
//! its parent. In a container, that is often `kapu` itself, or a program that never reaps, such as `sleep infinity`.
//! The group would then never end. So `kapu` becomes the parent of these orphans.

use std::convert::Infallible;

use rustix::process::{Pid, WaitOptions, getpid, wait, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::group::children;
use crate::cli::signals::received;

/// Reaps each child that ends, for the time without a command. Process 1 also gets the orphans of `docker exec`.
pub async fn reap_all() -> Infallible {
    let mut ends = signal(SignalKind::child()).ok();
    loop {
        while matches!(wait(WaitOptions::NOHANG), Ok(Some(_))) {}
        received(&mut ends).await;
    }
}

/// The orphans that this process gets while a command runs.
pub struct Orphans {
    /// The children for which other code waits.
    others: Vec<u32>,
}

impl Orphans {
    /// `None` if `/proc` does not list the `command` as a child. This process could not find the orphans either.
    pub fn adopt(command: Pid, others: Vec<u32>) -> Option<Self> {
        children(getpid()).contains(&command).then(|| {
            become_parent_of_orphans();
            Self { others }
        })
    }

    /// Reaps the orphans that have ended. The `own` children are no orphans.
    pub fn reap(&self, own: [Option<u32>; 2]) {
        for child in children(getpid()) {
            let id = child.as_raw_pid().unsigned_abs();
            if !own.contains(&Some(id)) && !self.others.contains(&id) {
                // This fails if tokio has just waited for an earlier watcher.
                let _ = waitpid(Some(child), WaitOptions::NOHANG);
            }
        }
    }
}

/// If the system refuses this, orphans go to process 1.
#[cfg(target_os = "linux")]
fn become_parent_of_orphans() {
    let _ = rustix::process::set_child_subreaper(Some(getpid()));
}

#[cfg(not(target_os = "linux"))]
const fn become_parent_of_orphans() {}
