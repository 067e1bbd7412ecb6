//! The signals that stop `kapu`: SIGINT, SIGTERM, and SIGHUP when a terminal is closed.
//!
//! `kapu lock` and `kapu elect` also pass SIGQUIT, SIGUSR1 and SIGUSR2 to their command. These three and SIGHUP are not
//! handled if they are ignored, so that `nohup kapu lock ..` works.

use std::io::IsTerminal as _;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

use crate::cli::exit::{Exit, Failure};
use crate::clock::{Clock as _, SystemClock};

/// A signal that comes this soon after the first one belongs to the same request. For example, `timeout` sends its
/// signal to the process, and then to its group.
const SAME_REQUEST_MAX: Duration = Duration::from_millis(500);

/// A signal that stops `kapu`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// SIGINT: Ctrl-C.
    Interrupt,
    /// SIGTERM.
    Terminate,
    /// SIGHUP.
    Hangup,
    /// SIGQUIT, only after [`Signals::catch_for_command`].
    Quit,
}

/// A signal while a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// It is for all processes of the command.
    Stop(Stop),
    /// SIGUSR1 or SIGUSR2. It would end the children of the command, which do not expect it.
    OnlyForCommand(rustix::process::Signal),
}

impl Stop {
    /// The signal number, to forward it.
    #[must_use]
    pub const fn signal(self) -> rustix::process::Signal {
        match self {
            Self::Interrupt => rustix::process::Signal::INT,
            Self::Terminate => rustix::process::Signal::TERM,
            Self::Hangup => rustix::process::Signal::HUP,
            Self::Quit => rustix::process::Signal::QUIT,
        }
    }

    /// The exit code after this signal: 128 plus its number.
    #[must_use]
    pub fn exit(self) -> Exit {
        Exit::Signal(
            self.signal()
                .as_raw()
                .unsigned_abs()
                .try_into()
                .expect("a signal has a small number"),
        )
    }
}

/// Receives these signals from its creation on.
pub struct Signals {
    interrupt: Stream,
    terminate: Stream,
    /// Each of these is `None` if it is not handled.
    hangup: Option<Stream>,
    quit: Option<Stream>,
    user1: Option<Stream>,
    user2: Option<Stream>,
    /// Whether a [`Stop`] other than SIGHUP has come. SIGHUP may only ask a command to reload its settings.
    pub is_stopping: bool,
    /// When [`Signals::next`] has returned its first signal.
    first_at: Option<Duration>,
}

impl Signals {
    /// Registers the signal handlers. Needs a tokio runtime.
    ///
    /// # Errors
    /// [`Failure`] if the system refuses.
    pub fn catch() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: catch(SignalKind::interrupt())?,
            terminate: catch(SignalKind::terminate())?,
            hangup: catch_unless_ignored(Signal::SIGHUP)?,
            quit: None,
            user1: None,
            user2: None,
            is_stopping: false,
            first_at: None,
        })
    }

    /// Also receives the signals that only a command understands. For example, a container of nginx is stopped with
    /// SIGQUIT.
    ///
    /// # Errors
    /// As [`Signals::catch`].
    pub fn catch_for_command() -> Result<Self, Failure> {
        Ok(Self {
            quit: catch_unless_ignored(Signal::SIGQUIT)?,
            user1: catch_unless_ignored(Signal::SIGUSR1)?,
            user2: catch_unless_ignored(Signal::SIGUSR2)?,
            ..Self::catch()?
        })
    }

    /// Gives SIGHUP to the caller. It does not stop the program any more.
    ///
    /// # Errors
    /// As [`Signals::catch`].
    pub fn take_hangups(&mut self) -> Result<Stream, Failure> {
        self.hangup = None;
        catch(SignalKind::hangup())
    }

    /// From now on, SIGHUP does not stop the program through this receiver.
    ///
    /// # Errors
    /// As [`Signals::catch`].
    pub fn ignore_hangups(&mut self) -> Result<(), Failure> {
        self.take_hangups().map(drop)
    }

    /// Waits for the next signal that stops `kapu`, and skips the others. The future may be dropped at any time.
    pub async fn next(&mut self) -> Stop {
        loop {
            if let Received::Stop(stop) = self.next_of_any_kind().await {
                return stop;
            }
        }
    }

    /// Waits for the next signal. No signal is lost if the future is dropped.
    pub async fn next_of_any_kind(&mut self) -> Received {
        let stop = tokio::select! {
            biased;
            _ = self.terminate.recv() => Stop::Terminate,
            _ = self.interrupt.recv() => Stop::Interrupt,
            () = received(&mut self.hangup) => Stop::Hangup,
            () = received(&mut self.quit) => Stop::Quit,
            () = received(&mut self.user1) => return Received::OnlyForCommand(rustix::process::Signal::USR1),
            () = received(&mut self.user2) => return Received::OnlyForCommand(rustix::process::Signal::USR2),
        };
        self.is_stopping |= stop != Stop::Hangup;
        self.first_at.get_or_insert_with(|| SystemClock.now());
        Received::Stop(stop)
    }

    /// Waits for the second request to stop. The first one may have come before this call, or may still come.
    pub async fn second(&mut self) {
        loop {
            let first_at = self.first_at;
            self.next().await;
            if first_at.is_some_and(|first_at| SystemClock.now() > first_at + SAME_REQUEST_MAX) {
                return;
            }
        }
    }
}

/// Unblocks all signals. Call this before a thread is started. A process inherits the blocked signals of its parent.
/// With those, it might notice neither SIGTERM nor the end of its command.
pub fn unblock_all() {
    // This fails only for invalid arguments.
    let _ = SigSet::all().thread_unblock();
}

/// Catches SIGXFSZ, so that a write beyond `ulimit -f` returns an error. Otherwise the signal ends the process without
/// a message. `FileDisk` refuses such writes earlier, but SQLite and log files do not use it. A child process does not
/// inherit this. Needs a tokio runtime.
///
/// # Errors
/// As [`Signals::catch`].
pub fn survive_size_limit() -> Result<(), Failure> {
    // With a handler, a child process would no longer ignore it.
    if is_ignored(Signal::SIGXFSZ) == Some(true) {
        return Ok(());
    }
    // tokio never removes a handler.
    catch(SignalKind::from_raw(Signal::SIGXFSZ as i32)).map(drop)
}

/// Receives one kind of signal from now on.
///
/// # Errors
/// As [`Signals::catch`].
pub fn catch(kind: SignalKind) -> Result<Stream, Failure> {
    signal(kind).map_err(|error| Failure::new(Exit::No, format_args!("cannot catch signals: {error}")))
}

/// A handler would defeat `nohup`: the command would no longer ignore the signal.
fn catch_unless_ignored(signal: Signal) -> Result<Option<Stream>, Failure> {
    let is_wanted = is_ignored(signal) == Some(false);
    is_wanted
        .then(|| catch(SignalKind::from_raw(signal as i32)))
        .transpose()
}

/// Linux drops a signal for process 1 of a container if it has no handler. So there, this starts a thread that exits at
/// a signal to stop. Call it before another thread is started, and not together with [`Signals`].
pub fn exit_at_signal_if_init() {
    if !rustix::process::getpid().is_init() {
        return;
    }
    let hangup = (is_ignored(Signal::SIGHUP) == Some(false)).then_some(Signal::SIGHUP);
    let stops: SigSet = [Signal::SIGINT, Signal::SIGTERM].into_iter().chain(hangup).collect();
    if stops.thread_block().is_err() {
        return;
    }
    let exit_at_signal = move || {
        if let Ok(signal) = stops.wait() {
            std::process::exit(128 + signal as i32);
        }
    };
    // Without the thread, the signals have no effect, as before this call.
    #[expect(
        clippy::disallowed_methods,
        reason = "it must also work while the command blocks its own thread"
    )]
    let _ = std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(exit_at_signal);
}

/// Completes when `signals` delivers a signal; never if it is `None`.
pub async fn received(signals: &mut Option<Stream>) {
    match signals {
        Some(signals) => drop(signals.recv().await),
        None => std::future::pending().await,
    }
}

/// Whether SIGHUP can mean that a terminal was closed. Call this at the start: it is false after the terminal was
/// closed.
pub fn has_terminal() -> bool {
    std::io::stdin().is_terminal() || std::io::stderr().is_terminal()
}

/// Whether this process was started with `signal` ignored, as `nohup` does with SIGHUP. `None` if the system does not
/// say.
fn is_ignored(signal: Signal) -> Option<bool> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    let mask = u64::from_str_radix(mask.trim(), 16).ok()?;
    // Signal 1 has the lowest bit.
    Some((mask >> (signal as i32 - 1)) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_codes_are_those_of_a_shell() {
        assert_eq!(Stop::Interrupt.exit().code(), 130);
        assert_eq!(Stop::Terminate.exit().code(), 143);
        assert_eq!(Stop::Hangup.exit().code(), 129);
    }
}
