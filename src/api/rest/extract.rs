//! Reads bodies and query strings within their limits, and reports each mistake as a [`Problem`].

use std::error::Error;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ORIGIN};
use http::request::Parts;
use http_body_util::{BodyExt as _, Collected};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize as _, Deserializer, Serialize};
use serde_json::Value;
use tonic::{Code, Status};

use super::problem::{Kind, Problem};
use crate::api::{Entrance, host};
use crate::security::channel::describe;

/// A body in JSON. A request needs no content type, so that `curl -d` works. A reply ends with a line break.
pub struct Json<T>(pub T);

impl<T: DeserializeOwned, S: Sync> FromRequest<S> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let has_query = request.uri().query().is_some_and(|query| !query.is_empty());
        let body = read(request).await?;
        // Otherwise an unlock would ignore `?fencing_token=7`, and could end another hold.
        if has_query {
            let detail = "this call takes no query string; send all its fields in the JSON body";
            return Err(Problem::new(Kind::InvalidInput, detail));
        }
        parse(&body).map(Self)
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let text = serde_json::to_string(&self.0).expect("all replies are JSON") + "\n";
        ([(CONTENT_TYPE, "application/json")], Body::from(text)).into_response()
    }
}

/// The body of a call that changes something. Pages of other sites are refused: otherwise any web page could free the
/// locks of a cluster that the machine of its visitor reaches.
pub async fn read(request: Request) -> Result<Bytes, Problem> {
    if let Some(origin) = request.headers().get(ORIGIN)
        && own_origin(&request).is_none_or(|own| *origin != own)
    {
        return Err(Problem::new(
            Kind::Forbidden,
            "only the web page of this node may make changes, and without TLS only at an IP address or at localhost; \
             open it there, or send the call without the header Origin",
        ));
    }
    // `RequestBody` limits the size and the time.
    let body = request.into_body().collect().await;
    body.map(Collected::to_bytes).map_err(|error| {
        let cause = describe(&error);
        match Status::from_error(error.into()).code() {
            // From `status_of_late_body`.
            Code::Unavailable => Problem::new(Kind::Unavailable, cause),
            _ => Problem::new(Kind::InvalidInput, format!("cannot read the body: {cause}")),
        }
    })
}

/// The origin of the web page of this node; `None` if it may belong to another site.
fn own_origin(request: &Request) -> Option<String> {
    let authority = host::of(request)?;
    let origin = request.extensions().get::<Entrance>()?.url_of(authority.as_str());
    (origin.starts_with("https:") || host::is_ip_or_localhost(&authority)).then_some(origin)
}

pub fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::new(
            Kind::InvalidInput,
            "the body must be a JSON object; /openapi.json describes its fields",
        ));
    }
    let parsed = axum::Json::from_bytes(body);
    Ok(parsed.map_err(|error| invalid("the body", &error))?.0)
}

/// The source of the error names the field.
fn invalid(what: &str, error: &dyn Error) -> Problem {
    let mut reason = error.source().unwrap_or(error).to_string();
    if reason.contains("invalid type: null") || reason.contains("found null") {
        reason += ". If the field is optional, leave it out";
    }
    Problem::new(Kind::InvalidInput, format!("{what} is invalid: {reason}"))
}

/// Reads a time also in the form `1500.0`, which is what Python sends for `1.5 * 1000`.
pub fn whole_ms<'de, D: Deserializer<'de>, T: TryFrom<u64>>(field: D) -> Result<T, D::Error> {
    let value = Value::deserialize(field)?;
    // A whole `f64` is printed without a point.
    let ms = value.as_u64().or_else(|| value.as_f64()?.to_string().parse().ok());
    // The same range as in `int64`.
    let ms = ms.filter(|ms| i64::try_from(*ms).is_ok());
    ms.and_then(|ms| T::try_from(ms).ok()).ok_or_else(|| {
        D::Error::custom(format!(
            "found {value}; give a whole number of milliseconds, such as 30000, that is not negative and not too large"
        ))
    })
}

/// Reads a number in the range that the OpenAPI description states for a `u64`.
pub fn int64<'de, D: Deserializer<'de>>(field: D) -> Result<u64, D::Error> {
    let value = Value::deserialize(field)?;
    let number = value.as_i64().and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| {
        D::Error::custom(format!(
            "found {value}; give a whole number from 0 to 2^63 - 1, without quotes"
        ))
    })
}

/// The parameters in a query string.
pub struct Params<T>(pub T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        match axum::extract::Query::try_from_uri(&parts.uri) {
            Ok(query) => Ok(Self(query.0)),
            Err(error) => Err(invalid("the query string", &error)),
        }
    }
}
