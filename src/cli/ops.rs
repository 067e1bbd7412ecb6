//! `try-lock`, `extend`, `unlock`, `force-release` and `get`: one request, one outcome, one exit code.
//!
//! 0 means yes and 1 means no. There is a third exit code if the outcome is not known.

mod answer;

use std::time::Duration;

use crate::cli::duration;
use crate::cli::exit::{Exit, Failure};
use crate::cli::holder::{
    describe, describe_process, free, report_waiting, unknown_if_attempt_lost, warning_about_lost_attempt, withdraw,
};
use crate::cli::lock::SharingArgs;
use crate::cli::output::{Output, note};
use crate::cli::signals::Signals;
use crate::client::{Client, ClientError, Earlier, Waiting};
use crate::clock::millis;
use crate::lock::{Acquire, Command, HoldId, Outcome, Query, Request};
use crate::types::{AcquisitionId, FencingToken, Info, InvalidInput, LeaseId, Owner, Resource};
use answer::Answer;

/// The pause before the next request if the last one did not wait.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause after a refusal at a limit. The library tries again after the same errors, in `Acquisition::run`.
const FULL_PAUSE_MAX: Duration = Duration::from_secs(1);
const EXTEND_IN_PAUSE: &str = "during the pause after a recovery or a restore, a holder must use `kapu extend`, and \
    give --token with the token of its own grant. Never extend a lock that you have released or lost";

/// Arguments of `kapu try-lock`.
#[derive(Debug, clap::Args)]
pub struct TryLockArgs {
    /// The name of the lock: 1 to 1,024 bytes
    #[arg(value_parser = Resource::new)]
    name: Resource,
    /// The owner [default: a new random one, which is printed]
    #[arg(long, value_parser = parse_owner)]
    owner: Option<Owner>,
    /// The duration of the lease: 1ms to 24h
    #[arg(long, default_value = "30s", value_name = "TIME", value_parser = duration::parse, allow_hyphen_values = true)]
    ttl: Duration,
    /// How long to wait while others hold the lock or a limit of the cluster is reached, or `forever`
    #[arg(long, default_value = "0s", value_name = "TIME", value_parser = duration::parse_wait, allow_hyphen_values = true)]
    wait: Duration,
    #[command(flatten)]
    sharing: SharingArgs,
    /// Keep the lock closed for this time if it is lost and not unlocked
    #[arg(long, value_name = "TIME", default_value = "0s", hide_default_value = true, value_parser = duration::parse_or_zero, allow_hyphen_values = true)]
    lock_delay: Duration,
    /// A description of this holder, shown to waiters and in `kapu list` [default: the user, the host and the process]
    #[arg(long, value_name = "TEXT")]
    info: Option<String>,
}

/// Arguments of `kapu extend`.
#[derive(Debug, clap::Args)]
pub struct ExtendArgs {
    /// The name of the lock
    #[arg(value_parser = Resource::new)]
    name: Resource,
    /// The current owner
    #[arg(long, value_parser = parse_owner)]
    owner: Owner,
    /// The lease lasts at least this long from now: 1ms to 24h
    #[arg(long, value_name = "TIME", value_parser = duration::parse, allow_hyphen_values = true)]
    ttl: Duration,
    /// Extend only the hold with this fencing token, as printed by `kapu try-lock`. Necessary during the pause after a
    /// recovery or a restore
    #[arg(long, value_name = "N", value_parser = parse_token)]
    token: Option<u64>,
}

/// Arguments of `kapu unlock`.
#[derive(Debug, clap::Args)]
pub struct UnlockArgs {
    /// The name of the lock
    #[arg(value_parser = Resource::new)]
    name: Resource,
    /// The current owner
    #[arg(long, value_parser = parse_owner)]
    owner: Owner,
    /// Free only the hold with this fencing token. Give it if you use the owner again: otherwise a delayed attempt can
    /// free the next hold
    #[arg(long, value_name = "N", value_parser = parse_token)]
    token: Option<u64>,
}

/// Arguments of `kapu get`.
#[derive(Debug, clap::Args)]
pub struct GetArgs {
    /// The name of the lock; for an ephemeral lock of Kahuna's clients, `.ephemeral/NAME`
    #[arg(value_parser = Resource::new)]
    name: Resource,
}

/// Arguments of `kapu force-release`.
#[derive(Debug, clap::Args)]
pub struct ForceReleaseArgs {
    /// The name of the lock
    #[arg(value_parser = Resource::new)]
    name: Resource,
    /// The fencing token of the hold, as printed by `kapu list`. A later hold has another token, and is not released
    #[arg(long, value_name = "N", value_parser = parse_token)]
    token: u64,
    /// Open the lock at once, also if the owner has set --lock-delay
    #[arg(long)]
    skip_delay: bool,
}

/// An empty token comes from `kapu get` in a script.
fn parse_token(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(0) | Err(_) if !text.is_empty() => Err("give the token that `kapu list` shows, a number from 1".to_owned()),
        Ok(token) => Ok(token),
        Err(_) => Err("the token is empty: the lock is free, or `kapu get` has failed".to_owned()),
    }
}

/// Takes a lock if it is free, or waits for it.
///
/// # Errors
/// [`Failure`] if there is no outcome. If it is not known whether the lock was taken, the message contains the owner.
pub async fn try_lock(args: TryLockArgs, client: &Client, output: Output) -> Result<Exit, Failure> {
    let is_new = args.owner.is_none();
    if is_new && output == Output::Token {
        let message = "--output token needs --owner; otherwise nobody could extend or unlock the lock";
        return Err(Failure::new(Exit::Usage, message));
    }
    let owner = args.owner.unwrap_or_else(|| client.new_owner());
    let info = args.info.unwrap_or_else(|| describe_process("kapu try-lock"));
    let wanted = Acquire {
        permits: args.sharing.permits(),
        info: Info::new(&info).map_err(ClientError::from)?,
        lock_delay_ms: u32::try_from(millis(args.lock_delay)).unwrap_or(u32::MAX),
        ..Acquire::new(
            args.name.clone(),
            owner.clone(),
            millis(args.ttl),
            AcquisitionId::default(),
        )
    };
    let mut signals = Signals::catch()?;
    // Identifies the place in the line, because the owner may also hold the lock already.
    let place = client.new_acquisition();
    let hold = if is_new {
        HoldId::Any
    } else {
        HoldId::Acquisition(place)
    };
    let answer = tokio::select! {
        biased;
        stop = signals.next() => return Ok(withdraw(client, &[args.name], &owner, hold, stop).await),
        answer = take(client, wanted, is_new, place, args.wait) => answer,
    };
    let has_ended_before_extend = matches!(answer, Ok(Outcome::LockDoesNotExist | Outcome::InvalidOwner));
    // An owner that is not new may have had the lock before. Then the delay protects its earlier work.
    let may_stay_closed = matches!(answer, Ok(Outcome::InvalidOwner)) && !is_new && !args.lock_delay.is_zero();
    if may_stay_closed || matches!(answer, Err(ClientError::Unknown { .. })) {
        note(format_args!(
            "owner {owner} may block {name} for up to {time:?}; check with `kapu get`. If no work of this owner runs, free it with \
             `kapu unlock NAME --owner OWNER`",
            name = args.name,
            time = args.ttl.saturating_add(args.lock_delay)
        ));
    } else if matches!(answer, Ok(Outcome::Busy(_) | Outcome::Paused { .. }) | Err(_)) {
        warning_about_lost_attempt(client, &owner).iter().for_each(note);
    }
    let outcome = answer?;
    if outcome == Outcome::LockDoesNotExist && owner.session().is_some() {
        return Err(ClientError::NoSession(owner).into());
    }
    if matches!(outcome, Outcome::Paused { .. }) && !is_new {
        note(EXTEND_IN_PAUSE);
    }
    let result = report(&args.name, Some(&owner), outcome, output);
    if is_new && (result.is_err() || has_ended_before_extend) {
        // Nobody knows the owner, so nobody could unlock the lock, or end its lock delay.
        free(client, &[args.name], &owner, hold).await;
    }
    result
}

/// Requests the lock until it is granted or `wait` is over. After that, it does not wait in the line any more.
async fn take(
    client: &Client,
    mut wanted: Acquire,
    is_new_owner: bool,
    place: AcquisitionId,
    wait: Duration,
) -> Result<Outcome, ClientError> {
    let mut earlier = Earlier::default();
    // An owner that has the lock already gets its hold.
    match client.request_at_once(&wanted, &mut earlier).await {
        outcome if wait.is_zero() => return outcome,
        Ok(Outcome::Busy(_) | Outcome::Paused { .. }) => {}
        Ok(outcome) if has_ended_unconfirmed(&wanted, &outcome) => {}
        Err(error) if error.is_retryable_or_full() && error.is_definite() => {}
        outcome => return outcome,
    }
    if !is_new_owner {
        // The first request may have returned an older hold of this owner. Its lock delay protects earlier work.
        earlier.keep_lock_delay();
    }
    wanted.acquisition = place;
    let outcome = wait_in_line(client, wanted, wait, earlier).await;
    outcome.map_err(|error| unknown_if_attempt_lost(client, error))
}

/// Whether `wanted` got the lock, but its hold ended before the first extend.
fn has_ended_unconfirmed(wanted: &Acquire, outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::LockDoesNotExist | Outcome::InvalidOwner) && wanted.owner.session().is_none()
}

async fn wait_in_line(
    client: &Client,
    waiting: Acquire,
    wait: Duration,
    mut earlier: Earlier,
) -> Result<Outcome, ClientError> {
    let clock = &client.env().clock;
    let deadline = clock.now_with_suspend().saturating_add(wait);
    let (report, mut last) = (report_waiting(), None);
    loop {
        let left = deadline.saturating_sub(clock.now_with_suspend());
        if left.is_zero()
            && let Some(outcome) = last
        {
            return leave_line(client, waiting, outcome, &earlier).await;
        }
        let outcome = client.request_in_line(&waiting, left, &mut earlier).await;
        match &outcome {
            Ok(Outcome::Waiting { .. }) => {}
            Ok(refusal @ (Outcome::Busy(_) | Outcome::Paused { .. })) => {
                if let Some(reason) = Waiting::of(refusal, !left.is_zero()) {
                    report(&waiting.resource, &reason);
                }
                clock.sleep(BUSY_PAUSE.min(left)).await;
            }
            Ok(outcome) if has_ended_unconfirmed(&waiting, outcome) => {}
            Err(error) => {
                let pause = match error {
                    ClientError::Full(_) => (left / 2).clamp(BUSY_PAUSE, FULL_PAUSE_MAX),
                    _ if error.is_retryable() => BUSY_PAUSE,
                    _ => return outcome,
                };
                if !matches!(last, Some(Err(_))) {
                    note(format_args!("trying again: {error}"));
                }
                clock.sleep(pause.min(left)).await;
            }
            Ok(_) => return outcome,
        }
        last = Some(outcome);
    }
}

/// Ends a wait whose last request had the result `last`.
async fn leave_line(
    client: &Client,
    waiting: Acquire,
    last: Result<Outcome, ClientError>,
    earlier: &Earlier,
) -> Result<Outcome, ClientError> {
    let leave = Command::Unlock {
        resource: waiting.resource.clone(),
        owner: waiting.owner,
        hold: HoldId::Acquisition(waiting.acquisition),
    };
    match (client.request(Request::Command(leave)).await, last) {
        (Err(error), _) if earlier.may_get_lock => Err(ClientError::Unknown {
            last: format!("cannot leave the line, so the owner may still get the lock: {error}"),
        }),
        (_, Ok(Outcome::Waiting { holder, .. })) => Ok(Outcome::Busy(holder)),
        // The cluster replies again, for example after a change of leader.
        (Ok(_), Err(error)) if error.is_retryable() => match client.holder(waiting.resource.as_str()).await {
            Ok(Some(holder)) => Ok(Outcome::Busy(holder)),
            _ => Err(error),
        },
        (_, last) => last,
    }
}

/// Frees a lock without its owner.
///
/// # Errors
/// [`Failure`] if there is no outcome.
pub async fn force_release(args: ForceReleaseArgs, client: &Client, output: Output) -> Result<Exit, Failure> {
    let token = FencingToken(args.token);
    let outcome = client.force(args.name.clone(), token, args.skip_delay).await?;
    if outcome == Outcome::InvalidOwner {
        note(format_args!(
            "nothing was released: no hold has the token {}. `kapu get` shows the holder and its token",
            args.token
        ));
    }
    if outcome == Outcome::Unlocked {
        match LeaseId::of_session(args.name.as_str()) {
            None => note(
                "the old holder may still work; stop it if you can. It learns of the release now or when it renews the lock, but never if it uses a \
                 session or a lease of etcd",
            ),
            Some(lease) => note(format_args!(
                "the client of this etcd lease may work until its next keep-alive; stop it if you can. Its locks in other partitions may stay until \
                 the ttl ends; in `kapu list`, their owners end with {lease}. Next time, use `etcdctl lease revoke ID` with the identity of that client, which ends a whole lease"
            )),
        }
        if let Ok(Some(holder)) = client.holder(args.name.as_str()).await
            && holder.is_lost
        {
            let left = holder.expires_in_ms as f64 / 1000.0;
            note(format_args!(
                "the lock stays closed for up to {left:.1} s, because its old holder may still use it (after --lock-delay, a recovery or a restore). \
                 If that holder has stopped, repeat this with --skip-delay"
            ));
        }
    }
    report(&args.name, None, outcome, output)
}

/// Prolongs the lease of a held lock.
///
/// # Errors
/// [`Failure`] if there is no outcome.
pub async fn extend(args: ExtendArgs, client: &Client, output: Output) -> Result<Exit, Failure> {
    let command = Command::Extend {
        resource: args.name.clone(),
        owner: args.owner.clone(),
        ttl_ms: millis(args.ttl),
        hold: hold_with(args.token),
        is_final: false,
    };
    let outcome = client.request(Request::Command(command)).await?;
    if matches!(outcome, Outcome::Paused { .. }) {
        note(format_args!("the lease was not extended: {EXTEND_IN_PAUSE}"));
    }
    report(&args.name, Some(&args.owner), outcome, output)
}

/// Frees a lock.
///
/// # Errors
/// [`Failure`] if there is no outcome.
pub async fn unlock(args: UnlockArgs, client: &Client, output: Output) -> Result<Exit, Failure> {
    let command = Command::Unlock {
        resource: args.name.clone(),
        owner: args.owner.clone(),
        hold: hold_with(args.token),
    };
    let outcome = client.free_named_hold(command).await?;
    if outcome == Outcome::InvalidOwner
        && let Ok(Some(holder)) = client.holder(args.name.as_str()).await
    {
        note(describe(&holder));
        let may_be_meant = !holder.is_lost && args.token.is_none_or(|token| token == holder.fencing_token.0);
        if may_be_meant && holder.owner.as_bytes() == args.owner.as_bytes() {
            note("the hold belongs to another identity; use its credentials, or `kapu force-release`");
        } else if may_be_meant && holder.owner.to_string() == args.owner.to_string() {
            note("that owner is not a text, and is shown in hexadecimal; use `kapu force-release`");
        }
    }
    report(&args.name, Some(&args.owner), outcome, output)
}

/// Shows the holder of a lock.
///
/// # Errors
/// [`Failure`] if there is no outcome.
pub async fn get(args: GetArgs, client: &Client, output: Output) -> Result<Exit, Failure> {
    let query = Query::Get {
        resource: args.name.clone(),
    };
    let outcome = client.request(Request::Query(query)).await?;
    report(&args.name, None, outcome, output)
}

fn hold_with(token: Option<u64>) -> HoldId {
    token.map_or(HoldId::Any, |token| HoldId::Token(FencingToken(token)))
}

fn parse_owner(text: &str) -> Result<Owner, InvalidInput> {
    Owner::new(text.as_bytes())
}

fn report(name: &Resource, owner: Option<&Owner>, outcome: Outcome, output: Output) -> Result<Exit, Failure> {
    let answer = Answer::of(name, owner, outcome);
    output.print(&answer)?;
    Ok(if answer.yes { Exit::Yes } else { Exit::No })
}

#[cfg(test)]
mod tests;
