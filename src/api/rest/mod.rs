//! kapu's own REST API, and the locks of Terraform.
//!
//! The comments of the handlers and of their types are the OpenAPI description. A call succeeds only if it has done
//! what it was asked to do, so a busy lock is an error here: `curl --fail` must not go on without the lock.

mod cluster;
mod commands;
mod extract;
mod openapi;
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
use utoipa::OpenApi as _;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouterExt as _};
use utoipa_axum::routes;

use super::entrance::{Answered, Entrance, LEADER_KEY};
use super::large_replies::LargeReply;
use crate::clock::millis;
use crate::lock::{self, Outcome};
use crate::service::TIMEOUT_DEFAULT;
pub use extract::{Json, Params, parse, read};
pub use problem::{Kind, Problem};
pub use queries::Holder;

/// The header that shortens the time for which a node looks for a leader.
const TIMEOUT_KEY: &str = "kapu-timeout-ms";

type Node = Extension<Entrance>;

/// The calls that the OpenAPI description has, and that description.
fn described_calls() -> (Router, utoipa::openapi::OpenApi) {
    let limit = |kind| middleware::from_fn_with_state(kind, LargeReply::limit_http);
    let (router, description) = OpenApiRouter::with_openapi(openapi::Description::openapi())
        .routes(routes!(commands::lock, queries::get))
        .routes(routes!(commands::extend))
        .routes(routes!(commands::keep_alive))
        .routes(routes!(commands::set_info))
        .routes(routes!(commands::unlock))
        .routes(routes!(commands::force_release))
        .routes(routes!(queries::list).layer(limit(LargeReply::Remote)))
        .routes(routes!(watch::watch))
        .routes(routes!(cluster::status).layer(limit(LargeReply::Local)))
        .split_for_parts();
    (router, openapi::complete(description))
}

pub fn router() -> Router {
    let (router, description) = described_calls();
    // Do not convert it to a `serde_json::Value`. That sorts the fields, and generated constructors use their order.
    let description = Arc::new(description);
    let limit = middleware::from_fn_with_state(LargeReply::Local, LargeReply::limit_http);
    router
        .route("/v1/terraform/{*resource}", any(terraform::answer))
        .route_layer(middleware::from_fn(apply_timeout))
        .route(
            "/openapi.json",
            get(async move || Json(&*description).into_response()).layer(limit),
        )
}

/// Applies the header `kapu-timeout-ms`.
pub async fn apply_timeout(
    Extension(mut entrance): Node,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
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
        "/v1/try-lock" => "POST /v1/lock takes a lock, and waits only if it has wait_ms",
        _ if path.starts_with("/v3/") || path == "/version" => {
            "it serves etcd's locks, leases and elections only with gRPC. For locks over HTTP, see /openapi.json"
        }
        _ if path.starts_with("/v1/kv/") || path.starts_with("/v1/session/") => {
            "it has no key-value store. Consul users: take locks with POST /v1/lock. Kahuna users: only /v1/locks/ is served; see COMPATIBILITY.md"
        }
        _ if path.starts_with("/v1/locks/") => {
            "Kahuna's calls there are try-lock, try-extend, try-unlock and get-info. To see one lock, use GET /v1/lock?resource=NAME"
        }
        _ if path.starts_with("/v1/lock/") => {
            "give the name of the lock as `resource`: in the query string of GET /v1/lock, or in the body of POST /v1/lock"
        }
        _ => "/openapi.json describes its calls for locks",
    };
    Problem::new(Kind::WrongPath, format!("kapu does not serve {path}; {advice}"))
}

pub async fn wrong_method(method: http::Method) -> Problem {
    Problem::new(
        Kind::WrongMethod,
        format!(
            "this path does not accept {method}; the header Allow names its methods. /openapi.json describes all calls"
        ),
    )
}

/// Executes one request. `reply` returns the body for the outcome that means success, and an error for others.
async fn answer<T: Serialize, E: Into<Problem>>(
    entrance: &Entrance,
    request: lock::Request,
    reply: impl FnOnce(Outcome) -> Result<T, E>,
) -> Result<Response, Problem> {
    Ok(respond(entrance.request(request, entrance.timeout).await?, reply))
}

fn respond<T: Serialize, E: Into<Problem>>(
    answered: Answered,
    reply: impl FnOnce(Outcome) -> Result<T, E>,
) -> Response {
    let leader = answered
        .leader
        .and_then(|leader| http::HeaderValue::try_from(leader).ok());
    let body = reply(answered.outcome).map(Json).map_err(Into::<Problem>::into);
    (AppendHeaders(leader.map(|leader| (LEADER_KEY, leader))), body).into_response()
}
