//! Health checks for load balancers and Kubernetes: `/livez`, `/readyz` and `grpc.health.v1`.

use std::time::Duration;

use axum::Router;
use axum::extract::Extension;
use axum::routing::get;
use futures_util::stream;
use http::StatusCode;
use tonic::{Request, Response, Status, async_trait};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::Backend;
use super::entrance::{Entrance, Replies};
use super::services::route;
use crate::clock::{Clock, SystemClock};
use crate::limits;

/// How often a watch of the health looks for a change.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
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

fn health(entrance: &Entrance, service: &str) -> HealthCheckResponse {
    let status = match entrance.not_ready() {
        _ if !SERVICES.contains(&service) => ServingStatus::ServiceUnknown,
        None => ServingStatus::Serving,
        Some(_) => ServingStatus::NotServing,
    };
    HealthCheckResponse { status: status.into() }
}

#[async_trait]
impl Health for HealthApi {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let health = health(&Entrance::of(&request), &request.get_ref().service);
        match health.status() {
            ServingStatus::ServiceUnknown => Err(Status::not_found(format!("the services are {SERVICES:?}"))),
            _ => Ok(Response::new(health)),
        }
    }

    type WatchStream = Replies<HealthCheckResponse>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let entrance = Entrance::of(&request);
        let first = (entrance.clone(), request.into_inner().service, None);
        let changes = stream::unfold(first, |(entrance, service, last)| async move {
            loop {
                let health = health(&entrance, &service);
                if Some(health) != last {
                    return Some((Ok(health), (entrance, service, Some(health))));
                }
                SystemClock.sleep(WATCH_INTERVAL).await;
            }
        });
        Ok(Response::new(entrance.replies(changes)))
    }
}
