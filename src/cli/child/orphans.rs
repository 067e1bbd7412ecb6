//! Waits for the processes of the command whose parents have ended.
//!
//! A process that has ended stays in its group until its parent waits for it. An orphan gets process 1 as its parent.
//! In a container, that is often `kapu` itself, or a program that never waits, such as `sleep infinity`. The group
//! would then never end. So `kapu` becomes the parent of these orphans.

use rustix::process::{Pid, WaitOptions, getpid, waitpid};

use super::group::children;

/// This process adopts orphans until this is dropped.
pub struct Orphans {
    /// The children for which other code waits.
    others: Vec<u32>,
}

impl Orphans {
    /// `None` if `/proc` does not list the `command` as a child. This process could not find the orphans either.
    pub fn adopt(command: Pid, others: Vec<u32>) -> Option<Self> {
        children(getpid()).contains(&command).then(|| {
            set_adopting(true);
            Self { others }
        })
    }

    /// Waits for the orphans that have ended. It does not block. The `own` children are no orphans.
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

impl Drop for Orphans {
    /// `kapu elect` may wait for a long time between two commands.
    fn drop(&mut self) {
        set_adopting(false);
    }
}

/// If the system refuses this, orphans go to process 1.
#[cfg(target_os = "linux")]
fn set_adopting(is_adopting: bool) {
    let _ = rustix::process::set_child_subreaper(is_adopting.then(getpid));
}

#[cfg(not(target_os = "linux"))]
const fn set_adopting(_: bool) {}
