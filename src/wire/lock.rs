//! The encoding of commands and queries of the lock table.
//!
//! Commands are stored in logs, which newer versions must be able to read. Names and ttls are validated again after
//! decoding, because another node, possibly with another version, has written the log.

use bytes::Bytes;
use prost::Message as _;

use super::reader::Fields;
use super::writer::{self, Value};
use super::{DecodeError, pb};
use crate::lock::{Acquire, Command, HoldId, ListRange, Query, Succession};
use crate::trace::Trace;
use crate::types::{
    AcquisitionId, FeatureLevel, FencingToken, Identity, Info, InvalidInput, Owner, PartitionId, Permits, Resource,
    SESSION_PREFIX, check_lock_delay, check_permits, check_prefix, check_ttl,
};

/// No protobuf message begins with this byte.
const TRACED: u8 = 0;
const TRY_LOCK: u64 = pb::CommandKind::TryLock as u64;
const LOCK: u64 = pb::CommandKind::Lock as u64;
const EXTEND: u64 = pb::CommandKind::Extend as u64;
const UNLOCK: u64 = pb::CommandKind::Unlock as u64;
const SUCCEED: u64 = pb::CommandKind::Succeed as u64;
const RECOVER: u64 = pb::CommandKind::Recover as u64;
const KEEP_ALIVE: u64 = pb::CommandKind::KeepAlive as u64;
const FORCE_RELEASE: u64 = pb::CommandKind::ForceRelease as u64;
const LEAVE: u64 = pb::CommandKind::Leave as u64;
const SET_INFO: u64 = pb::CommandKind::SetInfo as u64;

/// An entry in the log of a lock partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Logged {
    /// The command of a client.
    Command(Command),
    /// The table continues after another one.
    Succession(Succession),
}

/// Encodes a succession.
#[must_use]
pub fn encode_succession(succession: &Succession) -> Bytes {
    let kind = match succession.ends_sessions {
        true => pb::CommandKind::Recover,
        false => pb::CommandKind::Succeed,
    };
    let command = pb::Command {
        kind: kind.into(),
        ttl_ms: succession.pause_ms,
        fencing_token: succession.first_token.0,
        tokens_skipped: succession.tokens_skipped,
        ends_pause: succession.ends_pause,
        ..pb::Command::default()
    };
    command.encode_to_vec().into()
}

/// Encodes a command.
#[must_use]
pub fn encode_command(command: &Command) -> Bytes {
    let resource = || Value::Bytes(command.resource().as_str().as_bytes());
    let sender = (14, Value::Bytes(command.identity().as_bytes()));
    match command {
        Command::Lock(wanted) => encode_lock(wanted, sender),
        Command::Leave { owner, acquisition, .. } => writer::message(&[
            (1, Value::Varint(LEAVE)),
            (2, resource()),
            (3, Value::Bytes(owner.as_bytes())),
            (5, Value::Fixed64(acquisition.0)),
            sender,
        ]),
        Command::SetInfo {
            owner,
            fencing_token,
            info,
            ..
        } => writer::message(&[
            (1, Value::Varint(SET_INFO)),
            (2, resource()),
            (3, Value::Bytes(owner.as_bytes())),
            (6, Value::Varint(fencing_token.0)),
            (10, Value::Bytes(info.as_str().as_bytes())),
            sender,
        ]),
        Command::Extend {
            owner,
            ttl_ms,
            hold,
            is_final,
            ..
        } => {
            let (fencing_token, acquisition) = hold_to_parts(*hold);
            writer::message(&[
                (1, Value::Varint(EXTEND)),
                (2, resource()),
                (3, Value::Bytes(owner.as_bytes())),
                (4, Value::Varint(*ttl_ms)),
                (5, Value::Fixed64(acquisition)),
                (6, Value::Varint(fencing_token)),
                (13, Value::Varint((*is_final).into())),
                sender,
            ])
        }
        Command::Unlock { owner, hold, .. } => {
            let (fencing_token, acquisition) = hold_to_parts(*hold);
            writer::message(&[
                (1, Value::Varint(UNLOCK)),
                (2, resource()),
                (3, Value::Bytes(owner.as_bytes())),
                (5, Value::Fixed64(acquisition)),
                (6, Value::Varint(fencing_token)),
                sender,
            ])
        }
        Command::KeepAlive { holds, ttl_ms, .. } => encode_keep_alive(holds, *ttl_ms, sender),
        Command::ForceRelease {
            fencing_token,
            skips_delay,
            ..
        } => writer::message(&[
            (1, Value::Varint(FORCE_RELEASE)),
            (2, resource()),
            (6, Value::Varint(fencing_token.0)),
            (13, Value::Varint((*skips_delay).into())),
            sender,
        ]),
    }
}

fn encode_lock(wanted: &Acquire, sender: (u32, Value<'_>)) -> Bytes {
    writer::message(&[
        (1, Value::Varint(if wanted.waits { LOCK } else { TRY_LOCK })),
        (2, Value::Bytes(wanted.resource.as_str().as_bytes())),
        (3, Value::Bytes(wanted.owner.as_bytes())),
        (4, Value::Varint(wanted.ttl_ms)),
        (5, Value::Fixed64(wanted.acquisition.0)),
        (9, Value::Varint(permits_to_part(wanted.permits).into())),
        (10, Value::Bytes(wanted.info.as_str().as_bytes())),
        (12, Value::Varint(wanted.lock_delay_ms.into())),
        sender,
    ])
}

fn encode_keep_alive(holds: &[(Resource, FencingToken)], ttl_ms: u64, sender: (u32, Value<'_>)) -> Bytes {
    let holds: Vec<_> = holds.iter().map(encode_hold).collect();
    let mut fields = vec![(1, Value::Varint(KEEP_ALIVE)), (4, Value::Varint(ttl_ms))];
    fields.extend(holds.iter().map(|hold| (11, Value::Bytes(hold))));
    fields.push(sender);
    writer::message(&fields)
}

fn encode_hold((resource, fencing_token): &(Resource, FencingToken)) -> Bytes {
    writer::message(&[
        (1, Value::Bytes(resource.as_str().as_bytes())),
        (2, Value::Varint(fencing_token.0)),
    ])
}

/// Puts a trace before an encoded command. Only for logs with [`FeatureLevel::TRACES`].
#[must_use]
pub fn with_trace(trace: Trace, command: &[u8]) -> Bytes {
    [&[TRACED][..], &trace.id, &trace.span, command].concat().into()
}

/// The trace of an encoded command, and the rest; `None` if it has no trace.
#[must_use]
pub fn split_trace(command: &[u8]) -> Option<(Trace, &[u8])> {
    let (&id, rest) = command.strip_prefix(&[TRACED])?.split_first_chunk()?;
    let (&span, rest) = rest.split_first_chunk()?;
    Some((Trace { id, span }, rest))
}

/// The feature level that a node needs to decode this command.
#[must_use]
pub fn level_of(command: &[u8]) -> FeatureLevel {
    match *command {
        [TRACED, ..] => FeatureLevel::TRACES,
        // The kind is the first field.
        [_, kind, ..] if u64::from(kind) == RECOVER => FeatureLevel::SUCCESSORS,
        _ => FeatureLevel::LOWEST,
    }
}

fn fields_of(command: &[u8]) -> Fields<'_> {
    Fields::of(split_trace(command).map_or(command, |(_, rest)| rest))
}

/// The name of the lock, if this is an encoded request for a lock, and whether it waits. Does not decode the rest.
#[must_use]
pub fn wanted(command: &[u8]) -> Option<(&str, bool)> {
    match first_fields(command)? {
        (kind @ (TRY_LOCK | LOCK), Some(name), _) => Some((str::from_utf8(name).ok()?, kind == LOCK)),
        _ => None,
    }
}

/// Whether this is an encoded request for a lock, and its owner is a session. Does not decode the rest.
#[must_use]
pub fn is_lock_request_of_session(command: &[u8]) -> bool {
    match first_fields(command) {
        Some((TRY_LOCK | LOCK, _, Some(owner))) => owner.starts_with(SESSION_PREFIX.as_bytes()),
        _ => false,
    }
}

/// The kind of an encoded command, and its next two fields. In a request for a lock, these are its name and its owner.
type FirstFields<'c> = (u64, Option<&'c [u8]>, Option<&'c [u8]>);

fn first_fields(command: &[u8]) -> Option<FirstFields<'_>> {
    let mut fields = fields_of(command);
    let kind = fields.read().ok()??.varint().ok()?;
    let mut next = || fields.read().ok().flatten()?.bytes().ok();
    Some((kind, next(), next()))
}

/// Whether the encoded `command`, if it is applied first, may change the refusal of a request of `owner` for the lock
/// `name`: it is from the same owner, or may free the lock. Does not decode the rest.
///
/// The memory limit also relies on it: it is true for each command that may end a hold or a place of this lock.
#[must_use]
pub fn may_affect(command: &[u8], name: &str, owner: &Owner) -> bool {
    match first_fields(command) {
        Some((KEEP_ALIVE, ..)) => false,
        Some((TRY_LOCK | LOCK, other, by)) => other == Some(name.as_bytes()) && by == Some(owner.as_bytes()),
        // The end of a session frees other locks.
        Some((UNLOCK | FORCE_RELEASE, Some(other), _)) if other.starts_with(SESSION_PREFIX.as_bytes()) => true,
        Some((EXTEND | UNLOCK | FORCE_RELEASE | LEAVE | SET_INFO, other, _)) => other == Some(name.as_bytes()),
        _ => true,
    }
}

/// Decodes a command in the log of a lock partition.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a command, or if a name, an owner or a ttl is invalid.
pub fn decode_logged(bytes: &[u8]) -> Result<Logged, DecodeError> {
    let parts = Parts::read(bytes)?;
    if ![SUCCEED, RECOVER].contains(&parts.kind) {
        return parts.into_command().map(Logged::Command);
    }
    Ok(Logged::Succession(Succession {
        first_token: FencingToken(parts.fencing_token),
        tokens_skipped: parts.tokens_skipped,
        pause_ms: parts.ttl_ms,
        ends_pause: parts.ends_pause,
        ends_sessions: parts.kind == RECOVER,
    }))
}

/// The fields of an encoded command, before they are validated.
#[derive(Default)]
struct Parts<'a> {
    kind: u64,
    resource: &'a str,
    owner: &'a [u8],
    ttl_ms: u64,
    acquisition: u64,
    fencing_token: u64,
    tokens_skipped: u64,
    ends_pause: bool,
    permits: u64,
    info: &'a str,
    holds: Vec<(Resource, FencingToken)>,
    lock_delay_ms: u64,
    skips_delay: bool,
    identity: &'a str,
}

impl<'a> Parts<'a> {
    fn read(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (mut parts, mut fields) = (Self::default(), fields_of(bytes));
        while let Some(field) = fields.read()? {
            match field.number {
                1 => parts.kind = field.varint()?,
                2 => parts.resource = field.text()?,
                3 => parts.owner = field.bytes()?,
                4 => parts.ttl_ms = field.varint()?,
                5 => parts.acquisition = field.fixed64()?,
                6 => parts.fencing_token = field.varint()?,
                7 => parts.tokens_skipped = field.varint()?,
                8 => parts.ends_pause = field.varint()? != 0,
                9 => parts.permits = field.varint()?,
                10 => parts.info = field.text()?,
                11 => parts.holds.push(decode_hold(field.bytes()?)?),
                12 => parts.lock_delay_ms = field.varint()?,
                13 => parts.skips_delay = field.varint()? != 0,
                14 => parts.identity = field.text()?,
                _ => {}
            }
        }
        Ok(parts)
    }

    fn into_command(self) -> Result<Command, DecodeError> {
        let by = Identity::new(self.identity)?;
        if self.kind == KEEP_ALIVE {
            let (holds, ttl_ms) = (self.holds, check_ttl(self.ttl_ms)?);
            return match holds.is_empty() {
                true => Err(DecodeError::Missing("the hold")),
                false => Ok(Command::KeepAlive { holds, ttl_ms, by }),
            };
        }
        let resource = Resource::new(self.resource)?;
        let (fencing_token, acquisition) = (FencingToken(self.fencing_token), AcquisitionId(self.acquisition));
        if self.kind == FORCE_RELEASE {
            return Ok(Command::ForceRelease {
                resource,
                fencing_token,
                skips_delay: self.skips_delay,
                by,
            });
        }
        let owner = Owner::of(&by, self.owner)?;
        let hold = hold_from_parts(self.fencing_token, self.acquisition);
        Ok(match self.kind {
            TRY_LOCK | LOCK => Command::Lock(Acquire {
                resource,
                owner,
                acquisition,
                ttl_ms: check_ttl(self.ttl_ms)?,
                permits: check_permits(u32::try_from(self.permits).unwrap_or(u32::MAX))?,
                info: Info::new(self.info)?,
                lock_delay_ms: check_lock_delay(u32::try_from(self.lock_delay_ms).unwrap_or(u32::MAX))?,
                waits: self.kind == LOCK,
            }),
            EXTEND => Command::Extend {
                resource,
                owner,
                ttl_ms: check_ttl(self.ttl_ms)?,
                hold,
                is_final: self.skips_delay, // `ForceRelease` uses this field, too
            },
            UNLOCK => Command::Unlock { resource, owner, hold },
            LEAVE => Command::Leave {
                resource,
                owner,
                acquisition,
            },
            SET_INFO => Command::SetInfo {
                resource,
                owner,
                fencing_token,
                info: Info::new(self.info)?,
            },
            _ => return Err(DecodeError::Missing("a known kind of command")),
        })
    }
}

fn decode_hold(bytes: &[u8]) -> Result<(Resource, FencingToken), DecodeError> {
    let (mut resource, mut fencing_token) = ("", 0);
    let mut fields = Fields::of(bytes);
    while let Some(field) = fields.read()? {
        match field.number {
            1 => resource = field.text()?,
            2 => fencing_token = field.varint()?,
            _ => {}
        }
    }
    Ok((Resource::new(resource)?, FencingToken(fencing_token)))
}

/// The fencing token and the acquisition that identify a hold; the unused ones are zero.
pub(super) const fn hold_to_parts(hold: HoldId) -> (u64, u64) {
    match hold {
        HoldId::Any => (0, 0),
        HoldId::Token(token) => (token.0, 0),
        HoldId::Acquisition(acquisition) => (0, acquisition.0),
    }
}

/// One permit is the default, and needs no bytes.
pub(super) const fn permits_to_part(permits: Permits) -> u32 {
    match permits {
        Permits::EXCLUSIVE => 0,
        Permits(permits) => permits,
    }
}

/// The hold that is identified by a token or by an acquisition.
pub(super) const fn hold_from_parts(fencing_token: u64, acquisition: u64) -> HoldId {
    match (fencing_token, acquisition) {
        (0, 0) => HoldId::Any,
        (0, acquisition) => HoldId::Acquisition(AcquisitionId(acquisition)),
        (token, _) => HoldId::Token(FencingToken(token)),
    }
}

/// Encodes a query.
#[must_use]
pub fn encode_query(query: &Query) -> Bytes {
    let query = match query {
        Query::Get { resource } => pb::Query {
            kind: pb::QueryKind::Get.into(),
            resource: resource.as_str().to_owned(),
            list: None,
        },
        Query::List { partition, range } => pb::Query {
            kind: pb::QueryKind::List.into(),
            resource: String::new(),
            list: Some(encode_list(*partition, range)),
        },
    };
    query.encode_to_vec().into()
}

/// Decodes a query.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a query, or if the name is invalid.
pub fn decode_query(bytes: &[u8]) -> Result<Query, DecodeError> {
    let query = pb::Query::decode(bytes).map_err(|_| DecodeError::Malformed("a query"))?;
    match (query.kind(), query.list) {
        (pb::QueryKind::Get, _) => Ok(Query::Get {
            resource: Resource::new(&query.resource)?,
        }),
        (pb::QueryKind::List, Some(list)) => Ok(list.try_into()?),
        _ => Err(DecodeError::Missing("a known kind of query")),
    }
}

pub(super) fn encode_list(partition: PartitionId, range: &ListRange) -> pb::ListRequest {
    let (after_resource, after_number) = match &range.after {
        Some((resource, number)) => (resource.as_str().to_owned(), *number),
        None => (String::new(), 0),
    };
    pb::ListRequest {
        partition: partition.0,
        prefix: range.prefix.clone(),
        waiters: range.waiters,
        after_resource,
        after_number,
    }
}

impl TryFrom<pb::ListRequest> for Query {
    type Error = InvalidInput;

    fn try_from(list: pb::ListRequest) -> Result<Self, InvalidInput> {
        let after = match list.after_resource.as_str() {
            "" => None,
            resource => Some((Resource::new(resource)?, list.after_number)),
        };
        Ok(Self::List {
            partition: PartitionId(list.partition),
            range: ListRange {
                waiters: list.waiters,
                prefix: check_prefix(&list.prefix)?,
                after,
            },
        })
    }
}
