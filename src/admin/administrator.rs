//! The caller's side of the administration: sends a change to the leader, and retries until it is done.
//!
//! A retry sends the same change again, because changes are idempotent. The exception is a transfer of leadership to
//! any node: it is not repeated after a lost reply.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};

use super::{AdminReply, AdminRequest, Admission, RemovalStep};
use crate::clock::{BoxFuture, Clock};
use crate::error::{AdminError, CallError, NotLeader};
use crate::map::MapNode;
use crate::raft::Role;
use crate::status::NodeStatus;
use crate::types::{ClusterId, NodeId, PartitionId};

/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// The number of partitions that check a removal at the same time.
const CHECKS_AT_ONCE: usize = 64;
/// The number of parallel requests for the status of a node through other nodes.
const FORWARDED_STATUS_REQUESTS: usize = 3;
/// The timeout of one attempt of an administration or status request.
pub(crate) const ADMIN_TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// Sends one administration or status request to one endpoint.
pub trait AdminCaller: Send + Sync {
    /// Sends an administration request to the node at `endpoint` (`host:port`), and waits for at most `timeout`. Nodes
    /// of other clusters than `cluster` refuse the request; zero means any cluster. The default implementation refuses,
    /// for callers that support only status requests.
    fn administer(
        &self,
        endpoint: &str,
        _cluster: ClusterId,
        _request: AdminRequest,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        let why = format!("this client sends no administration requests to {endpoint}");
        Box::pin(async move { Err(AdminError::Refused(why)) })
    }

    /// Requests the status of the node at `endpoint`, for at most `timeout`.
    fn status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>>;

    /// The same, but the reply may lack the partitions, of which there may be thousands.
    fn brief_status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        self.status(endpoint, timeout)
    }

    /// Opens a new connection to `endpoint`, which a load balancer may give to another node. The old one is used until
    /// then. A transport may ignore this.
    fn reconnect(&self, _endpoint: &str) {}
}

/// Administers the cluster at some endpoints.
#[derive(Clone)]
pub struct Administrator {
    caller: Arc<dyn AdminCaller>,
    clock: Arc<dyn Clock>,
    /// At least one `host:port`.
    endpoints: Arc<[String]>,
    cluster: ClusterId,
    pub(super) timeout: Duration,
}

impl fmt::Debug for Administrator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Administrator")
            .field("endpoints", &self.endpoints)
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl Administrator {
    /// An administrator of the cluster at `endpoints`, with a timeout of 10 s for each change, retries included.
    ///
    /// # Panics
    /// If there is no endpoint.
    #[must_use]
    pub fn new(caller: Arc<dyn AdminCaller>, clock: Arc<dyn Clock>, endpoints: Vec<String>) -> Self {
        assert!(!endpoints.is_empty(), "an administrator needs an endpoint");
        Self {
            caller,
            clock,
            endpoints: endpoints.into(),
            cluster: ClusterId::default(),
            timeout: Duration::from_secs(10),
        }
    }

    /// The same administrator for only this cluster: nodes of other clusters refuse its requests.
    #[must_use]
    pub fn of_cluster(self, cluster: ClusterId) -> Self {
        Self { cluster, ..self }
    }

    /// The same administrator with another timeout for one change, retries included.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Requests the status of all endpoints in parallel. Endpoints that do not reply have an error.
    pub async fn status(&self) -> Vec<(String, Result<NodeStatus, CallError>)> {
        let timeout = self.timeout.min(ADMIN_TIMEOUT_MAX);
        let request = async |endpoint: &String| (endpoint.clone(), self.caller.status(endpoint, timeout).await);
        join_all(self.endpoints.iter().map(request)).await
    }

    /// Requests the status of `node` through several endpoints in parallel. If there are few, each gets several
    /// requests: it may be a load balancer, and one of its nodes may be cut off.
    pub async fn status_of(&self, node: NodeId) -> Option<NodeStatus> {
        let (request, timeout) = (AdminRequest::Status(node), self.timeout.min(ADMIN_TIMEOUT_MAX));
        let ask = |endpoint: &String| self.caller.administer(endpoint, self.cluster, request.clone(), timeout);
        match select_ok(self.endpoints.iter().cycle().take(FORWARDED_STATUS_REQUESTS).map(ask)).await {
            Ok((AdminReply::Status(status), _)) => Some(*status),
            _ => None,
        }
    }

    /// Adds a node to the cluster, with the node id `id` or with one that the cluster assigns. A node with the same
    /// disk gets the same id again, so this call may be repeated.
    ///
    /// # Errors
    /// [`AdminError`] when the cluster refuses the node, or when the timeout has passed; then it contains the reason
    /// why the last attempt failed. If an attempt of a change may still take effect, it is [`AdminError::Unknown`].
    /// That is so even if a later attempt is refused, except in `admit`.
    pub async fn admit(&self, id: Option<NodeId>, node: MapNode) -> Result<Admission, AdminError> {
        let request = AdminRequest::Admit { id, node };
        match self.administer(request, |_| true).await? {
            AdminReply::Admitted(admission) => Ok(admission),
            _ => Err(wrong_reply()),
        }
    }

    /// Asks the leader of each partition whether `node` can be removed now. A node that has just restarted may still
    /// count as down; then repeat the call after a second.
    ///
    /// # Errors
    /// As [`Administrator::admit`]; [`AdminError::Refused`] contains the partition that needs the node, and the reason.
    pub async fn check_removal(&self, node: NodeId) -> Result<(), AdminError> {
        let check = async |partition| {
            let step = RemovalStep::Check(PartitionId(partition));
            match self.administer(AdminRequest::Remove(node, step), |_| true).await {
                Ok(AdminReply::Removable { of }) => Ok(of),
                Ok(_) => Err(wrong_reply()),
                Err(AdminError::Unreachable(why)) => Err(AdminError::Unreachable(format!(
                    "partition {partition} has not checked the removal: {why}. `kapu status` shows whether it has a leader"
                ))),
                Err(error) => Err(error),
            }
        };
        let partitions = check(0).await?;
        for first in (1..partitions).step_by(CHECKS_AT_ONCE) {
            for result in join_all((first..partitions).take(CHECKS_AT_ONCE).map(check)).await {
                result?;
            }
        }
        Ok(())
    }

    /// Starts the permanent removal of a node. Call [`Administrator::check_removal`] first.
    ///
    /// # Errors
    /// As [`Administrator::admit`].
    pub async fn begin_removal(&self, node: NodeId) -> Result<(), AdminError> {
        let request = AdminRequest::Remove(node, RemovalStep::Begin);
        self.administer(request, |_| true).await?;
        Ok(())
    }

    /// Waits until all partitions have removed a node whose removal was started.
    ///
    /// # Errors
    /// As [`Administrator::admit`]; [`AdminError::Refused`] when the removal was cancelled.
    pub async fn await_removal(&self, node: NodeId) -> Result<(), AdminError> {
        let request = AdminRequest::Remove(node, RemovalStep::Watch);
        self.administer(request, |reply| *reply != AdminReply::Begun).await?;
        Ok(())
    }

    /// Removes a node permanently: checks that no partition needs it, starts the removal, and waits until it is
    /// complete.
    ///
    /// # Errors
    /// As [`Administrator::admit`].
    pub async fn remove_node(&self, node: NodeId) -> Result<(), AdminError> {
        self.check_removal(node).await?;
        self.begin_removal(node).await?;
        self.await_removal(node).await.map_err(|error| match error {
            AdminError::Refused(_) => error,
            _ => AdminError::Unknown(format!("the removal of node {node} has begun, and continues: {error}")),
        })
    }

    /// Starts to move all replicas away from a node, which stays a member.
    ///
    /// # Errors
    /// As [`Administrator::admit`]; [`AdminError::Refused`] if there are too few other nodes.
    pub async fn begin_drain(&self, node: NodeId) -> Result<(), AdminError> {
        self.administer(AdminRequest::Remove(node, RemovalStep::Drain), |_| true)
            .await
            .map(drop)
    }

    /// Waits until a node that is being drained has no vote in any partition.
    ///
    /// # Errors
    /// As [`Administrator::admit`]; [`AdminError::Refused`] when the draining was cancelled.
    pub async fn await_drain(&self, node: NodeId) -> Result<(), AdminError> {
        let request = AdminRequest::Remove(node, RemovalStep::WatchDrain);
        self.administer(request, |reply| *reply != AdminReply::Begun)
            .await
            .map(drop)
    }

    /// Cancels the removal or the draining of a node. It gets replicas again.
    ///
    /// # Errors
    /// As [`Administrator::admit`]; [`AdminError::Refused`] when every partition has removed the node.
    pub async fn keep_node(&self, node: NodeId) -> Result<(), AdminError> {
        let request = AdminRequest::Remove(node, RemovalStep::Cancel);
        self.administer(request, |_| true).await?;
        Ok(())
    }

    /// Starts a transfer of the leadership of a partition to `to`, or by default to the best candidate. Returns the
    /// node that should lead next. [`Administrator::await_leader`] waits for it.
    ///
    /// # Errors
    /// As [`Administrator::admit`]. Without `to`, do not repeat the call after [`AdminError::Unknown`]: that may move
    /// the leadership back.
    pub async fn transfer_leader(&self, partition: PartitionId, to: Option<NodeId>) -> Result<NodeId, AdminError> {
        let request = AdminRequest::TransferLeader(partition, to);
        match self.administer(request, |_| true).await? {
            AdminReply::HandingOverTo(node) => Ok(node),
            _ => Err(wrong_reply()),
        }
    }

    /// Waits until `node` says that it leads `partition`.
    ///
    /// # Errors
    /// As [`Administrator::admit`].
    pub async fn await_leader(&self, partition: PartitionId, node: NodeId) -> Result<(), AdminError> {
        let leads = |status: &NodeStatus| {
            status
                .replica(partition)
                .is_some_and(|replica| replica.role == Role::Leader)
        };
        let is_enough = |reply: &AdminReply| matches!(reply, AdminReply::Status(status) if leads(status));
        self.administer(AdminRequest::Status(node), is_enough).await.map(drop)
    }

    /// Sends `request` to the leader until a reply satisfies `is_enough`. Follows leader hints.
    pub(super) async fn administer(
        &self,
        request: AdminRequest,
        is_enough: impl Fn(&AdminReply) -> bool,
    ) -> Result<AdminReply, AdminError> {
        let started = self.clock.now_with_suspend();
        let mut endpoints = self.endpoints.iter().cycle();
        let mut hinted: Option<String> = None;
        let mut may_take_effect = false;
        let mut last_error = None;
        loop {
            let is_hinted = hinted.is_some();
            let endpoint = hinted.take().or_else(|| endpoints.next().cloned());
            let endpoint = endpoint.expect("an administrator has an endpoint");
            let left = self.timeout.saturating_sub(self.passed(started));
            let timeout = left.min(ADMIN_TIMEOUT_MAX);
            let attempt = self
                .caller
                .administer(&endpoint, self.cluster, request.clone(), timeout);
            let why = match attempt.await {
                Ok(reply) if is_enough(&reply) => return Ok(reply),
                Ok(_) => {
                    hinted = Some(endpoint);
                    AdminError::NotNow("it was started and is not complete yet".to_owned())
                }
                Err(AdminError::Unknown(reason)) if !request.is_change() => {
                    // With less than half of the usual timeout, a healthy node can be too slow. Keep the earlier error.
                    let was_short = timeout < self.timeout.min(ADMIN_TIMEOUT_MAX) / 2;
                    match last_error {
                        Some(earlier) if was_short => earlier,
                        _ => AdminError::Unreachable(format!("the request to {endpoint} failed: {reason}")),
                    }
                }
                Err(AdminError::Unreachable(reason)) if is_hinted => AdminError::Unreachable(format!(
                    "the leader does not answer at its client address {endpoint}: {reason}. If the address is wrong, stop that node, and repeat the \
                     command when another node leads"
                )),
                Err(AdminError::Unreachable(reason)) => {
                    AdminError::Unreachable(format!("cannot use the node at {endpoint}: {reason}"))
                }
                Err(error @ AdminError::NotLeader(NotLeader { leader: None, .. })) => {
                    // The node may be cut off. Without a list of members, each endpoint may be a load balancer.
                    self.caller.reconnect(&endpoint);
                    error
                }
                Err(error) => {
                    hinted = next_endpoint(&endpoint, &error);
                    error
                }
            };
            may_take_effect |= matches!(why, AdminError::Unknown(_));
            let may_repeat = why.is_retryable() && (request.is_idempotent() || !may_take_effect);
            if !may_repeat || self.passed(started) + PAUSE >= self.timeout {
                return Err(match may_take_effect {
                    true => result_after_lost_reply(&request, why),
                    false => why,
                });
            }
            last_error = Some(why);
            self.clock.sleep(PAUSE).await;
        }
    }

    fn passed(&self, since: Duration) -> Duration {
        self.clock.now_with_suspend().saturating_sub(since)
    }
}

pub(super) fn wrong_reply() -> AdminError {
    AdminError::Unknown("the node sent a reply of the wrong kind".to_owned())
}

/// The result of a change with an attempt that may take effect. Even a refusal is not final: that attempt may arrive
/// later, when the reason is gone.
fn result_after_lost_reply(request: &AdminRequest, last: AdminError) -> AdminError {
    match last {
        AdminError::Unknown(_) => last,
        // A new node must stop after a refusal. If it was admitted all the same, its next start finds that out.
        _ if !last.is_retryable() && matches!(request, AdminRequest::Admit { .. }) => last,
        _ => AdminError::Unknown(format!("an attempt got no reply, and a later one failed: {last}")),
    }
}

/// The endpoint for the next attempt, if the error determines it: the leader that it names, or the same node after "not
/// now".
fn next_endpoint(asked: &str, error: &AdminError) -> Option<String> {
    match error {
        AdminError::NotLeader(NotLeader { leader, .. }) => {
            let hint = leader.as_ref()?;
            (!hint.address.is_empty()).then(|| hint.address.clone())
        }
        AdminError::NotNow(_) => Some(asked.to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
