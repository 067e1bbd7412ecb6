//! kapu's own REST API, and the locks of Terraform.
//!
//! The comments of the handlers and of their types are the OpenAPI description. A call succeeds only if it has done
//! what it was asked to do, so a busy lock is an error here: `curl --fail` must not go on without the lock.

mod cluster;
mod commands;
mod extract;
mod problem;
mod queries;
mod terraform;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Extension, Router};
use serde::Serialize;
use utoipa::OpenApi;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::entrance::{Answered, CLUSTER_KEY, Entrance, LEADER_KEY};
use crate::clock::millis;
use crate::lock::{self, Outcome};
use crate::service::TIMEOUT_DEFAULT;
pub use extract::{Json, Params};
use problem::Kind;
pub use problem::Problem;
pub use queries::Holder;

/// The header that shortens the time for which a node looks for a leader.
const TIMEOUT_KEY: &str = "kapu-timeout-ms";

type Node = Extension<Entrance>;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "kapu",
        description = "Distributed locks with leases and fencing tokens. Any node answers any call. Send the id of the \
            cluster in the header `kapu-cluster`, so that nodes of other clusters refuse the call. The header \
            `kapu-leader-address` of a reply names the node that answers faster. A node looks for a leader \
            for 10 s, or for the milliseconds in the header `kapu-timeout-ms`. The limits of texts count bytes of UTF-8."
    ),
    security((), ("token" = [])),
    components(schemas(Problem, watch::LockEvent))
)]
struct Description;

pub fn router() -> Router {
    let (router, mut description) = OpenApiRouter::with_openapi(Description::openapi())
        .routes(routes!(commands::lock, queries::get))
        .routes(routes!(commands::extend))
        .routes(routes!(commands::keep_alive))
        .routes(routes!(commands::set_info))
        .routes(routes!(commands::unlock))
        .routes(routes!(commands::force_release))
        .routes(routes!(queries::list))
        .routes(routes!(watch::watch))
        .routes(routes!(cluster::status))
        .split_for_parts();
    problem::describe(&mut description);
    let token = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    description
        .components
        .get_or_insert_default()
        .add_security_scheme("token", token);
    let description = serde_json::to_value(description).expect("the description is JSON");
    let description = Arc::new(description);
    router
        .route("/v1/terraform/{*resource}", any(terraform::answer))
        .route_layer(middleware::from_fn(read_headers))
        .route("/openapi.json", get(async move || Json(&*description).into_response()))
}

/// Applies the headers that each call may have.
pub async fn read_headers(
    Extension(mut entrance): Node,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    if let Some(value) = request.headers().get(CLUSTER_KEY) {
        let cluster = String::from_utf8_lossy(value.as_bytes()).parse();
        let invalid = |error| Problem::new(Kind::InvalidInput, format!("the header {CLUSTER_KEY}: {error}"));
        entrance.require_cluster(cluster.map_err(invalid)?)?;
    }
    if let Some(value) = request.headers().get(TIMEOUT_KEY) {
        entrance.timeout = parse_timeout(&String::from_utf8_lossy(value.as_bytes()))?;
        request.extensions_mut().insert(entrance);
    }
    Ok(next.run(request).await)
}

fn parse_timeout(text: &str) -> Result<Duration, Problem> {
    let max = millis(TIMEOUT_DEFAULT);
    let ms = text.parse().ok().filter(|ms| (1..=max).contains(ms));
    let detail = || format!("the header {TIMEOUT_KEY} is {text:?}; give a number of milliseconds from 1 to {max}");
    ms.map(Duration::from_millis)
        .ok_or_else(|| Problem::new(Kind::InvalidInput, detail()))
}

pub fn wrong_path(path: &str) -> Problem {
    let advice = match path {
        "/health" | "/healthz" => "its health checks are /livez and /readyz",
        _ if path.starts_with("/v3/") => {
            "it serves etcd's locks, leases and elections only with gRPC. For locks over HTTP, see /openapi.json"
        }
        _ if path.starts_with("/v1/locks/") => {
            "Kahuna's calls there are try-lock, try-extend, try-unlock and get-info; /openapi.json describes those of kapu"
        }
        _ => "/openapi.json describes its calls for locks",
    };
    Problem::new(Kind::WrongPath, format!("kapu does not serve {path}; {advice}"))
}

pub async fn wrong_method(method: http::Method) -> Problem {
    Problem::new(
        Kind::WrongMethod,
        format!("this path does not accept {method}; the header Allow names its methods"),
    )
}

/// Executes one request. `reply` returns the body for the outcome that means success, and gives others back.
async fn answer<T: Serialize>(
    entrance: &Entrance,
    request: lock::Request,
    reply: impl FnOnce(Outcome) -> Result<T, Outcome>,
) -> Result<Response, Problem> {
    Ok(respond(entrance.request(request, entrance.timeout).await?, reply))
}

fn respond<T: Serialize>(answered: Answered, reply: impl FnOnce(Outcome) -> Result<T, Outcome>) -> Response {
    let leader = answered
        .leader
        .and_then(|leader| http::HeaderValue::try_from(leader).ok());
    let body = reply(answered.outcome).map(Json).map_err(Problem::from);
    (AppendHeaders(leader.map(|leader| (LEADER_KEY, leader))), body).into_response()
}
