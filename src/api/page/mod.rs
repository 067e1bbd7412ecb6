//! The web page for operators, and the calls that only this page uses.
//!
//! The page and its calls are in the same binary, so the calls are not a stable API, and `/openapi.json` omits them.
//! The page has no permissions of its own: each call passes the [`super::Entrance`] of its user.

mod cluster;
mod locks;

use axum::response::{Html, IntoResponse};
use axum::routing::{get, post};
use axum::{Router, middleware};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY};
use ring::digest::{SHA256, digest};

use super::large_replies::LargeReply;

const MARKUP: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = concat!(
    include_str!("elements.js"),
    include_str!("cluster.js"),
    include_str!("locks.js"),
    include_str!("watch.js"),
    include_str!("main.js"),
);

pub fn router() -> Router {
    let limit = |kind| middleware::from_fn_with_state(kind, LargeReply::limit_http);
    Router::new()
        .route("/page/cluster", get(cluster::show))
        .route("/page/locks", get(locks::overview))
        .route("/page/lock", get(locks::details))
        .route_layer(limit(LargeReply::Remote))
        // A layer applies only to the routes above it. This reply is small.
        .route("/page/transfer-leader", post(cluster::transfer_leader))
        .route_layer(middleware::from_fn(super::rest::apply_timeout))
        .route("/", get(page).layer(limit(LargeReply::Local)))
}

/// Clients choose the texts that the page shows. So the browser may run only our script, and may never parse a text as
/// HTML. No other site may put the page into a frame, where a user could click a button without seeing it.
async fn page() -> impl IntoResponse {
    let [style, script] = [STYLE, SCRIPT].map(|text| BASE64_STANDARD.encode(digest(&SHA256, text.as_bytes())));
    let policy = format!(
        "default-src 'none'; style-src 'sha256-{style}'; script-src 'sha256-{script}'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    );
    let page = MARKUP.replace("/* style */", STYLE).replace("/* script */", SCRIPT);
    (
        [(CONTENT_SECURITY_POLICY, policy)],
        [(CACHE_CONTROL, "no-store")],
        Html(page),
    )
}
