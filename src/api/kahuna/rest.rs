//! Kahuna's REST calls below `/v1/locks`.

use std::fmt;

use axum::extract::{Extension, FromRequest, Request};
use axum::routing::{MethodRouter, post};
use axum::{Router, middleware};
use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::percent_decode_str;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::{Call, Failure, Operation, Reply, ResponseType};
use crate::api::Entrance;
use crate::api::rest::{Json, Kind, Problem, apply_timeout, parse, read};

const PATHS: [(&str, Operation); 4] = [
    ("/v1/locks/try-lock", Operation::TryLock),
    ("/v1/locks/try-extend", Operation::Extend),
    ("/v1/locks/try-unlock", Operation::Unlock),
    ("/v1/locks/get-info", Operation::Get),
];

/// All fields that [`execute`] reads.
const FIELDS: [&str; 6] = ["resource", "lockName", "owner", "lockId", "expiresMs", "durability"];

/// The fields in the body of a call. A map would hide that a field is repeated.
struct Body(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Body {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Body {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<M: MapAccess<'de>>(mut self, mut fields: M) -> Result<Self, M::Error> {
        while let Some(field) = fields.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

/// Unlike [`Json`], this ignores a query string, so that existing clients and gateways work unchanged. It refuses one
/// with `durability`, because the call would take the wrong lock.
impl<S: Sync> FromRequest<S> for Body {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        if request.uri().query().is_some_and(mentions_durability) {
            return Err(Problem::new(
                Kind::InvalidInput,
                "durability is in the query string; put it in the body",
            ));
        }
        parse(&read(request).await?)
    }
}

/// Searches the whole text, because some programs separate parameters with `;`.
fn mentions_durability(query: &str) -> bool {
    let query = percent_decode_str(query).decode_utf8_lossy();
    query.to_ascii_lowercase().contains("durability")
}

impl Body {
    /// The value with one of these names. The case of a name does not matter. Otherwise a call with `Durability` would
    /// take the ephemeral lock.
    fn value(&self, names: &[&str]) -> Result<Option<&Value>, Failure> {
        let mut found = self.0.iter().filter(|(name, _)| is_one_of(name, names));
        match (found.next(), found.next()) {
            (first, None) => Ok(first.map(|(_, value)| value)),
            _ => Err(Failure::invalid(format_args!(
                "the body has the field {} twice",
                names[0]
            ))),
        }
    }

    /// The field with one of these names, or its default.
    fn field<T: DeserializeOwned + Default>(&self, names: &[&str]) -> Result<T, Failure> {
        let Some(value) = self.value(names)? else {
            return Ok(T::default());
        };
        T::deserialize(value).map_err(|error| Failure::invalid(format_args!("the field {}: {error}", names[0])))
    }

    /// The same for a text, which may be `null`.
    fn text(&self, names: &[&str]) -> Result<String, Failure> {
        self.field(names).map(Option::unwrap_or_default)
    }

    /// The default applies only if all fields are known. Otherwise a call with `durabilty` would take the ephemeral
    /// lock, beside the holder of the persistent one.
    fn durability(&self) -> Result<i32, Failure> {
        if let Some(value) = self.value(&["durability"])? {
            return i32::deserialize(value).map_err(|_| Failure::durability(value));
        }
        match self.0.iter().find(|(name, _)| !is_one_of(name, &FIELDS)) {
            None => Ok(0),
            Some((unknown, _)) => Err(Failure::invalid(format_args!(
                "the field {unknown:?} is unknown, and durability is missing; correct the name, or add durability: 0 for an ephemeral lock, 1 for a persistent one"
            ))),
        }
    }
}

fn is_one_of(name: &str, names: &[&str]) -> bool {
    names.iter().any(|known| known.eq_ignore_ascii_case(name))
}

pub fn router() -> Router {
    PATHS
        .into_iter()
        .fold(Router::new(), |router, (path, operation)| {
            router.route(path, route(operation))
        })
        .route_layer(middleware::from_fn(apply_timeout))
}

fn route(operation: Operation) -> MethodRouter {
    post(move |Extension(entrance), body| answer(entrance, operation, body))
}

async fn answer(entrance: Entrance, operation: Operation, body: Result<Body, Problem>) -> Result<Json<Value>, Problem> {
    let reply = match body {
        Ok(body) => execute(&entrance, operation, &body).await.unwrap_or_else(Reply::from),
        // The body was late.
        Err(problem) if problem.kind == Kind::Unavailable => Failure(ResponseType::MustRetry, problem.detail).into(),
        Err(problem) => return Err(problem),
    };
    Ok(encode(operation, reply))
}

/// The reply of a node that cannot serve; `None` if the path is not one of Kahuna.
pub fn must_retry_reply(path: &str, reason: &str) -> Option<Json<Value>> {
    let (_, operation) = PATHS.into_iter().find(|(known, _)| *known == path)?;
    Some(encode(
        operation,
        Failure(ResponseType::MustRetry, reason.to_owned()).into(),
    ))
}

fn encode(operation: Operation, reply: Reply) -> Json<Value> {
    let mut json =
        json!({ "servedFrom": reply.served_from(), "type": reply.r#type, "fencingToken": reply.fencing_token });
    if matches!(operation, Operation::Get) {
        json["owner"] = reply.owner.map(|owner| BASE64_STANDARD.encode(owner)).into();
        json["expires"] = json!({ "n": reply.expires_node, "l": reply.expires_physical, "c": reply.expires_counter });
    }
    if let Some(detail) = reply.detail {
        json["detail"] = detail.into();
    }
    Json(json)
}

async fn execute(entrance: &Entrance, operation: Operation, body: &Body) -> Result<Reply, Failure> {
    // Some versions of the client use the second names.
    let owner = BASE64_STANDARD.decode(body.text(&["owner", "lockId"])?);
    let call = Call {
        operation,
        resource: &body.text(&["resource", "lockName"])?,
        owner: &owner.map_err(|error| Failure::invalid(format_args!("the owner is not in base64: {error}")))?,
        expires_ms: body.field(&["expiresMs"])?,
        durability: body.durability()?,
    };
    call.answer(entrance, entrance.timeout).await
}
