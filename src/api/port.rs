//! What all calls at one port share, and the checks in front of all its routes: sender, cluster and open streams.
//!
//! A handler reaches the node only through an [`Entrance`], and only [`CheckedRoutes`] creates one. So a new route
//! cannot skip the checks.

use std::convert::Infallible;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use axum::response::IntoResponse as _;
use futures_util::TryFutureExt as _;
use futures_util::future::{Either, MapOk, Ready, TryJoin, ok, try_join};
use http::header::{HeaderValue, WWW_AUTHENTICATE};
use http::{Request, Response};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;

use super::etcd::SlowKeepAlives;
use super::forced::Pipelines;
use super::principal::Principal;
use super::readiness::Readiness;
use super::request_body::RequestBody;
use super::wake_queue::WakeQueue;
use super::{Backend, Entrance, Options, cluster_header, grpc, health, host, response, rest};
use crate::clock::BoxFuture;
use crate::error::RequestError;
use crate::limits;
use crate::network::ForwardedRequests;
use crate::security::{Authenticated, Denied, Security};
use crate::server::{ConnectionState, OpenStream, is_grpc, is_http1};
use crate::trace::{self, Trace, Traced};
use crate::types::{ClusterId, NodeId, PartitionId};
use crate::warning::RareWarning;

/// Decides which limits apply to a call. Tests compare the paths with the descriptors.
#[derive(Clone, Copy)]
pub enum CallKind {
    /// A unary gRPC call, or any call of REST. Its body must arrive within [`limits::BODY_TIME_MAX`].
    Single,
    /// Has the same deadline, and counts towards `--streams-max`.
    ServerStream,
    /// Counts towards `--streams-max`. Its body may be idle for any time.
    Bidirectional,
}

impl CallKind {
    fn of(path: &str) -> Self {
        match path {
            "/v3electionpb.Election/Observe" | "/grpc.health.v1.Health/Watch" => Self::ServerStream,
            "/kapu.v1.LockService/Pipeline"
            | "/Locker/BatchClientLockRequests"
            | "/etcdserverpb.Lease/LeaseKeepAlive"
            | "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => Self::Bidirectional,
            _ => Self::Single,
        }
    }
}

/// The port for clients, or the part of the port for peers that serves forwarded requests.
pub struct Port {
    is_for_peers: bool,
    pub backend: Arc<dyn Backend>,
    pub pipelines: Arc<Pipelines>,
    pub security: Security,
    pub options: Options,
    pub node: NodeId,
    pub client_address: String,
    pub partitions: u32,
    /// Is cancelled when the node stops.
    pub stop: CancellationToken,
    /// The number of proxies so far, for their seeds.
    pub proxies: AtomicU64,
    /// One permit for each task of the proxies; see [`limits::PROXY_TASKS_MAX`].
    pub proxy_tasks: Arc<Semaphore>,
    /// See [`limits::CANCELLED_REVOCATION_REQUESTS_MAX`].
    pub cancelled_revocation_requests: Arc<Semaphore>,
    /// One permit for each waiting request of the REST watches.
    pub watched: Arc<Semaphore>,
    pub slow_keep_alives: Arc<SlowKeepAlives>,
    /// See [`limits::LIST_REQUESTS_MAX`].
    pub list_permits: Arc<Semaphore>,
    /// Starts with the first health watch.
    readiness: OnceLock<Readiness>,
    /// Starts with the first watch of locks.
    wake_queue: OnceLock<WakeQueue>,
    refusals: RareWarning,
    other_cluster_warning: RareWarning,
}

fn slow_keep_alives(backend: &Arc<dyn Backend>, options: &Options) -> Arc<SlowKeepAlives> {
    let backend = Arc::clone(backend);
    let lacks_leader = move || (0..backend.partitions()).any(|number| !backend.knows_leader(PartitionId(number)));
    SlowKeepAlives::new(Arc::clone(&options.clock), lacks_leader)
}

impl Port {
    pub fn for_clients(
        backend: Arc<dyn Backend>,
        security: Security,
        options: Options,
        proxy_tasks: &Arc<Semaphore>,
        stop: CancellationToken,
    ) -> Self {
        let status = backend.status();
        Self {
            is_for_peers: false,
            node: status.node_id,
            client_address: status.client_address,
            partitions: backend.partitions(),
            slow_keep_alives: slow_keep_alives(&backend, &options),
            backend,
            pipelines: Arc::default(),
            security,
            options,
            stop,
            proxies: AtomicU64::default(),
            proxy_tasks: Arc::clone(proxy_tasks),
            cancelled_revocation_requests: Arc::new(Semaphore::new(limits::CANCELLED_REVOCATION_REQUESTS_MAX)),
            watched: Arc::new(Semaphore::new(limits::WATCHED_PARTITIONS_MAX)),
            list_permits: Arc::new(Semaphore::new(limits::LIST_REQUESTS_MAX)),
            readiness: OnceLock::new(),
            wake_queue: OnceLock::new(),
            refusals: RareWarning::default(),
            other_cluster_warning: RareWarning::default(),
        }
    }

    pub fn wake_queue(&self) -> &WakeQueue {
        self.wake_queue.get_or_init(|| WakeQueue::start(&*self.options.spawn))
    }

    /// The other port of the same node. The network has authenticated the peers.
    pub fn for_peers(&self, backend: Arc<dyn Backend>) -> Self {
        Self {
            is_for_peers: true,
            pipelines: Arc::clone(&self.pipelines),
            ..Self::for_clients(
                backend,
                self.security.clone(),
                // The node of the client has counted these requests.
                Options {
                    exporter: None,
                    ..self.options.clone()
                },
                &self.proxy_tasks,
                self.stop.clone(),
            )
        }
    }

    pub const fn has_tls(&self) -> bool {
        self.security.credentials.tls.is_some()
    }

    /// Completes when the node stops.
    pub fn stopped(&self) -> impl Future<Output = ()> + use<> {
        // Each poll locks the token. With a child, the streams do not share that lock.
        self.stop.child_token().cancelled_owned()
    }

    pub fn readiness(&self) -> &Readiness {
        self.readiness
            .get_or_init(|| Readiness::start(Arc::clone(&self.backend), &self.options, self.stopped()))
    }

    /// As [`Backend::check_cluster`]. Also logs a refusal, because retries at other nodes may hide it.
    pub fn check_cluster(&self, cluster: ClusterId, connection: &ConnectionState) -> Result<(), RequestError> {
        let result = self.backend.check_cluster(cluster);
        let client = connection.remote_address().filter(|_| !self.is_for_peers);
        if let (Err(RequestError::OtherCluster(own)), Some(client)) = (&result, client) {
            self.other_cluster_warning.warn(
                &*self.options.clock,
                format_args!(
                    "refusing a call for another cluster: {client} expects {cluster}, but this node belongs to {own}. \
                     Check the addresses and the cluster id in that client or load balancer"
                ),
            );
        }
        result
    }

    /// Serves `routes` to known senders only.
    pub fn guard(self, routes: Routes) -> CheckedRoutes {
        CheckedRoutes {
            port: Arc::new(self),
            routes: routes.prepare(),
        }
    }

    fn authenticate(&self, request: &Request<Body>, connection: &ConnectionState) -> Result<Principal, Denied> {
        if self.is_for_peers {
            return Ok(Principal::Peer);
        }
        if self.has_tls() && !connection.has_tls() {
            let advice = "the node requires TLS; use https, `kapu --tls-dir` or `Client::connect_with`";
            return Err(Denied::Unauthenticated(advice.to_owned()));
        }
        if !self.options.any_host && host::may_be_rebound(request) {
            let advice = "without TLS, call this node by an IP address or as localhost, or start it with --insecure";
            return Err(Denied::Forbidden(advice.to_owned()));
        }
        let Some(authenticator) = self.security.authenticator.clone() else {
            return Ok(Principal::Anyone);
        };
        let client = Arc::new(Authenticated::new(
            authenticator,
            connection.evidence(request.headers()),
        )?);
        connection.introduce_client(Arc::clone(&client));
        Ok(Principal::Client(client))
    }

    /// Checks the cluster of a call, and counts the call if it is a stream. The error is the reply.
    fn admit(
        &self,
        request: &Request<RequestBody>,
        connection: &ConnectionState,
        kind: CallKind,
    ) -> Result<Option<OpenStream>, Box<Response<Body>>> {
        if let Some(refusal) = cluster_header::refusal(request, self, connection) {
            return Err(refusal.into());
        }
        let counted = match kind {
            CallKind::Single => Ok(None),
            CallKind::ServerStream | CallKind::Bidirectional => connection.open_stream(),
        };
        counted.map_err(|full| Box::new(grpc::status_of_full(&full.to_string()).into_http()))
    }

    /// The reply to an unknown client. It is the same for all paths, except for open probes.
    fn refuse(&self, request: &Request<Body>, connection: &ConnectionState, denied: Denied) -> Response<Body> {
        connection.count_refusal();
        if self.options.open_probes
            && let Some(status) = health::probe(request.uri().path(), &*self.backend)
        {
            // A load balancer without credentials must also detect a node of another cluster.
            let status = cluster_header::refusal(request, self, connection).map_or(status, |refusal| refusal.status());
            return status.into_response().map(Body::new);
        }
        self.refusals
            .warn(&*self.options.clock, format_args!("a client is refused: {denied}"));
        match is_grpc(request) {
            true => grpc::status_of_denied(&denied).into_http(),
            false => {
                let mut response = rest::Problem::from(denied).into_response();
                // A browser then asks its user for the token. It must not send that without TLS.
                if connection.has_tls() {
                    let challenge = HeaderValue::from_static("Basic realm=\"kapu\"");
                    response.headers_mut().append(WWW_AUTHENTICATE, challenge);
                }
                response.map(Body::new)
            }
        }
    }
}

/// The routes of a port, behind its authentication. The body of an unauthenticated call is discarded.
#[derive(Clone)]
pub struct CheckedRoutes {
    port: Arc<Port>,
    routes: Routes,
}

/// The call of a known sender. `TryJoin` only carries arguments to [`response::finish`]. The type of a capturing
/// closure has no name, so the future would need a `Box`.
type Routed = MapOk<
    TryJoin<<Routes as Service<Request<RequestBody>>>::Future, Ready<Result<Carried, Infallible>>>,
    fn((Response<Body>, Carried)) -> Response<Body>,
>;
type Carried = (ConnectionState, Option<OpenStream>);

impl Service<Request<Body>> for CheckedRoutes {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<Traced<Routed>, Ready<Result<Self::Response, Infallible>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let connection = ConnectionState::of(request.extensions());
        let kind = CallKind::of(request.uri().path());
        let principal = match self.port.authenticate(&request, &connection) {
            Ok(principal) => principal,
            Err(denied) => {
                let refusal = self.port.refuse(&request, &connection, denied);
                // This drop discards the body in a task, and marks the connection for closing. HTTP/2 needs neither.
                if is_http1(request.version()) {
                    drop(RequestBody::wrap(request, &self.port, kind));
                }
                return Either::Right(ok(response::finish(refusal, connection, None)));
            }
        };
        let mut request = RequestBody::wrap(request, &self.port, kind);
        let stream = match self.port.admit(&request, &connection, kind) {
            Ok(stream) => stream,
            Err(refusal) => {
                // Before `finish`: with HTTP/1, this marks the connection for closing.
                drop(request);
                return Either::Right(ok(response::finish(*refusal, connection, None)));
            }
        };
        let entrance = Entrance::new(Arc::clone(&self.port), principal, connection.clone());
        request.extensions_mut().insert(entrance);
        let trace = request
            .headers()
            .get("traceparent")
            .and_then(|value| Trace::parse(value.to_str().ok()?));
        let routed: Routed = try_join(self.routes.call(request), ok((connection, stream)))
            .map_ok(|(response, (connection, stream))| response::finish(response, connection, stream));
        Either::Left(trace::poll_in(trace, routed))
    }
}

impl ForwardedRequests for CheckedRoutes {
    fn answer(&self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        let call = self.clone().call(request);
        Box::pin(async move {
            let Ok(response) = call.await;
            response
        })
    }
}
