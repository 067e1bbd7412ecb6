//! Tests of the status of a cluster at all of its limits: clients must still accept it.

use std::sync::Arc;

use prost::Message as _;

use crate::hlc::Hlc;
use crate::limits;
use crate::raft::{FollowerStatus, Membership, Role};
use crate::status::{Findings, NodeInfo, NodeStatus, PartitionStatus, Topic, Warning};
use crate::types::{ClusterId, FeatureLevel, Index, NodeId, PartitionId, Term};
use crate::wire::{DecodeError, decode_status, decode_status_bytes, encode_status, pb};

fn address() -> String {
    "a".repeat(limits::ADDRESS_BYTES_MAX)
}

/// The greatest possible node ids: they take the most bytes.
fn nodes(count: usize) -> impl Iterator<Item = NodeId> {
    (0..count as u64).map(|node| NodeId(u64::MAX - node))
}

fn partition(partition: u32) -> PartitionStatus {
    let follower = |node| FollowerStatus {
        node,
        matched: Index(u64::MAX),
        is_live: true,
    };
    let members = if partition == limits::PARTITIONS_MAX {
        limits::NODES_MAX
    } else {
        limits::PARTITION_MEMBERS_MAX
    };
    let voters = nodes(members).map(|node| (node, address()));
    PartitionStatus {
        partition: PartitionId(partition),
        role: Role::PreCandidate,
        term: Term(u64::MAX),
        leader: Some(NodeId(u64::MAX)),
        last: Index(u64::MAX),
        commit: Index(u64::MAX),
        applied: Index(u64::MAX),
        durable: Index(u64::MAX),
        base: Index(u64::MAX),
        membership: Arc::new(Membership::of_voters(voters)),
        followers: nodes(members).map(follower).collect(),
        applied_at: Some(Hlc(u64::MAX)),
        state_bytes: u64::MAX,
        pause_ms: u64::MAX,
        last_token: u64::MAX,
        is_catching_up: true,
    }
}

fn status(partitions: u32) -> NodeStatus {
    let info = |node| NodeInfo {
        node,
        client_address: address(),
        peer_address: address(),
        priority: u8::MAX,
        is_leaving: true,
        is_draining: true,
        zone: "z".repeat(limits::ZONE_BYTES_MAX),
        moves: u32::MAX,
        load: u64::MAX,
        replicas: u32::MAX,
        leaderless: u32::MAX,
        is_unheard: true,
        level: FeatureLevel(u32::MAX),
    };
    NodeStatus {
        cluster: "c".repeat(limits::CLUSTER_BYTES_MAX),
        cluster_id: ClusterId(u64::MAX),
        predecessors: vec![ClusterId(u64::MAX); limits::PREDECESSORS_MAX],
        findings: Findings {
            security_hash: u64::MAX,
            first_token: u64::MAX,
            warnings: Topic::ALL
                .map(|topic| Warning {
                    topic: topic.name().to_owned(),
                    text: "w".repeat(400),
                })
                .to_vec(),
        },
        log_engine: "sqlite".to_owned(),
        disk_is_slow: true,
        waits_for: String::new(),
        map_revision: u64::MAX,
        replication: u32::MAX,
        level: FeatureLevel(u32::MAX),
        node_id: NodeId(u64::MAX),
        client_address: address(),
        nodes: nodes(limits::STATUS_NODES_MAX).map(info).collect(),
        partitions: (0..partitions).map(partition).collect(),
        system: Some(partition(limits::PARTITIONS_MAX)),
        clocks_ahead: nodes(limits::STATUS_NODES_MAX).map(|node| (node, u64::MAX)).collect(),
        state_bytes_max: u64::MAX,
        election_timeout_ms: u64::MAX,
        snapshot_bytes: u64::MAX,
        version: "0.1.0".to_owned(),
    }
}

/// Regression: the status was longer than the limit of clients, and all `kapu node` commands failed.
#[test]
fn a_status_at_every_limit_is_accepted() {
    let status = status(limits::PARTITIONS_MAX);
    let bytes = encode_status(status.clone()).encode_to_vec();
    assert!(bytes.len() <= limits::STATUS_BYTES_MAX, "{} bytes", bytes.len());
    let of_partition = encode_status(status.clone()).partitions[0].encoded_len();
    assert!(
        of_partition <= limits::PARTITION_STATUS_BYTES_MAX,
        "{of_partition} bytes"
    );
    assert_eq!(decode_status_bytes(&bytes), Ok(status));
}

/// Symptom: 4 MiB of such a reply needed 528 MiB of memory, and a reply may have 64 MiB.
#[test]
fn a_status_with_millions_of_empty_elements_is_refused_before_it_is_decoded() {
    let followers = pb::PartitionStatus {
        followers: vec![pb::Follower::default(); 1000],
        ..Default::default()
    };
    for (partitions, system, count) in [
        (vec![pb::PartitionStatus::default()], None, 500_000),
        (vec![followers.clone()], None, 3000),
        (Vec::new(), Some(followers), 3000),
    ] {
        let part = pb::StatusReply {
            partitions,
            system,
            ..Default::default()
        };
        let error = decode_status_bytes(&part.encode_to_vec().repeat(count)).unwrap_err();
        assert!(
            matches!(error, DecodeError::OverLimit { what, .. } if what.contains("memory")),
            "{error}"
        );
    }
}

/// One of nine nodes is being replaced: some partitions have the old node, others the new one.
#[test]
fn a_status_may_name_more_nodes_than_a_cluster_has() {
    let mut status = status(1);
    status.nodes.truncate(limits::NODES_MAX + 1);
    assert_eq!(decode_status(encode_status(status.clone())), Ok(status));
}

/// It also contains the clocks of peers that were removed long ago.
#[test]
fn a_status_leaves_out_what_a_client_would_refuse() {
    let mut status = status(1);
    status.nodes.extend_from_within(..1);
    status.clocks_ahead.extend_from_within(..1);
    let decoded = decode_status(encode_status(status)).unwrap();
    assert_eq!(decoded.nodes.len(), limits::STATUS_NODES_MAX);
}
