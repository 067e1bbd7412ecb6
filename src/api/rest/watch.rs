//! The events of locks as server-sent events.
//!
//! The node runs a [`Watch`] of the client library for each stream. Its requests enter through `Entrance::proxy`, so
//! each one is checked and forwarded.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::Extension;
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::{StreamExt, stream};
use http::HeaderMap;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Node;
use super::extract::Params;
use super::problem::{Kind, Problem};
use crate::api::entrance::Entrance;
use crate::client::proxy::STOPPING;
use crate::client::{ClientError, Position, Watch, WatchTarget};
use crate::limits::{WATCH_WEIGHT_MIN, WATCHED_PARTITIONS_MAX};
use crate::lock;
use crate::types::{Resource, check_prefix};

/// After this time without an event, the stream gets a comment.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);
/// After this time without an event, the stream gets a newer id, if there is one. Nodes keep only the latest events of
/// all locks, so an old id would get `compacted` in a busy cluster. A [`Watch`] learns a new position every 6 s.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(7);

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Selection {
    /// Only locks whose names begin with this text. Without it, sessions and leases of etcd (`.session/`) are hidden.
    #[serde(default)]
    #[param(max_length = 1024)]
    prefix: String,
    /// Only the lock with exactly this name. Such a watch costs less than one with `prefix`.
    #[param(min_length = 1, max_length = 1024)]
    resource: Option<String>,
    /// Continues after the event with this id, at any node. The header `Last-Event-ID` overrides it.
    after: Option<String>,
}

impl Selection {
    fn target(&self) -> Result<WatchTarget, Problem> {
        match (&self.resource, self.prefix.as_str()) {
            (None, prefix) => Ok(WatchTarget::Prefix(check_prefix(prefix)?)),
            (Some(name), "") => Ok(WatchTarget::Lock(Resource::new(name)?)),
            (Some(_), _) => Err(Problem::new(
                Kind::InvalidInput,
                "give either resource or prefix, not both",
            )),
        }
    }
}

#[derive(Serialize, ToSchema)]
pub struct LockEvent {
    /// One of queued, left, granted, extended, updated, released, expired and forced.
    kind: String,
    resource: String,
    owner: String,
    info: String,
    /// Zero for a waiter.
    fencing_token: u64,
    /// The time left of the lease. With expired and forced, the time for which the lock stays closed.
    expires_in_ms: u64,
    /// When it happened, in milliseconds since the Unix epoch.
    at_ms: u64,
}

impl From<lock::Event> for LockEvent {
    fn from(event: lock::Event) -> Self {
        Self {
            kind: event.kind.to_string(),
            resource: event.resource.to_string(),
            owner: event.owner.to_string(),
            info: event.info.to_string(),
            fencing_token: event.fencing_token.0,
            expires_in_ms: event.expires_in_ms,
            at_ms: event.at_ms,
        }
    }
}

/// Watch locks
///
/// The first event has the name `started`: list the locks after it, if you need their present state. The data of each
/// event without a name is a `LockEvent`. After `compacted`, some events are missing: list the locks again. After
/// `failed`, the stream ends: continue with the last id. The data of these two is a `Problem`. `progress` only has a
/// newer id. An idle stream gets a comment every 15 s. Use a library for server-sent events: a generated method usually
/// waits for the end.
#[utoipa::path(get, path = "/v1/watch", params(Selection), responses((status = OK, content_type = "text/event-stream")))]
pub async fn watch(
    Extension(entrance): Node,
    headers: HeaderMap,
    Params(selection): Params<Selection>,
) -> Result<impl IntoResponse, Problem> {
    let proxy = entrance.proxy();
    let (client, target) = (proxy.client(), selection.target()?);
    let prefix = target.prefix().to_owned();
    // A watch that continues sends its first request only after the status 200.
    entrance.authorize_seeing(&prefix)?;
    let last = headers
        .get("last-event-id")
        .map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let weight = weight(&target, entrance.partitions());
    let permit = entrance.watch_permit(weight).ok_or_else(|| too_many(weight))?;
    let watch = match last.or(selection.after) {
        None => client.watch(target).await?,
        Some(id) => {
            let position = id.parse().map_err(|error| Problem::new(Kind::InvalidInput, error))?;
            client.watch_after(target, &position).await?
        }
    };
    let position = watch.position();
    let started = only_id(&position).event("started");
    let further = stream::unfold(Some((watch, position)), move |open| {
        next_sse(open, prefix.clone(), entrance.clone())
    });
    let events = stream::iter([started]).chain(further).map(move |event| {
        // The watch counts until this closure is dropped.
        let _permit = &permit;
        Ok::<_, Infallible>(event)
    });
    let events = Sse::new(events).keep_alive(KeepAlive::new().interval(COMMENT_INTERVAL));
    let headers = [
        // Otherwise nginx holds the events back until its buffer is full.
        ("x-accel-buffering", "no"),
        // Without a charset, Python's `requests` reads the names as Latin-1.
        ("content-type", "text/event-stream; charset=utf-8"),
    ];
    Ok((headers, events))
}

/// How much of [`WATCHED_PARTITIONS_MAX`] a watch uses.
fn weight(target: &WatchTarget, partitions: u32) -> u32 {
    match target {
        WatchTarget::Prefix(_) => partitions.max(WATCH_WEIGHT_MIN),
        WatchTarget::Lock(_) => WATCH_WEIGHT_MIN,
    }
}

fn too_many(weight: u32) -> Problem {
    let limit = WATCHED_PARTITIONS_MAX / weight as usize;
    let detail = format!(
        "this node has too many watches: it serves at most {limit} like this one; use another node, or share one watch with a shorter prefix"
    );
    Problem::new(Kind::Full, detail)
}

/// A watch and the last id that its client has got. `None` after the watch has failed.
type OpenWatch = Option<(Watch, Position)>;

async fn next_sse(open: OpenWatch, prefix: String, entrance: Entrance) -> Option<(Event, OpenWatch)> {
    let (mut watch, sent) = open?;
    loop {
        let result = tokio::select! {
            biased;
            () = entrance.stopped() => Some(Err(ClientError::NotNow(STOPPING.to_owned()))),
            result = next_visible(&mut watch, &prefix) => Some(result),
            () = entrance.clock().sleep(PROGRESS_INTERVAL) => None,
        };
        let position = watch.position();
        let event = match result {
            None if position == sent => continue,
            None => only_id(&position).event("progress"),
            Some(Ok(seen)) => sse_with_id(&position, LockEvent::from(seen)),
            Some(Err(error @ ClientError::Compacted)) => {
                sse_with_id(&position, Problem::from(error)).event("compacted")
            }
            Some(Err(error)) => return Some((sse_with_id(&position, Problem::from(error)).event("failed"), None)),
        };
        return Some((event, Some((watch, position))));
    }
}

async fn next_visible(watch: &mut Watch, prefix: &str) -> Result<lock::Event, ClientError> {
    loop {
        let seen = watch.next().await?;
        if !seen.resource.is_hidden_from(prefix) {
            return Ok(seen);
        }
    }
}

/// An `EventSource` reports only events that have data.
fn only_id(position: &Position) -> Event {
    sse_with_id(position, serde_json::Map::new())
}

fn sse_with_id(position: &Position, data: impl Serialize) -> Event {
    let event = Event::default().id(position.to_string());
    event.json_data(data).expect("all events are JSON")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{PARTITIONS_MAX, WATCHERS_MAX_DEFAULT};

    /// Symptom: with up to four partitions, one node accepted enough watches to fill them.
    #[test]
    fn the_watches_of_one_node_do_not_fill_a_partition() {
        for target in ["a".into(), WatchTarget::Lock(Resource::new("a").unwrap())] {
            for partitions in 1..=PARTITIONS_MAX {
                let watches = WATCHED_PARTITIONS_MAX / weight(&target, partitions) as usize;
                assert!(watches < WATCHERS_MAX_DEFAULT, "{target:?}, {partitions} partitions");
            }
        }
    }
}
