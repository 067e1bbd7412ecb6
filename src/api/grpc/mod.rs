//! kapu's own gRPC services, as `proto/kapu/v1` describes them.

mod cluster;
mod failure;
mod lock;
mod pipeline;

use std::time::Duration;

use axum::Router;
use http::header::{CONTENT_TYPE, HeaderMap};
use tonic::metadata::MetadataMap;

use super::services::route;
use crate::limits;
use crate::wire::pb::cluster_service_server::ClusterServiceServer;
use crate::wire::pb::lock_service_server::LockServiceServer;
use crate::wire::timeout_for_node;
pub use failure::{status_of_denied, status_of_full, status_of_large_body, status_of_late_body};

pub fn router() -> Router {
    let lock = LockServiceServer::new(lock::LockApi);
    let cluster = ClusterServiceServer::new(cluster::ClusterApi);
    route(lock.max_decoding_message_size(limits::REQUEST_BYTES_MAX))
        .merge(route(cluster.max_decoding_message_size(limits::REQUEST_BYTES_MAX)))
}

/// Whether a request with these headers is a gRPC call.
pub fn is_call(headers: &HeaderMap) -> bool {
    headers
        .get(CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// The time that the node has for a call, so that the reply arrives before its deadline. The header `grpc-timeout` has
/// up to eight digits and a unit.
pub fn timeout_of(metadata: &MetadataMap) -> Duration {
    let text = metadata.get("grpc-timeout").and_then(|value| value.to_str().ok());
    let parse = |text: &str| {
        let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        let count: u32 = count.parse().ok()?;
        let unit = match unit {
            "H" => Duration::from_secs(3600),
            "M" => Duration::from_secs(60),
            "S" => Duration::from_secs(1),
            "m" => Duration::from_millis(1),
            "u" => Duration::from_micros(1),
            "n" => Duration::from_nanos(1),
            _ => return None,
        };
        Some(unit * count)
    };
    text.and_then(parse).map_or(Duration::MAX, timeout_for_node)
}
