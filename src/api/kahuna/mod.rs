//! The protocol of Kahuna, a lock server for .NET, over gRPC and over REST.
//!
//! Each call is one request. An error is a type of response, and never a status of the transport.

mod grpc;
mod rest;

use std::time::Duration;

use super::entrance::{Answered, Entrance};
use crate::clock::{Clock, SystemClock, millis};
use crate::error::RequestError;
use crate::lock::{Acquire, Command, HoldId, Outcome, Query, Request};
use crate::types::{AcquisitionId, Owner, Resource, check_ttl};
pub use grpc::add;
use pb::{LockDurability, ResponseType};
pub use rest::router;

#[expect(clippy::all, reason = "generated")]
mod pb {
    include!("../../../proto/kahuna/generated.rs");
}

/// An ephemeral lock is kapu's lock with this text before its name.
pub const EPHEMERAL_PREFIX: &str = ".ephemeral/";

#[derive(Clone, Copy)]
enum Operation {
    TryLock { expires_ms: i32 },
    Extend { expires_ms: i32 },
    Unlock,
    Get,
}

/// A call as it has arrived.
struct Call<'a> {
    operation: Operation,
    resource: &'a str,
    owner: &'a [u8],
    durability: i32,
}

/// The response to `GetLock` has the fields of all others.
type Reply = pb::GetLockResponse;

impl Call<'_> {
    async fn answer(self, entrance: &Entrance, timeout: Duration) -> Reply {
        let Some(request) = self.request() else {
            return reply(ResponseType::InvalidInput);
        };
        match entrance.request(request, timeout).await {
            Ok(Answered { outcome, leader }) => Reply {
                // Clients may send their next call to this URL.
                served_from: leader.map(|address| entrance.url_of(&address)),
                ..reply_of(outcome)
            },
            Err(RequestError::InvalidInput(_)) => reply(ResponseType::InvalidInput),
            // Kahuna has no type for an unknown result. Its clients repeat the call with the same owner, and so find
            // out.
            Err(error) if error.is_retryable() => reply(ResponseType::MustRetry),
            Err(_) => reply(ResponseType::Errored),
        }
    }

    /// `None` if the call is invalid.
    fn request(&self) -> Option<Request> {
        let (resource, hold) = (self.name()?, HoldId::Any);
        let owner = Owner::new(self.owner).ok().filter(|owner| owner.session().is_none());
        let ttl_ms = |expires_ms| check_ttl(u64::try_from(expires_ms).ok()?).ok();
        Some(match self.operation {
            Operation::TryLock { expires_ms } => {
                Acquire::new(resource, owner?, ttl_ms(expires_ms)?, AcquisitionId::default()).into()
            }
            Operation::Extend { expires_ms } => Request::Command(Command::Extend {
                resource,
                owner: owner?,
                ttl_ms: ttl_ms(expires_ms)?,
                hold,
                is_final: false,
            }),
            Operation::Unlock => Request::Command(Command::Unlock {
                resource,
                owner: owner?,
                hold,
            }),
            Operation::Get => Request::Query(Query::Get { resource }),
        })
    }

    /// The name of the lock in kapu.
    fn name(&self) -> Option<Resource> {
        let name = Resource::new(self.resource).ok()?;
        match LockDurability::try_from(self.durability).ok()? {
            LockDurability::Ephemeral => Resource::new(&format!("{EPHEMERAL_PREFIX}{name}")).ok(),
            LockDurability::Persistent => (!self.resource.starts_with(EPHEMERAL_PREFIX)).then_some(name),
        }
    }
}

fn reply(kind: ResponseType) -> Reply {
    Reply {
        r#type: kind.into(),
        ..Reply::default()
    }
}

fn reply_of(outcome: Outcome) -> Reply {
    let with_token = |kind, token: u64| Reply {
        fencing_token: token.cast_signed(),
        ..reply(kind)
    };
    match outcome {
        Outcome::Locked { fencing_token, .. } => with_token(ResponseType::Locked, fencing_token.0),
        Outcome::Extended { fencing_token, .. } => with_token(ResponseType::Extended, fencing_token.0),
        Outcome::Got { holder, .. } => Reply {
            owner: Some(holder.owner.as_bytes().to_vec().into()),
            expires_physical: (millis(SystemClock.wall()) + holder.expires_in_ms).cast_signed(),
            ..with_token(ResponseType::Got, holder.fencing_token.0)
        },
        Outcome::Busy(_) | Outcome::Paused { .. } => reply(ResponseType::Busy),
        Outcome::Unlocked => reply(ResponseType::Unlocked),
        Outcome::LockDoesNotExist => reply(ResponseType::LockDoesNotExist),
        Outcome::InvalidOwner => reply(ResponseType::InvalidOwner),
        _ => reply(ResponseType::Errored),
    }
}
