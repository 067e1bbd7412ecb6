//! `kapu elect`: keeps one command running in a group of machines.
//!
//! Each machine runs `kapu elect` with the same name. One of them is elected and runs the command; the others wait. If
//! it loses the election, its command is stopped, and it becomes a candidate again.

use std::time::Duration;

use crate::cli::child::reap_all;
use crate::cli::duration;
use crate::cli::exit::{Exit, Failure};
use crate::cli::holder::{report_waiting, withdraw};
use crate::cli::output::note;
use crate::cli::signals::{Signals, Stop, has_terminal};
use crate::cli::work::{self, Times, WorkArgs};
use crate::client::Client;
use crate::lock::HoldId;
use crate::types::Resource;

/// Arguments of `kapu elect`.
#[derive(Debug, clap::Args)]
pub struct ElectArgs {
    /// The name of the election, which is a lock: 1 to 1,024 bytes
    #[arg(value_parser = Resource::new)]
    name: Resource,
    /// The time after which another machine takes over if this one fails: 100ms to 24h
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = duration::parse_command_ttl, allow_hyphen_values = true)]
    ttl: Duration,
    #[command(flatten)]
    work: WorkArgs,
}

/// Waits until this machine is elected, and runs the command. If it loses the lock, it becomes a candidate again. Ends
/// when the command ends, or after a signal to stop: then it resigns only after the command has ended, and does not
/// start it again.
///
/// # Errors
/// [`Failure`] if the command cannot be run, or if a request is refused.
pub async fn run(args: ElectArgs, client: &Client) -> Result<Exit, Failure> {
    args.work.check_delay();
    let mut signals = Signals::catch_for_command()?;
    let has_terminal = has_terminal();
    let names = [args.name.clone()];
    let times = Times {
        grace: args.work.grace,
        ..Times::default()
    };
    loop {
        let owner = client.new_owner();
        let campaign = client.lock_all([args.name.as_str()]).each(|lock| {
            let lock = lock.ttl(args.ttl).wait(Duration::MAX).owner(owner.clone());
            let lock = lock.info(args.work.info()).lock_delay(args.work.lock_delay);
            lock.on_waiting(report_waiting())
        });
        let guards = tokio::select! {
            biased;
            stop = next_stop(&mut signals, has_terminal) => return Ok(withdraw(client, &names, &owner, HoldId::Any, stop).await),
            guards = campaign.acquire_or_none() => guards,
            never = reap_all() => match never {},
        };
        let Some(guards) = guards? else { continue };
        note(format_args!("elected as the leader of {}", args.name));
        match work::run(&args.work.command, guards, &mut signals, times).await {
            Err(failure) if failure.exit == Exit::LockLost && !signals.is_stopping => {
                note(format_args!("{}; this machine is a candidate again", failure.message));
            }
            result => return result,
        }
    }
}

/// The next signal that ends a candidate. Without a terminal, SIGHUP asks the commands of all machines to reload.
async fn next_stop(signals: &mut Signals, has_terminal: bool) -> Stop {
    loop {
        let stop = signals.next().await;
        if has_terminal || stop != Stop::Hangup {
            return stop;
        }
    }
}
