//! Health checks for load balancers and Kubernetes: `/livez`, `/readyz` and `grpc.health.v1`.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::routing::get;
use futures_util::stream;
use http::StatusCode;
use tonic::service::Routes;
use tonic::{Request, Response, Status, async_trait};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::entrance::{Entrance, Replies};
use crate::clock::{Clock, SystemClock};
use crate::limits;
use crate::status::NodeStatus;
use crate::types::ClusterId;

/// How often a watch of the health looks for a change.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// All services have the same health. The empty name means the whole node.
const SERVICES: [&str; 7] = [
    "",
    "kapu.v1.LockService",
    "kapu.v1.ClusterService",
    "Locker",
    "etcdserverpb.Lease",
    "v3lockpb.Lock",
    "v3electionpb.Election",
];

pub fn router() -> Router<Arc<Entrance>> {
    Router::new().route("/livez", get("ok\n")).route("/readyz", get(readyz))
}

pub fn add(routes: Routes, entrance: &Arc<Entrance>) -> Routes {
    let health = HealthServer::new(HealthApi(Arc::clone(entrance)));
    routes.add_service(health.max_decoding_message_size(limits::REQUEST_BYTES_MAX))
}

/// Why a node is not ready. `None` if it has joined its cluster, and knows a leader for each of its partitions.
pub fn not_ready(status: &NodeStatus) -> Option<String> {
    if status.cluster_id == ClusterId::default() {
        return Some(format!("this node belongs to no cluster yet: {}", status.waits_for));
    }
    let replica = status.partitions.iter().find(|replica| replica.leader.is_none())?;
    Some(format!("this node knows no leader of partition {}", replica.partition))
}

async fn readyz(State(entrance): State<Arc<Entrance>>) -> (StatusCode, String) {
    match not_ready(&entrance.backend.status()) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
    }
}

#[derive(Clone)]
struct HealthApi(Arc<Entrance>);

impl HealthApi {
    fn health(&self, service: &str) -> HealthCheckResponse {
        let status = match not_ready(&self.0.backend.status()) {
            _ if !SERVICES.contains(&service) => ServingStatus::ServiceUnknown,
            None => ServingStatus::Serving,
            Some(_) => ServingStatus::NotServing,
        };
        HealthCheckResponse { status: status.into() }
    }
}

#[async_trait]
impl Health for HealthApi {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let health = self.health(&request.get_ref().service);
        match health.status() {
            ServingStatus::ServiceUnknown => Err(Status::not_found(format!("the services are {SERVICES:?}"))),
            _ => Ok(Response::new(health)),
        }
    }

    type WatchStream = Replies<HealthCheckResponse>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let first = (self.clone(), request.into_inner().service, None);
        let changes = stream::unfold(first, |(api, service, last)| async move {
            loop {
                let health = api.health(&service);
                if Some(health) != last {
                    return Some((Ok(health), (api, service, Some(health))));
                }
                SystemClock.sleep(WATCH_INTERVAL).await;
            }
        });
        Ok(Response::new(self.0.replies(changes)))
    }
}
