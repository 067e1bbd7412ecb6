//! The encoding of a node heartbeat: lists of plain numbers, because it may name thousands of partitions.

use super::reader::{Field, Fields};
use super::writer::{Value, append, encode_varint, nested};
use super::{DecodeError, check_limit, decode_address};
use crate::limits;
use crate::raft::{DiskSpeed, Leadership, NodeHeartbeat, Position};
use crate::types::{Index, NodeId, PartitionId, Term};

/// An upper bound for its size: a number takes at most ten bytes.
pub fn bytes_max(heartbeat: &NodeHeartbeat) -> usize {
    let moved = heartbeat.moved.as_ref().map_or(0, |(_, address)| 20 + address.len());
    10 * (6 * heartbeat.led.len() + 2 * heartbeat.followed.len() + 2) + moved
}

pub fn encode(out: &mut Vec<u8>, heartbeat: &NodeHeartbeat) {
    append(out, &[(3, Value::Varint(heartbeat.is_impaired.into()))]);
    nested(out, 1, |out| {
        for &Leadership {
            partition,
            commit,
            compact,
            placed,
            requests,
        } in &*heartbeat.led
        {
            for number in [
                partition.0.into(),
                commit.term.0,
                commit.index.0,
                compact.0,
                placed,
                requests,
            ] {
                encode_varint(number, out);
            }
        }
    });
    nested(out, 2, |out| {
        for (partition, term) in &heartbeat.followed {
            encode_varint(partition.0.into(), out);
            encode_varint(term.0, out);
        }
    });
    if let Some((node, address)) = &heartbeat.moved {
        let fields = [(1, Value::Varint(node.0)), (2, Value::Bytes(address.as_bytes()))];
        nested(out, 4, |out| append(out, &fields));
    }
    let DiskSpeed { write_us, is_slow } = heartbeat.disk;
    append(
        out,
        &[(5, Value::Varint(write_us.into())), (6, Value::Varint(is_slow.into()))],
    );
}

pub fn decode(mut fields: Fields<'_>) -> Result<NodeHeartbeat, DecodeError> {
    let mut heartbeat = NodeHeartbeat::default();
    let led = |partition, [term, index, compact, placed, requests]: [u64; 5]| Leadership {
        partition,
        commit: Position {
            term: Term(term),
            index: Index(index),
        },
        compact: Index(compact),
        placed,
        requests,
    };
    while let Some(field) = fields.read()? {
        match field.number {
            1 => heartbeat.led = decode_list(field, led)?.into(),
            2 => heartbeat.followed = decode_list(field, |partition, [term]| (partition, Term(term)))?,
            3 => heartbeat.is_impaired = field.bool()?,
            4 => heartbeat.moved = Some(decode_moved(field.message()?)?),
            5 => heartbeat.disk.write_us = u32::try_from(field.varint()?).unwrap_or(u32::MAX),
            6 => heartbeat.disk.is_slow = field.bool()?,
            _ => {}
        }
    }
    Ok(heartbeat)
}

fn decode_moved(mut fields: Fields<'_>) -> Result<(NodeId, String), DecodeError> {
    let (mut node, mut address) = (0, String::new());
    while let Some(field) = fields.read()? {
        match field.number {
            1 => node = field.varint()?,
            2 => address = decode_address(field)?,
            _ => {}
        }
    }
    if node == 0 || address.is_empty() {
        return Err(DecodeError::Missing("the id or the address of a moved node"));
    }
    Ok((NodeId(node), address))
}

/// Decodes items that consist of a partition and `N` counters.
fn decode_list<T, const N: usize>(
    field: Field<'_>,
    item: impl Fn(PartitionId, [u64; N]) -> T,
) -> Result<Vec<T>, DecodeError> {
    let (mut numbers, mut items) = (field.message()?, Vec::new());
    while let Some(partition) = numbers.number()? {
        let mut counters = [0; N];
        for counter in &mut counters {
            let number = numbers
                .number()?
                .ok_or(DecodeError::Missing("a number of a heartbeat"))?;
            *counter = check_limit("a counter", number, limits::COUNTER_MAX)?;
        }
        items.push(item(super::message::decode_partition(partition)?, counters));
    }
    Ok(items)
}
