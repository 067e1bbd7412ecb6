//! The encoding of placements, and the rows of the cluster map.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use super::message::{counter, decode_partition};
use super::reader::{Field, Fields};
use super::{DecodeError, check_limit, decode_map, encode_map, pb};
use crate::limits::{self, PLACEMENTS_PER_ROW};
use crate::map::{ClusterMap, Placement};
use crate::types::{NodeId, PartitionId};

/// The key of the row with everything except the placements. It comes before their keys.
const MAP_KEY: &[u8] = b"map";

/// The keys and values of `map`, without those rows of placements that `saved` has already.
#[must_use]
pub fn encode_rows(map: &ClusterMap, saved: &[Arc<Placement>]) -> Vec<(Bytes, Bytes)> {
    let mut rows = vec![(MAP_KEY.into(), encode_map(map))];
    let mut saved = saved.chunks(PLACEMENTS_PER_ROW);
    for (first, row) in (0..)
        .step_by(PLACEMENTS_PER_ROW)
        .zip(map.placements.chunks(PLACEMENTS_PER_ROW))
    {
        if saved.next() != Some(row) {
            let placements = (first..)
                .map(PartitionId)
                .zip(row)
                .map(|(partition, placement)| pb::Placement {
                    incoming: encode_nodes(&placement.incoming),
                    outgoing: encode_nodes(&placement.outgoing),
                    revision: placement.revision,
                    ..encode_voters(partition, &placement.voters)
                });
            let value = pb::Placements {
                placements: placements.collect(),
            }
            .encode_to_vec();
            rows.push((format!("placements/{first:010}").into(), value.into()));
        }
    }
    rows
}

/// Adds a row to `map`. Rows come in the order of their keys.
///
/// # Errors
/// [`DecodeError`] if the row is invalid, or does not fit the earlier ones.
pub fn decode_row(map: &mut ClusterMap, key: &[u8], value: &[u8]) -> Result<(), DecodeError> {
    if key == MAP_KEY {
        return decode_map(value).map(|decoded| *map = decoded);
    }
    let mut fields = Fields::of(value);
    while let Some(field) = fields.read()? {
        let (partition, placement) = decode(field)?;
        let is_next = partition.0 as usize == map.placements.len() && partition <= map.system();
        if !is_next
            || !placement
                .voters
                .iter()
                .chain(&placement.incoming)
                .all(|node| map.nodes.contains_key(node))
        {
            return Err(DecodeError::Inconsistent("a placement does not fit the cluster map"));
        }
        map.placements.push(placement.into());
    }
    Ok(())
}

pub(super) fn encode_voters(partition: PartitionId, voters: &[NodeId]) -> pb::Placement {
    pb::Placement {
        partition: partition.0,
        voters: encode_nodes(voters),
        ..pb::Placement::default()
    }
}

pub(super) fn encode_nodes<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<u64> {
    nodes.into_iter().map(|node| node.0).collect()
}

pub(super) fn decode(field: Field<'_>) -> Result<(PartitionId, Placement), DecodeError> {
    let (mut partition, mut placement, mut fields) = (PartitionId(0), Placement::default(), field.message()?);
    while let Some(field) = fields.read()? {
        match field.number {
            1 => partition = decode_partition(field.varint()?)?,
            2 => placement.voters = numbers(field)?.map(NodeId).collect(),
            3 => placement.incoming = numbers(field)?.map(NodeId).collect(),
            4 => placement.outgoing = numbers(field)?.map(NodeId).collect(),
            5 => placement.revision = counter("a revision", field)?,
            _ => {}
        }
    }
    let different = BTreeSet::from_iter(&placement.voters).len();
    if different != placement.voters.len() || !(1..=limits::REPLICATION_MAX).contains(&different) {
        return Err(DecodeError::Inconsistent("a placement has a wrong number of voters"));
    }
    Ok((partition, placement))
}

pub(super) fn numbers(field: Field<'_>) -> Result<impl Iterator<Item = u64>, DecodeError> {
    let mut list = field.message()?;
    std::iter::from_fn(|| list.number().transpose())
        .collect::<Result<Vec<_>, _>>()
        .map(Vec::into_iter)
}

pub(super) fn decode_zone(field: Field<'_>) -> Result<String, DecodeError> {
    let zone = field.text()?;
    check_limit("the length of a zone", zone.len() as u64, limits::ZONE_BYTES_MAX as u64)?;
    Ok(zone.to_owned())
}

pub(super) fn encode_replication(replication: Option<usize>) -> u32 {
    u32::try_from(replication.unwrap_or_default()).unwrap_or(u32::MAX)
}

pub(super) fn decode_replication(field: Field<'_>) -> Result<Option<usize>, DecodeError> {
    let replication = check_limit("the replication", field.varint()?, limits::REPLICATION_MAX as u64)?;
    Ok(usize::try_from(replication).ok().filter(|replication| *replication > 0))
}
