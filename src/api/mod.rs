//! The port for clients: HTTP/1.1 and HTTP/2, with one module for each protocol.
//!
//! ```text
//!     CheckedRoutes               checks the sender and the cluster of each call, counts streams, limits the body
//!           ▼
//!  grpc  kahuna  rest  etcd       decode a call, and encode its result
//!    │      │     │ └────┴─▶ client::proxy      calls that need several requests
//!    ▼      ▼     ▼                │
//!        Entrance ◀────────────────┘            checks the permission for each `lock::Request`
//!           ▼
//!        Backend                                this node, or the leader
//! ```
//!
//! No protocol has rules for locks, or state besides its open calls. Only `Entrance::withdraw` needs no permission.

mod audit;
mod backend;
mod cluster_header;
mod entrance;
mod etcd;
mod forced;
mod grpc;
mod grpc_routes;
mod health;
mod host;
mod kahuna;
mod large_replies;
mod metrics;
mod owner;
mod page;
mod port;
mod principal;
mod readiness;
mod request_body;
mod response;
mod rest;
mod streams;
mod telemetry;
#[cfg(test)]
mod tests;
mod wake_queue;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::{IntoResponse, Response};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::service::Routes;

use crate::client::{Caller, GrpcCaller};
use crate::clock::Clock;
use crate::env::{NetworkError, Spawn};
use crate::limits;
use crate::network::GrpcNetwork;
use crate::security::Security;
use crate::server::{self, Bounds, HttpSettings};
use crate::service::{Forwarder, LockHandle};
use crate::status::Findings;
use backend::Backend;
use entrance::Entrance;
use forced::Pipelines;
use grpc_routes::route;
pub use metrics::Exporter;
use port::{CheckedRoutes, Port};

/// A client is disconnected if it does not reply to a keep-alive ping: sent after this time, with the same timeout.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// The settings of the port for clients.
#[derive(Clone)]
pub struct Options {
    /// Whether unknown clients get the status of `/livez` and `/readyz`.
    pub open_probes: bool,
    /// Whether browsers may call the node by any host name. Only TLS makes that safe.
    pub any_host: bool,
    /// This part of the status comes from the tasks that watch the files and look for a second cluster.
    pub findings: watch::Receiver<Findings>,
    /// Whether gRPC reflection describes the services.
    pub reflection: bool,
    /// The limit for the open gRPC streams of all clients. See [`limits::STREAMS_MAX_DEFAULT`].
    pub streams_max: usize,
    /// Serves `/metrics`, unless that is disabled.
    pub exporter: Option<Arc<Exporter>>,
    /// The clock for timeouts and waits. Metrics and the timestamps in replies use the clock of the system.
    pub clock: Arc<dyn Clock>,
    /// Starts the tasks that clean up after clients.
    pub spawn: Arc<dyn Spawn>,
    /// The seed for the ids of leases. It must differ between all processes.
    pub seed: u64,
}

/// The bound port for clients.
pub struct Listener(TcpListener);

impl Listener {
    /// Binds the port.
    ///
    /// # Errors
    /// [`NetworkError::Listen`] if the address cannot be bound.
    pub async fn bind(address: &str) -> Result<Self, NetworkError> {
        server::bind(address).await.map(Self)
    }

    /// Serves clients, and the requests that other nodes forward through `network`, until `stop` is cancelled. After
    /// that, no more requests are read, those in progress are answered, and the connections are closed, all within two
    /// seconds. This port has the same [`Security`] as `network`.
    ///
    /// At the stop, waiters of etcd get up to three seconds to leave their lines. Then `proxy_finished` is notified.
    /// They need the node for that, so pass the receiver to [`Node::stop_after`](crate::node::Node::stop_after).
    pub async fn serve(
        self,
        node: LockHandle,
        network: GrpcNetwork,
        options: Options,
        stop: CancellationToken,
        proxy_finished: oneshot::Sender<()>,
    ) {
        let (clock, spawn) = (Arc::clone(&options.clock), Arc::clone(&options.spawn));
        let security = &network.security;
        let peers = Arc::new(GrpcCaller::between_nodes(
            clock.clone(),
            Arc::clone(&spawn),
            security.credentials.clone(),
        ));
        let forwarder = Forwarder::new(node.clone(), peers.clone(), clock.clone(), spawn);
        let proxy_tasks = Arc::new(Semaphore::new(limits::PROXY_TASKS_MAX));
        let (bounds, partitions) = (bounds(&options, security), node.partitions());
        let routes = routes(&options);
        let port = Port::for_clients(
            Arc::new(forwarder),
            security.clone(),
            options,
            &proxy_tasks,
            stop.clone(),
        );
        peers.on_forced_release(Arc::<Pipelines>::downgrade(&port.pipelines));
        network.serve_forwarded(Arc::new(port.for_peers(Arc::new(node)).guard(forwarded_routes())));
        let serving = self.serve_routes(bounds, partitions, port.guard(routes), stop.clone());
        let leaving = async {
            stop.cancelled().await;
            wait_for_proxy_tasks(&proxy_tasks, &*clock).await;
            let _ = proxy_finished.send(());
        };
        tokio::join!(serving, leaving);
    }

    async fn serve_routes(self, bounds: Bounds, partitions: u32, routes: CheckedRoutes, stop: CancellationToken) {
        let settings = HttpSettings {
            http1_head_bytes_max: Some(limits::http1_head_bytes_max(partitions)),
            calls_max: Some(limits::CONNECTION_STREAMS_MAX),
            stream_window_bytes: limits::CLIENT_STREAM_WINDOW_BYTES,
            connection_window_bytes: limits::CLIENT_CONNECTION_WINDOW_BYTES,
            ping_interval: PING_INTERVAL,
        };
        server::serve(settings, self.0, bounds, routes, stop).await;
    }
}

/// Waits until all waiters have left their lines and all revocations have ended, and so have returned their permits.
/// That may need the next leader of a partition, so this takes as long as a hand-over.
async fn wait_for_proxy_tasks(proxy_tasks: &Semaphore, clock: &dyn Clock) {
    let all = u32::try_from(limits::PROXY_TASKS_MAX).expect("the limit is small");
    tokio::select! {
        biased;
        // The node will close now, so no later call may start a task.
        _permits = proxy_tasks.acquire_many(all) => proxy_tasks.close(),
        () = clock.sleep(limits::HAND_OVER_TIMEOUT_MAX) => tracing::warn!(
            "this node stops, but could not finish {} of its lock requests and revocations at their leaders. Their locks \
             may be held until the leases end. `kapu list` and `kapu list --waiting` show the owners. If the program of an owner has \
             ended, revoke its lease of etcd, or use `kapu force-release`",
            limits::PROXY_TASKS_MAX - proxy_tasks.available_permits()
        ),
    }
}

fn bounds(options: &Options, security: &Security) -> Bounds {
    Bounds {
        streams_max: options.streams_max,
        ..Bounds::for_clients(limits::client_connections(server::descriptors_max()), security)
    }
}

/// Everything that the port for clients serves.
fn routes(options: &Options) -> Routes {
    let mut all = grpc::router()
        .merge(rest::router())
        .merge(etcd::router())
        .merge(kahuna::router())
        .merge(health::router())
        .merge(metrics::router())
        .merge(page::router())
        .method_not_allowed_fallback(rest::wrong_method)
        .fallback(unknown_path);
    if options.reflection {
        all = all.merge(reflection());
    }
    Routes::from(all)
}

/// What other nodes may forward to the port for peers. They send lock requests only through a pipeline; the unary calls
/// are served because they belong to the same gRPC service.
fn forwarded_routes() -> Routes {
    // These routes answer unknown paths with `UNIMPLEMENTED`. A plain router would send 404.
    Routes::from(Routes::default().into_axum_router().merge(grpc::router()))
}

/// Tools use either of its two versions.
fn reflection() -> Router {
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(include_bytes!("../../proto/generated.binpb"))
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let new = builder().build_v1().expect("the descriptors are generated");
    let old = builder().build_v1alpha().expect("the descriptors are generated");
    route(new.max_decoding_message_size(limits::REQUEST_BYTES_MAX))
        .merge(route(old.max_decoding_message_size(limits::REQUEST_BYTES_MAX)))
}

async fn unknown_path(request: axum::extract::Request) -> Response {
    let path = request.uri().path();
    if !server::is_grpc(&request) {
        return rest::wrong_path(path).into_response();
    }
    let status = etcd::not_served(path).unwrap_or_else(|| {
        let advice = kahuna::advice_if_not_served(path).map(|advice| format!("; {advice}"));
        Status::unimplemented(format!("kapu does not serve {path}{}", advice.unwrap_or_default()))
    });
    status.into_http()
}
