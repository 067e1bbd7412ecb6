//! Kahuna's REST calls below `/v1/locks`.

use axum::Router;
use axum::extract::Extension;
use axum::routing::{MethodRouter, post};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Call, Failure, Operation, Reply, reply};
use crate::api::Entrance;
use crate::api::rest::Json;
use crate::service::TIMEOUT_DEFAULT;

/// The body of all four calls, with its names in lower case.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Body {
    resource: Option<String>,
    /// In base64. Some versions of the client use the other name.
    #[serde(alias = "lockid")]
    owner: Option<String>,
    #[serde(rename = "expiresms")]
    expires_ms: i32,
    durability: i32,
}

impl Body {
    /// The case of a name does not matter. Otherwise a call with `Durability` would take the ephemeral lock.
    fn parse(fields: Fields) -> Result<Self, Failure> {
        let mut lower = Fields::new();
        for (name, value) in fields {
            if lower.insert(name.to_ascii_lowercase(), value).is_some() {
                return Err(Failure::invalid(format_args!("the body has the field {name} twice")));
            }
        }
        serde_json::from_value(Value::Object(lower)).map_err(Failure::invalid)
    }
}

type Fields = Map<String, Value>;
/// The operation of a path, for the field `expiresMs`.
type NewOperation = fn(i32) -> Operation;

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

fn route(operation: NewOperation) -> MethodRouter {
    post(move |Extension(entrance), Json(fields): Json<Fields>| answer(entrance, operation, fields))
}

async fn answer(entrance: Entrance, operation: NewOperation, fields: Fields) -> Json<Value> {
    let (reply, reason) = match execute(&entrance, operation, fields).await {
        Ok(reply) => (reply, None),
        Err(Failure(kind, reason)) => (reply(kind), Some(reason)),
    };
    let mut json =
        json!({ "servedFrom": reply.served_from(), "type": reply.r#type, "fencingToken": reply.fencing_token });
    if matches!(operation(0), Operation::Get) {
        json["owner"] = reply.owner.map(|owner| BASE64_STANDARD.encode(owner)).into();
        json["expires"] = json!({ "n": reply.expires_node, "l": reply.expires_physical, "c": reply.expires_counter });
    }
    if let Some(reason) = reason {
        json["detail"] = reason.into();
    }
    Json(json)
}

async fn execute(entrance: &Entrance, operation: NewOperation, fields: Fields) -> Result<Reply, Failure> {
    let body = Body::parse(fields)?;
    let owner = BASE64_STANDARD.decode(body.owner.unwrap_or_default());
    let call = Call {
        operation: operation(body.expires_ms),
        resource: &body.resource.unwrap_or_default(),
        owner: &owner.map_err(|error| Failure::invalid(format_args!("the owner is not in base64: {error}")))?,
        durability: body.durability,
    };
    call.answer(entrance, TIMEOUT_DEFAULT).await
}
