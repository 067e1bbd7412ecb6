//! A frame: messages of several partitions from one node to another, with the identity of the sender.
//!
//! Decoding needs at most 40 times the memory of the bytes (an entry of 4 bytes becomes 48, in a vector that doubles
//! its capacity); `tests/wire` checks this. The network decides whether the sender is accepted.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;

use super::message::{counter, decode_message, encode_message};
use super::placement::{decode_replication, decode_zone, encode_replication};
use super::reader::Fields;
use super::writer::nested;
use super::{DecodeError, check_limit, decode_address, pb};
use crate::hlc::Hlc;
use crate::limits;
use crate::map::MapNode;
use crate::raft::Message;
use crate::types::{ClusterId, FeatureLevel, Incarnation, NodeId, PartitionId, PastLife, StorageId};

pub use super::message::message_bytes_max;

/// The maximum size of a header in a frame.
pub const HEADER_BYTES_MAX: usize = 2 * limits::ADDRESS_BYTES_MAX
    + limits::EARLIER_LIVES_MAX * LIFE_BYTES
    + GREETING_BYTES_MAX
    + limits::ZONE_BYTES_MAX
    + 176;
/// The size of an earlier incarnation: two numbers.
const LIFE_BYTES: usize = 16;

/// The maximum size of a greeting: each id takes at most ten bytes.
const GREETING_BYTES_MAX: usize = limits::NODES_MAX * 10 + 32;

/// The message of a node with a new disk to the nodes with which it founds a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Greeting {
    /// All founders in the settings of the sender, including itself; at most [`limits::NODES_MAX`]. Empty if the node
    /// is to be added to a running cluster.
    pub founders: BTreeSet<NodeId>,
    /// The number of partitions of the new cluster.
    pub partitions: u32,
    /// The cluster to which the sender is pledged; zero until it has greetings of all founders.
    pub pledge: ClusterId,
}

/// Identifies a frame between two nodes. The default stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameId {
    /// The incarnation of its sender.
    pub incarnation: Incarnation,
    /// Its sequence number.
    pub sequence: u64,
}

/// The sender and the receiver of a frame, and the current information about the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// A hash of the cluster's name: see [`cluster_hash`].
    pub cluster_name_hash: u64,
    /// The sender's cluster; zero if it belongs to none.
    pub cluster_id: ClusterId,
    /// The greeting, while the sender belongs to no cluster.
    pub greeting: Option<Greeting>,
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's entry in the cluster map. Each address has at most [`limits::ADDRESS_BYTES_MAX`] bytes.
    pub node: MapNode,
    /// The earlier incarnations of its disk; at most [`limits::EARLIER_LIVES_MAX`].
    pub earlier: Vec<PastLife>,
    /// Whether an operator has overruled the refusals of the sender's disk.
    pub overrules: bool,
    /// Whether the sender is suspended, because another member refuses its disk.
    pub is_suspended: bool,
    /// The latest frame of the receiver that the sender has accepted.
    pub accepted: FrameId,
    /// The number of the last group commit that is durable in that directory.
    pub commits: u64,
    /// Grows by one with each frame to this receiver.
    pub sequence: u64,
    /// The sender's hybrid time; zero if it has none.
    pub hlc: Hlc,
}

/// Messages that one node sends to another together. Each message is from `header.from` to `header.to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The sender and the receiver.
    pub header: FrameHeader,
    /// At most [`limits::FRAME_MESSAGES_MAX`].
    pub messages: Vec<(PartitionId, Message)>,
}

/// The hash that identifies a cluster's name in a frame: xxh3-64 of its bytes.
#[must_use]
pub fn cluster_hash(name: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name.as_bytes())
}

/// Encodes a frame.
///
/// Each message must be from `header.from` to `header.to`. The caller must respect [`limits::FRAME_MESSAGES_MAX`] and,
/// using [`message_bytes_max`] and [`HEADER_BYTES_MAX`], [`limits::FRAME_BYTES_MAX`].
#[must_use]
pub fn encode_frame(header: &FrameHeader, messages: &[(PartitionId, Message)]) -> Bytes {
    let frame = pb::Frame {
        cluster: header.cluster_name_hash,
        from: header.from.0,
        to: header.to.0,
        storage_id: header.node.storage_id.0,
        incarnation: header.node.incarnation.0,
        earlier: header
            .earlier
            .iter()
            .flat_map(|life| [life.incarnation.0, life.commits])
            .collect(),
        commits: header.commits,
        overrules: header.overrules,
        suspended: header.is_suspended,
        accepted_incarnation: header.accepted.incarnation.0,
        accepted_sequence: header.accepted.sequence,
        sequence: header.sequence,
        client_address: header.node.client_address.clone(),
        peer_address: header.node.peer_address.clone(),
        messages: Vec::new(),
        hlc: header.hlc.0,
        cluster_id: header.cluster_id.0,
        greeting: header.greeting.as_ref().map(encode_greeting),
        priority: header.node.priority.into(),
        level: header.node.level.0,
        zone: header.node.zone.clone(),
        replication: encode_replication(header.node.replication),
    };
    let bytes_max: usize = messages.iter().map(|(_, message)| message_bytes_max(message)).sum();
    let mut out = Vec::with_capacity(frame.encoded_len() + bytes_max);
    frame.encode_raw(&mut out);
    for (partition, message) in messages {
        assert_eq!(
            (message.from, message.to),
            (header.from, header.to),
            "one pair of nodes"
        );
        nested(&mut out, 8, |out| encode_message(out, *partition, message));
    }
    out.into()
}

fn encode_greeting(greeting: &Greeting) -> pb::Greeting {
    pb::Greeting {
        founders: greeting.founders.iter().map(|node| node.0).collect(),
        partitions: greeting.partitions,
        pledge: greeting.pledge.0,
    }
}

/// Decodes a frame. The result does not borrow from the bytes.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a frame, are inconsistent, or contain a value above its limit.
pub fn decode_frame(bytes: &[u8]) -> Result<Frame, DecodeError> {
    check_limit(
        "the length of a frame",
        bytes.len() as u64,
        limits::FRAME_BYTES_MAX as u64,
    )?;
    let (header, mut fields) = decode_header(bytes)?;
    let mut messages = Vec::new();
    while let Some(field) = fields.read()? {
        if field.number != 8 {
            continue;
        }
        if messages.len() == limits::FRAME_MESSAGES_MAX {
            return Err(DecodeError::Inconsistent(
                "the number of messages in a frame is above the limit",
            ));
        }
        messages.push(decode_message(&header, field.bytes()?)?);
    }
    Ok(Frame { header, messages })
}

/// Decodes all fields except the messages, and also returns the fields from the first message on. The messages are
/// decoded later, because they need the sender and the receiver in the header.
fn decode_header(bytes: &[u8]) -> Result<(FrameHeader, Fields<'_>), DecodeError> {
    let mut header = FrameHeader {
        cluster_name_hash: 0,
        cluster_id: ClusterId::default(),
        greeting: None,
        from: NodeId(0),
        to: NodeId(0),
        node: MapNode::default(),
        earlier: Vec::new(),
        overrules: false,
        is_suspended: false,
        accepted: FrameId::default(),
        commits: 0,
        sequence: 0,
        hlc: Hlc(0),
    };
    let (mut fields, mut from_first_message) = (Fields::of(bytes), None);
    // `from_here` is a copy from before the read.
    while let (from_here, Some(field)) = (fields, fields.read()?) {
        match field.number {
            1 => header.cluster_name_hash = field.fixed64()?,
            2 => header.from = NodeId(field.varint()?),
            3 => header.to = NodeId(field.varint()?),
            4 => header.node.storage_id = StorageId(field.fixed64()?),
            5 => header.node.incarnation = Incarnation(counter("an incarnation", field)?),
            6 => header.sequence = counter("a sequence number", field)?,
            7 => header.node.client_address = decode_address(field)?,
            8 => from_first_message = from_first_message.or(Some(from_here)),
            10 => header.earlier = decode_lives(field.bytes()?)?,
            11 => header.node.peer_address = decode_address(field)?,
            9 => header.hlc = Hlc(field.fixed64()?),
            12 => header.cluster_id = ClusterId(field.fixed64()?),
            16 => header.commits = counter("a number of commits", field)?,
            17 => header.overrules = field.varint()? != 0,
            18 => header.is_suspended = field.varint()? != 0,
            19 => header.accepted.incarnation = Incarnation(counter("an incarnation", field)?),
            20 => header.accepted.sequence = counter("a sequence number", field)?,
            21 => header.node.zone = decode_zone(field)?,
            22 => header.node.replication = decode_replication(field)?,
            13 => header.greeting = Some(decode_greeting(field.bytes()?)?),
            14 => {
                let priority = check_limit("the priority of a node", field.varint()?, u8::MAX.into())?;
                header.node.priority = u8::try_from(priority).expect("checked against its limit");
            }
            15 => {
                let level = check_limit("a feature level", field.varint()?, u32::MAX.into())?;
                header.node.level = FeatureLevel(u32::try_from(level).expect("checked against its limit"));
            }
            _ => {}
        }
    }
    if header.from == NodeId(0) || header.to == NodeId(0) {
        return Err(DecodeError::Missing("the sender or the receiver of a frame"));
    }
    if header.greeting.is_some() != (header.cluster_id == ClusterId::default()) {
        return Err(DecodeError::Inconsistent(
            "the frame has a cluster id and a greeting, or neither",
        ));
    }
    Ok((header, from_first_message.unwrap_or(fields)))
}

fn decode_greeting(bytes: &[u8]) -> Result<Greeting, DecodeError> {
    let (length, limit) = (bytes.len() as u64, GREETING_BYTES_MAX as u64);
    check_limit("the length of a greeting", length, limit)?;
    let greeting = pb::Greeting::decode(bytes).map_err(|_| DecodeError::Malformed("an invalid greeting"))?;
    let (count, limit) = (greeting.founders.len() as u64, limits::NODES_MAX as u64);
    check_limit("the number of founders", count, limit)?;
    Ok(Greeting {
        founders: greeting.founders.into_iter().map(NodeId).collect(),
        partitions: greeting.partitions,
        pledge: ClusterId(greeting.pledge),
    })
}

fn decode_lives(bytes: &[u8]) -> Result<Vec<PastLife>, DecodeError> {
    let (lives, rest) = bytes.as_chunks::<LIFE_BYTES>();
    if !rest.is_empty() {
        return Err(DecodeError::Malformed("an incomplete incarnation"));
    }
    check_limit(
        "the number of earlier incarnations",
        lives.len() as u64,
        limits::EARLIER_LIVES_MAX as u64,
    )?;
    let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("an incarnation has two numbers"));
    let life = |life: &[u8; LIFE_BYTES]| PastLife {
        incarnation: Incarnation(number(&life[..8])),
        commits: number(&life[8..]),
    };
    Ok(lives.iter().map(life).collect())
}
