//! The encoding of a node heartbeat: lists of plain numbers, because it may name thousands of partitions.

use super::reader::{Field, Fields};
use super::writer::{Value, append, encode_varint, nested};
use super::{DecodeError, check_limit};
use crate::limits;
use crate::raft::{Leadership, NodeHeartbeat, Position};
use crate::types::{Index, PartitionId, Term};

/// An upper bound for its size: a number takes at most ten bytes.
pub fn bytes_max(heartbeat: &NodeHeartbeat) -> usize {
    10 * (6 * heartbeat.led.len() + 2 * heartbeat.followed.len())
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
            _ => {}
        }
    }
    Ok(heartbeat)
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
