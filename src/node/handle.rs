//! The public interface of a running node: commands, queries, checkpoints, leaders and events.
//!
//! It does not depend on the state machine. Administration is in [`super::administer`] and [`super::join`], and the
//! status in [`super::view`].

use std::any::Any;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::clock::Clock;
use crate::config::NodeConfig;
use crate::error::{LeaderHint, NotLeader, PartitionError};
use crate::events::{Events, Feed, NodeEvent};
use crate::limits;
use crate::machine::Answer;
use crate::map::MapNode;
use crate::metrics::Metrics;
use crate::network::{Gate, Inbound};
use crate::node::backup::Backups;
use crate::node::directory::Directory;
use crate::node::failure::FailureCell;
use crate::node::mailboxes::Mailboxes;
use crate::node::roster::NodeRoster;
use crate::partition::actor::StatusCell;
use crate::partition::snapshots::SnapshotShared;
use crate::partition::{DiskWork, Mailbox, Reply, WatchRequest, Watched};
use crate::status::PartitionStatus;
use crate::types::{ClusterId, NodeId, PartitionId, Term};

/// Sends requests to a node. Cheap to clone. After the node has stopped, requests fail with
/// [`PartitionError::Stopping`].
#[derive(Clone)]
pub struct NodeHandle(pub(super) Arc<Inner>);

pub(super) struct Inner {
    /// The entry of this node in the cluster map.
    pub own: MapNode,
    pub config: NodeConfig,
    pub log_engine: &'static str,
    pub clock: Arc<dyn Clock>,
    pub mailboxes: Arc<Mailboxes>,
    pub gate: Gate,
    pub inbound: Arc<Inbound>,
    pub roster: Arc<NodeRoster>,
    pub directory: Arc<Directory>,
    pub state_writes: Arc<DiskWork>,
    pub snapshots: SnapshotShared,
    /// The last one is the system partition.
    pub partitions: Vec<PartitionView>,
    pub feed: Feed,
    pub failure: FailureCell,
    pub backups: Backups,
    /// Held from the check of a removal or a drain until it is in the map, so that two cannot count on each other.
    pub emptying: tokio::sync::Mutex<()>,
    pub metrics: Option<Arc<Metrics>>,
}

/// The public state of a partition.
pub(super) struct PartitionView {
    pub status: StatusCell,
    pub leader: watch::Receiver<Option<NodeId>>,
}

impl PartitionView {
    pub fn status(&self) -> PartitionStatus {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl NodeHandle {
    /// Whether the node belongs to a cluster, and no member refuses its data directory. Until then it serves no
    /// requests.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.gate.is_open()
    }

    /// The number of the last group commit that is durable on this node. It grows as long as the data directory exists.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.0.gate.commits()
    }

    /// The cluster that the node belongs to or has pledged to found; `None` before that.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.0.gate.promised()
    }

    /// The number of partitions, which are numbered from zero.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        self.0.mailboxes.partitions()
    }

    /// The partition of `key`: the same on all nodes of the cluster, and fixed.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.0.mailboxes.partition_of(key)
    }

    /// Sends a command to a partition that this node leads, for a caller that waits for `timeout` from now. Never
    /// blocks, starts no task.
    ///
    /// `reply` is called exactly once, on any thread, possibly before this returns. It gets the answer of the state
    /// machine, whose type is `T`, after the command is durable on a majority and applied on this node, or the error.
    /// If the command has not entered the log in time, it is dropped with [`PartitionError::Expired`].
    pub fn replicate_with<T: Any>(
        &self,
        partition: PartitionId,
        command: Bytes,
        timeout: Duration,
        reply: impl FnOnce(Result<T, PartitionError>) + Send + 'static,
    ) {
        let mailbox = match command.len() {
            ..=limits::COMMAND_BYTES_MAX => self.serving(partition),
            bytes => Err(PartitionError::LongCommand(bytes)),
        };
        let inner = Arc::clone(&self.0);
        let deadline = self.deadline(timeout);
        let receive = move |result| reply(inner.report(partition, inner.open(result)));
        match mailbox {
            Ok(mailbox) => mailbox.propose(command, Reply::new(receive).until(deadline)),
            Err(error) => receive(Err(error)),
        }
    }

    /// Sends a query to the state machine of a partition that this node leads. The answer includes all commands that
    /// were acknowledged before. Never blocks, like [`NodeHandle::replicate_with`].
    pub fn query_with<T: Any>(
        &self,
        partition: PartitionId,
        query: Bytes,
        timeout: Duration,
        reply: impl FnOnce(Result<T, PartitionError>) + Send + 'static,
    ) {
        self.ask(partition, timeout, reply, |mailbox, reply| mailbox.query(query, reply));
    }

    /// Watches for events of the state machine of a partition that this node leads. Never blocks, like
    /// [`NodeHandle::replicate_with`]. After `timeout`, but at the latest after [`limits::WATCH_MS_MAX`], the answer
    /// has no events, but the revision to continue from.
    pub fn watch_with(
        &self,
        partition: PartitionId,
        watch: WatchRequest,
        timeout: Duration,
        reply: impl FnOnce(Result<Watched, PartitionError>) + Send + 'static,
    ) {
        let timeout = timeout.min(Duration::from_millis(limits::WATCH_MS_MAX));
        self.ask(partition, timeout, reply, |mailbox, reply| mailbox.watch(watch, reply));
    }

    /// Sends a question to a partition that this node leads, for a caller that waits for `timeout` from now.
    fn ask<T: Any>(
        &self,
        partition: PartitionId,
        timeout: Duration,
        reply: impl FnOnce(Result<T, PartitionError>) + Send + 'static,
        send: impl FnOnce(&Mailbox, Reply),
    ) {
        let inner = Arc::clone(&self.0);
        let receive = move |result| reply(inner.open(result));
        match self.serving(partition) {
            Ok(mailbox) => send(mailbox, Reply::new(receive).until(self.deadline(timeout))),
            Err(error) => receive(Err(error)),
        }
    }

    /// The time of the node's monotonic clock at which `timeout` ends.
    fn deadline(&self, timeout: Duration) -> Duration {
        match timeout {
            Duration::MAX => timeout,
            timeout => self.0.clock.now_with_suspend().saturating_add(timeout),
        }
    }

    /// Replicates a command and waits for its answer, whose type `T` the state machine chooses. If the future is
    /// dropped after the first poll, the command may still take effect.
    ///
    /// # Errors
    /// [`PartitionError`]. Only with [`PartitionError::Unknown`] may the command have taken effect.
    pub async fn replicate<T: Any + Send>(&self, partition: PartitionId, command: Bytes) -> Result<T, PartitionError> {
        self.answer(self.begin(partition, command)).await
    }

    /// Replicates several commands together and waits for all answers, which are in the order of the commands. The
    /// commands share log entries, but are not a transaction: each has its own answer or error. Those that take effect
    /// do so in this order.
    pub async fn replicate_many<T: Any + Send>(
        &self,
        partition: PartitionId,
        commands: Vec<Bytes>,
    ) -> Vec<Result<T, PartitionError>> {
        let begun = commands.into_iter().map(|command| self.begin(partition, command));
        let begun: Vec<_> = begun.collect();
        let mut results = Vec::with_capacity(begun.len());
        for answer in begun {
            results.push(self.answer(answer).await);
        }
        results
    }

    /// Proposes a command, and returns the receiver of its answer.
    fn begin<T: Any + Send>(
        &self,
        partition: PartitionId,
        command: Bytes,
    ) -> oneshot::Receiver<Result<T, PartitionError>> {
        let (sender, answer) = oneshot::channel();
        self.replicate_with(partition, command, Duration::MAX, move |result| {
            drop(sender.send(result))
        });
        answer
    }

    /// Sends a query to the state machine and waits for the answer, of the type `T`. Queries are linearizable: each
    /// costs one round trip to a majority, but no log entry.
    ///
    /// # Errors
    /// [`PartitionError`].
    pub async fn query<T: Any + Send>(&self, partition: PartitionId, query: Bytes) -> Result<T, PartitionError> {
        let (sender, answer) = oneshot::channel();
        self.query_with(partition, query, Duration::MAX, move |result| drop(sender.send(result)));
        self.answer(answer).await
    }

    /// Saves the rows of this node's replica, which need not be the leader, and returns when the state at the time of
    /// the call is saved. The log before that point is removed when heartbeats have confirmed that all live replicas
    /// have it.
    ///
    /// # Errors
    /// [`PartitionError`], never [`PartitionError::NotLeader`].
    pub async fn checkpoint(&self, partition: PartitionId) -> Result<(), PartitionError> {
        self.request(self.open(partition)?, Mailbox::checkpoint).await
    }

    /// Whether this node leads the partition and serves requests. True means that a majority confirmed it after the
    /// call, and that all commands that were acknowledged before the call are applied here. The leader may change right
    /// after that. A leader that cannot reach a majority returns false after at most two election timeouts.
    ///
    /// # Errors
    /// [`PartitionError`], never [`PartitionError::NotLeader`].
    pub async fn am_i_leader(&self, partition: PartitionId) -> Result<bool, PartitionError> {
        match self.confirm(partition).await {
            Ok(()) => Ok(true),
            Err(PartitionError::NotLeader(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn confirm(&self, partition: PartitionId) -> Result<(), PartitionError> {
        self.request(self.serving(partition)?, Mailbox::confirm).await
    }

    /// Waits until this node knows a leader of the partition, or is the leader and serves requests. The information may
    /// be outdated; only the leader itself can confirm it. Waits forever if there is no majority.
    ///
    /// # Errors
    /// [`PartitionError::NoPartition`] or [`PartitionError::Stopping`].
    pub async fn wait_for_leader(&self, partition: PartitionId) -> Result<NodeId, PartitionError> {
        self.open(partition)?;
        // Callers repeat this while the leader is outdated, and must not keep the node from learning the new one.
        tokio::task::yield_now().await;
        tokio::select! {
            biased;
            leader = self.await_leader(partition, |_| true) => leader.ok_or(PartitionError::Stopping),
            _ = self.0.failure.wait() => Err(PartitionError::Stopping),
        }
    }

    /// Subscribes to the events of this node. The node does not wait for slow subscribers: one that is more than
    /// [`limits::EVENTS_KEPT_MAX`] events behind loses the oldest, and receives the number of lost events.
    #[must_use]
    pub fn events(&self) -> Events {
        self.0.feed.subscribe()
    }

    /// The mailbox of `partition`, unless the node has stopped. Fails for the system partition, which only the node
    /// itself uses.
    fn open(&self, partition: PartitionId) -> Result<&Mailbox, PartitionError> {
        if self.0.failure.is_closed() {
            return Err(PartitionError::Stopping);
        }
        let mailbox = self
            .0
            .mailboxes
            .get(partition)
            .filter(|_| partition != self.0.mailboxes.system());
        mailbox.ok_or_else(|| PartitionError::NoPartition(partition, self.partitions()))
    }

    /// The same for a request that only a leader may serve.
    fn serving(&self, partition: PartitionId) -> Result<&Mailbox, PartitionError> {
        let mailbox = self.open(partition)?;
        self.check_not_suspended(partition)?;
        Ok(mailbox)
    }

    /// A suspended node gets no messages, so it cannot lead a partition with other voters. But on an outdated disk it
    /// may be the only voter of a partition that has other voters by now.
    fn check_not_suspended(&self, partition: PartitionId) -> Result<(), NotLeader> {
        match self.0.is_suspended() {
            false => Ok(()),
            true => Err(NotLeader::without_leader(partition, self.partitions())),
        }
    }

    /// Sends a request to the system partition, and waits for the answer.
    pub(super) async fn request_system<T: Any + Send>(
        &self,
        send: impl FnOnce(&Mailbox, Reply),
    ) -> Result<T, PartitionError> {
        self.check_not_suspended(self.0.mailboxes.system())?;
        let system = self.0.mailboxes.get(self.0.mailboxes.system());
        let system = system.expect("every node has the system partition");
        self.request(system, send).await
    }

    /// Sends a request to a partition, and waits for the answer.
    async fn request<T: Any + Send>(
        &self,
        mailbox: &Mailbox,
        send: impl FnOnce(&Mailbox, Reply),
    ) -> Result<T, PartitionError> {
        let (sender, answer) = oneshot::channel();
        let inner = Arc::clone(&self.0);
        let receive = move |result| drop(sender.send(inner.open(result)));
        send(mailbox, Reply::new(receive));
        self.answer(answer).await
    }

    /// Waits for the answer, or until the node fails.
    async fn answer<T>(&self, answer: oneshot::Receiver<Result<T, PartitionError>>) -> Result<T, PartitionError> {
        const GONE: PartitionError = PartitionError::Unknown("the node stopped before the outcome was known");
        tokio::select! {
            biased;
            answer = answer => answer.unwrap_or(Err(GONE)),
            _ = self.0.failure.wait() => Err(GONE),
        }
    }
}

impl Inner {
    /// Whether a member refuses the data directory of this node.
    pub(super) fn is_suspended(&self) -> bool {
        !self.gate.is_open() && self.gate.cluster() != ClusterId::default()
    }

    /// The value in the answer of a partition, or `Unknown` if the node is suspended by now. An error that names the
    /// leader gets the leader's address.
    fn open<T: Any>(&self, result: Result<Answer, PartitionError>) -> Result<T, PartitionError> {
        match result {
            // The request may have waited since before the suspension.
            Ok(_) if self.is_suspended() => Err(PartitionError::Unknown(
                "another node refuses the data directory of this one",
            )),
            Ok(answer) => answer.open().ok_or(PartitionError::WrongType),
            Err(PartitionError::NotLeader(error)) => Err(self.locate(error).into()),
            Err(error) => Err(error),
        }
    }

    /// The leader that the replica of this node follows. If there is none: another node whose heartbeats say that it
    /// leads, unless the replica knows a later term.
    pub(super) fn leader(&self, partition: PartitionId) -> Option<NodeId> {
        let view = self.partitions.get(partition.0 as usize)?;
        let own = *view.leader.borrow();
        own.or_else(|| {
            let ((leader, term), status) = (self.directory.leader(partition)?, view.status());
            (leader != self.config.node_id && (term >= status.term || !status.has_state())).then_some(leader)
        })
    }

    /// The latest term that the replica of this node or the heartbeats of a leader have shown.
    pub(super) fn term(&self, partition: PartitionId) -> Term {
        let own = self.partitions.get(partition.0 as usize).map(|view| view.status().term);
        let heard = self.directory.leader(partition).map(|(_, term)| term);
        own.max(heard).unwrap_or_default()
    }

    /// The leader of the latest known term, which may be this node. Unlike [`Self::leader`], this prefers heartbeats,
    /// because the replica may still follow the leader of an earlier term. The hint has no address.
    pub(super) fn leader_hint(&self, partition: PartitionId) -> Option<LeaderHint> {
        let (term, address) = (self.term(partition), String::new());
        let followed = (self.leader(partition)?, term);
        let heard = self.directory.leader(partition).filter(|(_, heard)| *heard >= term);
        let (node, term) = heard.unwrap_or(followed);
        Some(LeaderHint { node, term, address })
    }

    /// Adds the leader, and its client address as the leader sends it in its frames.
    pub(super) fn locate(&self, mut error: NotLeader) -> NotLeader {
        let named = error.leader.or_else(|| self.leader_hint(error.partition));
        error.leader = named
            .filter(|hint| hint.node != self.config.node_id)
            .map(|hint| LeaderHint {
                address: self.inbound.address(hint.node).unwrap_or_default(),
                ..hint
            });
        error
    }

    /// Reports a failed command to event subscribers as well.
    fn report<T>(&self, partition: PartitionId, result: Result<T, PartitionError>) -> Result<T, PartitionError> {
        result.inspect_err(|error| {
            if self.feed.has_subscribers() {
                let error = error.clone();
                self.feed.publish(NodeEvent::ReplicationFailed { partition, error });
            }
        })
    }
}
