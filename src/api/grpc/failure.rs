//! Converts the errors of unary calls to gRPC statuses.
//!
//! Each status from this module has the metadata `kapu-failure`. A status without it comes from the transport, and then
//! it is not known whether the request took effect.

use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::api::entrance::LEADER_KEY;
use crate::error::{AdminError, Denied, NotLeader, RequestError};
use crate::limits::BODY_TIME_MAX;

/// The status for `error`, as documented in `lock.proto`.
pub fn status_of(error: &RequestError) -> Status {
    let (code, kind) = match error {
        RequestError::InvalidInput(_) => (Code::InvalidArgument, "invalid-input"),
        RequestError::NotLeader(error) => return status_of_not_leader(error),
        RequestError::Denied(denied) => return status_of_denied(denied),
        RequestError::Overloaded(_) => (Code::ResourceExhausted, "overloaded"),
        RequestError::Full(_) => (Code::ResourceExhausted, "full"),
        RequestError::Expired => (Code::Aborted, "expired"),
        RequestError::OtherCluster(_) => (Code::FailedPrecondition, "other-cluster"),
        RequestError::Stopping => (Code::Aborted, "stopping"),
        RequestError::Unknown(_) => (Code::Unknown, "unknown"),
    };
    status(code, kind, error, MetadataMap::new())
}

/// The status for `error`, as documented in `cluster.proto`.
pub(super) fn admin_status_of(error: &AdminError) -> Status {
    let (code, kind) = match error {
        AdminError::NotLeader(error) => return status_of_not_leader(error),
        AdminError::NoPartition(..) | AdminError::Refused(_) => (Code::InvalidArgument, "refused"),
        AdminError::Denied(denied) => return status_of_denied(denied),
        AdminError::NotNow(_) => (Code::Unavailable, "not-now"),
        AdminError::Unreachable(_) => (Code::Aborted, "stopping"),
        AdminError::Unknown(_) => (Code::Unknown, "unknown"),
    };
    status(code, kind, error, MetadataMap::new())
}

/// The status for a limit of the connection.
pub fn status_of_full(detail: &str) -> Status {
    status(Code::ResourceExhausted, "full", &detail, MetadataMap::new())
}

/// The status for a request that has not arrived completely in time. Its code is the usual one for a retry, because
/// the clients of etcd and Kahuna get it too.
pub fn status_of_late_body() -> Status {
    let text = format!("the body did not arrive completely within {BODY_TIME_MAX:?}, so the request had no effect");
    status(Code::Unavailable, "expired", &text, MetadataMap::new())
}

/// The status for a body above its limit. tonic uses the same code for a large message in a stream.
pub fn status_of_large_body(limit: usize) -> Status {
    Status::out_of_range(format!("the request is too large; send at most {limit} bytes"))
}

pub fn status_of_denied(denied: &Denied) -> Status {
    let (code, kind) = match denied {
        Denied::Unauthenticated(_) => (Code::Unauthenticated, "unauthenticated"),
        Denied::Forbidden(_) => (Code::PermissionDenied, "forbidden"),
    };
    status(code, kind, denied, MetadataMap::new())
}

/// The metadata contains the address of the leader.
fn status_of_not_leader(error: &NotLeader) -> Status {
    let mut metadata = MetadataMap::new();
    put(&mut metadata, "kapu-partition", &error.partition.to_string());
    put(&mut metadata, "kapu-partitions", &error.partitions.to_string());
    if let Some(leader) = &error.leader {
        put(&mut metadata, "kapu-leader-node", &leader.node.to_string());
        put(&mut metadata, LEADER_KEY, &leader.address);
    }
    status(Code::FailedPrecondition, "not-leader", error, metadata)
}

/// The status for invalid metadata.
pub fn invalid_input(text: &str) -> Status {
    status(Code::InvalidArgument, "invalid-input", &text, MetadataMap::new())
}

fn status(code: Code, kind: &str, error: &impl ToString, mut metadata: MetadataMap) -> Status {
    put(&mut metadata, "kapu-failure", kind);
    Status::with_metadata(code, error.to_string(), metadata)
}

/// Adds a value, unless it is empty or not allowed in a header.
pub(super) fn put(metadata: &mut MetadataMap, key: &'static str, text: &str) {
    if let Ok(value) = text.parse()
        && !text.is_empty()
    {
        metadata.insert(key, value);
    }
}
