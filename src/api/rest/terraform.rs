//! The methods `LOCK` and `UNLOCK` of Terraform's backend `http`.
//!
//! The body describes the run of Terraform. Its field `ID` is the owner, and the whole body is the information of the
//! hold. Terraform never renews a lock, so the lease is the longest one by default. kapu does not store the state.

use axum::extract::rejection::PathRejection;
use axum::extract::{Extension, Path, Request as HttpRequest};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::ALLOW;
use serde::Deserialize;
use serde_json::{Value, json};

use super::extract::{Params, parse, read};
use super::problem::{Kind, Problem};
use super::{Json, Node};
use crate::api::Entrance;
use crate::api::owner::owner_without_session;
use crate::limits;
use crate::lock::{Acquire, Command, HoldId, Holder, Outcome, Request};
use crate::types::{AcquisitionId, Info, Owner, Resource, check_ttl};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lease {
    ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
struct Run {
    #[serde(rename = "ID")]
    id: String,
}

pub async fn answer(
    Extension(entrance): Node,
    path: Result<Path<String>, PathRejection>,
    Params(lease): Params<Lease>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let resource = Resource::new(&path.map_err(|error| Problem::new(Kind::InvalidInput, error))?)?;
    let (method, body) = (request.method().clone(), read(request).await?);
    let outcome = match method.as_str() {
        "LOCK" => {
            check_segments(resource.as_str())?;
            let ttl_ms = check_ttl(lease.ttl_ms.unwrap_or(limits::TTL_MS_MAX))?;
            let wanted = Acquire::new(resource, owner_of(&body)?, ttl_ms, AcquisitionId::default());
            let info = Info::new(&String::from_utf8_lossy(&body))?;
            lock(&entrance, Acquire { info, ..wanted }).await?
        }
        // Some versions of `terraform force-unlock` do not send the id. The lock may belong to a later run by now.
        "UNLOCK" if body.is_empty() => {
            let detail = format!(
                "the call names no lock ID; use `kapu unlock NAME --owner ID`. `kapu get NAME` shows the ID. The name is {resource}"
            );
            return Err(Problem::new(Kind::InvalidInput, detail));
        }
        "UNLOCK" => {
            let (owner, hold) = (owner_of(&body)?, HoldId::Any);
            execute(&entrance, Request::Command(Command::Unlock { resource, owner, hold })).await?
        }
        _ => {
            let detail = "this URL accepts only LOCK and UNLOCK, so do not set lock_method or unlock_method. Do not use it as `address`: kapu does not store the state";
            return Ok(([(ALLOW, "LOCK, UNLOCK")], Problem::new(Kind::WrongMethod, detail)).into_response());
        }
    };
    match outcome {
        Outcome::Locked { .. } => Ok(StatusCode::OK.into_response()),
        // Terraform repeats a call whose reply was lost, so a free lock is no error. The body is for users of curl.
        Outcome::Unlocked | Outcome::LockDoesNotExist if method == "UNLOCK" => {
            Ok(Json(json!({ "was_held": outcome == Outcome::Unlocked })).into_response())
        }
        Outcome::Busy(holder) => Ok((StatusCode::LOCKED, Json(describe(&holder))).into_response()),
        outcome => Err(outcome.into()),
    }
}

/// Some proxies remove these parts of a path. A run through such a proxy and a direct one would take different locks.
fn check_segments(name: &str) -> Result<(), Problem> {
    if name.starts_with('/') || name.contains("//") || name.split('/').any(|part| part == "." || part == "..") {
        let detail = format!(
            "the path of {name:?} has `//`, or a part `.` or `..`, which proxies may remove; choose another name"
        );
        return Err(Problem::new(Kind::InvalidInput, detail));
    }
    Ok(())
}

/// Takes the lock with a short lease, and then extends it.
///
/// A request can take effect after its call has failed, and Terraform then sends no `UNLOCK`. The short lease frees
/// that lock. A cleanup by this node would be wrong: it could end the hold of a retry.
async fn lock(entrance: &Entrance, wanted: Acquire) -> Result<Outcome, Problem> {
    let first = Acquire {
        ttl_ms: wanted.ttl_ms.min(limits::TERRAFORM_FIRST_TTL_MS_MAX),
        ..wanted.clone()
    };
    let outcome = execute(entrance, first.into()).await?;
    let fencing_token = match outcome {
        Outcome::Locked { fencing_token, .. } if wanted.ttl_ms > limits::TERRAFORM_FIRST_TTL_MS_MAX => fencing_token,
        _ => return Ok(outcome),
    };
    let extend = Command::Extend {
        resource: wanted.resource,
        owner: wanted.owner,
        ttl_ms: wanted.ttl_ms,
        hold: HoldId::Token(fencing_token),
        is_final: false,
    };
    let why = match entrance.request(Request::Command(extend), entrance.timeout).await {
        Ok(answered) if matches!(answered.outcome, Outcome::Extended { .. }) => return Ok(outcome),
        Ok(_) => "the hold has ended".to_owned(),
        Err(error) => error.to_string(),
    };
    let detail = format!(
        "the lock was granted, but the extension of its lease is not confirmed: {why}; repeat the call with the same ID"
    );
    Err(Problem::new(Kind::Unknown, detail))
}

async fn execute(entrance: &Entrance, request: Request) -> Result<Outcome, Problem> {
    Ok(entrance.request(request, entrance.timeout).await?.outcome)
}

fn owner_of(body: &[u8]) -> Result<Owner, Problem> {
    if body.is_empty() {
        let detail = r#"the call has no body; send a unique owner, as in {"ID": "4f9c2a61"}"#;
        return Err(Problem::new(Kind::InvalidInput, detail));
    }
    owner_without_session(parse::<Run>(body)?.id.as_bytes()).map_err(|why| Problem::new(Kind::InvalidInput, why))
}

/// A holder as Terraform shows it, also one that uses another protocol.
fn describe(holder: &Holder) -> Value {
    let (id, info) = (holder.owner.to_string(), holder.info.as_str());
    let run = serde_json::from_str::<Value>(info).ok().filter(|run| run["ID"] == id);
    run.unwrap_or_else(|| json!({ "ID": id, "Who": info }))
}
