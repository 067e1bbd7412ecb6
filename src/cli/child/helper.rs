//! The two helper processes of a command: a launcher, and a watcher that ends the command if `kapu` dies.
//!
//! ```text
//!  kapu ─┬─ launcher   leads a new process group and stops itself ──(SIGCONT)──▶ becomes the command
//!        └─ watcher    reads the lease and further groups from `kapu`; ends them when the lease or the pipe ends
//! ```
//!
//! The launcher waits until the watcher runs, so the command never runs without a watcher. However `kapu` dies, the
//! kernel closes the pipe. Both helpers are this binary, started again: code between fork and exec would need unsafe
//! Rust.

use std::ffi::OsString;
use std::io::{self, PipeWriter};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use tokio::process::{Child, Command};

use super::group::{Group, Groups, POLL};
use super::not_started;
use super::terminal::Terminal;
use crate::cli::exit::{Exit, Failure};
use crate::clock::{Clock as _, SUSPEND_CHECK, SystemClock};
use crate::limits;

/// The running binary, even if an upgrade has replaced its file.
const OWN_BINARY: &str = "/proc/self/exe";
/// The process name of the watcher. It differs from `kapu`, so that `killall -9 kapu` does not end the watcher.
const WATCHER_NAME: &str = "lock-watcher";

/// The helper processes of `kapu lock` and `kapu dev`.
#[derive(Debug, clap::Subcommand)]
pub enum HelperCommand {
    /// Become a command after SIGCONT
    Launch {
        /// The process id of the expected parent
        #[arg(long)]
        parent: i32,
        /// The descriptor of that process for a byte that says that the command cannot be run
        #[arg(long)]
        failure: i32,
        /// The command and its arguments
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// End a process group when stdin ends, or the lease that was sent there
    Watch {
        /// The process group to end
        #[arg(long)]
        group: i32,
        /// The process group that gets the terminal back
        #[arg(long)]
        back: i32,
    },
}

/// Runs a helper process.
///
/// # Errors
/// [`Failure`] if the command cannot be run.
pub async fn run(command: HelperCommand) -> Result<Exit, Failure> {
    match command {
        HelperCommand::Launch {
            parent,
            failure,
            command,
        } => launch(parent, failure, &command),
        HelperCommand::Watch { group, back } => watch(group, back).await,
    }
}

/// The launcher for `command`, not started yet. If it cannot become the command, it writes to `failure`.
///
/// # Errors
/// [`Failure`] if this binary is not found.
pub fn launcher(command: &[OsString], failure: &PipeWriter) -> Result<Command, Failure> {
    let mut launcher = Command::new(own_binary()?);
    launcher
        .args(["helper", "launch", "--parent"])
        .arg(getpid().to_string())
        .arg("--failure")
        .arg(failure.as_raw_fd().to_string())
        .arg("--")
        .args(command)
        .process_group(0);
    Ok(launcher)
}

/// Starts the watcher of `group`. It runs until it is killed, or until this process has died and it has ended the
/// group. It writes a byte to its stdout before it ends the group.
///
/// # Errors
/// [`Failure`] if it cannot be started.
pub fn start_watcher(group: Pid) -> Result<Child, Failure> {
    let mut watcher = Command::new(own_binary()?);
    watcher
        .arg0(WATCHER_NAME)
        .args(["helper", "watch", "--group"])
        .arg(group.to_string())
        .arg("--back")
        .arg(nix::unistd::getpgrp().to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0)
        .kill_on_drop(true);
    watcher.spawn().map_err(|error| {
        Failure::new(
            Exit::No,
            format_args!("cannot start the watcher of the command: {error}"),
        )
    })
}

fn own_binary() -> Result<PathBuf, Failure> {
    if Path::new(OWN_BINARY).exists() {
        return Ok(OWN_BINARY.into());
    }
    std::env::current_exe()
        .map_err(|error| Failure::new(Exit::No, format_args!("cannot find the binary of kapu: {error}")))
}

/// Stops this process until the parent continues it, then becomes the command.
fn launch(parent: i32, failure: i32, command: &[OsString]) -> Result<Exit, Failure> {
    let (program, arguments) = command
        .split_first()
        .ok_or_else(|| Failure::new(Exit::Usage, "the command is missing"))?;
    let stopped = kill_process(getpid(), Signal::STOP);
    stopped.map_err(|error| Failure::new(Exit::No, format_args!("cannot wait for the watcher: {error}")))?;
    if getppid().is_none_or(|pid| pid.as_raw_nonzero().get() != parent) {
        return Err(Failure::new(Exit::No, "kapu was killed before the command started"));
    }
    let error = std::process::Command::new(program).args(arguments).exec();
    // If the system does not allow this, `kapu` believes that the command has run. An inherited descriptor would need
    // unsafe Rust, and the command would inherit it, too.
    let failure = format!("/proc/{parent}/fd/{failure}");
    if let Ok(pipe) = rustix::fs::open(failure, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty()) {
        let _ = rustix::io::write(pipe, b"!");
    }
    Err(not_started(program, &error))
}

/// The end of a lease, as `kapu` sends it to the watcher. Both processes use the same clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// When the lease ends, on [`SystemClock::now_with_suspend`].
    pub until: Duration,
    /// The time between SIGTERM and SIGKILL after that.
    pub grace: Duration,
}

/// What `kapu` tells the watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// Replaces the earlier lease.
    Lease(Lease),
    /// A group that existed at a signal. The watcher cannot find it if the signal has ended its parent.
    Note(Group),
    /// The command has survived the signal, so those groups no longer count.
    Forget,
}

/// The kind of a message, and two numbers.
type Encoded = [[u8; 8]; 3];

impl Message {
    /// Sends it to the watcher that reads from `pipe`. Errors are ignored: the pipe is full only if the watcher is
    /// suspended.
    pub fn tell(self, pipe: impl AsFd) {
        let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let numbers = match self {
            Self::Lease(Lease { until, grace }) => [0, nanoseconds(until), nanoseconds(grace)],
            Self::Note(group) => [1, group.leader().as_raw_pid().unsigned_abs().into(), 0],
            Self::Forget => [2, 0, 0],
        };
        let _ = rustix::io::write(pipe, numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn read(encoded: Encoded) -> Option<Self> {
        match encoded.map(u64::from_le_bytes) {
            [0, until, grace] => Some(Self::Lease(Lease {
                until: Duration::from_nanos(until),
                grace: Duration::from_nanos(grace),
            })),
            [1, leader, _] => Some(Self::Note(Group::new(Pid::from_raw(leader.try_into().ok()?)?))),
            [2, ..] => Some(Self::Forget),
            _ => None,
        }
    }
}

/// Waits until the parent has died, or the last lease that it sent has ended. Returns the time that the command has to
/// stop.
///
/// Normally the parent ends its command when the lease has ended. It cannot do so while it is suspended or gets no CPU
/// time.
fn wait_for_end(pipe: impl AsFd, groups: &mut Groups) -> Duration {
    let (mut lease, mut search_at) = (None::<Lease>, Duration::ZERO);
    loop {
        // With hundreds of groups, a search for each message would delay the end by many seconds.
        if SystemClock.now() >= search_at {
            groups.search();
            search_at = SystemClock.now() + POLL;
        }
        let left = lease.map(|lease| lease.until.saturating_sub(SystemClock.now_with_suspend()));
        let timeout = left.and_then(|left| Timespec::try_from(left.min(SUSPEND_CHECK)).ok());
        let is_ready = poll(&mut [PollFd::new(&pipe, PollFlags::IN)], timeout.as_ref()).unwrap_or(0) > 0;
        let mut encoded = Encoded::default();
        if is_ready {
            let read = rustix::io::read(&pipe, encoded.as_flattened_mut());
            match read.map(|count| Message::read(encoded).filter(|_| count == size_of::<Encoded>())) {
                Ok(Some(Message::Lease(new))) => lease = Some(new),
                Ok(Some(Message::Note(group))) => groups.note(group),
                Ok(Some(Message::Forget)) => groups.forget_noted(),
                Err(Errno::INTR) => {}
                _ => return Duration::from_millis(limits::ORPHAN_GRACE_MS),
            }
        } else if let Some(lease) = lease.filter(|_| left == Some(Duration::ZERO)) {
            // The pipe is empty, so this is the newest lease. After a stop of this process, newer ones may wait there.
            return lease.grace;
        }
    }
}

/// Waits until the command must stop, then ends the group with SIGTERM, and with SIGKILL after the grace period.
async fn watch(group: i32, back: i32) -> Result<Exit, Failure> {
    let Some(group) = Pid::from_raw(group) else {
        return Err(Failure::new(Exit::Usage, "0 is not a process group"));
    };
    let group = Group::new(group);
    let mut groups = Groups::new(group);
    let grace = wait_for_end(io::stdin(), &mut groups);
    // This fails if `kapu` has died.
    let _ = rustix::io::write(io::stdout(), b"!");
    let terminal = Terminal::open();
    groups.signal(Signal::TERM);
    tokio::select! {
        biased;
        () = groups.ended() => {}
        () = SystemClock.sleep(grace) => {}
    }
    groups.signal(Signal::KILL);
    if let Some(terminal) = terminal.filter(|terminal| terminal.is_with(group.leader()))
        && let Some(back) = Pid::from_raw(back)
    {
        terminal.give_to(back);
    }
    Ok(Exit::Yes)
}
