//! The encoding of the cluster map and its commands.
//!
//! Maps and commands are stored on disks, and newer versions must be able to read them. They are validated after
//! decoding: ids are not zero, addresses are within their limits, and nodes are in order.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;

use super::message::decode_partition;
use super::placement::{self, decode_replication, decode_zone, encode_replication};
use super::reader::{Field, Fields};
use super::{DecodeError, check_limit, decode_address, pb};
use crate::limits;
use crate::map::{ClusterMap, GivenIds, MapCommand, MapNode};
use crate::types::{ClusterId, FeatureLevel, Incarnation, NodeId, StorageId};
use pb::MapCommandKind as Command;

/// Encodes a node. An id of zero means none.
#[must_use]
pub fn encode_node(id: NodeId, node: &MapNode) -> pb::MapNode {
    pb::MapNode {
        node_id: id.0,
        storage_id: node.storage_id.0,
        incarnation: node.incarnation.0,
        client_address: node.client_address.clone(),
        peer_address: node.peer_address.clone(),
        priority: node.priority.into(),
        level: node.level.0,
        leaving_since: 0,
        zone: node.zone.clone(),
        replication: encode_replication(node.replication),
    }
}

/// Encodes a map without its placements.
#[must_use]
pub fn encode_map(map: &ClusterMap) -> Bytes {
    let node = |(id, node): (&NodeId, &MapNode)| pb::MapNode {
        leaving_since: map.leaving.get(id).copied().unwrap_or_default(),
        ..encode_node(*id, node)
    };
    let range = |(first, last): &(NodeId, NodeId)| pb::IdRange {
        first: first.0,
        last: last.0,
    };
    let map = pb::ClusterMap {
        cluster: map.cluster.0,
        predecessors: map.predecessors.iter().map(|cluster| cluster.0).collect(),
        revision: map.revision,
        level: map.level.0,
        partitions: map.partitions,
        nodes: map.nodes.iter().map(node).collect(),
        given: map.given.ranges().iter().map(range).collect(),
        draining: placement::encode_nodes(&map.draining),
        replication: encode_replication(Some(map.replication)),
    };
    map.encode_to_vec().into()
}

/// Decodes a map without its placements.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a map, or if a value is above its limit.
pub fn decode_map(bytes: &[u8]) -> Result<ClusterMap, DecodeError> {
    let (mut map, mut nodes, mut ranges) = (ClusterMap::default(), Nodes::default(), Vec::new());
    let mut fields = Fields::of(bytes);
    while let Some(field) = fields.read()? {
        match field.number {
            1 => map.cluster = ClusterId(field.fixed64()?),
            2 if map.predecessors.len() == limits::PREDECESSORS_MAX => {
                return Err(DecodeError::Inconsistent(
                    "the number of predecessors in a map is above the limit",
                ));
            }
            2 => map.predecessors.push(ClusterId(field.fixed64()?)),
            3 => map.revision = check_limit("the revision of a map", field.varint()?, limits::COUNTER_MAX)?,
            4 => map.level = FeatureLevel(number("a feature level", field)?),
            5 => map.partitions = partitions(field)?,
            6 => nodes.add(field)?,
            7 if ranges.len() == limits::ID_RANGES_MAX => {
                return Err(DecodeError::Inconsistent(
                    "the number of ranges of node ids in a map is above the limit",
                ));
            }
            7 => ranges.push(decode_range(field.message()?)?),
            8 => map.draining = placement::numbers(field)?.map(NodeId).collect(),
            9 => map.replication = decode_replication(field)?.unwrap_or_default(),
            _ => {}
        }
    }
    map.given = GivenIds::of_ranges(ranges).ok_or(DecodeError::Inconsistent("the given node ids are not in order"))?;
    (map.nodes, map.leaving) = (nodes.nodes, nodes.leaving);
    if !map.nodes.keys().all(|id| map.given.contains(*id)) {
        return Err(DecodeError::Inconsistent("a node has an id that was never given"));
    }
    Ok(map)
}

/// Encodes a command.
#[must_use]
pub fn encode_map_command(command: &MapCommand) -> Bytes {
    let of_kind = |kind: Command| pb::MapCommand {
        kind: kind.into(),
        ..pb::MapCommand::default()
    };
    let of_node = |kind, id: NodeId| pb::MapCommand {
        node_id: id.0,
        ..of_kind(kind)
    };
    let command = match command {
        MapCommand::Found {
            cluster,
            partitions,
            nodes,
        } => pb::MapCommand {
            nodes: nodes.iter().map(|(id, node)| encode_node(*id, node)).collect(),
            cluster: cluster.0,
            partitions: *partitions,
            ..of_kind(Command::Found)
        },
        MapCommand::Admit { id, node } => pb::MapCommand {
            nodes: vec![encode_node(id.unwrap_or_default(), node)],
            ..of_kind(Command::Admit)
        },
        MapCommand::Update { id, node } => pb::MapCommand {
            nodes: vec![encode_node(*id, node)],
            ..of_kind(Command::Update)
        },
        MapCommand::Remove { id } => of_node(Command::Remove, *id),
        MapCommand::Drain { id } => of_node(Command::Drain, *id),
        MapCommand::Place {
            revision,
            moved,
            voters,
        } => pb::MapCommand {
            since: *revision,
            moved: moved.iter().map(|partition| partition.0).collect(),
            placements: voters
                .iter()
                .map(|(partition, voters)| placement::encode_voters(*partition, voters))
                .collect(),
            ..of_kind(Command::Place)
        },
        MapCommand::Keep { id } => of_node(Command::Keep, *id),
        MapCommand::Forget { id, since } => pb::MapCommand {
            since: *since,
            ..of_node(Command::Forget, *id)
        },
        MapCommand::Recover { id, cluster } => pb::MapCommand {
            cluster: cluster.0,
            ..of_node(Command::Recover, *id)
        },
        MapCommand::Raise { level } => pb::MapCommand {
            level: level.0,
            ..of_kind(Command::Raise)
        },
    };
    command.encode_to_vec().into()
}

/// Decodes a command.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a command, or if a value is above its limit.
pub fn decode_map_command(bytes: &[u8]) -> Result<MapCommand, DecodeError> {
    let (mut kind, mut id, mut nodes) = (0, NodeId(0), Nodes::default());
    let (mut moved, mut voters) = (Vec::new(), Vec::new());
    let (mut founded, mut count, mut since, mut level) = (ClusterId(0), 0, 0, FeatureLevel(0));
    let mut fields = Fields::of(bytes);
    while let Some(field) = fields.read()? {
        match field.number {
            1 => kind = field.varint()?,
            2 => nodes.add(field)?,
            3 => id = NodeId(field.varint()?),
            4 => founded = ClusterId(field.fixed64()?),
            6 => count = partitions(field)?,
            7 => since = field.varint()?,
            8 => level = FeatureLevel(number("a feature level", field)?),
            9 => {
                moved = placement::numbers(field)?
                    .map(decode_partition)
                    .collect::<Result<_, _>>()?
            }
            10 => voters.push(placement::decode(field).map(|(partition, placement)| (partition, placement.voters))?),
            _ => {}
        }
    }
    let kind = i32::try_from(kind).ok().and_then(|kind| Command::try_from(kind).ok());
    Ok(match kind.unwrap_or_default() {
        Command::Unspecified => return Err(DecodeError::Missing("a known kind of map command")),
        Command::Found => MapCommand::Found {
            cluster: founded,
            partitions: count,
            nodes: nodes.all_named()?,
        },
        Command::Admit => {
            let (id, node) = nodes.only()?;
            let id = (id != NodeId(0)).then_some(id);
            MapCommand::Admit { id, node }
        }
        Command::Update => {
            let (id, node) = nodes.only()?;
            let id = named(id)?;
            MapCommand::Update { id, node }
        }
        Command::Remove => MapCommand::Remove { id: named(id)? },
        Command::Drain => MapCommand::Drain { id: named(id)? },
        Command::Place => MapCommand::Place {
            revision: since,
            moved,
            voters,
        },
        Command::Keep => MapCommand::Keep { id: named(id)? },
        Command::Forget => MapCommand::Forget { id: named(id)?, since },
        Command::Recover => MapCommand::Recover {
            id: named(id)?,
            cluster: founded,
        },
        Command::Raise => MapCommand::Raise { level },
    })
}

/// The nodes of a map or a command, during decoding.
#[derive(Default)]
struct Nodes {
    nodes: BTreeMap<NodeId, MapNode>,
    leaving: BTreeMap<NodeId, u64>,
}

impl Nodes {
    fn add(&mut self, field: Field<'_>) -> Result<(), DecodeError> {
        if self.nodes.len() == limits::NODES_MAX {
            return Err(DecodeError::Inconsistent("the number of nodes is above the limit"));
        }
        let (id, node, leaving_since) = decode_node(field.message()?)?;
        if self.nodes.keys().next_back().is_some_and(|last| *last >= id) {
            return Err(DecodeError::Inconsistent("the nodes of a map are not in order"));
        }
        self.nodes.insert(id, node);
        if leaving_since > 0 {
            self.leaving.insert(id, leaving_since);
        }
        Ok(())
    }

    fn all_named(self) -> Result<BTreeMap<NodeId, MapNode>, DecodeError> {
        let first = self.nodes.keys().next().ok_or(DecodeError::Missing("a node"))?;
        named(*first)?;
        Ok(self.nodes)
    }

    fn only(mut self) -> Result<(NodeId, MapNode), DecodeError> {
        let only = self.nodes.pop_first().ok_or(DecodeError::Missing("the node"))?;
        if self.nodes.is_empty() {
            Ok(only)
        } else {
            Err(DecodeError::Inconsistent("a command for one node contains several"))
        }
    }
}

fn decode_node(mut fields: Fields<'_>) -> Result<(NodeId, MapNode, u64), DecodeError> {
    let (mut id, mut node, mut leaving_since) = (NodeId(0), MapNode::default(), 0);
    while let Some(field) = fields.read()? {
        match field.number {
            1 => id = NodeId(field.varint()?),
            2 => node.storage_id = StorageId(field.fixed64()?),
            3 => {
                let incarnation = check_limit("an incarnation", field.varint()?, limits::COUNTER_MAX)?;
                node.incarnation = Incarnation(incarnation);
            }
            4 => node.client_address = decode_address(field)?,
            5 => node.peer_address = decode_address(field)?,
            6 => {
                let priority = check_limit("the priority of a node", field.varint()?, u8::MAX.into())?;
                node.priority = u8::try_from(priority).expect("checked against its limit");
            }
            7 => node.level = FeatureLevel(number("a feature level", field)?),
            8 => leaving_since = field.varint()?,
            9 => node.zone = decode_zone(field)?,
            10 => node.replication = decode_replication(field)?,
            _ => {}
        }
    }
    if node.peer_address.is_empty() {
        return Err(DecodeError::Missing("the peer address of a node"));
    }
    Ok((id, node, leaving_since))
}

fn decode_range(mut fields: Fields<'_>) -> Result<(NodeId, NodeId), DecodeError> {
    let (mut first, mut last) = (NodeId(0), NodeId(0));
    while let Some(field) = fields.read()? {
        match field.number {
            1 => first = NodeId(field.varint()?),
            2 => last = NodeId(field.varint()?),
            _ => {}
        }
    }
    Ok((first, last))
}

fn partitions(field: Field<'_>) -> Result<u32, DecodeError> {
    let partitions = check_limit(
        "the number of partitions",
        field.varint()?,
        limits::PARTITIONS_MAX.into(),
    )?;
    Ok(u32::try_from(partitions).expect("checked against its limit"))
}

fn number(what: &'static str, field: Field<'_>) -> Result<u32, DecodeError> {
    let value = check_limit(what, field.varint()?, u32::MAX.into())?;
    Ok(u32::try_from(value).expect("checked against its limit"))
}

const fn named(id: NodeId) -> Result<NodeId, DecodeError> {
    match id {
        NodeId(0) => Err(DecodeError::Missing("the id of a node")),
        id => Ok(id),
    }
}
