//! The controlling terminal, and which process group is in its foreground.
//!
//! The foreground group can read from the terminal and receives the signals of its keys. A shell puts `kapu` into the
//! foreground. `kapu` passes the foreground on to the group of its command, and takes it back when the command is
//! suspended or ends, so that the shell and the rest of a script can use the terminal.

use std::fs::File;
use std::io::{self, IsTerminal};

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{self, Pid as NixPid};
use rustix::process::Pid;

/// The controlling terminal of this process.
pub struct Terminal {
    device: File,
    /// The process group of this process.
    own: Pid,
}

impl Terminal {
    /// Opens the controlling terminal; `None` if this process has none.
    ///
    /// Blocks SIGTTOU in this thread: otherwise a write to stderr from the background would stop `kapu`, its lease
    /// would end, and its command would continue.
    pub fn open() -> Option<Self> {
        #[expect(
            clippy::disallowed_methods,
            reason = "the terminal is not a file of the data directory"
        )]
        let device = std::fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/tty")
            .ok()?;
        let mut blocked = SigSet::empty();
        blocked.add(Signal::SIGTTOU);
        blocked.thread_block().ok()?;
        // The group is zero if it is outside of the PID namespace, as after `nsenter`.
        let own = Pid::from_raw(unistd::getpgrp().as_raw())?;
        Some(Self { device, own })
    }

    /// Whether the group of this process is in the foreground.
    pub fn is_ours(&self) -> bool {
        self.is_with(self.own)
    }

    /// Whether `group` is in the foreground.
    pub fn is_with(&self, group: Pid) -> bool {
        unistd::tcgetpgrp(&self.device).is_ok_and(|foreground| foreground == nix(group))
    }

    /// Moves `group` to the foreground. Errors are ignored: they mean that the group or the terminal does not exist any
    /// more.
    pub fn give_to(&self, group: Pid) {
        let _ = unistd::tcsetpgrp(&self.device, nix(group));
    }

    /// Moves the group of this process to the foreground.
    pub fn take_back(&self) {
        self.give_to(self.own);
    }
}

/// Whether stdin and stdout of this process are the terminal. In a pipeline, another process may need it: `kapu lock a
/// -- make | less`.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

const fn nix(pid: Pid) -> NixPid {
    NixPid::from_raw(pid.as_raw_nonzero().get())
}
