//! The lease, lock and election services of etcd, and the calls with which its clients check a node.
//!
//! A lock or an election is kapu's lock of the same name, and a revision is a fencing token. [`crate::client::proxy`]
//! keeps the leases. There is no key-value store. Clients compare the texts of some errors, so these are etcd's.

mod cluster;
mod election;
mod framing;
mod keep_alives;
mod key;
mod lease;
mod lock;

use axum::Router;
use http::Uri;
use tokio::sync::OwnedSemaphorePermit;
use tonic::body::Body;
use tonic::{Code, Request, Response, Status};

use super::Entrance;
use super::grpc_routes::{Server, route_with};
use crate::client::ClientError;
use crate::client::proxy::Proxy;
use crate::limits;
use crate::types::FencingToken;
pub use keep_alives::SlowKeepAlives;
use pb::etcdserverpb::ResponseHeader;
use pb::etcdserverpb::cluster_server::ClusterServer;
use pb::etcdserverpb::lease_server::LeaseServer;
use pb::etcdserverpb::maintenance_server::MaintenanceServer;
use pb::v3electionpb::election_server::ElectionServer;
use pb::v3lockpb::lock_server::LockServer;

mod pb {
    include!("../../../proto/etcd/generated.rs");
}

type Reply<T> = Result<Response<T>, Status>;

/// Implements each of the services. It has no state: [`Etcd::of`] takes the node from the call.
struct EtcdApi;

/// The node for one call.
#[derive(Clone)]
struct Etcd {
    entrance: Entrance,
    proxy: Proxy,
}

pub fn router() -> Router {
    let bytes_max = limits::REQUEST_BYTES_MAX;
    etcd_route(LeaseServer::new(EtcdApi).max_decoding_message_size(bytes_max))
        .merge(etcd_route(
            LockServer::new(EtcdApi).max_decoding_message_size(bytes_max),
        ))
        .merge(etcd_route(
            ElectionServer::new(EtcdApi).max_decoding_message_size(bytes_max),
        ))
        .merge(etcd_route(
            MaintenanceServer::new(EtcdApi).max_decoding_message_size(bytes_max),
        ))
        .merge(etcd_route(
            ClusterServer::new(EtcdApi).max_decoding_message_size(bytes_max),
        ))
}

fn etcd_route(server: impl Server) -> Router {
    route_with(server, |uri, response| {
        framing::as_etcd(explain_missing_method(uri, response))
    })
}

/// tonic gives no reason if a service lacks a method.
fn explain_missing_method(uri: &Uri, response: http::Response<Body>) -> http::Response<Body> {
    let status = Status::from_header_map(response.headers());
    let is_missing = status.is_some_and(|status| status.code() == Code::Unimplemented && status.message().is_empty());
    let error = is_missing.then(|| not_served(uri.path())).flatten();
    error.map_or(response, Status::into_http)
}

/// The error for a path that belongs to one of the other calls of etcd.
pub fn not_served(path: &str) -> Option<Status> {
    path.starts_with("/etcdserverpb.").then(|| {
        Status::unimplemented(format!(
            "this is kapu, which has no key-value store and no users, and does not serve {path}; it serves etcd's \
             services Lock, Lease and Election. In place of etcdctl, use `kapu lock`, `kapu elect`, `kapu status` and /readyz. \
             If your library needs keys for its locks, use kapu's REST API; see COMPATIBILITY.md"
        ))
    })
}

impl Etcd {
    fn of<T>(request: &Request<T>) -> Self {
        let entrance = Entrance::of(request);
        Self {
            proxy: entrance.proxy(),
            entrance,
        }
    }

    /// The header of a response. Its revision is zero if the response is not about a hold.
    fn header(&self, hold: Option<FencingToken>) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.entrance.cluster().unwrap_or_default().0,
            member_id: self.entrance.node().0,
            revision: hold.unwrap_or_default().0.cast_signed(),
            raft_term: 0,
        })
    }
}

/// As in etcd, a call that has failed with `UNAVAILABLE` may have taken effect.
fn status_of(error: ClientError) -> Status {
    match error {
        ClientError::InvalidInput(error) => Status::invalid_argument(error.to_string()),
        ClientError::Denied(denied) => super::grpc::status_of_denied(&denied),
        ClientError::Full(full) => Status::resource_exhausted(full.to_string()),
        error => Status::unavailable(error.to_string()),
    }
}

/// Counts a call that waits towards the limit of its connection, until the result is dropped.
fn count_waiter<T>(request: &Request<T>) -> Result<OwnedSemaphorePermit, Status> {
    Entrance::of(request).connection.add_waiter().ok_or_else(|| {
        let limit = limits::CONNECTION_WAITERS_MAX;
        Status::resource_exhausted(format!("{limit} calls wait on this connection; use more connections"))
    })
}

fn lease_not_found() -> Status {
    Status::not_found("etcdserver: requested lease not found")
}
