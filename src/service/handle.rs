//! The interface for lock requests at a node, used by the API and the simulation.

use std::any::Any;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::config::NodeConfig;
use crate::error::{NotLeader, PartitionError, RequestError};
use crate::hlc::Hlc;
use crate::limits;
use crate::lock::{Bookmark, Command, Event, Outcome, Query, Request, WatchRequest, WatchedEvent};
use crate::node::NodeHandle;
use crate::partition::watches::KeptEvent;
use crate::partition::{self, Watched};
use crate::trace;
use crate::types::{ClusterId, FeatureLevel, InvalidInput, PartitionId, Permits, Resource, Revision, Term};
use crate::wire::lock;

use super::keep_alive;

/// A waiter gets this time at least, also with a short lease. Otherwise its request could expire behind a slow sync.
const WAITER_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Receives the result of one request; called exactly once, on any thread.
pub type OutcomeCallback = Box<dyn FnOnce(Result<Outcome, RequestError>) + Send>;

/// Sends lock requests to a node of this process. Cheap to clone.
#[derive(Clone)]
pub struct LockHandle(NodeHandle);

impl LockHandle {
    /// A handle for a node that replicates locks, as created by [`super::start`].
    #[must_use]
    pub const fn new(node: NodeHandle) -> Self {
        Self(node)
    }

    /// The handle of the node, for all other requests.
    #[must_use]
    pub const fn node(&self) -> &NodeHandle {
        &self.0
    }

    /// Checks that this node accepts requests for `cluster`: its own cluster, or one that its own was recovered from.
    /// Zero means any. A node that belongs to no cluster yet accepts all requests, but leads no partition. Right after
    /// its start, a node may not know the predecessors of its cluster yet.
    ///
    /// # Errors
    /// [`RequestError::OtherCluster`] with the node's own cluster.
    pub fn check_cluster(&self, cluster: ClusterId) -> Result<(), RequestError> {
        let own = self.0.cluster().unwrap_or(cluster);
        let is_any = cluster == ClusterId::default();
        if !is_any && cluster != own && !self.0.map().predecessors.contains(&cluster) {
            return Err(RequestError::OtherCluster(own));
        }
        Ok(())
    }

    /// Checks that a request for the leader of `term` is not outdated. Zero means any term.
    ///
    /// # Errors
    /// [`RequestError::NotLeader`] if its partition is in a later term.
    pub fn check_term(&self, request: &Request, term: Term) -> Result<(), RequestError> {
        if term == Term::default() {
            return Ok(());
        }
        let partition = request.partition(self.0.partitions());
        match term < self.0.term(partition) {
            true => Err(self.0.not_leader_for_peer(partition).into()),
            false => Ok(()),
        }
    }

    /// Sends a request to its partition, for a caller that waits for `timeout` from now. Never blocks. `reply` is
    /// called exactly once.
    pub fn submit(&self, request: Request, timeout: Duration, reply: OutcomeCallback) {
        let partitions = self.0.partitions();
        match request {
            Request::Command(Command::KeepAlive { holds, ttl_ms, by }) => {
                for (partition, command, reply) in keep_alive::split(holds, (ttl_ms, by), partitions, reply) {
                    self.replicate(partition, command, timeout, reply);
                }
            }
            Request::Command(command) => {
                if let Err(error) = check_limits(&command, self.0.config()).and_then(|()| self.check_session(&command))
                {
                    return reply(Err(error.into()));
                }
                let (partition, timeout) = (
                    command.resource().partition(partitions),
                    timeout.min(timeout_max(&command)),
                );
                self.replicate(partition, command, timeout, reply);
            }
            Request::Query(Query::List { partition, .. }) | Request::Watch(WatchRequest { partition, .. })
                if partition >= PartitionId::system(partitions) =>
            {
                reply(self.answer_for_missing(partition, &request));
            }
            Request::Query(query) => {
                let partition = query.partition(partitions);
                let query = lock::encode_query(&query);
                self.0.query_with(partition, query, timeout, move |result| {
                    translated(reply)(result.map(|outcome| with_partitions(outcome, partitions)));
                });
            }
            Request::Watch(watch) => self.watch(watch, timeout, translated(reply)),
        }
    }

    /// Refuses commands that misuse sessions. For `Extend` of a lock of a session, and for `Lock` with a session of
    /// another partition, the lock table would answer `InvalidOwner` or `LockDoesNotExist`, which clients read as a
    /// loss.
    fn check_session(&self, command: &Command) -> Result<(), InvalidInput> {
        match command {
            Command::Extend { owner, .. } if owner.session().is_some() => Err(InvalidInput::SessionExtension),
            Command::ForceRelease { resource, .. } | Command::Unlock { resource, .. }
                if resource.linked_partition().is_some() =>
            {
                Err(InvalidInput::LeaseLink)
            }
            // A link ends with its home session. Nobody could release one that has another owner.
            Command::Lock(wanted) if wanted.resource.is_link_of_another(&wanted.owner) => Err(InvalidInput::LeaseLink),
            // A node without a cluster may not know the number of partitions.
            Command::Lock(wanted)
                if let Some(session) = wanted.owner.session()
                    && self.0.cluster().is_some() =>
            {
                let partition = wanted.resource.partition(self.0.partitions());
                match Resource::new(session)?.partition(self.0.partitions()) == partition {
                    true => Ok(()),
                    false => Err(InvalidInput::SessionPartition(partition)),
                }
            }
            _ => Ok(()),
        }
    }

    /// The answer to a request for a partition that the cluster does not have.
    pub(super) fn answer_for_missing(
        &self,
        partition: PartitionId,
        request: &Request,
    ) -> Result<Outcome, RequestError> {
        match (request, self.0.cluster()) {
            // The cluster of the watcher had more partitions before `kapu restore`.
            (Request::Watch(watch), Some(cluster)) if is_foreign(watch, cluster) => {
                let revision = Revision::default();
                Ok(Outcome::Compacted {
                    next: Bookmark { cluster, revision },
                })
            }
            // Perhaps this node belongs to no cluster yet, and does not know the number.
            _ => Err(NotLeader::without_leader(partition, self.0.partitions()).into()),
        }
    }

    fn watch(
        &self,
        watch: WatchRequest,
        timeout: Duration,
        reply: impl FnOnce(Result<Outcome, PartitionError>) + Send + 'static,
    ) {
        let cluster = self.0.cluster().unwrap_or_default();
        let is_foreign = is_foreign(&watch, cluster);
        let after = watch.after.filter(|_| !is_foreign).map(|after| after.revision);
        let prefix = watch.prefix;
        let request = partition::WatchRequest { prefix, after };
        self.0.watch_with(watch.partition, request, timeout, move |result| {
            reply(result.map(|watched| outcome(watched, cluster, is_foreign)));
        });
    }

    fn replicate(&self, partition: PartitionId, command: Command, timeout: Duration, reply: OutcomeCallback) {
        let mut command = lock::encode_command(&command);
        if let Some(trace) = trace::current()
            && self.0.map().usable_level() >= FeatureLevel::TRACES
        {
            command = lock::with_trace(trace, &command);
        }
        self.0.replicate_with(partition, command, timeout, translated(reply));
    }

    /// Sends a request and waits for its outcome.
    ///
    /// # Errors
    /// [`RequestError`] if there is no outcome.
    pub async fn request(&self, request: Request) -> Result<Outcome, RequestError> {
        self.request_within(request, Duration::MAX).await
    }

    /// The same for a caller that waits for `timeout`.
    ///
    /// # Errors
    /// As [`LockHandle::request`].
    pub async fn request_within(&self, request: Request, timeout: Duration) -> Result<Outcome, RequestError> {
        let (sender, receiver) = oneshot::channel();
        let reply = Box::new(move |result| drop(sender.send(result)));
        self.submit(request, timeout, reply);
        receiver.await.unwrap_or(Err(RequestError::Unknown(
            "the node stopped before the outcome was known",
        )))
    }
}

/// Whether the bookmark is from another cluster. It means nothing here then, so the caller gets a new one.
fn is_foreign(watch: &WatchRequest, cluster: ClusterId) -> bool {
    watch.after.is_some_and(|after| after.cluster != cluster)
}

/// A waiter gets its reply after half of its lease, so that it can ask again before its place ends. With a lease
/// below [`WAITER_TIMEOUT_MIN`], its client must choose a shorter timeout.
fn timeout_max(command: &Command) -> Duration {
    match command {
        Command::Lock(wanted) if wanted.waits => Duration::from_millis(wanted.ttl_ms / 2).max(WAITER_TIMEOUT_MIN),
        _ => Duration::MAX,
    }
}

/// Checks the limits that depend only on the command.
fn check_limits(command: &Command, config: &NodeConfig) -> Result<(), InvalidInput> {
    let (resource, info) = match command {
        Command::Lock(wanted) if wanted.permits != Permits::SHARED && wanted.permits.0 > config.permits_max => {
            return Err(InvalidInput::PermitsAboveSetting(config.permits_max));
        }
        Command::Lock(wanted) => (&wanted.resource, &wanted.info),
        Command::SetInfo { resource, info, .. } => (resource, info),
        _ => return Ok(()),
    };
    match info.as_str().len() {
        bytes if bytes <= config.info_bytes_max => Ok(()),
        ..=limits::SESSION_INFO_BYTES_RESERVED if resource.is_session() => Ok(()),
        _ => Err(InvalidInput::InfoAboveSetting(config.info_bytes_max)),
    }
}

/// Passes an answer on, with its error translated for clients.
fn translated(reply: OutcomeCallback) -> impl FnOnce(Result<Outcome, PartitionError>) + Send {
    move |result| reply(result.map_err(translate))
}

/// Adds the number of partitions to a list.
const fn with_partitions(mut outcome: Outcome, count: u32) -> Outcome {
    if let Outcome::Listed { partitions, .. } = &mut outcome {
        *partitions = Some(count);
    }
    outcome
}

/// The events of a partition for clients.
fn outcome(watched: Watched, cluster: ClusterId, is_foreign: bool) -> Outcome {
    let bookmark = |revision| Bookmark { cluster, revision };
    let seen = |kept: KeptEvent| {
        let event: &dyn Any = &*kept.event;
        let event = event.downcast_ref::<Event>().expect("locks have only these events");
        WatchedEvent {
            revision: kept.revision,
            event: Event {
                at_ms: kept.at.map(Hlc::millis).unwrap_or_default(),
                ..event.clone()
            },
        }
    };
    match watched {
        Watched::Events { events, revision } if !is_foreign => Outcome::Watched {
            events: events.into_iter().map(seen).collect(),
            next: bookmark(revision),
        },
        Watched::Events { revision, .. } | Watched::Compacted(revision) => Outcome::Compacted {
            next: bookmark(revision),
        },
    }
}

/// The same error for clients.
fn translate(error: PartitionError) -> RequestError {
    match error {
        PartitionError::NotLeader(error) => error.into(),
        PartitionError::Overloaded(error) => error.into(),
        PartitionError::Full(full) => full.into(),
        PartitionError::Expired => RequestError::Expired,
        PartitionError::Stopping => RequestError::Stopping,
        PartitionError::Unknown(reason) => RequestError::Unknown(reason),
        PartitionError::NoPartition(..) | PartitionError::LongCommand(_) | PartitionError::WrongType => {
            unreachable!("a checked request fits, its partition is a hash, and each answer is an outcome: {error}")
        }
    }
}
