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
use utoipa::openapi::RefOr;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::{IntoParams, OpenApi};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouterExt as _};
use utoipa_axum::routes;

use super::entrance::{Answered, Entrance, LEADER_KEY};
use super::kahuna;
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

#[derive(OpenApi)]
#[openapi(
    info(
        title = "kapu",
        description = "Distributed locks with leases and fencing tokens. Any node answers any call. The header \
            `kapu-leader-address` of a reply names the node that answers faster. The limits of texts count bytes of \
            UTF-8."
    ),
    security((), ("token" = [])),
    components(schemas(Problem, watch::LockEvent))
)]
struct Description;

/// The description of the headers that each call may have.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "only the description uses it")]
struct Headers {
    /// The `cluster_id` of `/v1/status`. Send it, so that nodes of other clusters refuse the call.
    #[param(rename = "kapu-cluster", nullable = false)]
    #[param(min_length = 16, max_length = 16, pattern = "^0*[1-9a-fA-F][0-9a-fA-F]*$")]
    cluster: Option<String>,
    /// How long the node looks for a leader, in milliseconds. The default is the maximum.
    #[param(rename = "kapu-timeout-ms", minimum = 1, maximum = 10_000, nullable = false)]
    timeout_ms: Option<u32>,
}

pub fn router() -> Router {
    let limit = |kind| middleware::from_fn_with_state(kind, LargeReply::limit_http);
    let (router, mut description) = OpenApiRouter::with_openapi(Description::openapi())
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
    let errors = problem::describe(&mut description);
    let paths = description.paths.paths.values_mut();
    for call in paths.flat_map(|path| [&mut path.get, &mut path.post]).flatten() {
        let headers = Headers::into_params(|| None).into_iter().map(RefOr::T);
        call.parameters.get_or_insert_default().extend(headers);
        if let Some(RefOr::T(success)) = call.responses.responses.get_mut("200") {
            // OpenAPI 3.1 requires a description.
            "The call has succeeded".clone_into(&mut success.description);
        }
        call.responses.responses.extend(errors.clone());
    }
    let token = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    description
        .components
        .get_or_insert_default()
        .add_security_scheme("token", token);
    // A `serde_json::Value` would sort the fields. Generated constructors take their arguments in this order.
    let description = Arc::new(description);
    router
        .route("/v1/terraform/{*resource}", any(terraform::answer))
        .route_layer(middleware::from_fn(apply_timeout))
        .route(
            "/openapi.json",
            get(async move || Json(&*description).into_response()).layer(limit(LargeReply::Local)),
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
        _ if path.starts_with("/v1/locks/") => {
            "Kahuna's calls there are try-lock, try-extend, try-unlock and get-info; /openapi.json describes those of kapu"
        }
        _ if path.starts_with("/v1/lock/") => {
            "give the name of the lock as `resource`: in the query string of GET /v1/lock, or in the body of POST /v1/lock"
        }
        _ => kahuna::advice_if_not_served(path).unwrap_or("/openapi.json describes its calls for locks"),
    };
    Problem::new(Kind::WrongPath, format!("kapu does not serve {path}; {advice}"))
}

pub async fn wrong_method(method: http::Method) -> Problem {
    Problem::new(
        Kind::WrongMethod,
        format!("this path does not accept {method}; the header Allow names its methods"),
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
