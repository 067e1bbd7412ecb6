//! The protocol of Kahuna, a lock server for .NET, over gRPC and over REST.
//!
//! Each call is one request. A failed request gets a normal response, whose field `type` names the error. Only a call
//! that is refused or cannot be read, and the end of a batch, have a status of the transport.

mod grpc;
mod rest;

use std::fmt::Display;
use std::time::Duration;

use super::entrance::{Answered, Entrance};
use super::owner::owner_without_session;
use crate::clock::{Clock, millis};
use crate::error::RequestError;
use crate::limits::{RESOURCE_BYTES_MAX, TTL_MS_MAX, TTL_MS_MIN};
use crate::lock::{Acquire, Command, HoldId, Outcome, Query, Request};
use crate::types::{AcquisitionId, Owner, Resource, check_ttl};
use pb::{LockDurability, ResponseType};
pub use rest::must_retry_reply;

#[expect(clippy::all, reason = "generated")]
mod pb {
    include!("../../../proto/kahuna/generated.rs");
}

/// An ephemeral lock is kapu's lock with this text before its name.
pub const EPHEMERAL_PREFIX: &str = ".ephemeral/";
const EPHEMERAL_NAME_BYTES_MAX: usize = RESOURCE_BYTES_MAX - EPHEMERAL_PREFIX.len();

/// A reason may repeat a value of the request. Only this many of its characters are sent.
const REASON_CHARS_MAX: usize = 300;

/// The advice for a gRPC call to Kahuna's other services.
pub fn advice_if_not_served(path: &str) -> Option<&'static str> {
    let mut prefixes = ["/KeyValuer/", "/Sequencer/"].into_iter();
    let advice = "it serves only Kahuna's locks, and has no keys, sequences or transactions. See COMPATIBILITY.md";
    prefixes.any(|prefix| path.starts_with(prefix)).then_some(advice)
}

pub fn router() -> axum::Router {
    grpc::router().merge(rest::router())
}

#[derive(Clone, Copy)]
enum Operation {
    TryLock,
    Extend,
    Unlock,
    Get,
}

/// A call as it has arrived.
struct Call<'a> {
    operation: Operation,
    resource: &'a str,
    owner: &'a [u8],
    /// Only `TryLock` and `Extend` use it.
    expires_ms: i32,
    durability: i32,
}

/// The response to `GetLock` has the fields of all others.
type Reply = pb::GetLockResponse;

/// A call without an outcome: the type of its response, and the reason.
struct Failure(ResponseType, String);

impl Failure {
    fn invalid(reason: impl ToString) -> Self {
        Self(ResponseType::InvalidInput, reason.to_string())
    }

    fn durability(value: impl Display) -> Self {
        Self::invalid(format_args!(
            "durability is {value}; give the number 0 for an ephemeral lock, or 1 for a persistent one"
        ))
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let kind = match &error {
            RequestError::InvalidInput(_) => ResponseType::InvalidInput,
            // Kahuna has no type for an unknown result. Its clients repeat the call with the same owner, and so find
            // out.
            error if error.is_retryable() => ResponseType::MustRetry,
            _ => ResponseType::Errored,
        };
        Self(kind, error.to_string())
    }
}

impl From<Failure> for Reply {
    fn from(Failure(kind, reason): Failure) -> Self {
        tracing::debug!("a call of Kahuna gets the type {}: {reason}", kind.as_str_name());
        Self {
            detail: Some(shorten(reason)),
            ..reply(kind)
        }
    }
}

/// Removes the middle of a long reason, because its end says what to do.
fn shorten(reason: String) -> String {
    let (chars, half) = (reason.chars().count(), REASON_CHARS_MAX / 2);
    if chars <= REASON_CHARS_MAX {
        return reason;
    }
    let (start, end) = (reason.chars().take(half), reason.chars().skip(chars - half));
    start.chain("...".chars()).chain(end).collect()
}

impl Call<'_> {
    async fn answer(self, entrance: &Entrance, timeout: Duration) -> Result<Reply, Failure> {
        let Answered { outcome, leader } = entrance.request(self.request()?, timeout).await?;
        Ok(Reply {
            // Clients may send their next call to this URL.
            served_from: leader.map(|address| entrance.url_of(&address)),
            ..reply_of(self.operation, outcome, entrance.clock())
        })
    }

    fn request(&self) -> Result<Request, Failure> {
        let (resource, hold) = (self.name()?, HoldId::Any);
        Ok(match self.operation {
            Operation::TryLock => {
                Acquire::new(resource, self.owner()?, self.ttl_ms()?, AcquisitionId::default()).into()
            }
            Operation::Extend => Request::Command(Command::Extend {
                resource,
                owner: self.owner()?,
                ttl_ms: self.ttl_ms()?,
                hold,
                is_final: false,
            }),
            Operation::Unlock => Request::Command(Command::Unlock {
                resource,
                owner: self.owner()?,
                hold,
            }),
            Operation::Get => Request::Query(Query::Get { resource }),
        })
    }

    fn ttl_ms(&self) -> Result<u64, Failure> {
        check_ttl(u64::try_from(self.expires_ms).unwrap_or_default()).map_err(|_| {
            let found = match self.expires_ms {
                0 => "missing or 0".to_owned(),
                ms => ms.to_string(),
            };
            Failure::invalid(format_args!(
                "expiresMs is {found}; give a lease of {TTL_MS_MIN} to {TTL_MS_MAX} ms"
            ))
        })
    }

    fn owner(&self) -> Result<Owner, Failure> {
        owner_without_session(self.owner).map_err(Failure::invalid)
    }

    /// The name of the lock in kapu.
    fn name(&self) -> Result<Resource, Failure> {
        let check = |name: &str| Resource::new(name).map_err(Failure::invalid);
        let bytes = self.resource.len();
        match LockDurability::try_from(self.durability) {
            Ok(LockDurability::Ephemeral) if !(1..=EPHEMERAL_NAME_BYTES_MAX).contains(&bytes) => {
                Err(Failure::invalid(format_args!(
                    "the resource name has {bytes} bytes; give 1 to {EPHEMERAL_NAME_BYTES_MAX} bytes for an ephemeral lock"
                )))
            }
            Ok(LockDurability::Ephemeral) => check(&format!("{EPHEMERAL_PREFIX}{}", self.resource)),
            Ok(LockDurability::Persistent) if !self.resource.starts_with(EPHEMERAL_PREFIX) => check(self.resource),
            Ok(LockDurability::Persistent) => Err(Failure::invalid(format_args!(
                "the name of a persistent lock must not begin with {EPHEMERAL_PREFIX}"
            ))),
            Err(_) => Err(Failure::durability(self.durability)),
        }
    }
}

fn reply(kind: ResponseType) -> Reply {
    Reply {
        r#type: kind.into(),
        ..Reply::default()
    }
}

fn reply_of(operation: Operation, outcome: Outcome, clock: &dyn Clock) -> Reply {
    let with_token = |kind, token: u64| Reply {
        fencing_token: token.cast_signed(),
        ..reply(kind)
    };
    match outcome {
        Outcome::Locked { fencing_token, .. } => with_token(ResponseType::Locked, fencing_token.0),
        Outcome::Extended { fencing_token, .. } => with_token(ResponseType::Extended, fencing_token.0),
        Outcome::Got { holder, .. } => Reply {
            owner: Some(holder.owner.as_bytes().to_vec().into()),
            expires_physical: (millis(clock.wall()) + holder.expires_in_ms).cast_signed(),
            ..with_token(ResponseType::Got, holder.fencing_token.0)
        },
        // An extension of Kahuna has no token, so a retry would not help.
        Outcome::Paused { .. } if matches!(operation, Operation::Extend) => reply(ResponseType::InvalidOwner),
        Outcome::Busy(_) | Outcome::Paused { .. } => reply(ResponseType::Busy),
        Outcome::Unlocked => reply(ResponseType::Unlocked),
        Outcome::LockDoesNotExist => reply(ResponseType::LockDoesNotExist),
        Outcome::InvalidOwner => reply(ResponseType::InvalidOwner),
        _ => reply(ResponseType::Errored),
    }
}
