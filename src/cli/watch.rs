//! `kapu watch`: what happens to locks, one line for each event.

use std::time::Duration;

use serde::Serialize;

use crate::cli::exit::{Exit, Failure};
use crate::cli::holder::REPORT_EVERY;
use crate::cli::output::{Output, Report, add_field, has_reader, note, printable};
use crate::client::{Client, ClientError, Position, WatchTarget};
use crate::clock::{Clock as _, SystemClock};
use crate::date::precise_date;
use crate::lock::Event;
use crate::types::{Resource, check_prefix};

/// How often to check whether stdout still has a reader.
const READER_CHECK: Duration = Duration::from_secs(1);

/// Arguments of `kapu watch`.
#[derive(Debug, clap::Args)]
pub struct WatchArgs {
    /// Only locks whose names begin with this text. Without it, sessions and leases of etcd (.session/) are not shown
    #[arg(default_value = "", hide_default_value = true, value_parser = check_prefix)]
    prefix: String,
    /// Only the lock with exactly this name
    #[arg(long, requires = "prefix")]
    exact: bool,
    /// Continue after this position, which `--output json` prints with each event. The nodes keep events until ten
    /// minutes after the last watcher
    #[arg(long, value_name = "POSITION")]
    after: Option<Position>,
}

#[derive(Debug, Serialize)]
struct Line {
    event: String,
    resource: String,
    owner: String,
    /// Missing for a waiter.
    #[serde(skip_serializing_if = "Option::is_none")]
    fencing_token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    #[serde(skip_serializing_if = "String::is_empty")]
    info: String,
    time: String,
    position: String,
}

/// Tells a script that some events are missing.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "compacted")]
struct Gap {
    position: String,
}

/// Prints events until the reader of stdout has gone.
///
/// # Errors
/// [`Failure`] if the cluster does not keep the events after the position any more, or if stdout fails. If the cluster
/// is not reachable, or has too many watchers, it tries again.
pub async fn run(args: WatchArgs, client: &Client, output: Output) -> Result<Exit, Failure> {
    let target = match args.exact {
        true => WatchTarget::Lock(Resource::new(&args.prefix).map_err(ClientError::from)?),
        false => WatchTarget::Prefix(args.prefix.clone()),
    };
    let mut watch = match &args.after {
        Some(position) => client.watch_after(target, position).await,
        None => client.watch(target).await,
    }
    .map_err(explain)?;
    note(format_args!(
        "watching from position {}; `kapu list` shows the locks that are held already",
        watch.position()
    ));
    // Hidden events must not start the timer again, because they do not notice that the reader has gone.
    let (mut silent_until, mut reader_check) = (Duration::ZERO, SystemClock.sleep(READER_CHECK));
    loop {
        let event = tokio::select! {
            biased;
            () = &mut reader_check => {
                if !has_reader() {
                    return Ok(Exit::Yes);
                }
                reader_check = SystemClock.sleep(READER_CHECK);
                continue;
            }
            event = watch.next() => event,
        };
        let event = match event {
            Err(ClientError::Compacted) if watch.has_begun() => {
                note(
                    "some events may be missing here: this watch was interrupted for ten minutes, a node was restarted or restored a short time ago, or there were \
                     too many. `kapu list` shows the current state",
                );
                let gap = Gap {
                    position: watch.position().to_string(),
                };
                if !output.print(&gap)? {
                    return Ok(Exit::Yes);
                }
                continue;
            }
            Err(error) if error.is_retryable_or_full() => {
                // All partitions report their errors.
                let now = SystemClock.now();
                if now >= silent_until {
                    note(format_args!("{error}; still trying"));
                    silent_until = now + REPORT_EVERY;
                }
                continue;
            }
            result => result.map_err(explain)?,
        };
        if event.resource.is_hidden_from(&args.prefix) {
            continue;
        }
        if !output.print(&Line::of(event, &watch.position()))? {
            return Ok(Exit::Yes);
        }
    }
}

fn explain(error: ClientError) -> Failure {
    match error {
        ClientError::Compacted => Failure::new(
            Exit::No,
            format_args!(
                "{error}. A position from --exact needs --exact again. Otherwise watch without --after, and then see the current state with `kapu list`"
            ),
        ),
        error => error.into(),
    }
}

impl Line {
    fn of(event: Event, position: &Position) -> Self {
        Self {
            event: event.kind.to_string(),
            resource: event.resource.to_string(),
            owner: event.owner.to_string(),
            fencing_token: Some(event.fencing_token.0).filter(|token| *token > 0),
            expires_in_ms: Some(event.expires_in_ms).filter(|left| *left > 0),
            info: event.info.as_str().to_owned(),
            time: precise_date(event.at_ms).to_string(),
            position: position.to_string(),
        }
    }
}

impl Report for Line {
    fn text(&self) -> String {
        let Self {
            event,
            resource,
            owner,
            time,
            ..
        } = self;
        let mut line = format!("{time} {event} resource={} owner={owner}", printable(resource));
        add_field(&mut line, "fencing_token", self.fencing_token);
        add_field(&mut line, "expires_in_ms", self.expires_in_ms);
        let info = Some(&self.info).filter(|info| !info.is_empty());
        add_field(&mut line, "info", info.map(|info| printable(info)));
        line + "\n"
    }
}

impl Report for Gap {
    /// Users read the note on stderr.
    fn text(&self) -> String {
        String::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::EventKind;
    use crate::types::{FencingToken, Info, Owner};

    /// Symptom: the command panicked at this reply.
    #[test]
    fn an_event_after_the_year_9999_is_printed() {
        let event = Event {
            kind: EventKind::Granted,
            resource: Resource::new("a").unwrap(),
            owner: Owner::new(b"x").unwrap(),
            info: Info::default(),
            fencing_token: FencingToken(1),
            expires_in_ms: 1,
            at_ms: u64::MAX,
        };
        let line = Line::of(event, &"0000000000000001/0:1.0.1".parse().unwrap());
        assert_eq!(line.time, "9999-12-31T23:59:59.999Z");
    }
}
