//! What several commands say about holders and waiters, and how they give up.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{note, printable};
use crate::cli::signals::Stop;
use crate::client::{Client, ClientError, Waiting};
use crate::clock::{Clock as _, SystemClock, millis};
use crate::limits;
use crate::lock::{Command, HoldId, Holder, Request};
use crate::status::describe_pause;
use crate::types::{FencingToken, Owner, Resource};

/// The timeout of the unlock request after a signal during the wait.
pub const WITHDRAW_MAX: Duration = Duration::from_secs(1);

/// The minimum time between two messages about an unreachable cluster.
pub const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The user, the host and the process that run `program`.
#[must_use]
pub fn describe_process(program: &str) -> String {
    let user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
    let user = user.unwrap_or_else(|_| format!("uid {}", rustix::process::getuid().as_raw()));
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    let mut info = format!("{user}@{host}, process {}: {program}", std::process::id());
    info.truncate(info.floor_char_boundary(limits::INFO_BYTES_MAX));
    info
}

/// An owner for users: `x7`, or `x7 of billing`.
pub fn with_identity(owner: impl std::fmt::Display, identity: &str) -> String {
    match identity {
        "" => owner.to_string(),
        _ => format!("{owner} of {identity}"),
    }
}

/// Who holds a lock, for users: a clause such as "it is held by ..".
#[must_use]
pub fn describe(holder: &Holder) -> String {
    let Holder {
        owner,
        info,
        fencing_token,
        held_for_ms,
        expires_in_ms,
        is_lost,
    } = holder;
    let seconds = |ms: &u64| *ms as f64 / 1000.0;
    let info = match info.as_str() {
        "" => String::new(),
        info => format!(" ({})", printable(info)),
    };
    let owner = with_identity(owner, owner.identity());
    let (since, left) = (seconds(held_for_ms), seconds(expires_in_ms));
    match is_lost {
        false => format!(
            "it is held by {owner}{info} for {since:.1} s, with token {fencing_token}; its lease ends in {left:.1} s unless it is extended"
        ),
        true => format!("{owner}{info} has lost it, and it stays closed for {left:.1} s"),
    }
}

/// What [`report_waiting`] has printed.
#[derive(PartialEq, Eq)]
enum Reported {
    Reason(String),
    Place(Resource, FencingToken, u64),
    NoPlace(Resource, FencingToken),
    Pause,
}

/// Prints what an acquisition waits for, each time that this changes. The reasons why a cluster does not answer may
/// alternate, so they are printed at intervals.
pub fn report_waiting() -> impl Fn(&Resource, &Waiting) + Send + Sync + 'static {
    let last = Mutex::new((None, Duration::ZERO));
    move |name, waiting| {
        let (key, text) = match waiting {
            Waiting::Retrying(error) => {
                let message = Failure::from(error.clone()).message;
                (Reported::Reason(message.clone()), format!("trying again: {message}"))
            }
            Waiting::Paused { ends_in } => (Reported::Pause, describe_pause(millis(*ends_in))),
            Waiting::WithoutPlace { holder } => (
                Reported::NoPlace(name.clone(), holder.fencing_token),
                format!(
                    "waiting for {name}, without a place in line; {}{}",
                    describe(holder),
                    own_holder(holder)
                ),
            ),
            Waiting::InLine { ahead, holder } => {
                let place = match *ahead {
                    0 => "next in line".to_owned(),
                    ahead if ahead >= limits::AHEAD_MAX as u64 => format!("with at least {ahead} others before it"),
                    ahead => format!("number {} in line", ahead + 1),
                };
                (
                    Reported::Place(name.clone(), holder.fencing_token, *ahead),
                    format!(
                        "waiting for {name}, {place}; {}{}",
                        describe(holder),
                        own_holder(holder)
                    ),
                )
            }
        };
        let (now, mut last) = (SystemClock.now(), last.lock().unwrap_or_else(PoisonError::into_inner));
        let is_early = now < last.1 && matches!((&last.0, &key), (Some(Reported::Reason(_)), Reported::Reason(_)));
        if !is_early && last.0.as_ref() != Some(&key) {
            *last = (Some(key), now + REPORT_EVERY);
            note(text);
        }
    }
}

/// A warning if the holder is the `kapu lock` that has started this process.
fn own_holder(holder: &Holder) -> &'static str {
    match std::env::var("KAPU_OWNER").is_ok_and(|owner| owner == holder.owner.to_string()) {
        true => ". That command has started this one, so this one waits for itself: remove the inner `kapu lock`",
        false => "",
    }
}

/// Gives up after a signal during the wait.
pub async fn withdraw(client: &Client, names: &[Resource], owner: &Owner, hold: HoldId, stop: Stop) -> Exit {
    free(client, names, owner, hold).await;
    stop.exit()
}

/// The result of an acquisition in a process that ends if it gets nothing. Its unlocks cannot continue in the
/// background, so the result is unknown if one of them is not finished.
pub async fn finish_unlocks<T>(
    client: &Client,
    acquired: Result<Option<T>, ClientError>,
) -> Result<Option<T>, ClientError> {
    let reason = match &acquired {
        Ok(None) => "a lock was not free".to_owned(),
        Err(error) if error.is_definite() => error.to_string(),
        _ => return acquired,
    };
    if client.flush().await.is_err() {
        let last = format!("{reason}, and the cluster did not reply to an unlock");
        return Err(ClientError::Unknown { last });
    }
    acquired.map_err(|error| unknown_if_attempt_lost(client, error))
}

/// The error of a wait with several requests. The last one may have had no effect, but an earlier one still can.
pub fn unknown_if_attempt_lost(client: &Client, error: ClientError) -> ClientError {
    if error.is_definite() && error.is_retryable_or_full() && client.has_lost_lock_attempt() {
        let last = format!("an attempt got no reply, and a later one failed: {error}");
        return ClientError::Unknown { last };
    }
    error
}

/// The warning of a process that did not get a lock, if one of its attempts may still get it.
pub fn warning_about_lost_attempt(client: &Client, owner: &Owner) -> Option<String> {
    client.has_lost_lock_attempt().then(|| {
        format!(
            "an attempt got no reply. If it is only delayed, owner {owner} can still get the lock, and block others \
             until its lease ends; `kapu get` shows the holder"
        )
    })
}

/// Frees locks that this process may have, because an attempt may have taken effect.
pub async fn free(client: &Client, names: &[Resource], owner: &Owner, hold: HoldId) {
    let client = client.with_timeout(WITHDRAW_MAX);
    let unlock = |name: &Resource| {
        client.request(Request::Command(Command::Unlock {
            resource: name.clone(),
            owner: owner.clone(),
            hold,
        }))
    };
    for (name, result) in names.iter().zip(join_all(names.iter().map(unlock)).await) {
        if result.is_err_and(|error| error.is_retryable()) {
            note(format_args!(
                "the cluster did not reply. If this process had {name} or a place in its line, that may block others \
                 until its lease ends: see `kapu get` and `kapu force-release`"
            ));
        }
    }
}
