//! What the protocols need from a node.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::admin::{AdminReply, AdminRequest};
use crate::clock::BoxFuture;
use crate::error::{AdminError, NotLeader, RequestError};
use crate::lock::{Outcome, Request};
use crate::service::{CallContext, Forwarder, LockHandle, OutcomeCallback};
use crate::status::NodeStatus;
use crate::types::{ClusterId, PartitionId, Term};

pub const DROPPED: RequestError = RequestError::Unknown("the node dropped the request without an outcome");

/// Processes requests: a [`Forwarder`] at the port for clients, a [`LockHandle`] at the port for peers, or a test
/// double.
pub trait Backend: Send + Sync + 'static {
    /// Executes or refuses a request at this node, for a client that waits for `timeout` from now. Never blocks.
    /// `reply` is called exactly once, on any thread, possibly before this returns.
    fn submit_locally(&self, request: Request, timeout: Duration, reply: OutcomeCallback);
    /// Executes a request at its leader. By default, only if that is this node.
    fn request<'a>(
        &'a self,
        request: Request,
        timeout: Duration,
        _call: CallContext<'a>,
    ) -> BoxFuture<'a, Result<Outcome, RequestError>> {
        let (sender, result) = oneshot::channel();
        self.submit_locally(request, timeout, Box::new(|result| drop(sender.send(result))));
        Box::pin(async { result.await.unwrap_or(Err(DROPPED)) })
    }
    /// The client address of the node that the requests of a partition are forwarded to.
    fn leader_address(&self, _partition: PartitionId) -> Option<String> {
        None
    }
    /// Whether the node knows the leader of a partition. A backend that does not forward returns true.
    fn knows_leader(&self, _partition: PartitionId) -> bool {
        true
    }
    /// The term of the leader of a partition, if the node knows a leader and forwards requests.
    fn leader_term(&self, _partition: PartitionId) -> Option<Term> {
        None
    }
    /// The recent requests per second in each partition.
    fn loads(&self) -> Vec<u64> {
        Vec::new()
    }
    /// Checks that the node accepts requests for this cluster. Any cluster passes until the node has joined.
    fn check_cluster(&self, cluster: ClusterId) -> Result<(), RequestError>;
    /// Fails until the node has joined a cluster. Call this before `check_cluster` if the request may be forwarded.
    /// Otherwise the node could join another cluster after that check, and forward the request there.
    fn check_joined(&self) -> Result<(), RequestError> {
        match self.cluster() {
            Some(_) => Ok(()),
            None => Err(NotLeader::without_leader(PartitionId::default(), self.partitions()).into()),
        }
    }
    /// As [`LockHandle::check_term`].
    fn check_term(&self, request: &Request, term: Term) -> Result<(), RequestError>;
    /// The cluster of the node; `None` until it has joined.
    fn cluster(&self) -> Option<ClusterId>;
    /// The number of partitions of the cluster.
    fn partitions(&self) -> u32;
    /// The current status of the node.
    fn status(&self) -> NodeStatus;
    /// The same without the partitions.
    fn brief_status(&self) -> NodeStatus;
    /// Why the node is not ready for requests, if it is not.
    fn not_ready(&self) -> Option<String>;
    /// Executes an administration request.
    fn administer(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReply, AdminError>>;
}

impl Backend for LockHandle {
    fn submit_locally(&self, request: Request, timeout: Duration, reply: OutcomeCallback) {
        Self::submit(self, request, timeout, reply);
    }

    fn check_cluster(&self, cluster: ClusterId) -> Result<(), RequestError> {
        Self::check_cluster(self, cluster)
    }

    fn check_term(&self, request: &Request, term: Term) -> Result<(), RequestError> {
        Self::check_term(self, request, term)
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.node().cluster()
    }

    fn partitions(&self) -> u32 {
        self.node().partitions()
    }

    fn status(&self) -> NodeStatus {
        self.node().status()
    }

    fn brief_status(&self) -> NodeStatus {
        self.node().brief_status()
    }

    fn not_ready(&self) -> Option<String> {
        self.node().not_ready()
    }

    fn administer(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReply, AdminError>> {
        Box::pin(self.node().administer(request))
    }
}

impl Backend for Forwarder {
    fn loads(&self) -> Vec<u64> {
        self.own().node().loads()
    }

    fn submit_locally(&self, request: Request, timeout: Duration, reply: OutcomeCallback) {
        self.own().submit(request, timeout, reply);
    }

    fn request<'a>(
        &'a self,
        request: Request,
        timeout: Duration,
        call: CallContext<'a>,
    ) -> BoxFuture<'a, Result<Outcome, RequestError>> {
        Box::pin(self.request_in(request, timeout, call))
    }

    fn leader_address(&self, partition: PartitionId) -> Option<String> {
        Self::leader_address(self, partition)
    }

    fn knows_leader(&self, partition: PartitionId) -> bool {
        self.own().node().leader(partition).is_some()
    }

    fn leader_term(&self, partition: PartitionId) -> Option<Term> {
        Some(self.own().node().not_leader_for_peer(partition).leader?.term)
    }

    fn check_cluster(&self, cluster: ClusterId) -> Result<(), RequestError> {
        self.own().check_cluster(cluster)
    }

    /// Only other nodes may name a term, so the port for clients ignores it.
    fn check_term(&self, _: &Request, _: Term) -> Result<(), RequestError> {
        Ok(())
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.own().cluster()
    }

    fn partitions(&self) -> u32 {
        self.own().partitions()
    }

    fn status(&self) -> NodeStatus {
        self.own().status()
    }

    fn brief_status(&self) -> NodeStatus {
        self.own().brief_status()
    }

    fn not_ready(&self) -> Option<String> {
        self.own().not_ready()
    }

    fn administer(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReply, AdminError>> {
        Box::pin(Self::administer(self, request))
    }
}
