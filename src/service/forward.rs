//! Forwards requests to the leaders of their partitions, so that any node can answer any request.
//!
//! ```text
//!  client ─▶ api ─▶ Forwarder ─┬─▶ LockHandle             this node leads
//!                              └─▶ Caller ····▶ the peer port of the leader ─▶ LockHandle
//! ```
//!
//! - The peer port executes or refuses a request, and never forwards it again. So there are no loops.
//! - A command of a client is sent again only after a definite refusal, so it takes effect at most once. After a lost
//!   attempt, the result is `Unknown`. Only the client knows whether it may repeat the command.
//! - An attempt names the term of its leader. Otherwise a delayed attempt could take effect when that node leads again,
//!   after the client has repeated the command at another leader, and has sent later ones.
//! - For the same reason, some commands have a deadline for their arrival (`client/grpc/stream_time.rs`).
//! - A refusal names the leader and its term, and the next attempt uses both. A removed node gets no heartbeats, so it
//!   learns of a new leader only from refusals. It cannot guess the term, because elections skip terms.
//! - In a batch of Kahuna, only a limited number of requests may wait for a missing leader. Otherwise one partition
//!   without a leader could fill the stream, and block all others.

use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use super::unreachable::UnreachableNodes;
use super::{LateRequests, LockHandle, keep_alive};
use crate::admin::{ADMIN_TIMEOUT_MAX, AdminReply, AdminRequest, BackupStep};
use crate::client::{CallOptions, Caller};
use crate::clock::Clock;
use crate::env::Spawn;
use crate::error::{AdminError, CallError, LeaderHint, NotLeader, Overloaded, RequestError};
use crate::limits;
use crate::lock::{Command, Outcome, Request};
use crate::node::NodeHandle;
use crate::types::{NodeId, PartitionId, Term};
use crate::warning::RareWarning;

/// The timeout of a request whose client has none.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The pauses between attempts. They double.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(80);
/// How long an attempt still waits for the old leader after the election of a new one.
const OLD_LEADER_GRACE: Duration = Duration::from_millis(200);
/// How often a call checks which node leads its partition. It must poll: without a replica of the partition, this node
/// gets no notification when the leader is lost.
pub const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a forwarded administration or status request. It ends before that of the client.
const ADMIN_TIMEOUT: Duration = ADMIN_TIMEOUT_MAX.saturating_sub(Duration::from_millis(500));

const LOST: RequestError = RequestError::Unknown("the leader has not replied to this node");

/// What the requests of one call or stream share.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallContext<'a> {
    /// A request needs one of these to wait for a leader that is missing or cannot be reached. Without one, the error
    /// is `NotLeader` at once, or `Unknown` if the leader is lost during an attempt.
    pub leader_wait_permits: Option<&'a Semaphore>,
    /// Gets the attempts without a reply.
    pub late_requests: Option<&'a LateRequests>,
}

/// Executes requests at their leaders. Cheap to clone.
#[derive(Clone)]
pub struct Forwarder(Arc<Inner>);

struct Inner {
    own: LockHandle,
    peers: Arc<dyn Caller>,
    clock: Arc<dyn Clock>,
    spawn: Arc<dyn Spawn>,
    /// Requests that wait for locks or events have limits of their own. Otherwise they could block the requests that
    /// renew and free the locks.
    in_flight: Semaphore,
    waiting: Semaphore,
    watching: Semaphore,
    /// Also separate, so that a flood of other requests does not end leases.
    renewing: Semaphore,
    /// One for each partition, used while this node leads it. `client/grpc/window.rs` has a limit for other leaders.
    own_leaves: Vec<Semaphore>,
    unreachable: Mutex<UnreachableNodes>,
    cannot_forward: RareWarning,
}

impl Forwarder {
    /// A forwarder for the clients of the node `own`. `peers` sends requests to the peer addresses of other nodes.
    #[must_use]
    pub fn new(own: LockHandle, peers: Arc<dyn Caller>, clock: Arc<dyn Clock>, spawn: Arc<dyn Spawn>) -> Self {
        let own_leaves = (0..own.node().partitions()).map(|_| Semaphore::new(limits::OWN_LEAVES_MAX));
        Self(Arc::new(Inner {
            own,
            peers,
            clock,
            spawn,
            in_flight: Semaphore::new(limits::FORWARDED_REQUESTS_MAX),
            waiting: Semaphore::new(limits::FORWARDED_REQUESTS_MAX),
            watching: Semaphore::new(limits::FORWARDED_REQUESTS_MAX),
            renewing: Semaphore::new(limits::FORWARDED_REQUESTS_MAX),
            own_leaves: own_leaves.collect(),
            unreachable: Mutex::default(),
            cannot_forward: RareWarning::default(),
        }))
    }

    /// The node itself.
    #[must_use]
    pub fn own(&self) -> &LockHandle {
        &self.0.own
    }

    /// Executes a request at the leader of its partition, which may be this node. `timeout` is as for
    /// [`LockHandle::submit`], but `Duration::MAX` means [`TIMEOUT_DEFAULT`]. This returns within 1.25 times that.
    ///
    /// If the future of a request that waits for a lock is dropped before the timeout, the request leaves the line.
    ///
    /// # Errors
    /// [`RequestError::NotLeader`] if no leader was reached in time, or the error of the leader.
    pub async fn request(&self, request: Request, timeout: Duration) -> Result<Outcome, RequestError> {
        self.request_in(request, timeout, CallContext::default()).await
    }

    /// The same for a request that belongs to a call or a stream.
    pub(crate) async fn request_in(
        &self,
        request: Request,
        timeout: Duration,
        call: CallContext<'_>,
    ) -> Result<Outcome, RequestError> {
        let _slot = self.admit(&request)?;
        let timeout = match request {
            Request::Watch(_) => timeout.min(Duration::from_millis(limits::FORWARDED_WATCH_MS_MAX)),
            _ if timeout == Duration::MAX => TIMEOUT_DEFAULT,
            _ => timeout,
        };
        let deadline = self.now().saturating_add(timeout);
        match request {
            Request::Command(Command::KeepAlive { holds, ttl_ms, by }) => {
                let (sender, result) = oneshot::channel();
                let reply = Box::new(move |result| drop(sender.send(result)));
                let parts = keep_alive::split(holds, (ttl_ms, by), self.node().partitions(), reply);
                let parts: Vec<_> = parts.map(|part| self.renew(part, deadline, call)).collect();
                join_all(parts).await;
                result.await.unwrap_or(Err(LOST))
            }
            Request::Command(Command::Lock(ref wanted)) if wanted.waits => {
                let mut place = LeaveOnDrop {
                    forwarder: self,
                    leave: Some(wanted.leave()),
                    deadline,
                };
                let result = self.at_leader(&request, deadline, call).await;
                place.leave = None;
                result
            }
            request => self.at_leader(&request, deadline, call).await,
        }
    }

    fn admit(&self, request: &Request) -> Result<SemaphorePermit<'_>, Overloaded> {
        let (slots, what) = match request {
            Request::Command(Command::Lock(wanted)) if wanted.waits => {
                (&self.0.waiting, "the number of waiters at this node")
            }
            Request::Watch(_) => (&self.0.watching, "the number of watched partitions at this node"),
            _ if request.is_needed_for_renewal() => (&self.0.renewing, "the number of renewals at this node"),
            _ => (&self.0.in_flight, "the number of requests at this node"),
        };
        let limit = limits::FORWARDED_REQUESTS_MAX;
        slots.try_acquire().map_err(|_| Overloaded { what, limit })
    }

    /// Renews the holds of one partition. It has half of the time, so that a partition without a leader does not delay
    /// the reply for the others until the client has given up.
    async fn renew(&self, (_, command, reply): keep_alive::Part, deadline: Duration, call: CallContext<'_>) {
        let deadline = deadline - self.left(deadline) / 2;
        reply(self.at_leader(&Request::Command(command), deadline, call).await);
    }

    /// Sends the `Leave` of a client that has gone, until one attempt has an outcome. A late copy never ends a hold. At
    /// worst, it costs a new call of the same acquisition its place. If all attempts fail, the place ends with its
    /// lease.
    async fn leave_line(&self, leave: Command, deadline: Duration) {
        let request = Request::Command(leave);
        // The slot limits the number of these tasks.
        let Ok(_slot) = self.admit(&request) else { return };
        while let Err(error) = self.at_leader(&request, deadline, CallContext::default()).await
            && error.is_retryable()
            && self.left(deadline) > 2 * PAUSE_MAX
            && !self.node().is_stopping()
        {
            self.0.clock.sleep(PAUSE_MAX).await;
        }
    }

    /// Makes attempts until one may have taken effect, or until `deadline`.
    async fn at_leader(
        &self,
        request: &Request,
        deadline: Duration,
        call: CallContext<'_>,
    ) -> Result<Outcome, RequestError> {
        let partitions = self.node().partitions();
        let partition = request.partition(partitions);
        if partition >= PartitionId::system(partitions) {
            return self.0.own.answer_for_missing(partition, request);
        }
        // A node without a cluster could not check the cluster of the request.
        let cluster = self.node().cluster().ok_or_else(|| self.no_leader(partition))?;
        let (mut hint, mut pause, mut has_retried_at_once) = (None, PAUSE_MIN, false);
        let mut permit = LeaderWaitPermit {
            pool: call.leader_wait_permits,
            taken: None,
        };
        loop {
            let (known, term) = (self.node().leader(partition), self.node().term(partition));
            if let Some((leader, term)) = route((known, term), hint.take()) {
                // If a firewall drops the packets, each attempt takes long to fail.
                if permit.needs_one() && self.is_unreachable(leader) && !permit.try_take() {
                    return Err(self.no_leader(partition));
                }
                let options = CallOptions { term, ..cluster.into() };
                let result = tokio::select! {
                    biased;
                    result = self.attempt(leader, options, request, self.left(deadline)) => result,
                    // Only for Kahuna's batches, which keep no late requests.
                    () = self.wait_for_lost_leader(partition, &mut permit) => return Err(LOST),
                };
                match result {
                    Err(RequestError::NotLeader(refusal)) => hint = refusal.leader,
                    Err(RequestError::Unknown(_)) if !matches!(request, Request::Command(_)) => {}
                    Err(error) if error == LOST => {
                        call.late_requests
                            .inspect(|late| late.record(partition, term, self.now()));
                        return Err(error);
                    }
                    result => return result,
                }
                // A leader names itself if the attempt was late or had an old term. The reply carries the leader's
                // clock and term, so the next attempt needs no pause.
                if hint.as_ref().is_some_and(|hint| hint.node == leader) && !has_retried_at_once {
                    has_retried_at_once = true;
                    continue;
                }
            }
            // If the first attempt is redirected, the leader has only moved. That needs no permit.
            let is_first_round = pause == PAUSE_MIN;
            let has_moved = hint.is_some() && is_first_round;
            let may_retry = has_moved || permit.try_take();
            if !may_retry || self.left(deadline) <= 2 * pause {
                return Err(self.no_leader(partition));
            }
            self.0.clock.sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    /// Completes if the partition loses its leader during an attempt, and the request gets no permit.
    async fn wait_for_lost_leader(&self, partition: PartitionId, permit: &mut LeaderWaitPermit<'_>) {
        while permit.needs_one() {
            self.0.clock.sleep(LEADER_CHECK_INTERVAL).await;
            if self.node().leader(partition).is_none() && !permit.try_take() {
                return;
            }
        }
        pending().await
    }

    fn is_unreachable(&self, node: NodeId) -> bool {
        self.unreachable().has_failed_recently(node, || self.now())
    }

    fn unreachable(&self) -> MutexGuard<'_, UnreachableNodes> {
        self.0.unreachable.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request to one node. The error is `NotLeader` if it had no effect, and another node may execute it.
    async fn attempt(
        &self,
        leader: NodeId,
        options: CallOptions,
        request: &Request,
        timeout: Duration,
    ) -> Result<Outcome, RequestError> {
        let partition = request.partition(self.node().partitions());
        // Wait a quarter longer than the leader, so that its refusal can arrive. For gRPC, that is still within the
        // timeout of the client (`wire::timeout_for_node`).
        let patience = timeout.saturating_add(timeout / 4);
        if leader == self.node().id() {
            return tokio::select! {
                biased;
                result = self.execute_here(partition, request, timeout) => result,
                () = self.0.clock.sleep(patience) => Err(RequestError::Unknown("the request was not executed in time")),
            };
        }
        let address = self.node().peer_address(leader);
        let address = address.ok_or_else(|| self.no_leader(partition))?;
        let call = self.0.peers.call(&address, options, request.clone(), patience);
        let replaced = async {
            self.node().wait_for_other_leader(partition, leader).await;
            self.0.clock.sleep(OLD_LEADER_GRACE).await;
        };
        let result = tokio::select! {
            biased;
            result = call => result,
            () = replaced => return Err(LOST),
        };
        match result {
            Err(CallError::Unreachable { .. }) => self.unreachable().record_failure(leader, self.now()),
            _ => self.unreachable().forget(leader),
        }
        result.map_err(|error| match error {
            CallError::Lost { .. } => LOST,
            CallError::QueueFull { .. } => RequestError::Expired,
            CallError::Request(RequestError::Stopping) => self.no_leader(partition),
            CallError::Unreachable { .. } if !self.unreachable().needs_warning(leader) => self.no_leader(partition),
            CallError::Unreachable { .. }
            | CallError::Tls { .. }
            | CallError::Request(RequestError::OtherCluster(_) | RequestError::Denied(_)) => {
                // Raft uses another connection, which may still work. Then nothing else shows this fault.
                let reason = error.reason();
                let message = format_args!("cannot forward requests to node {leader} at {address}: {reason}");
                self.0.cannot_forward.warn(&*self.0.clock, message);
                self.no_leader(partition)
            }
            CallError::Request(error) => error,
        })
    }

    /// Thousands of waiters may disconnect together. Their `Leave` requests must not fill the mailbox of a partition.
    async fn execute_here(
        &self,
        partition: PartitionId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Outcome, RequestError> {
        let _permit = match request {
            Request::Command(Command::Leave { .. }) => self.0.own_leaves[partition.0 as usize].acquire().await.ok(),
            _ => None,
        };
        self.0.own.request_within(request.clone(), timeout).await
    }

    /// The client address of the leader of a partition, if that is known and another node.
    #[must_use]
    pub fn leader_address(&self, partition: PartitionId) -> Option<String> {
        let leader = self
            .node()
            .leader(partition)
            .filter(|leader| *leader != self.node().id())?;
        self.node().client_address(leader)
    }

    /// Executes an administration request at this node, or makes one attempt at the node that can execute it.
    ///
    /// # Errors
    /// As [`NodeHandle::administer`].
    pub async fn administer(&self, request: AdminRequest) -> Result<AdminReply, AdminError> {
        let own = self.node().administer(request.clone()).await;
        let other = match (&own, &request) {
            (Err(_), AdminRequest::Status(node)) => Some(*node),
            (Err(AdminError::Unreachable(_)), AdminRequest::Backup(BackupStep::Read(cursor))) => Some(cursor.node),
            (Err(AdminError::NotLeader(refusal)), _) => refusal.leader.as_ref().map(|leader| leader.node),
            _ => None,
        };
        let address = other.and_then(|node| self.node().peer_address(node));
        let Some((address, cluster)) = address.zip(self.node().cluster()) else {
            return own;
        };
        match self.0.peers.administer(&address, cluster, request, ADMIN_TIMEOUT).await {
            // The client may reach that node itself.
            Err(AdminError::Unreachable(_)) => own,
            result => result,
        }
    }

    fn no_leader(&self, partition: PartitionId) -> RequestError {
        NotLeader::without_leader(partition, self.node().partitions()).into()
    }

    fn node(&self) -> &NodeHandle {
        self.0.own.node()
    }

    fn now(&self) -> Duration {
        self.0.clock.now_with_suspend()
    }

    fn left(&self, deadline: Duration) -> Duration {
        deadline.saturating_sub(self.now())
    }
}

/// The leader for the next attempt, and its term: that of `hint`, unless this node knows a later term.
///
/// Term zero is never used, because it disables [`LockHandle::check_term`]. Older versions send it in hints. And a node
/// without a replica may forget the term just after it has named the leader.
fn route((known, term): (Option<NodeId>, Term), hint: Option<LeaderHint>) -> Option<(NodeId, Term)> {
    match hint {
        Some(hint) if hint.term >= term && hint.term != Term::default() => Some((hint.node, hint.term)),
        _ => (term != Term::default()).then_some((known?, term)),
    }
}

/// The permit with which one request may wait for a leader.
struct LeaderWaitPermit<'a> {
    /// `None` if the request needs no permit.
    pool: Option<&'a Semaphore>,
    taken: Option<SemaphorePermit<'a>>,
}

impl LeaderWaitPermit<'_> {
    const fn needs_one(&self) -> bool {
        self.pool.is_some() && self.taken.is_none()
    }

    /// Takes a permit if the request needs one. Returns whether the request may wait.
    fn try_take(&mut self) -> bool {
        if self.needs_one() {
            self.taken = self.pool.and_then(|pool| pool.try_acquire().ok());
        }
        !self.needs_one()
    }
}

/// Takes a request out of its line if the client has cancelled it, or has disconnected. For REST and etcd,
/// `client/proxy/waiting.rs` also gives up the place: it covers the time between two requests, and a stop of the node.
struct LeaveOnDrop<'a> {
    forwarder: &'a Forwarder,
    /// `None` after the request has a result.
    leave: Option<Command>,
    deadline: Duration,
}

impl Drop for LeaveOnDrop<'_> {
    fn drop(&mut self) {
        // If this node is late or stops, the client probably continues to wait at another node.
        let left = self.forwarder.left(self.deadline).min(TIMEOUT_DEFAULT);
        let is_cancelled = !left.is_zero() && !self.forwarder.node().is_stopping();
        if let Some(leave) = self.leave.take().filter(|_| is_cancelled) {
            let (forwarder, deadline) = (self.forwarder.clone(), self.forwarder.now() + left);
            let leave = async move { forwarder.leave_line(leave, deadline).await };
            self.forwarder.0.spawn.spawn("leave a line", Box::pin(leave));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_counts_only_until_this_node_learns_of_a_later_term() {
        let (known, node) = (NodeId(1), NodeId(2));
        let hint = |term| {
            Some(LeaderHint {
                node,
                term: Term(term),
                address: String::new(),
            })
        };
        let in_term = |term| route((Some(known), Term(term)), hint(50));
        assert_eq!([4, 50].map(in_term), [Some((node, Term(50))); 2]);
        assert_eq!(in_term(51), Some((known, Term(51))));
        assert_eq!(route((None, Term(51)), hint(50)), None);
        assert_eq!(
            route((None, Term(0)), hint(0)),
            None,
            "any leader would accept term zero"
        );
        assert_eq!(route((Some(known), Term(0)), None), None);
    }
}
