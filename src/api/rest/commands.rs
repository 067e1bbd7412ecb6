//! The REST calls that change locks. Each body becomes the request of the gRPC service, and is validated like that.
//!
//! A `u64` is described as `int64`: generators of clients use 32 bits for each format that they do not know.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Extension;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::extract::{int64, whole_ms};
use super::problem::{Kind, Problem};
use super::{Json, Node, answer, respond};
use crate::client::ClientError;
use crate::clock::millis;
use crate::lock::{Acquire, Holder, Outcome};
use crate::types::Identity;
use crate::wire::pb;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Lock {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 1024, example = "orders/42")]
    resource: String,
    /// A text that no other process uses. Two callers with the same owner would both get the lock.
    #[schema(min_length = 1, max_length = 256, example = "host-7 4f9c2a61")]
    owner: String,
    /// The lease from now, in milliseconds.
    #[serde(deserialize_with = "whole_ms")]
    #[schema(minimum = 1, maximum = 86_400_000, example = 30_000)]
    ttl_ms: u64,
    /// How long to wait in line if the lock is busy, in milliseconds. A caller that disconnects leaves the line.
    #[serde(default, deserialize_with = "whole_ms")]
    wait_ms: u64,
    /// How many owners may hold the lock at the same time: 1 by default, and 1024 for readers that share it.
    #[serde(default)]
    #[schema(maximum = 1024)]
    permits: u32,
    /// What the owner tells others about itself.
    #[serde(default)]
    #[schema(max_length = 4096)]
    info: String,
    /// How long the lock stays closed if the owner loses it after its first extend or keep-alive, in milliseconds.
    #[serde(default, deserialize_with = "whole_ms")]
    #[schema(maximum = 86_400_000)]
    lock_delay_ms: u32,
    /// A random number from 1 to 2^63 - 1 that distinguishes the acquisitions of one owner. Use it again in a retry.
    #[serde(default, deserialize_with = "int64")]
    acquisition: u64,
}

#[derive(Serialize, ToSchema)]
struct Locked {
    /// Send it with each write. The storage must refuse a token that is lower than one that it has seen.
    fencing_token: u64,
    /// The lease. Count it from `waited_ms` after you have sent the call.
    expires_in_ms: u64,
    /// The time in the line.
    waited_ms: u64,
    /// The lowest number that no other holder has, from 0.
    slot: u32,
}

/// Take a lock
///
/// If the owner already holds it, this prolongs the lease; send the same `acquisition` and `permits` as before. A busy
/// lock is the error 423, which names the holder.
#[utoipa::path(post, path = "/v1/lock", request_body = Lock, responses(
    (status = OK, body = Locked),
    (status = LOCKED, description = "The lock is busy", body = Problem, content_type = "application/problem+json"),
))]
pub async fn lock(Extension(mut entrance): Node, Json(body): Json<Lock>) -> Result<Response, Problem> {
    let wanted = Acquire::try_from(pb::LockRequest {
        resource: body.resource,
        owner: body.owner.into(),
        ttl_ms: body.ttl_ms,
        acquisition: body.acquisition,
        permits: body.permits,
        info: body.info,
        lock_delay_ms: body.lock_delay_ms,
    })?;
    // A late request gives other owners only a short lease, so their replies need not wait for it.
    entrance.late_requests = wanted.owner.session().map(|_| Arc::default());
    let try_lock = || entrance.request(wanted.clone().into(), entrance.timeout);
    let (start, mut waited_ms) = (entrance.clock().now(), 0);
    let mut answered = try_lock().await?;
    // The lease of the place may end between the turn and the next request.
    while waited_ms < body.wait_ms && matches!(answered.outcome, Outcome::Busy(_) | Outcome::Paused { .. }) {
        // From here on, the owner may get the lock although a request fails.
        let proxy = entrance.proxy();
        let left = Duration::from_millis(body.wait_ms - waited_ms);
        let turn = proxy.wait_for_turn(&wanted, left);
        turn.await.map_err(|error| match error {
            ClientError::Full(_) | ClientError::NotNow(_) => error.into(),
            error => Problem::new(Kind::Unknown, error),
        })?;
        waited_ms = millis(entrance.clock().now() - start);
        answered = try_lock().await.map_err(|error| Problem::new(Kind::Unknown, error))?;
    }
    Ok(respond(answered, |outcome| match outcome {
        Outcome::Locked {
            fencing_token,
            expires_in_ms,
            slot,
        } => Ok(Locked {
            fencing_token: fencing_token.0,
            expires_in_ms,
            waited_ms,
            slot,
        }),
        Outcome::LockDoesNotExist => Err(Problem::new(Kind::NotHeld, ClientError::NoSession(wanted.owner))),
        Outcome::Busy(holder) => Err(busy(holder, &wanted, &entrance.identity())),
        other => Err(other.into()),
    }))
}

/// Adds the reason if the caller may have expected to get the lock although `holder` has it.
fn busy(holder: Holder, wanted: &Acquire, caller: &Identity) -> Problem {
    let is_own = holder.owner.as_bytes() == wanted.owner.as_bytes() && holder.owner.identity() == caller.as_str();
    let reason = if holder.is_lost {
        ""
    } else if is_own {
        ". This call has the same owner. To prolong that hold, send its `acquisition` and `permits`; to hold it with fewer permits, unlock first"
    } else if wanted.permits.0 > 1 {
        ". Possible reasons: the lowest `permits` allow no further holder; other calls wait in line; or this owner holds the lock with more permits. See GET /v1/locks"
    } else {
        ""
    };
    let mut problem = Problem::from(Outcome::Busy(holder));
    problem.detail += reason;
    problem
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Extend {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 1024, example = "orders/42")]
    resource: String,
    /// As in the call that has taken the lock.
    #[schema(min_length = 1, max_length = 256)]
    owner: String,
    /// The lease from now, in milliseconds.
    #[serde(deserialize_with = "whole_ms")]
    #[schema(minimum = 1, maximum = 86_400_000, example = 30_000)]
    ttl_ms: u64,
    /// Identifies the hold, so that a delayed call cannot affect a later one. Default: any hold of the owner.
    #[serde(default, deserialize_with = "int64")]
    fencing_token: u64,
    /// Identifies the hold if its token is not known.
    #[serde(default, deserialize_with = "int64")]
    acquisition: u64,
    /// The owner has finished, and keeps the lock closed for exactly this lease. Only then may the lease become
    /// shorter.
    #[serde(default)]
    is_final: bool,
}

#[derive(Serialize, ToSchema)]
struct Extended {
    fencing_token: u64,
    /// The lease. Count it from the moment at which you have sent the call.
    expires_in_ms: u64,
    /// How many others wait for the lock.
    waiters: u64,
}

fn extended(outcome: Outcome) -> Result<Extended, Outcome> {
    match outcome {
        Outcome::Extended {
            fencing_token,
            expires_in_ms,
            waiters,
        } => Ok(Extended {
            fencing_token: fencing_token.0,
            expires_in_ms,
            waiters,
        }),
        other => Err(other),
    }
}

/// Prolong a lease
///
/// After the errors 404 and 409, the lock is lost.
#[utoipa::path(post, path = "/v1/extend", request_body = Extend, responses((status = OK, body = Extended)))]
pub async fn extend(Extension(entrance): Node, Json(body): Json<Extend>) -> Result<Response, Problem> {
    let request = pb::ExtendRequest {
        resource: body.resource,
        owner: body.owner.into(),
        ttl_ms: body.ttl_ms,
        fencing_token: body.fencing_token,
        acquisition: body.acquisition,
        is_final: body.is_final,
    };
    answer(&entrance, request.try_into()?, extended).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetInfo {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 1024, example = "orders/42")]
    resource: String,
    /// As in the call that has taken the lock.
    #[schema(min_length = 1, max_length = 256)]
    owner: String,
    #[serde(deserialize_with = "int64")]
    fencing_token: u64,
    #[schema(max_length = 4096)]
    info: String,
}

/// Replace what a holder tells about itself
#[utoipa::path(post, path = "/v1/set-info", request_body = SetInfo, responses((status = OK, body = Extended)))]
pub async fn set_info(Extension(entrance): Node, Json(body): Json<SetInfo>) -> Result<Response, Problem> {
    let request = pb::SetInfoRequest {
        resource: body.resource,
        owner: body.owner.into(),
        fencing_token: body.fencing_token,
        info: body.info,
    };
    answer(&entrance, request.try_into()?, extended).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct KeepAlive {
    /// The lease from now, in milliseconds.
    #[serde(deserialize_with = "whole_ms")]
    #[schema(minimum = 1, maximum = 86_400_000, example = 30_000)]
    ttl_ms: u64,
    /// Up to 12 KiB. Each hold counts with its name and 24 bytes.
    #[schema(min_items = 1)]
    holds: Vec<Hold>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Hold {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 1024, example = "orders/42")]
    resource: String,
    #[serde(deserialize_with = "int64")]
    fencing_token: u64,
}

/// The holds that need attention, by their positions in the call.
#[derive(Serialize, ToSchema)]
struct KeptAlive {
    /// They have ended.
    lost: Vec<usize>,
    /// Their partitions have not replied. Send them again.
    failed: Vec<usize>,
    /// Others wait for them.
    wanted: Vec<usize>,
}

/// Prolong many leases
///
/// The status is 200 also if some of them were not prolonged: read `lost` and `failed`.
#[utoipa::path(post, path = "/v1/keep-alive", request_body = KeepAlive, responses((status = OK, body = KeptAlive)))]
pub async fn keep_alive(Extension(entrance): Node, Json(body): Json<KeepAlive>) -> Result<Response, Problem> {
    let reference = |hold: Hold| pb::HoldReference {
        resource: hold.resource,
        fencing_token: hold.fencing_token,
    };
    let request = pb::KeepAliveRequest {
        ttl_ms: body.ttl_ms,
        holds: body.holds.into_iter().map(reference).collect(),
    };
    let reply = |outcome| match outcome {
        Outcome::KeptAlive { lost, wanted, failed } => {
            let wanted = wanted.into_iter().map(|(position, _)| position).collect();
            Ok(KeptAlive { lost, failed, wanted })
        }
        other => Err(other),
    };
    answer(&entrance, request.try_into()?, reply).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Unlock {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 1024, example = "orders/42")]
    resource: String,
    /// As in the call that has taken the lock.
    #[schema(min_length = 1, max_length = 256)]
    owner: String,
    /// Identifies the hold, so that a delayed call cannot affect a later one. Default: any hold of the owner.
    #[serde(default, deserialize_with = "int64")]
    fencing_token: u64,
    /// Identifies the hold if its token is not known.
    #[serde(default, deserialize_with = "int64")]
    acquisition: u64,
}

/// The hold has ended.
#[derive(Serialize, ToSchema)]
struct Unlocked {}

fn unlocked(outcome: Outcome) -> Result<Unlocked, Outcome> {
    match outcome {
        Outcome::Unlocked => Ok(Unlocked {}),
        other => Err(other),
    }
}

/// Release a lock
///
/// After the errors 404 and 409, the hold had ended before.
#[utoipa::path(post, path = "/v1/unlock", request_body = Unlock, responses((status = OK, body = Unlocked)))]
pub async fn unlock(Extension(entrance): Node, Json(body): Json<Unlock>) -> Result<Response, Problem> {
    let request = pb::UnlockRequest {
        resource: body.resource,
        owner: body.owner.into(),
        fencing_token: body.fencing_token,
        acquisition: body.acquisition,
    };
    answer(&entrance, request.try_into()?, unlocked).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForceRelease {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 1024, example = "orders/42")]
    resource: String,
    /// The hold to end. So a later hold is never ended by mistake.
    #[serde(deserialize_with = "int64")]
    fencing_token: u64,
    /// The lock opens at once, also if its owner has set a lock delay.
    #[serde(default)]
    skips_delay: bool,
}

/// End the hold of another owner
#[utoipa::path(post, path = "/v1/force-release", request_body = ForceRelease, responses((status = OK, body = Unlocked)))]
pub async fn force_release(Extension(entrance): Node, Json(body): Json<ForceRelease>) -> Result<Response, Problem> {
    let request = pb::ForceReleaseRequest {
        resource: body.resource,
        fencing_token: body.fencing_token,
        skips_delay: body.skips_delay,
    };
    let reply = |outcome| match outcome {
        Outcome::InvalidOwner => Err(Problem::new(
            Kind::OtherHolder,
            format!(
                "no hold of this lock has the token {}; GET /v1/locks shows the holders and their tokens",
                body.fencing_token
            ),
        )),
        other => Ok(unlocked(other)?),
    };
    answer(&entrance, request.try_into()?, reply).await
}
