//! `kapu lock`: runs a command while it holds one or several locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;

use crate::cli::child::reap_all;
use crate::cli::duration;
use crate::cli::exit::{Exit, Failure};
use crate::cli::holder::{
    WITHDRAW_MAX, describe, finish_unlocks, report_waiting, warning_about_lost_attempt, withdraw,
};
use crate::cli::output::note;
use crate::cli::signals::Signals;
use crate::cli::work::{self, Times, WorkArgs};
use crate::client::{Client, ClientError, LockBuilder, Waiting};
use crate::limits;
use crate::lock::HoldId;
use crate::types::{Owner, Permits, Resource};

const WAIT_DEFAULT: Duration = Duration::from_secs(10);

/// Arguments of `kapu lock`.
#[derive(Debug, clap::Args)]
pub struct LockArgs {
    /// The names of the locks: 1 to 1,024 bytes each. The command runs when it has all of them
    #[arg(value_parser = Resource::new, required = true, value_name = "NAME")]
    names: Vec<Resource>,
    #[command(flatten)]
    sharing: SharingArgs,
    /// The duration of the lease, renewed after a third of it: 100ms to 24h
    #[arg(long, default_value = "30s", value_name = "TIME", value_parser = duration::parse_command_ttl, allow_hyphen_values = true)]
    ttl: Duration,
    /// How long to wait in line while others hold the lock, or until the cluster is reachable: 0s for one attempt, or
    /// `forever`. Choose more than --ttl and --lock-delay together to outlast a holder that died. The last attempt may
    /// take --timeout longer [default: 10s, and 0s with --at-least]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_wait, allow_hyphen_values = true)]
    wait: Option<Duration>,
    /// Keep the lock for at least this time, also if the command ends earlier or fails. So a short job that several
    /// machines start at the same time runs once. `kapu list` still shows the process
    #[arg(long, value_name = "TIME", value_parser = duration::parse, allow_hyphen_values = true)]
    at_least: Option<Duration>,
    /// Stop the command after this time, with exit code 124. So a command that hangs does not keep the lock for ever
    #[arg(long, value_name = "TIME", value_parser = duration::parse, allow_hyphen_values = true)]
    at_most: Option<Duration>,
    /// Print nothing if others have the lock, and only exit with 75; and no advice. For cron, which sends a mail for
    /// each output. The pause after a recovery or a restore is still reported, with exit code 69
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    work: WorkArgs,
}

/// How many may hold a lock at the same time.
#[derive(Debug, clap::Args)]
pub struct SharingArgs {
    /// Share the lock with all others that give --shared, as readers do. A reader also enters beside holders with
    /// --permits, if these leave room
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Allow this number of holders at the same time. Each gets its own slot, a number from 0. Give the same number
    /// everywhere
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::PERMITS_MAX)))]
    permits: u32,
}

impl LockArgs {
    fn names(&self) -> String {
        let names: Vec<_> = self.names.iter().map(Resource::to_string).collect();
        names.join(", ")
    }

    /// With `--at-least`, the command should run once on several machines, so the others must not wait for their turn.
    fn wait(&self) -> Duration {
        let default = if self.at_least.is_some() {
            Duration::ZERO
        } else {
            WAIT_DEFAULT
        };
        self.wait.unwrap_or(default)
    }

    fn check_wait(&self) {
        let wait = self.wait();
        if let Some(at_least) = self.at_least.filter(|at_least| *at_least <= wait) {
            let wait = match wait {
                Duration::MAX => "forever".to_owned(),
                wait => format!("{wait:?}"),
            };
            note(format_args!(
                "--wait {wait} is not shorter than --at-least {at_least:?}: other machines that wait run the command again after that time"
            ));
        }
    }
}

impl SharingArgs {
    /// The number of permits.
    #[must_use]
    pub const fn permits(&self) -> Permits {
        match self.shared {
            true => Permits::SHARED,
            false => Permits(self.permits),
        }
    }
}

/// Acquires the locks, runs the command, and releases the locks.
///
/// # Errors
/// [`Failure`] if the locks were not acquired, the command cannot be run, or a lock was lost.
pub async fn run(args: LockArgs, client: &Client) -> Result<Exit, Failure> {
    if !args.quiet {
        args.work.check_delay();
        args.check_wait();
    }
    let mut signals = Signals::catch_for_command()?;
    let owner = client.new_owner();
    let is_paused = Arc::new(AtomicBool::new(false));
    let options = |lock: LockBuilder| {
        let lock = lock.ttl(args.ttl).wait(args.wait()).owner(owner.clone());
        let lock = lock.permits(args.sharing.permits().0).info(args.work.info());
        let lock = lock.lock_delay(args.work.lock_delay);
        lock.on_waiting(report(args.quiet, Arc::clone(&is_paused)))
    };
    let acquire = client
        .lock_all(args.names.iter().map(Resource::to_string))
        .each(options);
    let guards = tokio::select! {
        biased;
        stop = signals.next() => return Ok(withdraw(client, &args.names, &owner, HoldId::Any, stop).await),
        guards = acquire.acquire_or_none() => finish_unlocks(client, guards).await,
        never = reap_all() => match never {},
    };
    let is_paused = is_paused.load(Ordering::Relaxed);
    let failure = match guards {
        Ok(Some(guards)) => {
            let times = Times {
                grace: args.work.grace,
                at_least: args.at_least,
                at_most: args.at_most,
            };
            return work::run(&args.work.command, guards, &mut signals, times).await;
        }
        Ok(None) if args.quiet => return Ok(exit_without_lock(is_paused)),
        Ok(None) => not_free(&args, client, is_paused).await,
        Err(error @ ClientError::Unknown { .. }) => return Err(unknown_result(&args, &owner, error)),
        Err(error) => error.into(),
    };
    warning_about_lost_attempt(client, &owner).iter().for_each(note);
    Err(failure)
}

/// Prints what the command waits for, and keeps in `is_paused` whether that is the pause of the cluster.
fn report(is_quiet: bool, is_paused: Arc<AtomicBool>) -> impl Fn(&Resource, &Waiting) + Send + Sync + 'static {
    let print = report_waiting();
    move |name, waiting| {
        let is_pause = matches!(waiting, Waiting::Paused { .. });
        is_paused.store(is_pause, Ordering::Relaxed);
        // During the pause no machine runs the command, so cron must send a mail.
        if is_pause || !is_quiet {
            print(name, waiting);
        }
    }
}

fn unknown_result(args: &LockArgs, owner: &Owner, error: ClientError) -> Failure {
    let (names, time) = (args.names(), args.ttl.saturating_add(args.work.lock_delay));
    Failure {
        message: format!(
            "{error}. So owner {owner} may block {names} for up to {time:?}, although the command has not run; \
             run `kapu unlock NAME --owner {owner}` for each name, or `kapu force-release` if that is not permitted"
        ),
        ..error.into()
    }
}

/// For scripts, [`Exit::Busy`] means that another machine runs the command. During the pause, none can start it.
const fn exit_without_lock(is_paused: bool) -> Exit {
    if is_paused { Exit::Unavailable } else { Exit::Busy }
}

async fn not_free(args: &LockArgs, client: &Client, is_paused: bool) -> Failure {
    let client = client.with_timeout(WITHDRAW_MAX);
    let get = async |name: &Resource| {
        let holder = match client.holder_and_count(name).await.transpose()? {
            Ok((holder, 1)) => describe(&holder),
            Ok((first, count)) => format!("it has {count} holders, which `kapu list` shows; {}", describe(&first)),
            Err(error) => format!("cannot ask who holds it: {error}"),
        };
        Some(match args.names.len() {
            1 => holder,
            _ => format!("{name}: {holder}"),
        })
    };
    let holders: Vec<_> = join_all(args.names.iter().map(get))
        .await
        .into_iter()
        .flatten()
        .collect();
    let reason = match holders.is_empty() {
        true if is_paused => "the cluster pauses; try again after that, or give a longer --wait".to_owned(),
        true => "it has just become free; try again".to_owned(),
        false if is_paused => format!("the cluster pauses, and {}", holders.join("; ")),
        false => holders.join("; "),
    };
    let within = match args.wait() {
        Duration::ZERO => String::new(),
        wait => format!(" within {wait:?}"),
    };
    Failure::new(
        exit_without_lock(is_paused),
        format_args!("{} was not free{within}: {reason}", args.names()),
    )
}
