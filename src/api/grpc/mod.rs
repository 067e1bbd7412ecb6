//! kapu's own gRPC services, as `proto/kapu/v1` describes them.

mod cluster;
mod failure;
mod lock;
mod peer_replies;
mod pipeline;

use std::time::Duration;

use axum::Router;
use tonic::metadata::MetadataMap;

use super::Entrance;
use super::grpc_routes::route;
use crate::limits;
use crate::lock::{Command, Request};
use crate::server::grpc_timeout;
use crate::types::InvalidInput;
use crate::wire::pb::cluster_service_server::ClusterServiceServer;
use crate::wire::pb::lock_service_server::LockServiceServer;
use crate::wire::timeout_for_node;
pub use failure::{
    invalid_input, status_of, status_of_denied, status_of_full, status_of_large_body, status_of_late_body,
};

pub fn router() -> Router {
    let lock = LockServiceServer::new(lock::LockApi);
    let cluster = ClusterServiceServer::new(cluster::ClusterApi);
    route(lock.max_decoding_message_size(limits::REQUEST_BYTES_MAX))
        .merge(route(cluster.max_decoding_message_size(limits::REQUEST_BYTES_MAX)))
}

/// The time that the node has for a call, so that the reply arrives before its deadline.
pub fn timeout_of(metadata: &MetadataMap) -> Duration {
    grpc_timeout(metadata.as_ref()).map_or(Duration::MAX, timeout_for_node)
}

/// Refuses to take a lock for an owner that is not a text. Some libraries decode a text as base64 to get the bytes, and
/// that can give two clients the same owner. Other nodes may send any bytes, because they forward for Kahuna's clients.
fn check_owner(entrance: &Entrance, request: Request) -> Result<Request, InvalidInput> {
    match &request {
        Request::Command(Command::Lock(wanted))
            if !entrance.is_peer() && str::from_utf8(wanted.owner.as_bytes()).is_err() =>
        {
            Err(InvalidInput::BinaryOwner)
        }
        _ => Ok(request),
    }
}
