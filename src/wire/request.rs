//! The encoding and validation of requests to the lock service.
//!
//! An invalid request is returned as an error for that request; the stream continues.

use std::time::Duration;

use super::lock::{encode_list, hold_from_parts, hold_to_parts, permits_to_part};
use super::pb;
use super::reply::{decode_bookmark, encode_bookmark};
use crate::clock::millis;
use crate::limits;
use crate::lock::{Acquire, Command, Query, Request, WatchRequest};
use crate::types::{
    AcquisitionId, FencingToken, Identity, Info, InvalidInput, Owner, PartitionId, Resource, check_lock_delay,
    check_permits, check_prefix, check_ttl,
};
use pb::pipeline_request::Operation;

impl TryFrom<pb::LockRequest> for Acquire {
    type Error = InvalidInput;

    fn try_from(request: pb::LockRequest) -> Result<Self, InvalidInput> {
        Ok(Self {
            resource: Resource::new(&request.resource)?,
            owner: Owner::new(&request.owner)?,
            acquisition: AcquisitionId(request.acquisition),
            ttl_ms: check_ttl(request.ttl_ms)?,
            permits: check_permits(request.permits)?,
            info: Info::new(&request.info)?,
            lock_delay_ms: check_lock_delay(request.lock_delay_ms)?,
            waits: false,
        })
    }
}

impl TryFrom<pb::ExtendRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::ExtendRequest) -> Result<Self, InvalidInput> {
        Ok(Self::Command(Command::Extend {
            resource: Resource::new(&request.resource)?,
            owner: Owner::new(&request.owner)?,
            ttl_ms: check_ttl(request.ttl_ms)?,
            hold: hold_from_parts(request.fencing_token, request.acquisition),
            is_final: request.is_final,
        }))
    }
}

impl TryFrom<pb::UnlockRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::UnlockRequest) -> Result<Self, InvalidInput> {
        Ok(Self::Command(Command::Unlock {
            resource: Resource::new(&request.resource)?,
            owner: Owner::new(&request.owner)?,
            hold: hold_from_parts(request.fencing_token, request.acquisition),
        }))
    }
}

impl TryFrom<pb::LeaveRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::LeaveRequest) -> Result<Self, InvalidInput> {
        Ok(Self::Command(Command::Leave {
            resource: Resource::new(&request.resource)?,
            owner: Owner::new(&request.owner)?,
            acquisition: AcquisitionId(request.acquisition),
        }))
    }
}

impl TryFrom<pb::SetInfoRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::SetInfoRequest) -> Result<Self, InvalidInput> {
        Ok(Self::Command(Command::SetInfo {
            resource: Resource::new(&request.resource)?,
            owner: Owner::new(&request.owner)?,
            fencing_token: FencingToken(request.fencing_token),
            info: Info::new(&request.info)?,
        }))
    }
}

impl TryFrom<pb::GetRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::GetRequest) -> Result<Self, InvalidInput> {
        let resource = Resource::new(&request.resource)?;
        Ok(Self::Query(Query::Get { resource }))
    }
}

impl TryFrom<pb::KeepAliveRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::KeepAliveRequest) -> Result<Self, InvalidInput> {
        let decode = |hold: pb::HoldReference| Ok((Resource::new(&hold.resource)?, FencingToken(hold.fencing_token)));
        let holds: Vec<_> = request.holds.into_iter().map(decode).collect::<Result<_, _>>()?;
        let ttl_ms = check_ttl(request.ttl_ms)?;
        let size = |(name, _): &(Resource, _)| limits::kept_alive_bytes(name.as_str());
        match holds.iter().map(size).sum() {
            // With more, the reply could be too large.
            1..=limits::KEPT_ALIVE_BYTES_MAX => Ok(Self::Command(Command::KeepAlive {
                holds,
                ttl_ms,
                by: Identity::default(),
            })),
            bytes => Err(InvalidInput::BadHolds(bytes)),
        }
    }
}

impl TryFrom<pb::ForceReleaseRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::ForceReleaseRequest) -> Result<Self, InvalidInput> {
        Ok(Self::Command(Command::ForceRelease {
            resource: Resource::new(&request.resource)?,
            fencing_token: FencingToken(request.fencing_token),
            skips_delay: request.skips_delay,
            by: Identity::default(),
        }))
    }
}

impl TryFrom<pb::ListRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::ListRequest) -> Result<Self, InvalidInput> {
        Ok(Self::Query(request.try_into()?))
    }
}

impl TryFrom<pb::WatchRequest> for Request {
    type Error = InvalidInput;

    fn try_from(request: pb::WatchRequest) -> Result<Self, InvalidInput> {
        Ok(Self::Watch(WatchRequest {
            partition: PartitionId(request.partition),
            prefix: check_prefix(&request.prefix)?,
            after: request.after.map(decode_bookmark),
        }))
    }
}

/// The time that the client waits for the reply.
#[must_use]
pub const fn timeout_of(request: &pb::PipelineRequest) -> Duration {
    match request.timeout_ms {
        0 => Duration::MAX,
        timeout_ms => Duration::from_millis(timeout_ms),
    }
}

/// Decodes a request in a pipeline to its id and the validated request.
///
/// # Errors
/// [`InvalidInput`] in the second part if the request is invalid. The id is valid in any case, and the stream
/// continues.
pub fn decode_request(request: pb::PipelineRequest) -> (u64, Result<Request, InvalidInput>) {
    let operation = request.operation.ok_or(InvalidInput::NoOperation);
    let decode = |operation| Ok(decode_operation(operation)?.with_identity(&Identity::new(&request.identity)?));
    (request.id, operation.and_then(decode))
}

/// Validates an operation.
///
/// # Errors
/// [`InvalidInput`] if it is invalid.
pub fn decode_operation(operation: Operation) -> Result<Request, InvalidInput> {
    match operation {
        Operation::TryLock(operation) => Acquire::try_from(operation).map(Request::from),
        Operation::Lock(operation) => Acquire::try_from(operation).map(|wanted| wanted.waiting().into()),
        Operation::Extend(operation) => operation.try_into(),
        Operation::Unlock(operation) => operation.try_into(),
        Operation::Leave(operation) => operation.try_into(),
        Operation::SetInfo(operation) => operation.try_into(),
        Operation::Get(operation) => operation.try_into(),
        Operation::KeepAlive(operation) => operation.try_into(),
        Operation::ForceRelease(operation) => operation.try_into(),
        Operation::List(operation) => operation.try_into(),
        Operation::Watch(operation) => operation.try_into(),
    }
}

/// The timeout of a node, for a client that waits for `timeout`: three quarters of it.
///
/// If a request entered the log later, its reply would probably arrive too late, and the client would not know whether
/// it took effect. With the shorter timeout, the node can refuse the request in time.
#[must_use]
pub fn timeout_for_node(timeout: Duration) -> Duration {
    match timeout {
        Duration::MAX => timeout,
        timeout => timeout / 4 * 3,
    }
}

/// The timeout of a client whose node may wait for `wait` before it replies: the reverse of [`timeout_for_node`].
#[must_use]
pub fn timeout_for_wait(wait: Duration) -> Duration {
    (wait / 3).saturating_mul(4)
}

/// Encodes a request in a pipeline, for a client that waits for `timeout`.
#[must_use]
pub fn encode_request(id: u64, request: &Request, timeout: Duration) -> pb::PipelineRequest {
    pb::PipelineRequest {
        traceparent: String::new(),
        id,
        operation: Some(encode_operation(request)),
        cluster_id: 0,
        forward: false,
        term: 0,
        stream_deadline_ms: 0,
        identity: match request {
            Request::Command(command) => command.identity().to_owned(),
            Request::Query(_) | Request::Watch(_) => String::new(),
        },
        timeout_ms: match timeout {
            Duration::MAX => 0,
            // Zero would mean no timeout.
            timeout => millis(timeout_for_node(timeout)).max(1),
        },
    }
}

fn encode_operation(request: &Request) -> Operation {
    match request {
        Request::Command(command) => encode_command(command),
        Request::Query(Query::Get { resource }) => Operation::Get(pb::GetRequest {
            resource: resource.as_str().to_owned(),
        }),
        Request::Query(Query::List { partition, range }) => Operation::List(encode_list(*partition, range)),
        Request::Watch(watch) => Operation::Watch(pb::WatchRequest {
            partition: watch.partition.0,
            prefix: watch.prefix.clone(),
            after: watch.after.map(encode_bookmark),
        }),
    }
}

fn encode_command(command: &Command) -> Operation {
    let name = || command.resource().as_str().to_owned();
    let bytes = |owner: &Owner| owner.as_bytes().to_vec().into();
    match command {
        Command::Lock(wanted) if wanted.waits => Operation::Lock(encode_acquire(wanted)),
        Command::Lock(wanted) => Operation::TryLock(encode_acquire(wanted)),
        Command::Extend {
            owner,
            ttl_ms,
            hold,
            is_final,
            ..
        } => {
            let (fencing_token, acquisition) = hold_to_parts(*hold);
            Operation::Extend(pb::ExtendRequest {
                resource: name(),
                owner: bytes(owner),
                ttl_ms: *ttl_ms,
                fencing_token,
                acquisition,
                is_final: *is_final,
            })
        }
        Command::Unlock { owner, hold, .. } => {
            let (fencing_token, acquisition) = hold_to_parts(*hold);
            Operation::Unlock(pb::UnlockRequest {
                resource: name(),
                owner: bytes(owner),
                fencing_token,
                acquisition,
            })
        }
        Command::Leave { owner, acquisition, .. } => Operation::Leave(pb::LeaveRequest {
            resource: name(),
            owner: bytes(owner),
            acquisition: acquisition.0,
        }),
        Command::SetInfo {
            owner,
            fencing_token,
            info,
            ..
        } => Operation::SetInfo(pb::SetInfoRequest {
            resource: name(),
            owner: bytes(owner),
            fencing_token: fencing_token.0,
            info: info.as_str().to_owned(),
        }),
        Command::KeepAlive { holds, ttl_ms, .. } => Operation::KeepAlive(pb::KeepAliveRequest {
            ttl_ms: *ttl_ms,
            holds: holds.iter().map(hold_reference).collect(),
        }),
        Command::ForceRelease {
            fencing_token,
            skips_delay,
            ..
        } => Operation::ForceRelease(pb::ForceReleaseRequest {
            resource: name(),
            fencing_token: fencing_token.0,
            skips_delay: *skips_delay,
        }),
    }
}

fn encode_acquire(wanted: &Acquire) -> pb::LockRequest {
    pb::LockRequest {
        resource: wanted.resource.as_str().to_owned(),
        owner: wanted.owner.as_bytes().to_vec().into(),
        ttl_ms: wanted.ttl_ms,
        acquisition: wanted.acquisition.0,
        permits: permits_to_part(wanted.permits),
        info: wanted.info.as_str().to_owned(),
        lock_delay_ms: wanted.lock_delay_ms,
    }
}

fn hold_reference((resource, fencing_token): &(Resource, FencingToken)) -> pb::HoldReference {
    pb::HoldReference {
        resource: resource.as_str().to_owned(),
        fencing_token: fencing_token.0,
    }
}
