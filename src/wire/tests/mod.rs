//! Tests that decoding returns the encoded value, for all encodings except the batch, which has its own tests.
//!
//! `tests/wire` tests the decoders with random and damaged bytes.

mod arbitrary;
mod full;
mod refusals;
mod requests;

use std::time::Duration;

use proptest::prelude::*;
use prost::Message as _;

use super::admin::{decode_admit, decode_removal, encode_admit, encode_removal};
use super::frame::HEADER_BYTES_MAX;
use super::*;
use crate::admin::{AdminRequest, RemovalStep};
use crate::limits;
use crate::status::NodeStatus;
use crate::types::{NodeId, PartitionId};
use arbitrary::*;
use requests::*;

proptest! {
    #[test]
    fn a_frame_comes_back_as_it_was(frame in frame()) {
        let bytes = encode_frame(&frame.header, &frame.messages);
        prop_assert_eq!(decode_frame(&bytes), Ok(frame));
    }

    #[test]
    fn a_frame_is_never_longer_than_its_bound(frame in frame()) {
        let bound: usize = frame.messages.iter().map(|(_, message)| frame::message_bytes_max(message)).sum();
        prop_assert!(encode_frame(&frame.header, &frame.messages).len() <= bound + HEADER_BYTES_MAX);
    }

    #[test]
    fn the_reader_and_prost_agree_on_a_frame(frame in frame()) {
        let bytes = encode_frame(&frame.header, &frame.messages);
        let again = pb::Frame::decode(bytes.clone()).unwrap().encode_to_vec();
        prop_assert_eq!(decode_frame(&again), Ok(frame));
    }

    #[test]
    fn a_command_comes_back_as_it_was(command in command()) {
        let bytes = encode_command(&command);
        // The schema is the truth, also for bytes that are written by hand.
        let schema = pb::Command::decode(bytes.clone()).unwrap();
        prop_assert_eq!(schema.encode_to_vec(), bytes.to_vec());
        prop_assert_eq!(decode_logged(&bytes), Ok(Logged::Command(command)));
    }

    #[test]
    fn a_query_comes_back_as_it_was(query in query()) {
        prop_assert_eq!(decode_query(&encode_query(&query)), Ok(query));
    }

    #[test]
    fn an_outcome_comes_back_as_it_was(outcome in outcome()) {
        prop_assert_eq!(outcome_from_reply(&outcome_to_reply(&outcome)), Ok(outcome));
    }

    #[test]
    fn a_request_comes_back_as_it_was(id: u64, request in request()) {
        let bytes = encode_request(id, &request, Duration::MAX).encode_to_vec();
        prop_assert!(bytes.len() <= limits::REQUEST_BYTES_MAX);
        prop_assert_eq!(decode_request(pb::PipelineRequest::decode(&*bytes).unwrap()), (id, Ok(request)));
    }

    #[test]
    fn a_reply_comes_back_as_it_was(id: u64, result in prop_oneof![outcome().prop_map(Ok), error().prop_map(Err)]) {
        let bytes = encode_reply(id, &result).encode_to_vec();
        prop_assert_eq!(decode_reply(pb::PipelineReply::decode(&*bytes).unwrap()), (id, Ok(result)));
    }

    #[test]
    fn requests_of_operators_come_back(id in prop::option::of(1..=u64::MAX), node in map_node(), partition: u32) {
        let id = id.map(NodeId);
        prop_assert_eq!(decode_admit(encode_admit(id, &node)), Ok(AdminRequest::Admit { id, node }));
        let (node, partition) = (id.unwrap_or(NodeId(1)), PartitionId(partition));
        for step in [RemovalStep::Check(partition), RemovalStep::Begin, RemovalStep::Watch, RemovalStep::Cancel] {
            prop_assert_eq!(decode_removal(encode_removal(node, step)), Ok(AdminRequest::Remove(node, step)));
        }
    }

    #[test]
    fn a_map_and_its_commands_come_back(map in cluster_map(), command in map_command()) {
        prop_assert_eq!(decode_map(&encode_map(&map)), Ok(map));
        prop_assert_eq!(decode_map_command(&encode_map_command(&command)), Ok(command));
    }

    #[test]
    fn a_status_comes_back_as_it_was(
        texts in (".{0,20}", ".{0,20}"),
        map in (cluster_map(), prop::option::of(partition_status())),
        node_id in 1..=u64::MAX,
        nodes in prop::collection::vec(node_info(), 0..=limits::STATUS_NODES_MAX),
        partitions in prop::collection::vec(partition_status(), 0..9),
        clocks_ahead in prop::collection::vec((any::<u64>().prop_map(NodeId), any::<u64>()), 0..=limits::STATUS_NODES_MAX),
        state_bytes_max: u64,
        election_timeout_ms: u64,
        snapshot_bytes: u64,
        disk_is_slow: bool,
    ) {
        let (map, system) = map;
        let status = NodeStatus {
            version: "0.1.0".to_owned(),
            replication: 3,
            log_engine: "ring".to_owned(),
            disk_is_slow,
            cluster: texts.0, cluster_id: map.cluster, predecessors: map.predecessors, findings: Default::default(), waits_for: String::new(), map_revision: map.revision, level: map.level,
            node_id: NodeId(node_id), client_address: texts.1, nodes, partitions, system, clocks_ahead, state_bytes_max,
            election_timeout_ms, snapshot_bytes,
        };
        prop_assert_eq!(decode_status(encode_status(status.clone())), Ok(status));
    }
}
