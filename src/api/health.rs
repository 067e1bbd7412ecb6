//! Health checks for load balancers and Kubernetes: `/livez`, `/readyz` and `grpc.health.v1`.

use axum::Router;
use axum::extract::Extension;
use axum::routing::get;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use tonic::{Request, Response, Status, async_trait};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::Backend;
use super::entrance::{Entrance, Replies};
use super::grpc_routes::route;
use crate::limits;

/// All services have the same health. The empty name means the whole node.
const SERVICES: [&str; 9] = [
    "",
    "kapu.v1.LockService",
    "kapu.v1.ClusterService",
    "Locker",
    "etcdserverpb.Cluster",
    "etcdserverpb.Lease",
    "etcdserverpb.Maintenance",
    "v3lockpb.Lock",
    "v3electionpb.Election",
];

pub fn router() -> Router {
    route(HealthServer::new(HealthApi).max_decoding_message_size(limits::REQUEST_BYTES_MAX))
        .route("/livez", get("ok\n"))
        .route("/readyz", get(readyz))
}

/// What an unknown client learns at this path with `--open-probes`: the status without the reason.
pub fn probe(path: &str, backend: &dyn Backend) -> Option<StatusCode> {
    match path {
        "/readyz" if backend.not_ready().is_some() => Some(StatusCode::SERVICE_UNAVAILABLE),
        "/readyz" | "/livez" => Some(StatusCode::OK),
        _ => None,
    }
}

async fn readyz(Extension(entrance): Extension<Entrance>) -> (StatusCode, String) {
    match entrance.not_ready() {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
    }
}

struct HealthApi;

fn reply(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

fn health(is_ready: bool) -> HealthCheckResponse {
    reply(match is_ready {
        true => ServingStatus::Serving,
        false => ServingStatus::NotServing,
    })
}

fn is_known(request: &Request<HealthCheckRequest>) -> bool {
    SERVICES.contains(&request.get_ref().service.as_str())
}

#[async_trait]
impl Health for HealthApi {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        match is_known(&request) {
            true => Ok(Response::new(health(Entrance::of(&request).not_ready().is_none()))),
            false => Err(Status::not_found(format!("the services are {SERVICES:?}"))),
        }
    }

    type WatchStream = Replies<HealthCheckResponse>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let entrance = Entrance::of(&request);
        if !is_known(&request) {
            // `grpc.health.v1` requires that the watch of an unknown service stays open.
            let unknown = stream::iter([Ok(reply(ServingStatus::ServiceUnknown))]).chain(stream::pending());
            return Ok(Response::new(entrance.until_stop(unknown)));
        }
        let changes = stream::unfold((entrance.watch_readiness(), None), |(mut readiness, last)| async move {
            let is_ready = *readiness.wait_for(|is_ready| Some(*is_ready) != last).await.ok()?;
            Some((Ok(health(is_ready)), (readiness, Some(is_ready))))
        });
        Ok(Response::new(entrance.until_stop(changes)))
    }
}
