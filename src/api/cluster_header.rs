//! The header `kapu-cluster`, with which a call of any protocol names the cluster that it is for.
//!
//! An outdated address may belong to another cluster, which would grant a lock that is held in the right one.
//!
//! `CheckedRoutes` checks the header once for each call or stream. The field `cluster_id` of a message is checked
//! separately, in `grpc/pipeline.rs` and `grpc/cluster.rs`.

use axum::response::IntoResponse as _;
use http::{Request, Response};
use tonic::body::Body;
use tonic::{Code, Status};

use super::port::Port;
use super::rest::{Kind, Problem};
use super::{grpc, kahuna};
use crate::error::RequestError;
use crate::server::{ConnectionState, is_grpc};

const NAME: &str = "kapu-cluster";

/// Each text is the message for people. An error gives the gRPC code and metadata.
enum Refusal {
    Invalid(String),
    NotJoined(RequestError, String),
    OtherCluster(RequestError, String),
}

/// The reply to a call that this node must not execute. A call without the header is for any cluster.
pub fn refusal<B>(request: &Request<B>, port: &Port, connection: &ConnectionState) -> Option<Response<Body>> {
    // A proxy may add its own value to that of the client, in a new line or after a comma. All must match.
    let lines = request.headers().get_all(NAME).iter();
    let mut values = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let refusal = values.find_map(|value| check(value.trim_ascii(), port, connection).err())?;
    let path = request.uri().path();
    Some(match is_grpc(request) {
        true => refusal.into_grpc(path).into_http(),
        false => refusal.into_rest(path).map(Body::new),
    })
}

fn check(value: &[u8], port: &Port, connection: &ConnectionState) -> Result<(), Refusal> {
    let cluster = String::from_utf8_lossy(value).parse();
    let cluster = cluster.map_err(|error| Refusal::Invalid(format!("the header {NAME}: {error}")))?;
    port.backend.check_joined().map_err(|error| {
        let reason = port.backend.not_ready().unwrap_or_else(|| error.to_string());
        Refusal::NotJoined(error, reason)
    })?;
    port.check_cluster(cluster, connection).map_err(|error| {
        // Behind a proxy, the client knows neither the node nor the header.
        let (address, own) = (&port.client_address, port.backend.cluster().unwrap_or_default());
        let reason = format!(
            "the header {NAME} is {cluster}, but the node at {address} belongs to another cluster, {own}; correct \
             the address. Change the header only if that cluster has replaced yours"
        );
        Refusal::OtherCluster(error, reason)
    })
}

impl Refusal {
    fn into_grpc(self, path: &str) -> Status {
        let (status, reason) = match self {
            Self::Invalid(reason) => return grpc::invalid_input(&reason),
            Self::NotJoined(error, reason) | Self::OtherCluster(error, reason) => (grpc::status_of(&error), reason),
        };
        let code = match path.starts_with("/kapu.") {
            true => status.code(),
            // Other clients do not know kapu's errors. This code tells them that another attempt may succeed.
            false => Code::Unavailable,
        };
        Status::with_metadata(code, reason, status.metadata().clone())
    }

    fn into_rest(self, path: &str) -> axum::response::Response {
        match self {
            Self::Invalid(reason) => Problem::new(Kind::InvalidInput, reason).into_response(),
            Self::OtherCluster(_, reason) => Problem::new(Kind::OtherCluster, reason).into_response(),
            Self::NotJoined(_, reason) => match kahuna::must_retry_reply(path, &reason) {
                Some(reply) => reply.into_response(),
                None => Problem::new(Kind::Unavailable, reason).into_response(),
            },
        }
    }
}
