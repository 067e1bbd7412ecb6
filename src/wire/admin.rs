//! The encoding of administration requests and replies.
//!
//! An error contains a kind, on which the caller can act, and a text for users.

use prost::Message as _;

use super::map::{decode_map_command, encode_node};
use super::{DecodeError, pb};
use crate::admin::{AdminRequest, Admission, RemovalStep};
use crate::map::{MapCommand, MapNode};
use crate::types::{ClusterId, NodeId, PartitionId};
use pb::remove_node_request::Step;

/// Encodes a request to add a node, for any cluster.
#[must_use]
pub fn encode_admit(id: Option<NodeId>, node: &MapNode) -> pb::AdmitNodeRequest {
    pb::AdmitNodeRequest {
        node: Some(encode_node(id.unwrap_or_default(), node)),
        cluster_id: 0,
    }
}

/// Decodes a request to add a node.
///
/// # Errors
/// [`DecodeError`] if the node is missing, or if a value is above its limit.
pub fn decode_admit(request: pb::AdmitNodeRequest) -> Result<AdminRequest, DecodeError> {
    // This uses the same checks as for a command in a log.
    let command = pb::MapCommand {
        kind: pb::MapCommandKind::Admit.into(),
        nodes: request.node.into_iter().collect(),
        ..pb::MapCommand::default()
    };
    match decode_map_command(&command.encode_to_vec())? {
        MapCommand::Admit { id, node } => Ok(AdminRequest::Admit { id, node }),
        _ => Err(DecodeError::Missing("the node")),
    }
}

/// Encodes an admission.
#[must_use]
pub fn encode_admission(admission: Admission) -> pb::AdmitNodeReply {
    pb::AdmitNodeReply {
        node_id: admission.node_id.0,
        cluster_id: admission.cluster_id.0,
        cluster: admission.cluster,
        partitions: admission.partitions,
    }
}

/// Decodes an admission.
#[must_use]
pub fn decode_admission(reply: pb::AdmitNodeReply) -> Admission {
    Admission {
        node_id: NodeId(reply.node_id),
        cluster_id: ClusterId(reply.cluster_id),
        cluster: reply.cluster,
        partitions: reply.partitions,
    }
}

/// Encodes a step of a removal, for any cluster.
#[must_use]
pub fn encode_removal(node: NodeId, step: RemovalStep) -> pb::RemoveNodeRequest {
    let (step, partition) = match step {
        RemovalStep::Check(partition) => (Step::Check, partition),
        RemovalStep::Begin => (Step::Begin, PartitionId(0)),
        RemovalStep::Watch => (Step::Watch, PartitionId(0)),
        RemovalStep::Drain => (Step::Drain, PartitionId(0)),
        RemovalStep::WatchDrain => (Step::WatchDrain, PartitionId(0)),
        RemovalStep::Cancel => (Step::Cancel, PartitionId(0)),
    };
    pb::RemoveNodeRequest {
        node_id: node.0,
        step: step.into(),
        partition: partition.0,
        cluster_id: 0,
    }
}

/// Decodes a step of a removal.
///
/// # Errors
/// [`DecodeError`] if the step or the node is missing.
pub fn decode_removal(request: pb::RemoveNodeRequest) -> Result<AdminRequest, DecodeError> {
    if request.node_id == 0 {
        return Err(DecodeError::Missing("the node"));
    }
    let step = match Step::try_from(request.step).unwrap_or_default() {
        Step::Unspecified => return Err(DecodeError::Missing("a known step")),
        Step::Check => RemovalStep::Check(PartitionId(request.partition)),
        Step::Begin => RemovalStep::Begin,
        Step::Watch => RemovalStep::Watch,
        Step::Drain => RemovalStep::Drain,
        Step::WatchDrain => RemovalStep::WatchDrain,
        Step::Cancel => RemovalStep::Cancel,
    };
    Ok(AdminRequest::Remove(NodeId(request.node_id), step))
}
