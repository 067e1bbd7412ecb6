//! Watching locks: what happens to them, and who holds one of them.
//!
//! There is one waiting request for each watched partition. It continues after the last revision that the client has,
//! so no event is lost or repeated, also if the leader changes. The requests make progress while the program waits for
//! the next event, and need no task.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::client::{Answer, Client};
use super::error::ClientError;
use crate::clock::BoxFuture;
use crate::lock::{self, Bookmark, Event, EventKind, Holder, Outcome, Request, WatchedEvent};
use crate::types::{ClusterId, FencingToken, Full, Index, PartitionId, Resource, Revision, Term};
use crate::wire::timeout_for_wait;

/// How long a node may wait for events before it replies. If a node hangs, its watchers ask another one after a third
/// more than this time.
const WAIT: Duration = Duration::from_secs(6);
/// The pause before the next request for a partition that has no room for this watcher.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// A position in the events of the watched partitions, to continue there later.
///
/// Its text contains the id of the cluster, and a revision for each partition: `196d0db8adb899cf/0:17.2.5,1:9.0.5`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    cluster: ClusterId,
    revisions: BTreeMap<PartitionId, Revision>,
}

/// A text is not a [`Position`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a position; use the text that a watch has returned, such as 196d0db8adb899cf/0:17.2.5")]
pub struct BadPosition(String);

impl Position {
    /// Whether it has the partitions of `target`, in a cluster with `count` partitions.
    fn fits(&self, target: &WatchTarget, count: u32) -> bool {
        let has = |numbers: Range<u32>| self.revisions.keys().copied().eq(numbers.map(PartitionId));
        // Earlier versions of `kapu watch --exact` printed positions with all partitions.
        has(target.partitions(count)) || has(0..count)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.cluster)?;
        for (count, (partition, revision)) in self.revisions.iter().enumerate() {
            let separator = if count > 0 { ',' } else { '/' };
            write!(f, "{separator}{partition}:{revision}")?;
        }
        Ok(())
    }
}

impl FromStr for Position {
    type Err = BadPosition;

    fn from_str(text: &str) -> Result<Self, BadPosition> {
        let parse = |part: &str| {
            let (partition, revision) = part.split_once(':')?;
            let (index, rest) = revision.split_once('.')?;
            let (number, term) = rest.split_once('.')?;
            let revision = Revision {
                index: Index(index.parse().ok()?),
                number: number.parse().ok()?,
                term: Term(term.parse().ok()?),
            };
            Some((PartitionId(partition.parse().ok()?), revision))
        };
        let parse_all = || {
            let (cluster, revisions) = text.split_once('/')?;
            Some(Self {
                cluster: cluster.parse().ok()?,
                revisions: revisions.split(',').map(parse).collect::<Option<_>>()?,
            })
        };
        parse_all().ok_or_else(|| BadPosition(text.chars().take(80).collect()))
    }
}

/// The locks that a watch reports. A `&str` converts to a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchTarget {
    /// The locks whose names begin with this text. This needs a waiting request in each partition.
    Prefix(String),
    /// The lock with exactly this name. This needs one waiting request.
    Lock(Resource),
}

impl From<&str> for WatchTarget {
    fn from(prefix: &str) -> Self {
        Self::Prefix(prefix.to_owned())
    }
}

impl From<&String> for WatchTarget {
    fn from(prefix: &String) -> Self {
        Self::Prefix(prefix.clone())
    }
}

impl WatchTarget {
    /// The text with which the names of all these locks begin.
    #[must_use]
    pub fn prefix(&self) -> &str {
        match self {
            Self::Prefix(prefix) => prefix,
            Self::Lock(resource) => resource.as_str(),
        }
    }

    /// The partitions of these locks, in a cluster with `count` partitions.
    fn partitions(&self, count: u32) -> Range<u32> {
        match self {
            Self::Prefix(_) => 0..count,
            Self::Lock(resource) => {
                let PartitionId(number) = resource.partition(count);
                number..number + 1
            }
        }
    }
}

/// The events of some locks. Created by [`Client::watch`].
#[must_use = "nothing is reported before `next`"]
pub struct Watch {
    client: Client,
    target: WatchTarget,
    /// Where the next request for each partition continues. `None` before the first reply.
    after: BTreeMap<PartitionId, Option<Bookmark>>,
    /// The partitions that have not returned `Watched` yet.
    unanswered: BTreeSet<PartitionId>,
    /// Whether a partition has answered a request with a revision. From then on, `Full` is not reported: others can
    /// take the room between two requests, and a full partition still returns the events that it has.
    pub(super) is_established: bool,
    /// One for each partition.
    requests: FuturesUnordered<BoxFuture<'static, (PartitionId, Result<Answer, ClientError>)>>,
    /// The events that the program has not taken yet, all from the partition that replied last.
    events: VecDeque<WatchedEvent>,
    last: PartitionId,
    /// The revision in that partition after the last event that the program has taken.
    delivered: Revision,
    /// Starts the watch that replaces this one after a recovery or a restore. The new cluster has other revisions, and
    /// may have another number of partitions. It is kept here, because the program may cancel [`Watch::next`].
    restart: Option<BoxFuture<'static, Result<Self, ClientError>>>,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("target", &self.target)
            .field("position", &self.position().to_string())
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Watches the locks with a prefix, or one [`WatchTarget::Lock`], from now on. Locks that are held already are not
    /// reported. To get them too, call [`Client::list`] after this.
    ///
    /// ```no_run
    /// # async fn example(client: kapu::Client) -> Result<(), kapu::ClientError> {
    /// let mut watch = client.watch("orders/").await?;
    /// loop {
    ///     let event = watch.next().await?;
    ///     println!("{:?} {}", event.kind, event.resource);
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError`] if a partition does not reply within the timeout.
    pub async fn watch(&self, target: impl Into<WatchTarget>) -> Result<Watch, ClientError> {
        self.watch_cluster(target.into(), None).await
    }

    /// Continues a watch at its [`Watch::position`], for example after a restart of the program. The nodes keep only
    /// the latest events, only in memory, and only until ten minutes after the last watcher. If they do not have all
    /// events after the position any more, the first call of [`Watch::next`] returns [`ClientError::Compacted`].
    ///
    /// # Errors
    /// [`ClientError`] if the cluster does not reply within the timeout.
    /// [`ClientError::Compacted`] if the position is for other partitions.
    /// Use a position only with the prefix or the lock that it came from; other mistakes are not noticed.
    pub async fn watch_after(&self, target: impl Into<WatchTarget>, position: &Position) -> Result<Watch, ClientError> {
        let target = target.into();
        let (status_cluster, mut partitions) = self.cluster_and_partitions(None).await?;
        if status_cluster != position.cluster && !position.fits(&target, partitions) {
            // The status may be from an old node after a restore.
            let leader_cluster = self.cluster_of_first_leader(target.clone()).await?;
            (_, partitions) = self.cluster_and_partitions(Some(leader_cluster)).await?;
        }
        match position.fits(&target, partitions) {
            true => Ok(Watch::new(self, target, partitions, position)),
            false => Err(ClientError::Compacted),
        }
    }

    /// Reports who holds the lock `name`, now and after each change: for example who leads an election.
    ///
    /// # Errors
    /// As [`Client::watch`], and [`ClientError::InvalidInput`] if the name is invalid.
    pub async fn observe(&self, name: &str) -> Result<Observer, ClientError> {
        let resource = Resource::new(name)?;
        Ok(Observer {
            watch: self.watch(WatchTarget::Lock(resource.clone())).await?,
            resource,
            last: None,
            has_news: true,
        })
    }

    /// Starts a watch in the cluster `oldest` or in one of its successors.
    async fn watch_cluster(&self, target: WatchTarget, mut oldest: Option<ClusterId>) -> Result<Watch, ClientError> {
        'status: loop {
            let (cluster, partitions) = self.cluster_and_partitions(oldest).await?;
            let mut watch = Watch::new(self, target.clone(), partitions, &Position::default());
            while watch.after.values().any(Option::is_none) {
                watch.receive_while_starting().await?;
                // After a restore, an old node may have named its number of partitions, while the new cluster replies.
                if let Some(Some(after)) = watch.after.get(&watch.last)
                    && after.cluster != cluster
                {
                    oldest = Some(after.cluster);
                    continue 'status;
                }
            }
            return Ok(watch);
        }
    }

    /// Asks the leader of partition 0, which every cluster has. With a count of 1, every target is in that partition.
    async fn cluster_of_first_leader(&self, target: WatchTarget) -> Result<ClusterId, ClientError> {
        Ok(self.watch_partitions(target, 1).await?.position().cluster)
    }

    /// Starts a watch for this number of partitions, without a status request.
    pub(super) async fn watch_partitions(&self, target: WatchTarget, partitions: u32) -> Result<Watch, ClientError> {
        let mut watch = Watch::new(self, target, partitions, &Position::default());
        while watch.after.values().any(Option::is_none) {
            watch.receive_while_starting().await?;
        }
        Ok(watch)
    }
}

impl Watch {
    /// Partitions without a revision in `position` start with the next new event.
    fn new(client: &Client, target: WatchTarget, partitions: u32, position: &Position) -> Self {
        let cluster = position.cluster;
        let after = target.partitions(partitions).map(PartitionId).map(|partition| {
            let revision = position.revisions.get(&partition);
            (partition, revision.map(|&revision| Bookmark { cluster, revision }))
        });
        let mut watch = Self {
            client: client.clone(),
            after: after.collect(),
            target,
            unanswered: BTreeSet::new(),
            is_established: false,
            requests: FuturesUnordered::new(),
            events: VecDeque::new(),
            last: PartitionId::default(),
            delivered: Revision::default(),
            restart: None,
        };
        watch
            .after
            .keys()
            .for_each(|partition| watch.ask(*partition, Duration::ZERO));
        watch.unanswered = watch.after.keys().copied().collect();
        watch
    }

    /// Whether all partitions have continued from the position at which the watch began.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// The next event. Those of one lock are in order; locks in different partitions have no common order.
    ///
    /// # Errors
    /// [`ClientError`]. The watch can still be used, and continues where it was. But after [`ClientError::Compacted`],
    /// some events are missing. Only a watch that has just been created gets [`ClientError::Full`]. If a partition
    /// becomes full later, its events come up to a second late, and a busy cluster may drop them before that.
    pub async fn next(&mut self) -> Result<Event, ClientError> {
        loop {
            if let Some(seen) = self.events.pop_front() {
                self.delivered = seen.revision;
                return Ok(seen.event);
            }
            if let Some(restart) = &mut self.restart {
                let (started, had_begun) = (restart.await, self.has_begun());
                // If it has failed, the old requests remain, and their next reply causes another restart.
                self.restart = None;
                *self = started?;
                self.is_established = true;
                // `has_begun` stays false, so the caller sees that its starting position was refused.
                if !had_begun {
                    self.unanswered = self.after.keys().copied().collect();
                }
                return Err(ClientError::Compacted);
            }
            self.receive().await?;
        }
    }

    fn prepare_restart(&mut self, cluster: ClusterId) {
        let (client, target) = (self.client.clone(), self.target.clone());
        self.restart = Some(Box::pin(
            async move { client.watch_cluster(target, Some(cluster)).await },
        ));
    }

    /// The position after the last event that [`Watch::next`] has returned.
    #[must_use]
    pub fn position(&self) -> Position {
        let mut position = Position::default();
        for (partition, after) in &self.after {
            if let Some(Bookmark { cluster, revision }) = after {
                position.cluster = *cluster;
                position.revisions.insert(*partition, *revision);
            }
        }
        if !self.events.is_empty() {
            position.revisions.insert(self.last, self.delivered);
        }
        position
    }

    /// A full partition may refuse its second request before another one has answered its first. The start succeeds all
    /// the same, so that it does not depend on the order of the replies.
    async fn receive_while_starting(&mut self) -> Result<(), ClientError> {
        match self.receive().await {
            Err(ClientError::Full(Full::Watchers(_))) => Ok(()),
            result => result,
        }
    }

    /// Waits for the reply of one partition, and sends it the next request.
    async fn receive(&mut self) -> Result<(), ClientError> {
        let reply = self.requests.next().await;
        let (partition, answer) = reply.expect("each partition has a request");
        let before = self.after[&partition];
        let cluster = match answer.as_ref().map(|answer| &answer.outcome) {
            Ok(Outcome::Compacted { next }) => Some(next.cluster),
            // Nodes of earlier versions say this if a restore has removed the partition.
            Err(ClientError::NoLeader { .. }) => self.client.request_cluster_id().known(),
            _ => None,
        };
        if let Some((before, cluster)) = before.zip(cluster)
            && before.cluster != cluster
        {
            self.prepare_restart(cluster);
            self.ask(partition, Duration::ZERO);
            return Ok(());
        }
        self.is_established |= before.is_some() && answer.is_ok();
        let result = answer.and_then(|answer| match answer.outcome {
            Outcome::Watched { mut events, next } => {
                // Nodes select only by prefix.
                if let WatchTarget::Lock(resource) = &self.target {
                    events.retain(|seen| seen.event.resource == *resource);
                }
                self.unanswered.remove(&partition);
                (self.events, self.last) = (events.into(), partition);
                self.after.insert(partition, Some(next));
                self.delivered = before.unwrap_or(next).revision;
                Ok(())
            }
            Outcome::Compacted { next } => {
                self.after.insert(partition, Some(next));
                Err(ClientError::Compacted)
            }
            outcome => Err(ClientError::unexpected(&outcome)),
        });
        // `Full` comes at once.
        let is_full = matches!(result, Err(ClientError::Full(_)));
        self.ask(partition, if is_full { FULL_PAUSE } else { Duration::ZERO });
        match is_full && self.is_established {
            true => Ok(()),
            false => result,
        }
    }

    /// Prepares the next request for a partition. It is sent when the program waits for an event, after `pause`.
    fn ask(&self, partition: PartitionId, pause: Duration) {
        let (client, after) = (self.client.clone(), self.after[&partition]);
        let request = Request::Watch(lock::WatchRequest {
            partition,
            prefix: self.target.prefix().to_owned(),
            after,
        });
        let answer = async move {
            if !pause.is_zero() {
                client.env().clock.sleep(pause).await;
            }
            let answer = match after {
                // The leader replies at once, so the timeout of the client applies.
                None => client.perform(&request, client.timeout()).await,
                Some(_) => {
                    client
                        .perform_waiting(&request, timeout_for_wait(WAIT), Duration::MAX)
                        .await
                }
            };
            (partition, answer)
        };
        self.requests.push(Box::pin(answer));
    }
}

/// Reports the holder of a lock after each change. Created by [`Client::observe`].
#[must_use = "nothing is reported before `next`"]
#[derive(Debug)]
pub struct Observer {
    watch: Watch,
    resource: Resource,
    /// The token of the last holder that was reported; `Some(None)` if the lock was free.
    last: Option<Option<FencingToken>>,
    /// Whether the holder may have changed since then.
    has_news: bool,
}

impl Observer {
    /// The current holder, as soon as it is another one than at the last call; `None` if there is none. The lock may
    /// still be closed then, if the last holder has set a lock delay. Holders between two calls are skipped. If several
    /// hold the lock, this is the one with the lowest slot.
    ///
    /// # Errors
    /// [`ClientError`]. The observer can still be used.
    pub async fn next(&mut self) -> Result<Option<Holder>, ClientError> {
        loop {
            if self.has_news {
                let holder = self.watch.client.active_holder(self.resource.as_str()).await?;
                self.has_news = false;
                let token = holder.as_ref().map(|holder| holder.fencing_token);
                if self.last.replace(token) != Some(token) {
                    return Ok(holder);
                }
            }
            self.has_news = match self.watch.next().await {
                Ok(event) => !matches!(
                    event.kind,
                    EventKind::Queued | EventKind::Left | EventKind::Extended | EventKind::Updated
                ),
                Err(ClientError::Compacted) => true,
                Err(error) => return Err(error),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_back_and_other_texts_are_refused() {
        let text = "196d0db8adb899cf/0:17.2.5,1:9.0.5,12:18446744073709551615.4294967295.0";
        assert_eq!(text.parse::<Position>().unwrap().to_string(), text);
        for bad in ["", "0", "0:1", "0:1.2", "0:1.2.3.4", "0:1.2.3,", "a:1.2.3", "0:-1.2.3"]
            .map(|bad| format!("196d0db8adb899cf/{bad}"))
        {
            assert!(bad.parse::<Position>().is_err(), "{bad:?}");
        }
        assert!("0:17.2.5".parse::<Position>().is_err());
    }
}
