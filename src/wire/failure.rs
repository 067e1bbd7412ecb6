//! The encoding of the errors of requests.
//!
//! The wire format contains what a caller can act on: the kind, the leader, the limit, the invalid value. The text is
//! only for display and is not decoded. If the code is unknown, the caller must treat the reply as lost.

use super::{DecodeError, pb};
use crate::error::{Denied, LeaderHint, NotLeader, Overloaded, RequestError};
use crate::types::{ClusterId, Full, InvalidInput, NodeId, PartitionId, Term};
use pb::failure::Code;
use pb::invalid_input::Kind;

pub(super) fn encode_failure(error: &RequestError) -> pb::Failure {
    let mut failure = pb::Failure {
        message: error.to_string(),
        ..pb::Failure::default()
    };
    let code = match error {
        RequestError::InvalidInput(input) => {
            failure.invalid_input = Some(encode_input(input));
            failure.limit = match *input {
                InvalidInput::PermitsAboveSetting(limit) => limit.into(),
                InvalidInput::InfoAboveSetting(limit) => limit as u64,
                _ => 0,
            };
            Code::InvalidInput
        }
        RequestError::NotLeader(error) => {
            failure.not_leader = Some(encode_not_leader(error));
            Code::NotLeader
        }
        RequestError::Overloaded(error) => {
            failure.limit = error.limit as u64;
            Code::Overloaded
        }
        RequestError::Full(full) => {
            let (code, limit) = match *full {
                Full::Node(limit) => (Code::NodeFull, limit),
                Full::Owner(limit) => (Code::OwnerFull, limit),
                Full::Line(limit) => (Code::LineFull, limit),
                Full::Session(limit) => (Code::SessionFull, limit),
                Full::Watchers(limit) => (Code::WatchersFull, limit),
            };
            failure.limit = limit;
            code
        }
        RequestError::OtherCluster(cluster) => {
            failure.cluster_id = cluster.0;
            Code::OtherCluster
        }
        RequestError::Denied(Denied::Unauthenticated(_)) => Code::Unauthenticated,
        RequestError::Denied(Denied::Forbidden(_)) => Code::Forbidden,
        RequestError::Expired => Code::Expired,
        RequestError::Stopping => Code::Stopping,
        RequestError::Unknown(_) => Code::Unknown,
    };
    failure.code = code.into();
    failure
}

fn encode_not_leader(error: &NotLeader) -> pb::NotLeader {
    let leader = error.leader.as_ref();
    pb::NotLeader {
        partition: error.partition.0,
        partitions: error.partitions,
        leader_node: leader.map_or(0, |leader| leader.node.0),
        leader_term: leader.map_or(0, |leader| leader.term.0),
        leader_address: leader.map_or_else(String::new, |leader| leader.address.clone()),
    }
}

fn encode_input(input: &InvalidInput) -> pb::InvalidInput {
    let (kind, value) = match *input {
        InvalidInput::EmptyResource => (Kind::EmptyResource, 0),
        InvalidInput::LongResource(length) => (Kind::LongResource, length as u64),
        InvalidInput::EmptyOwner => (Kind::EmptyOwner, 0),
        InvalidInput::BinaryOwner => (Kind::BinaryOwner, 0),
        InvalidInput::BadIdentity => (Kind::BadIdentity, 0),
        InvalidInput::LongOwner(length) => (Kind::LongOwner, length as u64),
        InvalidInput::BadTtl(ttl_ms) => (Kind::BadTtl, ttl_ms),
        InvalidInput::LongInfo(length) => (Kind::LongInfo, length as u64),
        InvalidInput::ManyPermits(permits) => (Kind::ManyPermits, permits.into()),
        // Older clients know these kinds. They show the smallest value that is too large.
        InvalidInput::PermitsAboveSetting(limit) => (Kind::ManyPermits, u64::from(limit) + 1),
        InvalidInput::InfoAboveSetting(limit) => (Kind::LongInfo, (limit as u64).saturating_add(1)),
        InvalidInput::LongDelay(delay_ms) => (Kind::LongDelay, delay_ms.into()),
        InvalidInput::BadHolds(bytes) => (Kind::ManyHolds, bytes as u64),
        InvalidInput::SessionPartition(partition) => (Kind::SessionPartition, partition.0.into()),
        InvalidInput::SessionExtension => (Kind::SessionExtension, 0),
        InvalidInput::LeaseLink => (Kind::LeaseLink, 0),
        InvalidInput::NoOperation => (Kind::NoOperation, 0),
        InvalidInput::Other => (Kind::Unspecified, 0),
    };
    pb::InvalidInput {
        kind: kind.into(),
        value,
    }
}

pub(super) fn decode_failure(failure: &pb::Failure) -> Result<RequestError, DecodeError> {
    Ok(match Code::try_from(failure.code).unwrap_or_default() {
        Code::Unspecified => return Err(DecodeError::Missing("a known kind of failure")),
        Code::InvalidInput => decode_input(failure.invalid_input.unwrap_or_default(), failure.limit).into(),
        Code::NotLeader => decode_not_leader(failure.not_leader.clone().unwrap_or_default()).into(),
        Code::Overloaded => RequestError::Overloaded(Overloaded {
            what: "a queue in the node",
            limit: usize::try_from(failure.limit).unwrap_or(usize::MAX),
        }),
        Code::NodeFull => Full::Node(failure.limit).into(),
        Code::OwnerFull => Full::Owner(failure.limit).into(),
        Code::LineFull => Full::Line(failure.limit).into(),
        Code::SessionFull => Full::Session(failure.limit).into(),
        Code::WatchersFull => Full::Watchers(failure.limit).into(),
        Code::OtherCluster => RequestError::OtherCluster(ClusterId(failure.cluster_id)),
        Code::Unauthenticated => Denied::Unauthenticated(failure.message.clone()).into(),
        Code::Forbidden => Denied::Forbidden(failure.message.clone()).into(),
        Code::Expired => RequestError::Expired,
        Code::Stopping => RequestError::Stopping,
        Code::Unknown => RequestError::Unknown("the node does not know the outcome"),
    })
}

fn decode_not_leader(not_leader: pb::NotLeader) -> NotLeader {
    let leader = (not_leader.leader_node != 0).then_some(LeaderHint {
        node: NodeId(not_leader.leader_node),
        term: Term(not_leader.leader_term),
        address: not_leader.leader_address,
    });
    NotLeader {
        partition: PartitionId(not_leader.partition),
        partitions: not_leader.partitions,
        leader,
    }
}

/// `limit` is zero, unless the input is above a setting of the node.
fn decode_input(input: pb::InvalidInput, limit: u64) -> InvalidInput {
    let value = if limit > 0 { limit } else { input.value };
    let length = usize::try_from(value).unwrap_or(usize::MAX);
    let number = u32::try_from(value).unwrap_or(u32::MAX);
    match Kind::try_from(input.kind).unwrap_or_default() {
        Kind::Unspecified => InvalidInput::Other,
        Kind::EmptyResource => InvalidInput::EmptyResource,
        Kind::LongResource => InvalidInput::LongResource(length),
        Kind::EmptyOwner => InvalidInput::EmptyOwner,
        Kind::BinaryOwner => InvalidInput::BinaryOwner,
        Kind::BadIdentity => InvalidInput::BadIdentity,
        Kind::LongOwner => InvalidInput::LongOwner(length),
        Kind::BadTtl => InvalidInput::BadTtl(input.value),
        Kind::LongInfo if limit > 0 => InvalidInput::InfoAboveSetting(length),
        Kind::ManyPermits if limit > 0 => InvalidInput::PermitsAboveSetting(number),
        Kind::LongInfo => InvalidInput::LongInfo(length),
        Kind::ManyPermits => InvalidInput::ManyPermits(number),
        Kind::LongDelay => InvalidInput::LongDelay(number),
        Kind::ManyHolds => InvalidInput::BadHolds(length),
        Kind::SessionPartition => InvalidInput::SessionPartition(PartitionId(number)),
        Kind::SessionExtension => InvalidInput::SessionExtension,
        Kind::LeaseLink => InvalidInput::LeaseLink,
        Kind::NoOperation => InvalidInput::NoOperation,
    }
}
