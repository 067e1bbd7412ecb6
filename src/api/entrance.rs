//! The place where the requests of all protocols enter the node, and where permissions are checked.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::Status;

use super::audit;
use super::etcd::SlowKeepAlives;
use super::forced::Notices;
use super::metrics::Exporter;
use super::port::Port;
use super::principal::Principal;
use super::streams::StreamTask;
use super::telemetry::Telemetry;
use crate::admin::{AdminCaller, AdminReply, AdminRequest};
use crate::client::proxy::{Proxy, ProxyPermits, STOPPING};
use crate::client::{CallOptions, Caller, Client, ClientEnv};
use crate::clock::{BoxFuture, Clock};
use crate::config::CLIENT_ADDRESS_DEFAULT;
use crate::error::{AdminError, CallError, Denied, RequestError};
use crate::lock::{Command, ForcedRelease, HoldId, Outcome, Request};
use crate::security::Access;
use crate::server::ConnectionState;
use crate::service::{CallContext, LEADER_CHECK_INTERVAL, LateRequests, OutcomeCallback, TIMEOUT_DEFAULT};
use crate::status::NodeStatus;
use crate::trace;
use crate::types::{ClusterId, Identity, NodeId, PartitionId, Resource, Term};
use crate::wire::timeout_for_node;

/// The header or metadata with the client address of the leader.
pub const LEADER_KEY: &str = "kapu-leader-address";

/// The replies of a gRPC stream.
pub type Replies<T> = BoxStream<'static, Result<T, Status>>;

/// A handle to the node for one call, which checks the permissions of its client. It is in the extensions of the call.
/// Cheap to clone.
#[derive(Clone)]
pub struct Entrance {
    port: Arc<Port>,
    principal: Arc<Principal>,
    pub connection: ConnectionState,
    /// For each request of a call whose protocol has no timeout of its own.
    pub timeout: Duration,
    /// For a stream: one permit for each of its requests that may wait for a leader.
    pub leader_wait_permits: Option<Arc<Semaphore>>,
    /// For a call whose proxy must wait for them.
    pub late_requests: Option<Arc<LateRequests>>,
}

/// An outcome, and where to send the next request for its partition.
pub struct Answered {
    pub outcome: Outcome,
    /// The client address of the leader that this node knows now, if that is another node. After an election, it may
    /// not be the node that has answered.
    pub leader: Option<String>,
}

/// What must happen when a request has its result.
enum FollowUp {
    /// Other clients must learn of a forced release.
    Notify(ForcedRelease),
    /// The sender may have lost the permission for this prefix while it has waited for events.
    CheckAgain(String),
}

impl Entrance {
    pub fn new(port: Arc<Port>, principal: Principal, connection: ConnectionState) -> Self {
        Self {
            port,
            principal: Arc::new(principal),
            connection,
            timeout: TIMEOUT_DEFAULT,
            leader_wait_permits: None,
            late_requests: None,
        }
    }

    /// The entrance of a gRPC call.
    pub fn of<T>(call: &tonic::Request<T>) -> Self {
        call.extensions().get().cloned().expect("all routes are guarded")
    }

    /// Creates a proxy whose requests enter here.
    pub fn proxy(&self) -> Proxy {
        let port = &*self.port;
        let env = ClientEnv {
            caller: Arc::new(ProxyCaller(self.clone())),
            clock: Arc::clone(&self.port.options.clock),
            spawn: Arc::clone(&port.options.spawn),
            seed: port
                .options
                .seed
                .wrapping_add(port.proxies.fetch_add(1, Ordering::Relaxed)),
        };
        let client_at =
            |endpoint: &str| Client::new_sharing_permits(env.clone(), [endpoint], Arc::clone(&port.list_permits));
        // Only errors show the endpoint, and the node may advertise an address that is not a valid one.
        let client = client_at(&port.client_address).or_else(|_| client_at(CLIENT_ADDRESS_DEFAULT));
        Proxy::new(
            client
                .expect("the default is a valid endpoint")
                .with_timeout(self.timeout),
            port.partitions,
            self.identity(),
            ProxyPermits {
                tasks: Arc::clone(&port.proxy_tasks),
                cancelled_revocation_requests: Arc::clone(&port.cancelled_revocation_requests),
                lease_requests: self.connection.lease_permits(),
            },
            port.stop.clone(),
        )
    }

    /// Counts the waiting requests of a watch, until the result is dropped. `None` at the limit.
    pub fn watch_permit(&self, requests: u32) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.port.watched).try_acquire_many_owned(requests).ok()
    }

    pub fn slow_keep_alives(&self) -> Arc<SlowKeepAlives> {
        Arc::clone(&self.port.slow_keep_alives)
    }

    /// Starts a task for the requests of a stream.
    pub fn stream_task(&self) -> StreamTask {
        StreamTask::start(&*self.port.options.spawn)
    }

    pub fn node(&self) -> NodeId {
        self.port.node
    }

    /// Each known client may read the status, because it needs the leaders.
    pub fn status(&self) -> NodeStatus {
        NodeStatus {
            findings: self.port.options.findings.borrow().clone(),
            ..self.port.backend.status()
        }
    }

    /// Each known client may read the metrics, because they name no lock.
    pub fn exporter(&self) -> Option<&Exporter> {
        self.port.options.exporter.as_deref()
    }

    pub fn knows_leader(&self, partition: PartitionId) -> bool {
        self.port.backend.knows_leader(partition)
    }

    pub fn loads(&self) -> Vec<u64> {
        self.port.backend.loads()
    }

    pub fn brief_status(&self) -> NodeStatus {
        self.port.backend.brief_status()
    }

    pub fn not_ready(&self) -> Option<String> {
        self.port.backend.not_ready()
    }

    pub fn watch_readiness(&self) -> watch::Receiver<bool> {
        self.port.readiness().watch()
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.port.backend.cluster()
    }

    pub fn clock(&self) -> &dyn Clock {
        &*self.port.options.clock
    }

    /// The URL of the node with this client address.
    pub fn url_of(&self, address: &str) -> String {
        format!("{}://{address}", if self.port.has_tls() { "https" } else { "http" })
    }

    /// The number of partitions with locks.
    pub fn partitions(&self) -> u32 {
        self.port.partitions
    }

    /// Whether the sender is another node, which forwards requests.
    pub fn is_peer(&self) -> bool {
        matches!(*self.principal, Principal::Peer)
    }

    pub fn identity(&self) -> Identity {
        self.principal.identity()
    }

    /// The permissions of the sender, for display.
    pub fn access(&self) -> Result<Arc<Access>, Denied> {
        match &*self.principal {
            Principal::Client(client) => client.access(),
            other => Ok(Arc::new(Access::unlimited(other.identity()))),
        }
    }

    /// Checks the permission `use` ahead of the requests for a lock.
    pub fn authorize_using(&self, name: &Resource) -> Result<(), Denied> {
        self.principal.authorize_using(name)
    }

    /// Checks the permission `see` ahead of the requests of a watch.
    pub fn authorize_seeing(&self, prefix: &str) -> Result<(), Denied> {
        self.principal.authorize_seeing(prefix)
    }

    /// Subscribes to the forced releases that the sender may see.
    pub fn notices(&self) -> Notices {
        self.port.pipelines.add(Arc::clone(&self.principal))
    }

    /// As [`super::Backend::administer`]. Records who has requested a change.
    pub async fn administer(&self, request: AdminRequest) -> Result<AdminReply, AdminError> {
        let permitted = match request {
            AdminRequest::Status(_) => Ok(()),
            AdminRequest::Backup(_) => self.principal.authorize_backup(),
            _ => self.principal.authorize_admin(),
        };
        if !self.is_peer() {
            audit::requested(&request, &self.identity(), permitted.is_ok());
        }
        permitted?;
        match request {
            // Only `self.status` adds the warnings and the hash of the security files.
            AdminRequest::Status(node) if node == self.node() => Ok(AdminReply::Status(Box::new(self.status()))),
            request => self.port.backend.administer(request).await,
        }
    }

    /// As [`Port::check_cluster`].
    pub fn check_cluster(&self, cluster: ClusterId) -> Result<(), RequestError> {
        self.port.check_cluster(cluster, &self.connection)
    }

    /// As [`super::Backend::check_term`].
    pub fn check_term(&self, request: &Request, term: Term) -> Result<(), RequestError> {
        self.port.backend.check_term(request, term)
    }

    /// As [`super::Backend::check_joined`].
    pub fn check_joined(&self) -> Result<(), RequestError> {
        self.port.backend.check_joined()
    }

    /// Records the metrics and the span of a request that is refused before it is submitted.
    pub fn record_refusal(&self, request: &Request, error: RequestError) {
        Telemetry::begin(&self.port, request).end(&Err(error));
    }

    /// As [`super::Backend::submit_locally`], if the sender has the permission.
    pub fn submit_locally(
        &self,
        request: Request,
        timeout: Duration,
        reply: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    ) {
        let telemetry = Telemetry::begin(&self.port, &request);
        let trace = telemetry.trace();
        let reply = move |result| {
            telemetry.end(&result);
            reply(result);
        };
        let request = match self.principal.authorize(request) {
            Ok(request) => request,
            Err(denied) => return reply(Err(denied.into())),
        };
        let reply: OutcomeCallback = match self.follow_up_of(&request) {
            None => Box::new(reply),
            Some(follow_up) => {
                let entrance = self.clone();
                Box::new(move |result| reply(entrance.finish(follow_up, result)))
            }
        };
        trace::call_in(trace, || self.port.backend.submit_locally(request, timeout, reply));
    }

    /// As [`super::Backend::request`], if the sender has the permission.
    pub async fn request(&self, request: Request, timeout: Duration) -> Result<Answered, RequestError> {
        let (telemetry, partition) = (
            Telemetry::begin(&self.port, &request),
            request.partition(self.port.partitions),
        );
        let result = trace::poll_in(telemetry.trace(), self.request_uncounted(request, timeout)).await;
        telemetry.end(&result);
        Ok(Answered {
            outcome: result?,
            leader: self.port.backend.leader_address(partition),
        })
    }

    /// The same without metrics and traces. The web page must not change the graphs of a cluster.
    pub async fn request_uncounted(&self, request: Request, timeout: Duration) -> Result<Outcome, RequestError> {
        // A call that waits gets here without new data, so its connection may not have noticed a revocation.
        self.connection.verify_certificate()?;
        let request = self.principal.authorize(request)?;
        let follow_up = self.follow_up_of(&request);
        let is_watch = matches!(request, Request::Watch(_));
        let mut reply = self.port.backend.request(request, timeout, self.context());
        if is_watch {
            reply = self.port.wake_queue().throttle(reply);
        }
        let result = reply.await;
        match follow_up {
            Some(follow_up) => self.finish(follow_up, result),
            None => result,
        }
    }

    /// Gives up a place of the sender in a line, or closes a session of its lease outside the home partition. Checks no
    /// permission and records no metrics. A client that has lost the permission would otherwise get the lock.
    async fn withdraw(&self, request: Request, timeout: Duration) -> Result<Outcome, RequestError> {
        let request = request.with_identity(&self.identity());
        self.port.backend.request(request, timeout, self.context()).await
    }

    fn context(&self) -> CallContext<'_> {
        CallContext {
            leader_wait_permits: self.leader_wait_permits.as_deref(),
            late_requests: self.late_requests.as_deref(),
        }
    }

    fn follow_up_of(&self, request: &Request) -> Option<FollowUp> {
        match request {
            Request::Command(Command::ForceRelease {
                resource,
                fencing_token,
                ..
            }) => Some(FollowUp::Notify(ForcedRelease {
                cluster: self.cluster()?,
                resource: resource.clone(),
                fencing_token: *fencing_token,
            })),
            Request::Watch(watch) => Some(FollowUp::CheckAgain(watch.prefix.clone())),
            _ => None,
        }
    }

    fn finish(&self, follow_up: FollowUp, result: Result<Outcome, RequestError>) -> Result<Outcome, RequestError> {
        match follow_up {
            FollowUp::Notify(release) => self.port.pipelines.notify_if_gone(&release, &result),
            FollowUp::CheckAgain(prefix) => self.principal.authorize_seeing(&prefix)?,
        }
        result
    }

    /// Completes when the node stops.
    pub fn stopped(&self) -> impl Future<Output = ()> + use<> {
        self.port.stopped()
    }

    /// Ends a stream of gRPC messages with an error when the node stops.
    pub fn until_stop<T: Send + 'static>(
        &self,
        messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<T, Status>> {
        let port = Arc::clone(&self.port);
        let error = std::iter::once_with(move || port.stop.is_cancelled().then(|| Err(Status::unavailable(STOPPING))));
        messages
            .take_until(self.stopped())
            .chain(stream::iter(error.flatten()))
            .boxed()
    }
}

/// The transport of the client in [`Entrance::proxy`]. Its only endpoint is this node, which forwards the requests.
struct ProxyCaller(Entrance);

impl AdminCaller for ProxyCaller {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let mut status = self.0.port.backend.status();
        status.nodes.clear();
        Box::pin(async { Ok(status) })
    }
}

impl Caller for ProxyCaller {
    fn finds_leader(&self) -> bool {
        true
    }

    fn late_requests(&self) -> Option<BoxFuture<'static, ()>> {
        let port = Arc::clone(&self.0.port);
        let late = self
            .0
            .late_requests
            .as_ref()?
            .recent(self.0.clock().now_with_suspend())?;
        Some(Box::pin(async move {
            let clock = &port.options.clock;
            while late.can_take_effect(clock.now_with_suspend(), port.backend.leader_term(late.partition)) {
                clock.sleep(LEADER_CHECK_INTERVAL).await;
            }
        }))
    }

    fn call(
        &self,
        _: &str,
        _: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let (entrance, timeout) = (self.0.clone(), timeout_for_node(timeout));
        Box::pin(async move {
            Ok(match request {
                // The proxy sends these only to give up what it has requested itself.
                Request::Command(
                    Command::Leave { .. }
                    | Command::Unlock {
                        hold: HoldId::Acquisition(_),
                        ..
                    },
                ) => entrance.withdraw(request, timeout).await?,
                request => entrance.request(request, timeout).await?.outcome,
            })
        })
    }
}
