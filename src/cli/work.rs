//! Runs a command while locks are held.
//!
//! The client renews the leases. If a lock is lost, the command is stopped immediately, because another holder may
//! already do the same work. If the command does not stop in time, only the fencing token protects the resource; the
//! command gets it as an environment variable.

use std::convert::Infallible;
use std::ffi::OsString;
use std::future::pending;
use std::time::Duration;

use crate::cli::child::{Change, Child, Lease};
use crate::cli::duration;
use crate::cli::exit::{Exit, Failure};
use crate::cli::holder::describe_process;
use crate::cli::output::note;
use crate::cli::signals::{Signals, Stop};
use crate::client::{LockGuard, LockGuards};
use crate::clock::{Clock as _, SUSPEND_CHECK, SystemClock};

/// The minimum interval between two messages to the watcher about the end of the lease.
const LEASE_SENT_EVERY_MIN: Duration = Duration::from_millis(10);
/// The maximum interval.
const LEASE_SENT_EVERY_MAX: Duration = SUSPEND_CHECK;
/// A command that ends within this time after a signal was ended by it, also if --grace is shorter.
const SIGNAL_EFFECT_MIN: Duration = Duration::from_secs(5);
/// The error after the watcher has stopped the command. That may exit with 0 although its work is incomplete.
const RENEWED_TOO_LATE: &str =
    "the command was stopped, because its lease was renewed too late; if that repeats, choose a longer --ttl";

/// The command that runs under a lock.
#[derive(Debug, clap::Args)]
pub struct WorkArgs {
    /// A description of this holder, shown to waiters and in `kapu list` [default: the user, the host, the process and
    /// the name of the program]
    #[arg(long, value_name = "TEXT")]
    info: Option<String>,
    /// If the lock is lost, keep it closed for this time, or until the command has stopped if that is earlier. Choose
    /// more than --grace, so that two commands do not overlap after a lost lease. To cover a forced release too, choose
    /// more than --ttl plus --grace
    #[arg(long, value_name = "TIME", default_value = "0s", hide_default_value = true, value_parser = duration::parse_or_zero, allow_hyphen_values = true)]
    pub lock_delay: Duration,
    /// The time between SIGTERM and SIGKILL if the lock is lost; half a second if `kapu` itself is killed
    #[arg(long, default_value = "5s", value_name = "TIME", value_parser = duration::parse_or_zero, allow_hyphen_values = true)]
    pub grace: Duration,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

impl WorkArgs {
    /// Warns of a lock delay that does not do what it is for.
    pub fn check_delay(&self) {
        let (delay, grace) = (self.lock_delay, self.grace);
        if !delay.is_zero() && delay <= grace {
            note(format_args!(
                "--lock-delay {delay:?} is not longer than --grace {grace:?}: after a loss, the next holder may start before this command has stopped"
            ));
        }
    }

    /// What others see. The arguments of the command are not included, because they may contain secrets.
    #[must_use]
    pub fn info(&self) -> String {
        self.info.clone().unwrap_or_else(|| {
            let program = self
                .command
                .first()
                .map(|program| program.to_string_lossy().into_owned());
            describe_process(&program.unwrap_or_default())
        })
    }
}

/// How long a command runs, and how long its locks stay.
#[derive(Clone, Copy, Debug, Default)]
pub struct Times {
    /// The time between SIGTERM and SIGKILL.
    pub grace: Duration,
    /// The locks stay for this time after the start of the command, also if it ends earlier.
    pub at_least: Option<Duration>,
    /// After this time, the command is stopped.
    pub at_most: Option<Duration>,
}

/// Runs the command until it ends or a lock is lost, and releases the locks.
///
/// # Errors
/// [`Failure`] if the command cannot be run, or with [`Exit::LockLost`] or [`Exit::TimeOver`].
pub async fn run(
    command: &[OsString],
    guards: LockGuards,
    signals: &mut Signals,
    times: Times,
) -> Result<Exit, Failure> {
    let result = match Child::start(command, &variables(&guards), Vec::new()).await {
        Ok(child) => {
            // The command runs already, so nothing may delay its supervision.
            let stay = async {
                guards.hold_at_least(times.at_least.unwrap_or_default()).await;
                pending::<Infallible>().await
            };
            tokio::select! {
                // `stay` first: its first step records the least time, also if the command has ended already.
                biased;
                never = stay => match never {},
                result = attend(child, &guards, signals, times) => result,
            }
        }
        Err(failure) => Err(failure),
    };
    let was_lost = release(guards, times).await;
    match result {
        Ok(Exit::Command(_)) if was_lost => Err(lock_lost()),
        result => result,
    }
}

/// The environment variables that describe the locks to the command. For several locks, they are lists with spaces.
fn variables(guards: &LockGuards) -> [(&'static str, OsString); 4] {
    // All have the same owner.
    let owner = guards.guards().first().map(|guard| guard.owner().to_string());
    let owner = owner.unwrap_or_default();
    let list = |text: &dyn Fn(&LockGuard) -> String| {
        let texts: Vec<_> = guards.guards().iter().map(text).collect();
        OsString::from(texts.join(" "))
    };
    [
        ("KAPU_RESOURCE", list(&|guard| guard.resource().to_string())),
        ("KAPU_OWNER", owner.into()),
        ("KAPU_FENCING_TOKEN", list(&|guard| guard.fencing_token().to_string())),
        ("KAPU_SLOT", list(&|guard| guard.slot().to_string())),
    ]
}

/// Waits for the end of the command, forwards signals to it, and stops it if the lock is lost.
async fn attend(mut child: Child, guards: &LockGuards, signals: &mut Signals, times: Times) -> Result<Exit, Failure> {
    let grace = times.grace;
    // While `signal_until` is set, an exit counts as the effect of a forwarded signal. It is cleared only while the
    // command runs, because `kapu` may stall and see the exit late.
    let (mut warned, mut signal_until) = (false, None);
    let time_over = SystemClock.sleep(times.at_most.unwrap_or(Duration::MAX));
    tokio::pin!(time_over);
    loop {
        if !child.is_overdue() {
            warn(guards, &mut warned);
        }
        child.track_groups();
        if signal_until.is_some_and(|until| SystemClock.now() >= until) && child.is_running() {
            signal_until = None;
            child.forget_noted_groups();
        }
        let left = guards.expires_in();
        let until = SystemClock.now_with_suspend() + left;
        child.allow(Lease { until, grace });
        tokio::select! {
            biased;
            () = guards.lost() => {
                note(format_args!("the lock is lost: {}; the command has {grace:?} to stop", describe_loss(guards)));
                end(&mut child, grace).await;
                return Err(lock_lost());
            }
            // The locks are renewed until the command has ended, so nobody else works beside it.
            () = &mut time_over => {
                note(format_args!("the time of --at-most is over; the command has {grace:?} to stop"));
                end(&mut child, grace).await;
                return Err(Failure::new(Exit::TimeOver, "the command was stopped after the time of --at-most"));
            }
            received = signals.next_of_any_kind() => {
                signal_until = Some(SystemClock.now().saturating_add(grace.max(SIGNAL_EFFECT_MIN)));
                child.forward(received);
            }
            change = child.next() => match change {
                Change::Ended(exit) => {
                    let was_signalled = signals.is_stopping || signal_until.is_some();
                    return conclude(child, exit, guards, grace, was_signalled).await;
                }
                Change::Suspended => {
                    child.suspend_with_it();
                    // If the lease has ended in the meantime, the next iteration stops the command.
                    if guards.is_held() {
                        child.resume();
                    }
                }
            },
            // The lease has been renewed by then, so send its new end to the watcher.
            () = SystemClock.sleep((left / 2).clamp(LEASE_SENT_EVERY_MIN, LEASE_SENT_EVERY_MAX)) => {}
        }
    }
}

/// The result after the command has exited. Stops its other processes, unless it has ended by itself with its locks.
async fn conclude(
    mut child: Child,
    exit: Exit,
    guards: &LockGuards,
    grace: Duration,
    was_signalled: bool,
) -> Result<Exit, Failure> {
    if !child.has_run() {
        guards.cancel_at_least();
    }
    child.share_interrupt(exit);
    if child.is_overdue() && guards.is_held() {
        end(&mut child, grace).await;
        return Err(Failure::new(Exit::LockLost, RENEWED_TOO_LATE));
    }
    // A signal may have ended only a shell, and not the work below it.
    if (was_signalled || is_by_signal(exit)) && guards.is_held() {
        end(&mut child, grace).await;
    }
    if guards.is_held() {
        return Ok(exit);
    }
    // The watcher may have stopped the command before the timer of `lost` fired. If the command ended by itself at
    // this moment, it is not certain that it had the lock until its end.
    end(&mut child, grace).await;
    Err(lock_lost())
}

/// Asks the command to stop, and kills it after `grace`. If this process gets no time to do that, the watcher does it a
/// little later.
async fn end(child: &mut Child, grace: Duration) {
    let until = SystemClock.now_with_suspend() + grace + LEASE_SENT_EVERY_MAX;
    let lease = Lease {
        until,
        grace: Duration::ZERO,
    };
    child.allow(lease);
    child.end_within(Stop::Terminate, grace).await;
}

/// Whether a signal has ended the command. A shell that traps one exits with the same code, by convention.
fn is_by_signal(exit: Exit) -> bool {
    let stops = [Stop::Hangup, Stop::Interrupt, Stop::Terminate, Stop::Quit];
    matches!(exit, Exit::Signal(_)) || stops.iter().any(|stop| stop.exit().code() == exit.code())
}

/// Which lock is lost, and why.
fn describe_loss(guards: &LockGuards) -> String {
    let lost = guards.guards().iter().filter(|guard| !guard.is_held()).map(|guard| {
        let why = match (guard.has_expired(), guard.renewal_denied()) {
            (true, Some(denied)) => &format!("was not renewed: {denied}"),
            (true, None) => "was not renewed in time",
            (false, _) => "was released by another program, for example with `kapu force-release`",
        };
        format!("{} (token {}) {why}", guard.resource(), guard.fencing_token())
    });
    Vec::from_iter(lost).join(", ")
}

fn lock_lost() -> Failure {
    Failure::new(
        Exit::LockLost,
        "the lock was lost while the command ran, so another program may have worked at the same time; the command has ended",
    )
}

/// Reports that a lock will be lost if it is not renewed soon, and that it was renewed after that.
fn warn(guards: &LockGuards, warned: &mut bool) {
    let late = guards.guards().iter().find(|guard| guard.is_late());
    match (late, *warned) {
        (Some(guard), false) => {
            let (name, left) = (guard.resource(), guard.expires_in().as_secs_f32());
            match guard.renewal_denied() {
                Some(denied) => note(format_args!(
                    "the lease of {name} cannot be renewed: {denied}. Correct that within {left:.1} s, or the command will be stopped"
                )),
                None => note(format_args!(
                    "the lease of {name} cannot be renewed; unless the cluster answers before, the command will be stopped in {left:.1} s"
                )),
            }
        }
        (None, true) if guards.is_held() => note("the lease is renewed again"),
        _ => {}
    }
    *warned = late.is_some();
}

/// Releases the locks, and returns whether one of them was lost. A failure is only reported on stderr: the locks are
/// freed when their leases end, and the exit code stays that of the command.
async fn release(guards: LockGuards, times: Times) -> bool {
    match guards.release().await {
        Ok(was_held) => !was_held,
        Err(error) => {
            note(format_args!(
                "a lock could not be released: {error}. It opens when its lease and --lock-delay are over, or with \
                 `kapu force-release --skip-delay`. `kapu get` shows when the lease ends"
            ));
            if times.at_least.is_some() {
                note("the lock may open before --at-least is over");
            }
            false
        }
    }
}
