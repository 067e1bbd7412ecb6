//! A subscriber watches all locks, and checks that it gets every event once and in order.
//!
//! The fencing tokens of a partition have no gaps. So a lost, repeated or late event is seen at once, without other
//! evidence. From time to time, the subscriber stops and continues at its last position, as a program does that
//! restarts. Sometimes it continues at an older one, so that a leader must also serve events from before its election.
//!
//! Under faults, a gap is always allowed. So [`Workload::check_watch`] looks for needless gaps after the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use kapu::client::WatchTarget;
use kapu::limits::TOKENS_SKIPPED;
use kapu::lock::{Event, EventKind};
use kapu::types::{PartitionId, Resource};
use kapu::{ClientError, Watch};
use rand::RngExt;
use tokio::sync::watch;

use super::client::Actor;
use super::{Common, Workload, acts, final_check};
use crate::cluster::EVENTS_KEPT_FOR;

/// The number of the first subscriber. Normal clients are counted from zero, and there are fewer.
const FIRST: u64 = 3_000;
/// One in `RESTART_ODDS` events is followed by a restart.
const RESTART_ODDS: u32 = 40;
/// One in `PAUSE_ODDS` restarts takes longer than the nodes keep events without a watcher.
const PAUSE_ODDS: u32 = 15;
const PAUSE: Duration = Duration::from_secs(2);
/// One in `REWIND_ODDS` restarts continues at the position that was saved at the previous rewind.
const REWIND_ODDS: u32 = 6;
/// The lease whose grant [`Workload::check_watch`] waits for.
const CHECKED_TTL_MS: u64 = 300;

/// What a subscriber knows about a partition.
#[derive(Clone, Default)]
struct Known {
    /// The last token that was granted; zero if none was seen.
    last: u64,
    /// The tokens after the first one that were granted and have not ended.
    held: BTreeSet<u64>,
    /// Holds with a lower token may have begun before the watch.
    first: u64,
}

impl Known {
    /// Adds an event, which must be the next one.
    fn add(&mut self, event: &Event) {
        let token = event.fencing_token.0;
        match event.kind {
            EventKind::Granted => {
                let is_next = token == self.last + 1 || token > self.last + TOKENS_SKIPPED;
                assert!(self.last == 0 || is_next, "{event:?} follows token {}", self.last);
                if self.last == 0 {
                    self.first = token;
                }
                self.last = token;
                self.held.insert(token);
            }
            EventKind::Released | EventKind::Expired | EventKind::Forced => {
                let was_held = self.held.remove(&token);
                assert!(
                    was_held || token < self.first || self.last == 0,
                    "{event:?}, but it was not held"
                );
                let stays_closed = event.kind != EventKind::Released && event.expires_in_ms > 0;
                // Its owner or an operator may open it earlier.
                self.held.extend(stays_closed.then_some(token));
            }
            EventKind::Extended | EventKind::Updated => assert!(
                self.held.contains(&token) || token < self.first || self.last == 0,
                "{event:?}, but it is not held"
            ),
            EventKind::Queued | EventKind::Left => assert_eq!(token, 0, "a waiter has no token"),
        }
    }
}

/// Watches until the workload stops.
pub async fn run(common: Arc<Common>, number: u64, stopped: watch::Receiver<bool>) {
    let mut actor = Actor::numbered(common, FIRST + number, stopped);
    while !actor.is_stopped() {
        // An error means that the cluster is not reachable.
        if let Ok(watch) = actor.client.watch("").await {
            follow(&mut actor, watch).await;
        }
        let pause = actor.draw_ms(1..=100);
        actor.rest(pause).await;
    }
}

/// Follows a watch until the workload stops.
async fn follow(actor: &mut Actor, mut watch: Watch) {
    let partitions = actor.common.setting.partitions;
    let mut known = BTreeMap::<PartitionId, Known>::new();
    let mut earlier = (watch.position(), known.clone());
    let mut stopped = actor.stopped.clone();
    loop {
        let event = tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            event = watch.next() => event,
        };
        match event {
            Ok(event) => {
                known
                    .entry(event.resource.partition(partitions))
                    .or_default()
                    .add(&event);
                actor.note("events_seen");
            }
            // It is not known which partition lacks some events. The watch continues after them.
            Err(ClientError::Compacted) => {
                known.clear();
                actor.note("events_lost");
            }
            // The watch continues where it was.
            Err(_) => actor.note("watch_errors"),
        }
        if actor.rng.random_range(0..RESTART_ODDS) == 0 {
            let mut position = watch.position().to_string().parse().expect("it was just written");
            if actor.rng.random_range(0..REWIND_ODDS) == 0 {
                (position, known) = std::mem::replace(&mut earlier, (position, known));
            }
            if actor.rng.random_range(0..PAUSE_ODDS) == 0 {
                drop(watch);
                actor.rest(PAUSE).await;
            }
            watch = match actor.client.watch_after("", &position).await {
                Ok(watch) => watch,
                Err(_) => return actor.note("watches_not_continued"),
            };
            actor.note("watches_continued");
        }
    }
}

impl Workload {
    /// Begins a watch in a healthy cluster, lets `transfer` move the leader of partition 0, and takes a lock there. The
    /// next leader must report the grant, although the watcher asks it only afterwards.
    ///
    /// # Errors
    /// A request fails, or the watch reports another event, or none. A gap is [`ClientError::Compacted`]; it is ignored
    /// if the check took more than half of [`EVENTS_KEPT_FOR`]. Skips the check if the nodes have no room for the lock.
    pub async fn check_watch(&self, transfer: impl Future) -> Result<(), Box<dyn Error>> {
        let (actor, setting) = (self.observer(), &self.common.setting);
        let resource = (0..u32::MAX)
            .map(|number| Resource::new(&format!("watched-{number}")).expect("it is short"))
            .find(|resource| resource.partition(setting.partitions) == PartitionId(0))
            .expect("each partition has names");
        // The search for the leader may take seconds.
        actor.client.holder(resource.as_str()).await?;
        let began = setting.truth.now();
        let mut watch = actor.client.watch(WatchTarget::Lock(resource.clone())).await?;
        transfer.await;
        let request = acts::try_lock(&resource, &actor.client.new_owner(), CHECKED_TTL_MS);
        match actor.client.request(request).await {
            Err(ClientError::Full(_)) => return Ok(()),
            taken => drop(taken?),
        }
        let event = tokio::select! {
            biased;
            event = watch.next() => event,
            () = actor.pass(final_check::TIMEOUT) => return Err(format!("the grant of {resource} was not reported").into()),
        };
        // The nodes may have dropped the events by now. Half of the time is a margin for their clocks.
        let is_late = setting.truth.now() - began >= EVENTS_KEPT_FOR / 2;
        if is_late && event == Err(ClientError::Compacted) {
            return Ok(());
        }
        let kind = event?.kind;
        if kind != EventKind::Granted {
            return Err(format!("the first event of {resource} is {kind:?}, and not its grant").into());
        }
        actor.note("watches_checked");
        Ok(())
    }
}
