//! The parts of the OpenAPI description that are the same for all calls.
//!
//! utoipa accepts only literals as limits, so a test compares them with [`crate::limits`].

use utoipa::IntoParams;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{OpenApi, RefOr};

use super::problem::{self, Problem};
use super::watch::LockEvent;

#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "kapu",
        description = "Distributed locks with leases and fencing tokens. Any node answers any call. The header \
            `kapu-leader-address` of a reply names the node that answers faster. The limits of texts count bytes of \
            UTF-8."
    ),
    security((), ("token" = [])),
    components(schemas(Problem, LockEvent))
)]
pub struct Description;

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

/// Adds the tag, the headers, the errors and the token to all calls.
pub fn complete(mut description: OpenApi) -> OpenApi {
    let errors = problem::add_error_responses(&mut description);
    let paths = description.paths.paths.values_mut();
    for call in paths.flat_map(|path| [&mut path.get, &mut path.post]).flatten() {
        // Generators name their class or module after the tag.
        call.tags = Some(vec!["locks".to_owned()]);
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
    description
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use crate::clock::millis;
    use crate::limits;
    use crate::service::TIMEOUT_DEFAULT;

    /// The name and the upper limit of each parameter, and of each field of a request.
    fn described_limits() -> BTreeSet<(String, Option<u64>)> {
        let description = serde_json::to_value(super::super::described_calls().1).unwrap();
        let values = |object: &Value| object.as_object().unwrap().values().cloned().collect::<Vec<_>>();
        let mut schemas = Vec::new();
        for call in values(&description["paths"]).iter().flat_map(values) {
            for parameter in call["parameters"].as_array().unwrap() {
                schemas.push((
                    parameter["name"].as_str().unwrap().to_owned(),
                    parameter["schema"].clone(),
                ));
            }
            let mut bodies = vec![&call["requestBody"]["content"]["application/json"]["schema"]];
            while let Some(path) = bodies.pop().and_then(|body| body["$ref"].as_str()) {
                let fields = description.pointer(&path[1..]).unwrap()["properties"]
                    .as_object()
                    .unwrap();
                bodies.extend(fields.values().filter_map(|field| field.get("items")));
                schemas.extend(fields.clone());
            }
        }
        let limit = |schema: &Value| schema["maxLength"].as_u64().or(schema["maximum"].as_u64());
        schemas
            .into_iter()
            .map(|(name, schema)| (name, limit(&schema)))
            .collect()
    }

    #[test]
    fn the_description_has_the_real_limits() {
        let real = [
            ("info", limits::INFO_BYTES_MAX as u64),
            ("kapu-cluster", 16),
            ("kapu-timeout-ms", millis(TIMEOUT_DEFAULT)),
            ("limit", limits::PAGE_ITEMS_MAX as u64),
            ("lock_delay_ms", limits::LOCK_DELAY_MS_MAX.into()),
            ("owner", limits::OWNER_BYTES_MAX as u64),
            ("permits", limits::PERMITS_MAX.into()),
            ("prefix", limits::RESOURCE_BYTES_MAX as u64),
            ("resource", limits::RESOURCE_BYTES_MAX as u64),
            ("ttl_ms", limits::TTL_MS_MAX),
        ];
        let real = BTreeSet::from(real.map(|(name, limit)| (name.to_owned(), Some(limit))));
        let mut described = described_limits();
        described.retain(|(name, limit)| limit.is_some() || real.iter().any(|(limited, _)| limited == name));
        assert_eq!(described, real);
    }
}
