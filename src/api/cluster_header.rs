//! The header `kapu-cluster`, with which a call of any protocol names the cluster that it is for.
//!
//! An outdated address may belong to another cluster, which would grant a lock that is held in the right one.

use axum::response::IntoResponse as _;
use http::{Request, Response};
use tonic::body::Body;
use tonic::{Code, Status};

use super::rest::{Kind, Problem};
use super::{Backend, grpc};
use crate::error::RequestError;
use crate::server::is_grpc;

const NAME: &str = "kapu-cluster";

/// The reply to a call that this node must not execute. A call without the header is for any cluster.
pub fn refusal<B>(request: &Request<B>, backend: &dyn Backend) -> Option<Response<Body>> {
    // A proxy may add its own value to that of the client. All must match.
    let mut values = request.headers().get_all(NAME).iter();
    values.find_map(|value| match String::from_utf8_lossy(value.as_bytes()).parse() {
        Ok(cluster) => backend
            .require_cluster(cluster)
            .err()
            .map(|error| wrong_node(request, error)),
        Err(error) => Some(invalid(request, &format!("the header {NAME}: {error}"))),
    })
}

fn invalid<B>(request: &Request<B>, reason: &str) -> Response<Body> {
    match is_grpc(request) {
        true => grpc::invalid_input(reason).into_http(),
        false => Problem::new(Kind::InvalidInput, reason).into_response().map(Body::new),
    }
}

fn wrong_node<B>(request: &Request<B>, error: RequestError) -> Response<Body> {
    if !is_grpc(request) {
        return Problem::from(error).into_response().map(Body::new);
    }
    let status = grpc::status_of(&error);
    match request.uri().path().starts_with("/kapu.") {
        true => status.into_http(),
        // Other clients do not know kapu's errors. They also get this code at an address where nothing listens.
        false => Status::with_metadata(Code::Unavailable, status.message(), status.metadata().clone()).into_http(),
    }
}
