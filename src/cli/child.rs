//! The user's command as a child process: start, signals, suspension, stop, and exit code.
//!
//! The command gets its own process group, and a signal to stop goes to the whole group: if only a script's shell
//! ended, its child processes would continue without the lock. At a terminal, `kapu` does for this group what a shell
//! does for a job: it moves the group to the foreground, and Ctrl-Z suspends both. If `kapu` is killed, or is stopped
//! until the lock is lost, a watcher process ends the group ([`helper`]).
//!
//! Two things are not supported on purpose. When the command ends by itself, `kapu` does not wait for the background
//! processes that it leaves behind. And a daemon is not found: a process in another session whose parent ended
//! more than 5 s ago. The exception is a daemon that an inner `kapu lock` has adopted; see `orphans.rs`.

mod group;
pub mod helper;
mod orphans;
mod terminal;

use std::ffi::{OsStr, OsString};
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::fs::{Access, access};
use rustix::io::{Errno, ioctl_fionread};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_current_process_group, kill_process, waitid};
use tokio::signal::unix::{Signal as Stream, SignalKind};

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::signals::{Received, Stop, catch, received};
use crate::clock::{Clock, SystemClock};
use group::{Group, Groups, POLL};
pub use helper::Lease;
use helper::Message;
pub use orphans::reap_all;
use terminal::Terminal;

/// How long to wait for the end of processes that were killed.
const KILL_TIME: Duration = Duration::from_millis(100);

/// A change of the command's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The command has ended.
    Ended(Exit),
    /// The command was suspended at a terminal, for example with Ctrl-Z. Call [`Child::suspend_with_it`] now.
    Suspended,
}

/// A running command.
pub struct Child {
    process: tokio::process::Child,
    groups: Groups,
    /// The children of this process for which the caller waits. If they are not known, no orphan is reaped.
    other_children: Option<Vec<u32>>,
    /// The launcher writes here if it cannot become the command.
    failure: Option<(PipeReader, PipeWriter)>,
    /// Ends the groups if this process is killed. A drop ends the watcher.
    watcher: Option<tokio::process::Child>,
    /// The lease that the watcher knows.
    lease: Option<Lease>,
    /// What [`Child::is_overdue`] was when the watcher was last replaced.
    was_overdue: bool,
    terminal: Option<Terminal>,
    /// Whether the command was in the foreground when it ended.
    had_terminal: bool,
    /// SIGCHLD: a child process has ended or was stopped.
    children: Stream,
    /// SIGTSTP: Ctrl-Z was pressed while the group of this process was in the foreground.
    suspend: Option<Stream>,
}

impl Child {
    /// Starts `command` with `variables` added to its environment. While it runs, all children of this process are
    /// reaped, except for the `other_children`.
    ///
    /// # Errors
    /// [`Failure`] if the system cannot start a process, with [`Exit::NotFound`] or [`Exit::NotExecutable`] if there is
    /// no such program. After that, the command may have done something, whatever its exit code is.
    pub async fn start(
        command: &[OsString],
        variables: &[(&str, OsString)],
        other_children: Vec<u32>,
    ) -> Result<Self, Failure> {
        if let Some(program) = command.first() {
            let added = variables.iter().find(|(name, _)| *name == "PATH");
            let path = added.map(|(_, path)| path.clone()).or_else(|| std::env::var_os("PATH"));
            find(program, path.as_deref()).map_err(|error| not_started(program, &error))?;
        }
        // Register before the first child starts: an earlier signal would be lost.
        let children = catch(SignalKind::child())?;
        let failure =
            io::pipe().map_err(|error| Failure::new(Exit::No, format_args!("cannot create a pipe: {error}")))?;
        let mut launcher = helper::launcher(command, &failure.1)?;
        launcher.envs(variables.iter().map(|(name, value)| (name, value)));
        let mut child = Self::spawn(launcher, children)?;
        child.failure = Some(failure);
        child.terminal = Terminal::open();
        if child.terminal.is_some() {
            child.suspend = Some(catch(SignalKind::from_raw(Signal::TSTP.as_raw()))?);
        }
        child.launched().await?;
        child.other_children = Some(other_children);
        orphans::adopt(child.groups.own.leader());
        child.watcher = Some(helper::start_watcher(child.groups.own.leader())?);
        child.resume();
        Ok(child)
    }

    fn spawn(mut command: tokio::process::Command, children: Stream) -> Result<Self, Failure> {
        let process = command
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| Failure::new(Exit::No, format_args!("cannot start a process: {error}")))?;
        let pid = process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let group = Group::new(pid.expect("a child that was just started has an id"));
        Ok(Self {
            process,
            groups: Groups::new(group),
            other_children: None,
            failure: None,
            watcher: None,
            lease: None,
            was_overdue: false,
            terminal: None,
            had_terminal: false,
            children,
            suspend: None,
        })
    }

    /// Lets the command run until `lease` ends; this replaces the earlier lease. Then the watcher stops the command,
    /// even if this process is suspended.
    pub fn allow(&mut self, lease: Lease) {
        self.lease = Some(lease);
        self.tell(Message::Lease(lease));
    }

    /// Follows the groups that the command starts. Call this at least once a second.
    pub fn track_groups(&mut self) {
        self.groups.search();
    }

    /// Tells the watcher all that it must know.
    fn tell_watcher(&self) {
        let noted = self.groups.noted().iter().copied().map(Message::Note);
        noted
            .chain(self.lease.map(Message::Lease))
            .for_each(|message| self.tell(message));
    }

    fn tell(&self, message: Message) {
        if let Some(pipe) = self.watcher.as_ref().and_then(|watcher| watcher.stdin.as_ref()) {
            message.tell(pipe);
        }
    }

    /// Starts another watcher if the first one has ended before the command, for example because it was killed.
    fn keep_watcher(&mut self) {
        let ended = self.watcher.as_mut().map(tokio::process::Child::try_wait);
        if matches!(ended, Some(Ok(Some(_)))) {
            self.was_overdue = self.is_overdue();
            let started = helper::start_watcher(self.groups.own.leader());
            self.watcher = started.inspect_err(|failure| note(&failure.message)).ok();
            self.tell_watcher();
        }
    }

    fn reap_orphans(&self) {
        let Some(others) = &self.other_children else { return };
        let own = [&self.process]
            .into_iter()
            .chain(&self.watcher)
            .filter_map(tokio::process::Child::id);
        orphans::reap_except(&Vec::from_iter(own.chain(others.iter().copied())));
    }

    /// Waits until the launcher has stopped itself.
    async fn launched(&mut self) -> Result<(), Failure> {
        while self.stopping_signal().is_none() {
            tokio::select! {
                biased;
                status = self.process.wait() => {
                    let exit = status.map_or(Exit::No, exit_of);
                    return Err(Failure::new(Exit::No, format_args!("the launcher of the command exited too early, with code {}", exit.code())));
                }
                _ = self.children.recv() => {}
            }
        }
        Ok(())
    }

    /// Waits for the next change. No change is lost if the future is dropped.
    pub async fn next(&mut self) -> Change {
        loop {
            tokio::select! {
                biased;
                status = self.process.wait() => {
                    let exit = status.map_or(Exit::No, exit_of);
                    self.had_terminal = self.return_terminal();
                    return Change::Ended(exit);
                }
                () = received(&mut self.suspend) => self.groups.own.signal(Signal::TSTP),
                _ = self.children.recv() => {
                    self.reap_orphans();
                    if self.is_suspended() {
                        return Change::Suspended;
                    }
                    self.keep_watcher();
                }
            }
        }
    }

    /// Whether the command has run, after its end. False for example if the interpreter of a script is missing.
    pub fn has_run(&self) -> bool {
        self.failure.as_ref().is_none_or(|(pipe, _)| !has_data(pipe))
    }

    /// Whether a watcher has begun to end the command, because it got no new lease in time.
    pub fn is_overdue(&self) -> bool {
        let pipe = self.watcher.as_ref().and_then(|watcher| watcher.stdout.as_ref());
        self.was_overdue || pipe.is_some_and(has_data)
    }

    /// Whether the command is suspended by the user. If it stopped because it needs the terminal, and the terminal is
    /// free, the command gets the terminal and continues.
    fn is_suspended(&self) -> bool {
        let (Some(signal), Some(terminal)) = (self.stopping_signal(), &self.terminal) else {
            return false;
        };
        let needs_terminal = [Signal::TTIN, Signal::TTOU].map(Signal::as_raw).contains(&signal);
        if needs_terminal && terminal.is_ours() {
            terminal.give_to(self.groups.own.leader());
            self.groups.own.signal(Signal::CONT);
            return false;
        }
        true
    }

    /// The signal that has stopped the command since the last call.
    fn stopping_signal(&self) -> Option<i32> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let status = waitid(WaitId::Pid(self.groups.own.leader()), options).ok()??;
        status.stopping_signal()
    }

    /// Returns the terminal to the shell and suspends this process, as the shell expects. Returns when the shell
    /// continues this process.
    ///
    /// The lease is not renewed while the process is suspended. The caller must check its lock before it calls
    /// [`Child::resume`].
    pub fn suspend_with_it(&self) {
        self.return_terminal();
        // SIGTSTP would only reach the handler of this process. SIGTTIN suspends this process and the others of its
        // pipeline; the kernel ignores it if no shell could continue them, and then the command continues at once.
        let _ = kill_current_process_group(Signal::TTIN);
    }

    /// Continues the command, in the foreground if this process is in the foreground.
    pub fn resume(&self) {
        if let Some(terminal) = self.terminal.as_ref().filter(|terminal| terminal.is_ours())
            && terminal::is_interactive()
        {
            terminal.give_to(self.groups.own.leader());
        }
        self.groups.own.signal(Signal::CONT);
    }

    /// Sends a signal that `kapu` received to the command.
    pub fn forward(&mut self, received: Received) {
        // The watcher learns only of noted groups.
        self.groups.note_all();
        match received {
            // These may only ask for a reload, so the groups are not kept for good.
            Received::Stop(Stop::Hangup) | Received::OnlyForCommand(_) => {}
            Received::Stop(Stop::Interrupt | Stop::Terminate | Stop::Quit) => self.groups.search_all(),
        }
        self.tell_watcher();
        match received {
            Received::Stop(stop) => self.groups.own.signal(stop.signal()),
            Received::OnlyForCommand(signal) => {
                // This fails if the command runs as another user.
                let _ = kill_process(self.groups.own.leader(), signal);
            }
        }
    }

    /// Whether the first process of the command still runs.
    pub fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }

    /// Forgets the groups that were noted at a signal, because the command has survived it.
    pub fn forget_noted_groups(&mut self) {
        if !self.groups.noted().is_empty() {
            self.groups.forget_noted();
            self.tell(Message::Forget);
        }
    }

    /// Sends `stop` to all processes of the command, waits until they have ended, and kills them after `grace`.
    /// Processes of other users cannot be killed, so it waits for their end.
    pub async fn end_within(&mut self, stop: Stop, grace: Duration) -> Exit {
        // If `kapu` is killed or suspended, the watcher stops these groups. It would take an old orphan for a daemon.
        for group in self.groups.include_all().to_vec() {
            self.tell(Message::Note(group));
        }
        self.groups.signal_known(stop.signal());
        if !self.ends_within(grace).await {
            self.groups.signal(Signal::KILL);
            // What was killed needs a moment to end.
            self.ends_within(KILL_TIME).await;
        }
        if self.groups.is_beyond_reach() {
            note("the command has processes of another user, which cannot be stopped; waiting until they end");
            self.wait_until(|groups| !groups.is_beyond_reach()).await;
        }
        let exit = self.process.wait().await.map_or(Exit::No, exit_of);
        self.return_terminal();
        exit
    }

    /// Whether all processes end within `time`.
    async fn ends_within(&mut self, time: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.wait_until(Groups::have_ended) => true,
            () = SystemClock.sleep(time) => false,
        }
    }

    /// Waits until the command has ended, and `is_done` is true for its groups.
    async fn wait_until(&mut self, is_done: fn(&Groups) -> bool) {
        loop {
            // A process belongs to its group until its parent has waited for it.
            let is_running = self.is_running();
            self.reap_orphans();
            if !is_running && is_done(&self.groups) {
                return;
            }
            tokio::select! {
                biased;
                _ = self.children.recv() => {}
                () = SystemClock.sleep(POLL) => {}
            }
        }
    }

    /// Sends SIGINT to the other processes of this group, such as a script, after Ctrl-C has ended the command: the
    /// terminal has sent the signal only to the command's group.
    pub fn share_interrupt(&self, exit: Exit) {
        if self.had_terminal && exit == Stop::Interrupt.exit() {
            let _ = kill_current_process_group(Signal::INT);
        }
    }

    /// Takes the terminal back if the command has it, and returns whether it had.
    fn return_terminal(&self) -> bool {
        let terminal = self.terminal.as_ref();
        let lent = terminal.filter(|terminal| terminal.is_with(self.groups.own.leader()));
        lent.inspect(|terminal| terminal.take_back()).is_some()
    }
}

fn has_data(pipe: impl AsFd) -> bool {
    ioctl_fionread(pipe).is_ok_and(|bytes| bytes > 0)
}

/// Checks that there is an executable file for `program`, where the system would search for it.
fn find(program: &OsStr, path: Option<&OsStr>) -> io::Result<()> {
    let folders: Vec<_> = match path {
        _ if program.as_encoded_bytes().contains(&b'/') => vec![PathBuf::new()],
        Some(path) => std::env::split_paths(path).collect(),
        // The system has a default, so only it can decide.
        None => return Ok(()),
    };
    let files = folders.iter().map(|folder| folder.join(program));
    let mut files = files.filter(|file| file.is_file()).peekable();
    if files.peek().is_none() {
        return Err(Errno::NOENT.into());
    }
    match files.any(|file| access(&file, Access::EXEC_OK).is_ok()) {
        true => Ok(()),
        false => Err(Errno::ACCESS.into()),
    }
}

fn not_started(program: &OsStr, error: &io::Error) -> Failure {
    let exit = if error.kind() == io::ErrorKind::NotFound {
        Exit::NotFound
    } else {
        Exit::NotExecutable
    };
    Failure::new(exit, format_args!("cannot run {}: {error}", program.display()))
}

/// The command's exit code, or 128 plus the number of the signal that ended it.
fn exit_of(status: ExitStatus) -> Exit {
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Command(u8::try_from(code).unwrap_or(u8::MAX)),
        (None, Some(signal)) => Exit::Signal(u8::try_from(signal).unwrap_or(u8::MAX)),
        (None, None) => Exit::No,
    }
}

#[cfg(test)]
mod tests;
