//! The encoding of the status of a node.
//!
//! The status is for display and for routing. Replicas do not use it for decisions.

use std::sync::Arc;

use prost::Message as _;

use super::reader::Fields;
use super::snapshot::decode_membership;
use super::{DecodeError, check_limit, pb};
use crate::hlc::Hlc;
use crate::limits;
use crate::raft::{FollowerStatus, Membership, Role};
use crate::status::{Findings, NodeInfo, NodeStatus, PartitionStatus, Warning};
use crate::types::{ClusterId, FeatureLevel, Index, NodeId, PartitionId, Term};

const ROLES: [Role; 4] = [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader];

/// Encodes a status.
#[must_use]
pub fn encode_status(status: NodeStatus) -> pb::StatusReply {
    let node = |info: NodeInfo| pb::NodeInfo {
        node_id: info.node.0,
        address: info.client_address,
        peer_address: info.peer_address,
        priority: info.priority.into(),
        leaving: info.is_leaving,
        draining: info.is_draining,
        zone: info.zone,
        moves: info.moves,
        load: info.load,
        replicas: info.replicas,
        leaderless: info.leaderless,
        level: info.level.0,
        unheard: info.is_unheard,
    };
    let clock_ahead = |(node_id, by_ms): (NodeId, u64)| pb::ClockAhead {
        node_id: node_id.0,
        by_ms,
    };
    let warning = |Warning { topic, text }| pb::Warning { topic, text };
    pb::StatusReply {
        cluster: status.cluster,
        cluster_id: status.cluster_id.0,
        predecessors: status.predecessors.iter().map(|cluster| cluster.0).collect(),
        waits_for: status.waits_for,
        security_hash: status.findings.security_hash,
        first_token: status.findings.first_token,
        warnings: status.findings.warnings.into_iter().map(warning).collect(),
        map_revision: status.map_revision,
        level: status.level.0,
        replication: status.replication,
        system: status.system.as_ref().map(encode_partition),
        node_id: status.node_id.0,
        version: status.version,
        log_engine: status.log_engine,
        disk_is_slow: status.disk_is_slow,
        address: status.client_address,
        nodes: status
            .nodes
            .into_iter()
            .take(limits::STATUS_NODES_MAX)
            .map(node)
            .collect(),
        partitions: status.partitions.iter().map(encode_partition).collect(),
        clocks_ahead: status
            .clocks_ahead
            .into_iter()
            .take(limits::STATUS_NODES_MAX)
            .map(clock_ahead)
            .collect(),
        state_bytes_max: status.state_bytes_max,
        election_timeout_ms: status.election_timeout_ms,
        snapshot_bytes: status.snapshot_bytes,
    }
}

fn encode_partition(status: &PartitionStatus) -> pb::PartitionStatus {
    pb::PartitionStatus {
        partition: status.partition.0,
        role: status.role.as_str().to_owned(),
        term: status.term.0,
        leader: status.leader.map_or(0, |leader| leader.0),
        last: status.last.0,
        commit: status.commit.0,
        applied: status.applied.0,
        durable: status.durable.0,
        applied_at: status.applied_at.map_or(0, |hlc| hlc.0),
        base: status.base.0,
        membership: status.membership.encode(),
        followers: status.followers.iter().map(encode_follower).collect(),
        state_bytes: status.state_bytes,
        pause_ms: status.pause_ms,
        last_token: status.last_token,
        is_catching_up: status.is_catching_up,
    }
}

const fn encode_follower(follower: &FollowerStatus) -> pb::Follower {
    pb::Follower {
        node_id: follower.node.0,
        matched: follower.matched.0,
        live: follower.is_live,
    }
}

/// Decodes the bytes of a [`pb::StatusReply`], which may come from any program at the address of a node.
///
/// # Errors
/// As [`decode_status`]. Also if the bytes are malformed, or would need too much memory.
pub fn decode_status_bytes(bytes: &[u8]) -> Result<NodeStatus, DecodeError> {
    let (memory, limit) = (memory_of_lists(bytes)? as u64, limits::STATUS_BYTES_MAX as u64);
    check_limit("the memory for the lists of a status", memory, limit)?;
    decode_status(pb::StatusReply::decode(bytes).map_err(|_| DecodeError::Malformed("not a status"))?)
}

/// An element of a list needs only two bytes in the reply, but up to 70 times as much in memory. This counts each field
/// as the largest element that it could be. Only partitions have lists inside.
fn memory_of_lists(status: &[u8]) -> Result<usize, DecodeError> {
    const PARTITIONS: u32 = 6;
    const SYSTEM: u32 = 11;
    let (mut fields, mut memory) = (Fields::of(status), 0_usize);
    while let Some(field) = fields.read()? {
        memory = memory.saturating_add(size_of::<pb::PartitionStatus>());
        if let PARTITIONS | SYSTEM = field.number {
            let mut inner = field.message()?;
            while inner.read()?.is_some() {
                memory = memory.saturating_add(size_of::<pb::Follower>());
            }
        }
    }
    Ok(memory)
}

/// Converts a reply that is in memory already. For bytes from the network, use [`decode_status_bytes`].
///
/// # Errors
/// [`DecodeError`] if the node is missing, if a role is unknown, or if there are more nodes or partitions than the
/// limits allow.
pub fn decode_status(reply: pb::StatusReply) -> Result<NodeStatus, DecodeError> {
    let (nodes, clocks) = (reply.nodes.len() as u64, reply.clocks_ahead.len() as u64);
    check_limit("the number of nodes", nodes, limits::STATUS_NODES_MAX as u64)?;
    check_limit("the number of clocks", clocks, limits::STATUS_NODES_MAX as u64)?;
    let partitions = reply.partitions.len() as u64;
    check_limit("the number of partitions", partitions, limits::PARTITIONS_MAX.into())?;
    if reply.node_id == 0 {
        return Err(DecodeError::Missing("the node of a status"));
    }
    let node = |info: pb::NodeInfo| NodeInfo {
        node: NodeId(info.node_id),
        client_address: info.address,
        peer_address: info.peer_address,
        priority: u8::try_from(info.priority).unwrap_or(u8::MAX),
        is_leaving: info.leaving,
        is_draining: info.draining,
        zone: info.zone,
        moves: info.moves,
        load: info.load,
        replicas: info.replicas,
        leaderless: info.leaderless,
        level: FeatureLevel(info.level),
        is_unheard: info.unheard,
    };
    Ok(NodeStatus {
        cluster: reply.cluster,
        cluster_id: ClusterId(reply.cluster_id),
        map_revision: reply.map_revision,
        level: FeatureLevel(reply.level),
        replication: reply.replication,
        system: reply.system.as_ref().map(decode_partition).transpose()?,
        node_id: NodeId(reply.node_id),
        client_address: reply.address,
        nodes: reply.nodes.into_iter().map(node).collect(),
        partitions: reply
            .partitions
            .iter()
            .map(decode_partition)
            .collect::<Result<_, _>>()?,
        clocks_ahead: reply
            .clocks_ahead
            .into_iter()
            .map(|clock| (NodeId(clock.node_id), clock.by_ms))
            .collect(),
        state_bytes_max: reply.state_bytes_max,
        election_timeout_ms: reply.election_timeout_ms,
        snapshot_bytes: reply.snapshot_bytes,
        version: reply.version,
        log_engine: reply.log_engine,
        disk_is_slow: reply.disk_is_slow,
        waits_for: reply.waits_for,
        findings: Findings {
            security_hash: reply.security_hash,
            first_token: reply.first_token,
            warnings: reply
                .warnings
                .into_iter()
                .map(|pb::Warning { topic, text }| Warning { topic, text })
                .collect(),
        },
        predecessors: reply
            .predecessors
            .into_iter()
            .take(limits::PREDECESSORS_MAX)
            .map(ClusterId)
            .collect(),
    })
}

fn decode_partition(status: &pb::PartitionStatus) -> Result<PartitionStatus, DecodeError> {
    // An empty field means that the node knows no membership.
    let membership = match &status.membership[..] {
        [] => Membership::default(),
        bytes => decode_membership(bytes)?,
    };
    let role = ROLES.into_iter().find(|role| role.as_str() == status.role);
    Ok(PartitionStatus {
        partition: PartitionId(status.partition),
        role: role.ok_or(DecodeError::Missing("a known role"))?,
        term: Term(status.term),
        leader: (status.leader != 0).then_some(NodeId(status.leader)),
        last: Index(status.last),
        commit: Index(status.commit),
        applied: Index(status.applied),
        durable: Index(status.durable),
        base: Index(status.base),
        membership: Arc::new(membership),
        followers: status.followers.iter().map(decode_follower).collect(),
        applied_at: (status.applied_at != 0).then_some(Hlc(status.applied_at)),
        state_bytes: status.state_bytes,
        pause_ms: status.pause_ms,
        last_token: status.last_token,
        is_catching_up: status.is_catching_up,
    })
}

const fn decode_follower(follower: &pb::Follower) -> FollowerStatus {
    FollowerStatus {
        node: NodeId(follower.node_id),
        matched: Index(follower.matched),
        is_live: follower.live,
    }
}
