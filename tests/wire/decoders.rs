//! All decoders of external data, with valid input and memory limits.
//!
//! The limits are measured values, rounded up. A decoder that allocates memory before it has checked a length exceeds
//! them.

use std::sync::Arc;
use std::time::Duration;

use std::sync::{LazyLock, Mutex};

use bytes::Bytes;
use kapu::admin::RemovalStep;
use kapu::error::{LeaderHint, NotLeader, RequestError};
use kapu::hlc::Hlc;
use kapu::limits;
use kapu::lock::{Acquire, Command, Holder, Outcome, Query, Request, Table};
use kapu::machine::Ticket;
use kapu::map::{ClusterMap, MapCommand, MapNode};
use kapu::raft::{
    Body, DiskSpeed, Entry, FollowerStatus, Leadership, Membership, Message, NodeHeartbeat, Position, Role,
    SnapshotEnd, SnapshotRows,
};
use kapu::status::{NodeInfo, NodeStatus, PartitionStatus};
use kapu::types::*;
use kapu::wire::admin::{decode_admit, decode_removal, encode_admit, encode_removal};
use kapu::wire::{self, FrameHeader, pb};
use prost::Message as _;

/// A decoder of external data.
pub struct Decoder {
    /// Its name, for messages.
    pub name: &'static str,
    /// Decodes the input, and returns whether it was valid.
    pub decode: fn(&[u8]) -> bool,
    /// Valid inputs, which the tests damage.
    pub good: Vec<Bytes>,
    /// Maximum memory during decoding, in bytes per byte of input.
    pub memory_per_byte: usize,
    /// Maximum input length that the caller allows, in bytes.
    pub input_bytes_max: usize,
}

impl Decoder {
    /// Maximum memory for decoding `bytes`. The constant covers small vectors, and one node of a tree.
    pub fn memory_allowed(&self, bytes: &[u8]) -> usize {
        self.memory_per_byte * bytes.len() + 2048
    }
}

/// All decoders of external data.
pub fn decoders() -> Vec<Decoder> {
    let groups = [
        of_peers_and_disk(),
        of_the_machine(),
        of_the_map(),
        of_clients_and_nodes(),
        of_administrators(),
        crate::backup::decoders(),
        crate::security::decoders(&of_peers_and_disk()[0].good),
    ];
    groups.into_iter().flatten().collect()
}

fn resource() -> Resource {
    Resource::new("orders/42").expect("within the limits")
}

fn owner() -> Owner {
    Owner::new(&[7; 16]).expect("within the limits")
}

fn try_lock() -> Command {
    Command::Lock(Acquire::new(resource(), owner(), 30_000, AcquisitionId(u64::MAX)))
}

fn query() -> Query {
    Query::Get { resource: resource() }
}

fn got() -> Outcome {
    Outcome::Got {
        holder: Holder {
            owner: owner(),
            info: Info::new("me@host").expect("within the limits"),
            fencing_token: FencingToken(300),
            held_for_ms: 1000,
            expires_in_ms: 29_000,
            is_lost: false,
        },
        holders: 1,
        waiters: 2,
    }
}

/// The value of a saved row: the token counter. The rows of locks are tested in the module of the lock table.
fn row() -> Bytes {
    let mut table = Table::default();
    table.apply(LogTime(9), Ticket::default(), &try_lock());
    let counter = table.take_changes().swap_remove(0);
    counter.value.expect("the counter has a value")
}

fn of_peers_and_disk() -> Vec<Decoder> {
    let command = wire::encode_command(&try_lock());
    vec![
        Decoder {
            name: "frame",
            decode: |bytes| wire::decode_frame(bytes).is_ok(),
            good: vec![frame()],
            memory_per_byte: 40,
            input_bytes_max: limits::FRAME_BYTES_MAX,
        },
        Decoder {
            name: "batch",
            decode: |bytes| wire::decode_batch(bytes).is_ok(),
            good: vec![wire::encode_batch(
                LogTime(9),
                Hlc(11),
                true,
                vec![command.clone(), command],
            )],
            memory_per_byte: 20,
            input_bytes_max: limits::ENTRY_BYTES_MAX,
        },
        Decoder {
            name: "row",
            decode: |bytes| Table::default().restore(b"c", bytes).is_ok(),
            good: vec![row()],
            memory_per_byte: 8,
            input_bytes_max: limits::ENTRY_BYTES_MAX,
        },
    ]
}

fn of_the_machine() -> Vec<Decoder> {
    vec![
        Decoder {
            name: "command",
            decode: |bytes| wire::decode_logged(bytes).is_ok(),
            good: vec![wire::encode_command(&try_lock())],
            memory_per_byte: 8,
            input_bytes_max: limits::ENTRY_BYTES_MAX,
        },
        Decoder {
            name: "query",
            decode: |bytes| wire::decode_query(bytes).is_ok(),
            good: vec![wire::encode_query(&query())],
            memory_per_byte: 8,
            input_bytes_max: limits::REQUEST_BYTES_MAX,
        },
    ]
}

fn of_clients_and_nodes() -> Vec<Decoder> {
    let requests = [Request::Command(try_lock()), Request::Query(query())];
    vec![
        Decoder {
            name: "request",
            decode: |bytes| {
                pb::PipelineRequest::decode(bytes).is_ok_and(|request| wire::decode_request(request).1.is_ok())
            },
            good: requests
                .iter()
                .map(|request| {
                    wire::encode_request(5, request, Duration::from_secs(1))
                        .encode_to_vec()
                        .into()
                })
                .collect(),
            memory_per_byte: 8,
            input_bytes_max: limits::REQUEST_BYTES_MAX,
        },
        Decoder {
            name: "reply",
            decode: |bytes| pb::PipelineReply::decode(bytes).is_ok_and(|reply| wire::decode_reply(reply).1.is_ok()),
            good: [Ok(got()), Err(not_leader())]
                .iter()
                .map(|result| wire::encode_reply(5, result).encode_to_vec().into())
                .collect(),
            memory_per_byte: 8,
            input_bytes_max: limits::REPLY_BYTES_MAX,
        },
        Decoder {
            name: "status",
            decode: |bytes| wire::decode_status_bytes(bytes).is_ok(),
            good: vec![status()],
            memory_per_byte: 128,
            input_bytes_max: limits::STATUS_BYTES_MAX,
        },
    ]
}

fn of_the_map() -> Vec<Decoder> {
    /// The map to which placements are added. Its own memory does not count.
    static MAP: LazyLock<Mutex<ClusterMap>> = LazyLock::new(Mutex::default);
    let node = MapNode {
        storage_id: StorageId(77),
        incarnation: Incarnation(4),
        client_address: "127.0.0.1:2070".to_owned(),
        peer_address: "127.0.0.1:2071".to_owned(),
        priority: 1,
        level: FeatureLevel::CURRENT,
        ..Default::default()
    };
    let found = MapCommand::Found {
        cluster: ClusterId(5),
        partitions: 4,
        nodes: [1, 2, 3].map(|id| (NodeId(id), node.clone())).into(),
    };
    let mut map = ClusterMap::default();
    map.apply(&found);
    let place = MapCommand::Place {
        revision: 1,
        moved: vec![PartitionId(1)],
        voters: vec![(PartitionId(0), vec![NodeId(2)])],
    };
    map.apply(&place);
    *MAP.lock().expect("no decoder panics") = map.clone();
    vec![
        Decoder {
            name: "placements",
            decode: |bytes| {
                let mut map = MAP.lock().expect("no decoder panics");
                map.placements.clear();
                wire::placement::decode_row(&mut map, b"placements", bytes).is_ok()
            },
            good: vec![wire::placement::encode_rows(&map, &[]).remove(1).1],
            memory_per_byte: 64,
            input_bytes_max: limits::ROW_VALUE_BYTES_MAX,
        },
        Decoder {
            name: "cluster map",
            decode: |bytes| wire::decode_map(bytes).is_ok(),
            good: vec![wire::encode_map(&map)],
            memory_per_byte: 24,
            input_bytes_max: limits::ROW_VALUE_BYTES_MAX,
        },
        Decoder {
            name: "map command",
            decode: |bytes| wire::decode_map_command(bytes).is_ok(),
            good: [found, place, MapCommand::Remove { id: NodeId(2) }]
                .iter()
                .map(wire::encode_map_command)
                .collect(),
            memory_per_byte: 24,
            input_bytes_max: limits::COMMAND_BYTES_MAX,
        },
    ]
}

fn of_administrators() -> Vec<Decoder> {
    let node = MapNode {
        peer_address: "10.0.0.4:2071".to_owned(),
        ..MapNode::default()
    };
    let transfer = pb::TransferLeaderRequest {
        partition: 3,
        node_id: 4,
        cluster_id: 5,
    };
    vec![
        Decoder {
            name: "admission",
            decode: |bytes| pb::AdmitNodeRequest::decode(bytes).is_ok_and(|request| decode_admit(request).is_ok()),
            good: vec![encode_admit(Some(NodeId(4)), &node).encode_to_vec().into()],
            memory_per_byte: 24,
            input_bytes_max: limits::REQUEST_BYTES_MAX,
        },
        Decoder {
            name: "removal",
            decode: |bytes| pb::RemoveNodeRequest::decode(bytes).is_ok_and(|request| decode_removal(request).is_ok()),
            good: vec![encode_removal(NodeId(4), RemovalStep::Begin).encode_to_vec().into()],
            memory_per_byte: 8,
            input_bytes_max: limits::REQUEST_BYTES_MAX,
        },
        Decoder {
            name: "transfer of leadership",
            decode: |bytes| pb::TransferLeaderRequest::decode(bytes).is_ok(),
            good: vec![transfer.encode_to_vec().into()],
            memory_per_byte: 8,
            input_bytes_max: limits::REQUEST_BYTES_MAX,
        },
    ]
}

fn not_leader() -> RequestError {
    RequestError::NotLeader(NotLeader {
        partition: PartitionId(3),
        partitions: 8,
        leader: Some(LeaderHint {
            node: NodeId(2),
            term: Term(7),
            address: "127.0.0.1:2070".to_owned(),
        }),
    })
}

fn status() -> Bytes {
    let partition = PartitionStatus {
        partition: PartitionId(0),
        role: Role::Leader,
        term: Term(3),
        leader: Some(NodeId(1)),
        last: Index(9),
        commit: Index(9),
        applied: Index(8),
        durable: Index(9),
        base: Index(3),
        membership: Arc::new(membership()),
        followers: Arc::new([FollowerStatus {
            node: NodeId(2),
            matched: Index(9),
            is_live: true,
        }]),
        applied_at: Some(Hlc(77)),
        state_bytes: 1_000_000,
        pause_ms: 1,
        last_token: 7,
        is_catching_up: true,
    };
    let status = NodeStatus {
        cluster: "test".to_owned(),
        node_id: NodeId(1),
        client_address: "127.0.0.1:2070".to_owned(),
        nodes: [1, 2].map(node_info).to_vec(),
        cluster_id: ClusterId(5),
        predecessors: vec![ClusterId(4), ClusterId(3)],
        findings: Default::default(),
        log_engine: "ring".to_owned(),
        waits_for: "node 3".to_owned(),
        map_revision: 9,
        level: FeatureLevel::CURRENT,
        system: Some(partition.clone()),
        partitions: vec![partition; 3],
        clocks_ahead: vec![(NodeId(2), 3_600_000)],
        state_bytes_max: 1 << 40,
        version: "0.1.0".to_owned(),
        ..Default::default()
    };
    wire::encode_status(status).encode_to_vec().into()
}

fn node_info(node: u64) -> NodeInfo {
    NodeInfo {
        node: NodeId(node),
        client_address: "127.0.0.1:2070".to_owned(),
        peer_address: "127.0.0.1:2071".to_owned(),
        priority: 1,
        is_leaving: true,
        ..Default::default()
    }
}

fn membership() -> Membership {
    Membership::of_voters([1, 2, 3].map(|node| (NodeId(node), format!("10.0.0.{node}:2071"))))
}

/// The messages of snapshots.
fn of_snapshots(at: Position) -> [Body; 3] {
    let end = SnapshotEnd {
        log_time: LogTime(9),
        hlc: Some(Hlc(8)),
        membership: membership(),
    };
    let rows = SnapshotRows {
        at,
        after: Bytes::from_static(b"a"),
        rows: vec![(Bytes::from_static(b"b"), Bytes::from_static(b"value"))],
        checksum: 7,
        end: Some(end),
    };
    let after = Bytes::from_static(b"key");
    [
        Body::Snapshot { at },
        Body::SnapshotRequest {
            at,
            after,
            bytes_max: 8192,
        },
        Body::SnapshotRows(Box::new(rows)),
    ]
}

fn header() -> FrameHeader {
    FrameHeader {
        cluster_name_hash: wire::frame::cluster_hash("test"),
        cluster_id: ClusterId(9),
        greeting: None,
        from: NodeId(1),
        to: NodeId(2),
        node: MapNode {
            storage_id: StorageId(77),
            incarnation: Incarnation(4),
            client_address: "127.0.0.1:2070".to_owned(),
            peer_address: "127.0.0.1:2071".to_owned(),
            priority: 1,
            level: FeatureLevel::CURRENT,
            ..Default::default()
        },
        earlier: vec![
            PastLife {
                incarnation: Incarnation(3),
                commits: 70
            };
            2
        ],
        overrules: true,
        is_suspended: false,
        accepted: wire::frame::FrameId::default(),
        commits: 80,
        sequence: 500,
        hlc: Hlc(1 << 60),
    }
}

/// A frame with every kind of message.
fn frame() -> Bytes {
    let position = Position {
        term: Term(3),
        index: Index(300),
    };
    let entry = |index, payload: &'static [u8]| Entry {
        index: Index(index),
        term: Term(4),
        payload: Bytes::from_static(payload),
    };
    let bodies = [
        Body::PreVote { last: position },
        Body::PreVoteResponse { granted: true },
        Body::Vote {
            last: position,
            transfer: true,
        },
        Body::VoteResponse { granted: false },
        Body::Append {
            prev: position,
            entries: vec![entry(301, b""), entry(302, b"payload")],
            commit: Index(299),
            round: 8,
        },
        Body::AppendResponse {
            matched: Index(300),
            round: 8,
        },
        Body::AppendRejected {
            prev: Index(400),
            hint: position,
            round: 8,
        },
        Body::Heartbeat {
            commit: Index(300),
            round: 9,
            compact: Index(200),
            held_by_all: Index(100),
        },
        Body::HeartbeatResponse { round: 9 },
        Body::TimeoutNow { stays: true },
        Body::SnapshotWanted,
        Body::VacateRequest,
        Body::Removed { at: position },
        Body::NodeHeartbeat(
            NodeHeartbeat {
                is_impaired: true,
                disk: DiskSpeed {
                    write_us: 30_000,
                    is_slow: true,
                },
                led: [Leadership::default(); 2].into(),
                followed: vec![(PartitionId(1), Term(2))],
                moved: Some((NodeId(3), "node-3:2072".to_owned())),
            }
            .into(),
        ),
    ];
    let bodies = bodies.into_iter().chain(of_snapshots(position));
    let message = |body| Message {
        from: NodeId(1),
        to: NodeId(2),
        term: Term(5),
        body,
    };
    let messages: Vec<_> = bodies.map(|body| (PartitionId(7), message(body))).collect();
    wire::encode_frame(&header(), &messages)
}
