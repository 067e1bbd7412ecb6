//! One message of one partition, inside a frame.
//!
//! The indexes of entries are not transmitted: the first entry follows `prev`, and the others are consecutive, so gaps
//! and overlaps are impossible. Terms are transmitted; they must not decrease, and must not be above the term of the
//! message.
//!
//! Payloads are copied out of the frame. A slice of the frame would be faster by 50 ns, but would keep the whole
//! receive buffer in memory as long as one small entry is in a log's tail.

use bytes::Bytes;

use super::frame::FrameHeader;
use super::reader::{Field, Fields};
use super::writer::{Value, append, nested};
use super::{DecodeError, check_limit, heartbeat, pb, snapshot};
use crate::limits;
use crate::raft::{Body, Entry, Message, Position, is_membership};
use crate::types::{Index, PartitionId, Term};
use pb::partition_message::Body as PbBody;

/// The maximum overhead of an entry in a frame.
const ENTRY_OVERHEAD_BYTES_MAX: usize = 24;
/// The maximum size of a message without its entries.
const MESSAGE_OVERHEAD_BYTES_MAX: usize = 128;

/// An upper bound for the size of `message` in a frame.
#[must_use]
pub fn message_bytes_max(message: &Message) -> usize {
    let of_entry = |entry: &Entry| entry.payload.len() + ENTRY_OVERHEAD_BYTES_MAX;
    let content = match &message.body {
        Body::Append { entries, .. } => entries.iter().map(of_entry).sum(),
        Body::SnapshotRequest { after, .. } => after.len(),
        Body::SnapshotRows(rows) => snapshot::rows_bytes_max(rows),
        Body::NodeHeartbeat(said) => heartbeat::bytes_max(said),
        _ => 0,
    };
    MESSAGE_OVERHEAD_BYTES_MAX + content
}

pub(super) fn encode_message(out: &mut Vec<u8>, partition: PartitionId, message: &Message) {
    append(
        out,
        &[
            (1, Value::Varint(partition.0.into())),
            (2, Value::Varint(message.term.0)),
        ],
    );
    encode_body(out, &message.body);
}

/// The frequent kinds are written by hand.
fn encode_body(out: &mut Vec<u8>, body: &Body) {
    let position = encode_position;
    let rare = match *body {
        Body::PreVote { last } => PbBody::PreVote(pb::PreVote { last: position(last) }),
        Body::PreVoteResponse { granted } => PbBody::PreVoteResponse(pb::PreVoteResponse { granted }),
        Body::Vote { last, transfer } => PbBody::Vote(pb::Vote {
            last: position(last),
            transfer,
        }),
        Body::VoteResponse { granted } => PbBody::VoteResponse(pb::VoteResponse { granted }),
        Body::Append {
            prev,
            ref entries,
            commit,
            round,
        } => return nested(out, 7, |out| encode_append(out, prev, entries, commit, round)),
        Body::AppendResponse { matched, round } => return encode_pair(out, 8, matched.0, round),
        Body::AppendRejected { prev, hint, round } => PbBody::AppendRejected(pb::AppendRejected {
            prev: prev.0,
            round,
            hint: position(hint),
        }),
        Body::Heartbeat {
            commit,
            round,
            compact,
            held_by_all,
        } => PbBody::Heartbeat(pb::Heartbeat {
            commit: commit.0,
            round,
            compact: compact.0,
            held_by_all: held_by_all.0,
        }),
        Body::HeartbeatResponse { round } => PbBody::HeartbeatResponse(pb::HeartbeatResponse { round }),
        Body::TimeoutNow { stays } => PbBody::TimeoutNow(pb::TimeoutNow { stays }),
        Body::Snapshot { at } => snapshot::encode_snapshot(at),
        Body::SnapshotRequest {
            at,
            ref after,
            bytes_max,
        } => snapshot::encode_request(at, after, bytes_max),
        Body::SnapshotRows(ref rows) => snapshot::encode_rows(rows),
        Body::SnapshotWanted => PbBody::SnapshotWanted(pb::SnapshotWanted {}),
        Body::VacateRequest => PbBody::VacateRequest(pb::VacateRequest {}),
        Body::Removed { at } => PbBody::Removed(pb::Removed {
            term: at.term.0,
            index: at.index.0,
        }),
        Body::NodeHeartbeat(ref said) => return nested(out, 19, |out| heartbeat::encode(out, said)),
    };
    rare.encode(out);
}

pub(super) const fn encode_position(position: Position) -> Option<pb::Position> {
    Some(pb::Position {
        term: position.term.0,
        index: position.index.0,
    })
}

fn encode_append(out: &mut Vec<u8>, prev: Position, entries: &[Entry], commit: Index, round: u64) {
    encode_pair(out, 1, prev.term.0, prev.index.0);
    append(out, &[(2, Value::Varint(commit.0)), (3, Value::Varint(round))]);
    for (index, entry) in (prev.index.0 + 1..).zip(entries) {
        assert_eq!(entry.index.0, index, "the entries of an append are consecutive");
        nested(out, 4, |out| {
            append(
                out,
                &[(1, Value::Varint(entry.term.0)), (2, Value::Bytes(&entry.payload))],
            )
        });
    }
}

fn encode_pair(out: &mut Vec<u8>, number: u32, first: u64, second: u64) {
    nested(out, number, |out| {
        append(out, &[(1, Value::Varint(first)), (2, Value::Varint(second))])
    });
}

/// Decodes a message of the frame with this header.
pub(super) fn decode_message(header: &FrameHeader, bytes: &[u8]) -> Result<(PartitionId, Message), DecodeError> {
    let (mut partition, mut term, mut body) = (0, 0, None);
    let mut fields = Fields::of(bytes);
    while let Some(field) = fields.read()? {
        match field.number {
            1 => partition = field.varint()?,
            2 => term = counter("a term", field)?,
            3..=19 => body = Some(field),
            _ => {}
        }
    }
    let term = Term(term);
    let message = Message {
        from: header.from,
        to: header.to,
        term,
        body: decode_body(body.ok_or(DecodeError::Missing("the body of a message"))?, term)?,
    };
    Ok((decode_partition(partition)?, message))
}

pub(super) fn decode_partition(number: u64) -> Result<PartitionId, DecodeError> {
    // The id of the system partition is one above that of the last lock partition.
    check_limit("a partition", number, limits::PARTITIONS_MAX.into())?;
    Ok(PartitionId(u32::try_from(number).expect("checked against a u32")))
}

fn decode_body(field: Field<'_>, term: Term) -> Result<Body, DecodeError> {
    let fields = field.message()?;
    Ok(match field.number {
        3 => Body::PreVote {
            last: decode_vote(fields)?.0,
        },
        4 => Body::PreVoteResponse {
            granted: counters::<1>(fields)? != [0],
        },
        5 => decode_vote(fields).map(|(last, transfer)| Body::Vote { last, transfer })?,
        6 => Body::VoteResponse {
            granted: counters::<1>(fields)? != [0],
        },
        7 => decode_append(fields, term)?,
        8 => counters(fields).map(|[matched, round]| Body::AppendResponse {
            matched: Index(matched),
            round,
        })?,
        9 => decode_rejected(fields)?,
        10 => counters(fields).map(|[commit, round, compact, held_by_all]| Body::Heartbeat {
            commit: Index(commit),
            round,
            compact: Index(compact),
            held_by_all: Index(held_by_all),
        })?,
        11 => counters(fields).map(|[round]| Body::HeartbeatResponse { round })?,
        12 => Body::TimeoutNow {
            stays: counters::<1>(fields)? != [0],
        },
        13 => snapshot::decode_snapshot(fields)?,
        14 => snapshot::decode_request(fields)?,
        15 => snapshot::decode_rows(fields)?,
        16 => Body::SnapshotWanted,
        17 => Body::VacateRequest,
        18 => match decode_position(field)? {
            at if at.term <= term => Body::Removed { at },
            _ => return Err(DecodeError::Inconsistent("a removal has a later term than its message")),
        },
        19 => Body::NodeHeartbeat(heartbeat::decode(fields)?.into()),
        _ => return Err(DecodeError::Missing("the body of a message")),
    })
}

fn decode_vote(mut fields: Fields<'_>) -> Result<(Position, bool), DecodeError> {
    let (mut last, mut transfer) = (Position::default(), false);
    while let Some(field) = fields.read()? {
        match field.number {
            1 => last = decode_position(field)?,
            2 => transfer = field.bool()?,
            _ => {}
        }
    }
    Ok((last, transfer))
}

fn decode_rejected(mut fields: Fields<'_>) -> Result<Body, DecodeError> {
    let (mut prev, mut round, mut hint) = (Index(0), 0, Position::default());
    while let Some(field) = fields.read()? {
        match field.number {
            1 => prev = Index(counter("an index", field)?),
            2 => round = counter("a round", field)?,
            3 => hint = decode_position(field)?,
            _ => {}
        }
    }
    if hint.index > prev {
        return Err(DecodeError::Inconsistent(
            "the hint of a rejection is above the rejected entry",
        ));
    }
    Ok(Body::AppendRejected { prev, hint, round })
}

fn decode_append(mut fields: Fields<'_>, term: Term) -> Result<Body, DecodeError> {
    let (mut prev, mut commit, mut round, mut entries) = (Position::default(), Index(0), 0, Vec::new());
    while let Some(field) = fields.read()? {
        match field.number {
            1 => prev = decode_position(field)?,
            2 => commit = Index(counter("an index", field)?),
            3 => round = counter("a round", field)?,
            4 => entries.push(decode_entry(field)?),
            _ => {}
        }
    }
    if prev.term > term {
        return Err(DecodeError::Inconsistent(
            "the previous entry of an append has a later term than the message",
        ));
    }
    let mut last = prev;
    for entry in &mut entries {
        if entry.term < last.term || entry.term > term {
            return Err(DecodeError::Inconsistent(
                "the terms in an append decrease, or are above the term of the message",
            ));
        }
        entry.index = last.index.next();
        last = Position {
            term: entry.term,
            index: entry.index,
        };
    }
    Ok(Body::Append {
        prev,
        entries,
        commit,
        round,
    })
}

/// Decodes an entry without its index.
fn decode_entry(field: Field<'_>) -> Result<Entry, DecodeError> {
    let (mut term, mut payload) = (0, &[][..]);
    let mut fields = field.message()?;
    while let Some(field) = fields.read()? {
        match field.number {
            1 => term = counter("a term", field)?,
            2 => payload = field.bytes()?,
            _ => {}
        }
    }
    if term == 0 {
        return Err(DecodeError::Missing("the term of an entry"));
    }
    check_limit(
        "the payload of an entry",
        payload.len() as u64,
        limits::ENTRY_BYTES_MAX as u64,
    )?;
    if is_membership(payload) {
        snapshot::decode_membership(payload)?;
    }
    Ok(Entry {
        index: Index(0),
        term: Term(term),
        payload: Bytes::copy_from_slice(payload),
    })
}

pub(super) fn decode_position(field: Field<'_>) -> Result<Position, DecodeError> {
    let [term, index] = counters(field.message()?)?;
    Ok(Position {
        term: Term(term),
        index: Index(index),
    })
}

/// Decodes a message that consists of `N` counters; missing fields are zero.
fn counters<const N: usize>(mut fields: Fields<'_>) -> Result<[u64; N], DecodeError> {
    let mut numbers = [0; N];
    while let Some(field) = fields.read()? {
        if let Some(number) = numbers.get_mut(field.number as usize - 1) {
            *number = counter("a counter", field)?;
        }
    }
    Ok(numbers)
}

/// Decodes a number that can be incremented without overflow.
pub(super) fn counter(what: &'static str, field: Field<'_>) -> Result<u64, DecodeError> {
    check_limit(what, field.varint()?, limits::COUNTER_MAX)
}
