//! Kahuna's REST calls below `/v1/locks`.

use axum::Router;
use axum::extract::Extension;
use axum::routing::{MethodRouter, post};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Call, Failure, Operation, Reply, reply};
use crate::api::Entrance;
use crate::api::rest::Json;
use crate::service::TIMEOUT_DEFAULT;

/// The body of all four calls.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Body {
    resource: Option<String>,
    /// In base64. Some versions of the client use the other name.
    #[serde(alias = "lockId")]
    owner: Option<String>,
    expires_ms: i32,
    durability: i32,
}

pub fn router() -> Router {
    Router::new()
        .route(
            "/v1/locks/try-lock",
            route(|expires_ms| Operation::TryLock { expires_ms }),
        )
        .route(
            "/v1/locks/try-extend",
            route(|expires_ms| Operation::Extend { expires_ms }),
        )
        .route("/v1/locks/try-unlock", route(|_| Operation::Unlock))
        .route("/v1/locks/get-info", route(|_| Operation::Get))
}

fn route(operation: fn(i32) -> Operation) -> MethodRouter {
    post(move |Extension(entrance), Json(body): Json<Body>| answer(entrance, operation(body.expires_ms), body))
}

async fn answer(entrance: Entrance, operation: Operation, body: Body) -> Json<Value> {
    let (reply, reason) = match execute(&entrance, operation, body).await {
        Ok(reply) => (reply, None),
        Err(Failure(kind, reason)) => (reply(kind), Some(reason)),
    };
    let mut json =
        json!({ "servedFrom": reply.served_from(), "type": reply.r#type, "fencingToken": reply.fencing_token });
    if matches!(operation, Operation::Get) {
        json["owner"] = reply.owner.map(|owner| BASE64_STANDARD.encode(owner)).into();
        json["expires"] = json!({ "n": reply.expires_node, "l": reply.expires_physical, "c": reply.expires_counter });
    }
    if let Some(reason) = reason {
        json["detail"] = reason.into();
    }
    Json(json)
}

async fn execute(entrance: &Entrance, operation: Operation, body: Body) -> Result<Reply, Failure> {
    let owner = BASE64_STANDARD.decode(body.owner.unwrap_or_default());
    let call = Call {
        operation,
        resource: &body.resource.unwrap_or_default(),
        owner: &owner.map_err(|error| Failure::invalid(format_args!("the owner is not in base64: {error}")))?,
        durability: body.durability,
    };
    call.answer(entrance, TIMEOUT_DEFAULT).await
}
