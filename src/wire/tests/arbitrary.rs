//! Random values of all encoded types, including small numbers and the greatest ones.
//!
//! All values are valid; the tests of refusals contain invalid ones.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use crate::hlc::Hlc;
use crate::limits;
use crate::map::{ClusterMap, MapCommand, MapNode};
use crate::raft::{
    Body, DiskSpeed, Entry, FollowerStatus, Leadership, Membership, Message, NodeHeartbeat, Position, Role,
    SnapshotEnd, SnapshotRows,
};
use crate::status::{NodeInfo, PartitionStatus};
use crate::types::*;
use crate::wire::frame::{FrameId, Greeting};
use crate::wire::{Frame, FrameHeader};

fn counter() -> impl Strategy<Value = u64> {
    prop_oneof![0..4_u64, 0..=limits::COUNTER_MAX, Just(limits::COUNTER_MAX)]
}

fn position() -> impl Strategy<Value = Position> {
    (counter(), counter()).prop_map(|(term, index)| Position {
        term: Term(term),
        index: Index(index),
    })
}

pub fn membership() -> impl Strategy<Value = Membership> {
    prop::collection::btree_map(1..100_u64, "[a-z0-9.:]{1,40}", 0..=limits::PARTITION_MEMBERS_MAX)
        .prop_map(|voters| Membership::of_voters(voters.into_iter().map(|(node, address)| (NodeId(node), address))))
}

fn snapshot_rows() -> impl Strategy<Value = SnapshotRows> {
    let bytes = || prop::collection::vec(any::<u8>(), 1..30).prop_map(Bytes::from);
    let end = prop::option::of((counter(), membership()));
    let rows = prop::collection::btree_map(bytes(), bytes(), 0..6);
    (position(), any::<bool>(), rows, any::<u64>(), end).prop_map(|(at, first, mut rows, checksum, end)| {
        let after = if first { None } else { rows.pop_first() };
        SnapshotRows {
            at,
            after: after.map(|(key, _)| key).unwrap_or_default(),
            rows: rows.into_iter().collect(),
            checksum,
            end: end.map(|(log_time, membership)| SnapshotEnd {
                log_time: LogTime(log_time),
                hlc: (log_time % 2 == 1).then_some(Hlc(log_time)),
                membership,
            }),
        }
    })
}

/// An append and the least term that its message may have.
fn append() -> impl Strategy<Value = (Body, u64)> {
    let data = prop::collection::vec(any::<u8>(), 0..40).prop_map(|mut bytes| {
        // A zero as the first byte is reserved for memberships.
        bytes.insert(0, 8);
        Bytes::from(bytes)
    });
    let payload =
        prop_oneof![8 => data, 1 => Just(Bytes::new()), 1 => membership().prop_map(|members| members.encode())];
    let entries = prop::collection::vec((0..3_u64, payload), 0..5);
    (0..1000_u64, counter(), entries, counter(), counter()).prop_map(|(term, index, steps, commit, round)| {
        let prev = Position {
            term: Term(term),
            index: Index(index),
        };
        let mut last = prev;
        let follow = |(step, payload): (u64, Bytes)| {
            last.term = Term((last.term.0 + step).max(1));
            last.index = last.index.next();
            Entry {
                index: last.index,
                term: last.term,
                payload,
            }
        };
        let entries: Vec<Entry> = steps.into_iter().map(follow).collect();
        let body = Body::Append {
            prev,
            entries,
            commit: Index(commit),
            round,
        };
        (body, last.term.0)
    })
}

fn partition() -> impl Strategy<Value = PartitionId> {
    (0..=limits::PARTITIONS_MAX).prop_map(PartitionId)
}

fn node_heartbeat() -> impl Strategy<Value = NodeHeartbeat> {
    let led = (partition(), position(), counter().prop_map(Index), counter(), counter());
    let led = led.prop_map(|(partition, commit, compact, placed, requests)| Leadership {
        partition,
        commit,
        compact,
        placed,
        requests,
    });
    let followed = prop::collection::vec((partition(), counter().prop_map(Term)), 0..4);
    (prop::collection::vec(led, 0..4).prop_map(Arc::from), followed).prop_map(|(led, followed)| NodeHeartbeat {
        is_impaired: followed.is_empty(),
        disk: DiskSpeed {
            write_us: if followed.is_empty() { 0 } else { u32::MAX },
            is_slow: followed.len() == 1,
        },
        moved: (followed.len() == 1).then(|| (NodeId(u64::MAX), "a".repeat(limits::ADDRESS_BYTES_MAX))),
        led,
        followed,
    })
}

fn body() -> impl Strategy<Value = (Body, u64)> {
    let plain = prop_oneof![
        position().prop_map(|last| Body::PreVote { last }),
        any::<bool>().prop_map(|granted| Body::PreVoteResponse { granted }),
        (position(), any::<bool>()).prop_map(|(last, transfer)| Body::Vote { last, transfer }),
        any::<bool>().prop_map(|granted| Body::VoteResponse { granted }),
        (counter(), counter()).prop_map(|(matched, round)| Body::AppendResponse {
            matched: Index(matched),
            round
        }),
        (position(), counter(), counter()).prop_map(|(hint, above, round)| Body::AppendRejected {
            prev: Index(hint.index.0.saturating_add(above).min(limits::COUNTER_MAX)),
            hint,
            round
        }),
        (counter(), counter(), counter(), counter()).prop_map(|(commit, round, compact, held_by_all)| {
            Body::Heartbeat {
                commit: Index(commit),
                round,
                compact: Index(compact),
                held_by_all: Index(held_by_all),
            }
        }),
        counter().prop_map(|round| Body::HeartbeatResponse { round }),
        any::<bool>().prop_map(|stays| Body::TimeoutNow { stays }),
        position().prop_map(|at| Body::Snapshot { at }),
        (position(), prop::collection::vec(any::<u8>(), 0..30), 1..=usize::MAX).prop_map(|(at, after, bytes_max)| {
            Body::SnapshotRequest {
                at,
                after: after.into(),
                bytes_max,
            }
        }),
        Just(Body::SnapshotWanted),
        Just(Body::VacateRequest),
        node_heartbeat().prop_map(|said| Body::NodeHeartbeat(said.into())),
        snapshot_rows().prop_map(|rows| Body::SnapshotRows(Box::new(rows))),
    ];
    let removed = position().prop_map(|at| (Body::Removed { at }, at.term.0));
    prop_oneof![12 => plain.prop_map(|body| (body, 0)), 3 => append(), 1 => removed]
}

/// The cluster of a sender, or its greeting if it belongs to none.
fn membership_of_sender() -> impl Strategy<Value = (ClusterId, Option<Greeting>)> {
    let founders = prop::collection::btree_set(any::<u64>().prop_map(NodeId), 0..=limits::PARTITION_MEMBERS_MAX);
    let greeting = (founders, any::<u32>(), any::<u64>()).prop_map(|(founders, partitions, pledge)| Greeting {
        founders,
        partitions,
        pledge: ClusterId(pledge),
    });
    prop_oneof![
        (1..=u64::MAX).prop_map(|id| (ClusterId(id), None)),
        greeting.prop_map(|greeting| (ClusterId::default(), Some(greeting))),
    ]
}

fn header() -> impl Strategy<Value = FrameHeader> {
    let ids = (any::<u64>(), 1..=u64::MAX, 1..=u64::MAX, any::<u64>());
    let life = (any::<u64>(), any::<u64>()).prop_map(|(incarnation, commits)| PastLife {
        incarnation: Incarnation(incarnation),
        commits,
    });
    let lives = prop::collection::vec(life, 0..=limits::EARLIER_LIVES_MAX);
    let addresses = (".{0,60}", ".{0,60}");
    let counters = (counter(), counter(), counter());
    (ids, membership_of_sender(), lives, counters, addresses, any::<u64>()).prop_map(
        |(
            ids,
            (cluster_id, greeting),
            earlier,
            (incarnation, sequence, commits),
            (client_address, peer_address),
            hlc,
        )| {
            FrameHeader {
                cluster_name_hash: ids.0,
                cluster_id,
                greeting,
                from: NodeId(ids.1),
                to: NodeId(ids.2),
                node: MapNode {
                    storage_id: StorageId(ids.3),
                    incarnation: Incarnation(incarnation),
                    client_address,
                    peer_address,
                    priority: 1,
                    level: FeatureLevel::CURRENT,
                    zone: "a".to_owned(),
                    replication: Some(3),
                },
                earlier,
                overrules: sequence % 2 == 1,
                is_suspended: sequence % 3 == 1,
                accepted: FrameId {
                    incarnation: Incarnation(commits),
                    sequence: incarnation,
                },
                commits,
                sequence,
                hlc: Hlc(hlc),
            }
        },
    )
}

pub fn frame() -> impl Strategy<Value = Frame> {
    let message = (0..=limits::PARTITIONS_MAX, counter(), body());
    (header(), prop::collection::vec(message, 0..12)).prop_map(|(header, messages)| {
        let of_header = |(partition, term, (body, least)): (u32, u64, (Body, u64))| {
            let message = Message {
                from: header.from,
                to: header.to,
                term: Term(term.max(least)),
                body,
            };
            (PartitionId(partition), message)
        };
        let messages = messages.into_iter().map(of_header).collect();
        Frame { header, messages }
    })
}

pub fn node_info() -> impl Strategy<Value = NodeInfo> {
    let fields = (any::<u64>(), ".{0,20}", ".{0,20}", any::<u8>(), any::<bool>());
    fields.prop_map(|(node, client_address, peer_address, priority, is_leaving)| NodeInfo {
        node: NodeId(node),
        client_address,
        peer_address,
        priority,
        is_leaving,
        is_draining: node % 2 == 0,
        zone: priority.to_string(),
        moves: priority.into(),
        load: !node,
        replicas: 7,
        leaderless: 2,
        is_unheard: priority % 2 == 0,
        level: FeatureLevel::CURRENT,
    })
}

pub fn partition_status() -> impl Strategy<Value = PartitionStatus> {
    let role = prop::sample::select(vec![Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader]);
    let leader = prop::option::of(1..=u64::MAX);
    let followers = prop::collection::vec((1..=u64::MAX, any::<u64>(), any::<bool>()), 0..4);
    let fields = (any::<u32>(), role, leader, any::<[u64; 7]>(), membership(), followers);
    fields.prop_map(
        |(partition, role, leader, numbers, membership, followers)| PartitionStatus {
            partition: PartitionId(partition),
            role,
            term: Term(numbers[0]),
            leader: leader.map(NodeId),
            last: Index(numbers[1]),
            commit: Index(numbers[2]),
            applied: Index(numbers[3]),
            durable: Index(numbers[4]),
            base: Index(numbers[5]),
            applied_at: (numbers[6] % 4 != 0).then_some(Hlc(numbers[6])),
            state_bytes: numbers[0],
            pause_ms: numbers[1],
            last_token: numbers[2],
            is_catching_up: numbers[3] % 2 == 0,
            membership: Arc::new(membership),
            followers: followers
                .into_iter()
                .map(|(node, matched, is_live)| FollowerStatus {
                    node: NodeId(node),
                    matched: Index(matched),
                    is_live,
                })
                .collect(),
        },
    )
}

pub fn map_node() -> impl Strategy<Value = MapNode> {
    let texts = (".{0,20}", ".{1,20}");
    (any::<u64>(), counter(), texts, any::<u8>(), any::<u32>()).prop_map(
        |(storage_id, incarnation, (client_address, peer_address), priority, level)| MapNode {
            storage_id: StorageId(storage_id),
            incarnation: Incarnation(incarnation),
            client_address,
            peer_address,
            priority,
            level: FeatureLevel(level),
            zone: level.to_string(),
            replication: (priority > 9).then_some(1 + usize::from(priority % 5)),
        },
    )
}

fn cluster_id() -> impl Strategy<Value = ClusterId> {
    (1..=u64::MAX).prop_map(ClusterId)
}

pub fn cluster_map() -> impl Strategy<Value = ClusterMap> {
    let nodes = prop::collection::btree_map(1..50_u64, (map_node(), 0..3_u64), 0..=limits::PARTITION_MEMBERS_MAX);
    let ids = prop::collection::vec(1..99_u64, 0..20);
    let numbers = (counter(), any::<u32>(), 0..=limits::PARTITIONS_MAX);
    let predecessors = prop::collection::vec(cluster_id(), 0..=limits::PREDECESSORS_MAX);
    (cluster_id(), predecessors, numbers, nodes, ids).prop_map(
        |(cluster, predecessors, (revision, level, partitions), nodes, ids)| ClusterMap {
            cluster,
            predecessors,
            revision,
            level: FeatureLevel(level),
            partitions,
            draining: nodes.keys().copied().step_by(2).map(NodeId).collect(),
            replication: 3,
            placements: Vec::new(),
            given: nodes.keys().copied().chain(ids).map(NodeId).collect(),
            leaving: nodes
                .iter()
                .filter(|(_, (_, since))| *since > 0)
                .map(|(id, (_, since))| (NodeId(*id), *since))
                .collect(),
            nodes: nodes.into_iter().map(|(id, (node, _))| (NodeId(id), node)).collect(),
        },
    )
}

pub fn map_command() -> impl Strategy<Value = MapCommand> {
    let nodes = prop::collection::btree_map(
        (1..50_u64).prop_map(NodeId),
        map_node(),
        1..=limits::PARTITION_MEMBERS_MAX,
    );
    let id = || (1..=limits::COUNTER_MAX).prop_map(NodeId);
    prop_oneof![
        (cluster_id(), 0..=limits::PARTITIONS_MAX, nodes).prop_map(|(cluster, partitions, nodes)| MapCommand::Found {
            cluster,
            partitions,
            nodes
        }),
        (prop::option::of(id()), map_node()).prop_map(|(id, node)| MapCommand::Admit { id, node }),
        (id(), map_node()).prop_map(|(id, node)| MapCommand::Update { id, node }),
        id().prop_map(|id| MapCommand::Remove { id }),
        id().prop_map(|id| MapCommand::Drain { id }),
        (counter(), partition(), partition(), id()).prop_map(|(revision, moved, placed, id)| MapCommand::Place {
            revision,
            moved: vec![moved],
            voters: vec![(placed, vec![id])]
        }),
        id().prop_map(|id| MapCommand::Keep { id }),
        (id(), any::<u64>()).prop_map(|(id, since)| MapCommand::Forget { id, since }),
        (id(), cluster_id()).prop_map(|(id, cluster)| MapCommand::Recover { id, cluster }),
        any::<u32>().prop_map(|level| MapCommand::Raise {
            level: FeatureLevel(level)
        }),
    ]
}
