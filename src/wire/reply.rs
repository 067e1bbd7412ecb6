//! The encoding of replies: the outcome of a request, or the error.

use prost::Message as _;

use super::failure::{decode_failure, encode_failure};
use super::lock::permits_to_part;
use super::{DecodeError, check_limit, pb};
use crate::error::RequestError;
use crate::limits::PARTITIONS_MAX;
use crate::lock::{Bookmark, Event, EventKind, ForcedRelease, Holder, Listed, Outcome, WatchedEvent};
use crate::types::{ClusterId, FencingToken, Identity, Index, Info, Owner, Resource, Revision, Term, check_permits};
use pb::lock_event::Kind;
use pb::pipeline_reply::Result as PbResult;

/// Encodes the reply to a request in a pipeline.
#[must_use]
pub fn encode_reply(id: u64, result: &Result<Outcome, RequestError>) -> pb::PipelineReply {
    let result = match result {
        Ok(outcome) => PbResult::Reply(outcome_to_reply(outcome)),
        Err(error) => PbResult::Failure(encode_failure(error)),
    };
    pb::PipelineReply {
        id,
        result: Some(result),
        leader_address: String::new(),
        stream_time_ms: 0,
    }
}

/// The approximate memory of a reply, in bytes. A short item of a list takes far more memory than bytes on the wire.
#[must_use]
pub fn memory_of_reply(reply: &pb::PipelineReply) -> usize {
    let items = match &reply.result {
        Some(PbResult::Reply(pb::LockReply {
            listed: Some(listed), ..
        })) => size_of_val(&*listed.items),
        Some(PbResult::Reply(pb::LockReply {
            watched: Some(watched), ..
        })) => size_of_val(&*watched.events),
        _ => 0,
    };
    size_of_val(reply) + items + reply.encoded_len()
}

/// Encodes the notice that a hold was ended by force.
#[must_use]
pub fn encode_forced_release(forced: &ForcedRelease) -> pb::PipelineReply {
    let forced = pb::ForcedRelease {
        resource: forced.resource.to_string(),
        fencing_token: forced.fencing_token.0,
        cluster_id: forced.cluster.0,
    };
    pb::PipelineReply {
        id: 0,
        result: Some(PbResult::ForcedRelease(forced)),
        leader_address: String::new(),
        stream_time_ms: 0,
    }
}

/// The notice, if this is one and not a reply. `None` also if the name is invalid: then nobody holds the lock.
#[must_use]
pub fn decode_forced_release(reply: &pb::PipelineReply) -> Option<ForcedRelease> {
    let Some(PbResult::ForcedRelease(forced)) = &reply.result else {
        return None;
    };
    Some(ForcedRelease {
        cluster: ClusterId(forced.cluster_id),
        resource: Resource::new(&forced.resource).ok()?,
        fencing_token: FencingToken(forced.fencing_token),
    })
}

/// Decodes a reply in a pipeline to the id of the request and its result.
///
/// # Errors
/// [`DecodeError`] if the kind of the result is unknown. It is then not known whether the request took effect.
pub fn decode_reply(reply: pb::PipelineReply) -> (u64, Result<Result<Outcome, RequestError>, DecodeError>) {
    let result = match reply.result {
        Some(PbResult::Reply(reply)) => outcome_from_reply(&reply).map(Ok),
        Some(PbResult::Failure(failure)) => decode_failure(&failure).map(Err),
        Some(PbResult::ForcedRelease(_)) | None => Err(DecodeError::Missing("the result of a request")),
    };
    (reply.id, result)
}

/// Encodes an outcome.
#[must_use]
pub fn outcome_to_reply(outcome: &Outcome) -> pb::LockReply {
    let reply = |outcome: pb::Outcome| pb::LockReply {
        outcome: outcome.into(),
        ..pb::LockReply::default()
    };
    match outcome {
        Outcome::Locked {
            fencing_token,
            expires_in_ms,
            slot,
        } => pb::LockReply {
            fencing_token: fencing_token.0,
            expires_in_ms: *expires_in_ms,
            slot: *slot,
            ..reply(pb::Outcome::Locked)
        },
        Outcome::Busy(holder) => with_holder(holder, reply(pb::Outcome::Busy)),
        Outcome::Paused { ends_in_ms } => pb::LockReply {
            expires_in_ms: *ends_in_ms,
            ..reply(pb::Outcome::Paused)
        },
        Outcome::Waiting { ahead, holder } => pb::LockReply {
            waiters: *ahead,
            ..with_holder(holder, reply(pb::Outcome::Waiting))
        },
        Outcome::Extended {
            fencing_token,
            expires_in_ms,
            waiters,
        } => pb::LockReply {
            fencing_token: fencing_token.0,
            expires_in_ms: *expires_in_ms,
            waiters: *waiters,
            ..reply(pb::Outcome::Extended)
        },
        Outcome::KeptAlive { lost, wanted, failed } => pb::LockReply {
            kept_alive: Some(encode_kept_alive(lost, wanted, failed)),
            ..reply(pb::Outcome::KeptAlive)
        },
        Outcome::Unlocked => reply(pb::Outcome::Unlocked),
        Outcome::Got {
            holder,
            holders,
            waiters,
        } => pb::LockReply {
            holders: *holders,
            waiters: *waiters,
            ..with_holder(holder, reply(pb::Outcome::Got))
        },
        Outcome::LockDoesNotExist => reply(pb::Outcome::LockDoesNotExist),
        Outcome::InvalidOwner => reply(pb::Outcome::InvalidOwner),
        Outcome::Listed {
            items,
            partitions,
            is_last,
        } => pb::LockReply {
            listed: Some(encode_listed(items, *partitions, *is_last)),
            ..reply(pb::Outcome::Listed)
        },
        Outcome::Watched { events, next } => pb::LockReply {
            watched: Some(encode_watched(events, *next)),
            ..reply(pb::Outcome::Watched)
        },
        Outcome::Compacted { next } => pb::LockReply {
            watched: Some(encode_watched(&[], *next)),
            ..reply(pb::Outcome::Compacted)
        },
    }
}

fn encode_kept_alive(lost: &[usize], wanted: &[(usize, u64)], failed: &[usize]) -> Box<pb::KeptAlive> {
    Box::new(pb::KeptAlive {
        lost: encode_places(lost),
        wanted: wanted.iter().map(encode_wanted).collect(),
        failed: encode_places(failed),
    })
}

fn encode_watched(events: &[WatchedEvent], next: Bookmark) -> Box<pb::Watched> {
    Box::new(pb::Watched {
        events: events.iter().map(|event| encode_event(event, next.cluster)).collect(),
        revision: Some(encode_bookmark(next)),
    })
}

fn encode_place(place: usize) -> u32 {
    u32::try_from(place).expect("a request has fewer holds")
}

fn encode_places(places: &[usize]) -> Vec<u32> {
    places.iter().copied().map(encode_place).collect()
}

fn encode_wanted((hold, waiters): &(usize, u64)) -> pb::Wanted {
    pb::Wanted {
        hold: encode_place(*hold),
        waiters: *waiters,
    }
}

fn with_holder(holder: &Holder, reply: pb::LockReply) -> pb::LockReply {
    pb::LockReply {
        owner: holder.owner.as_bytes().to_vec().into(),
        identity: holder.owner.identity().to_owned(),
        info: holder.info.as_str().to_owned(),
        fencing_token: holder.fencing_token.0,
        held_for_ms: holder.held_for_ms,
        expires_in_ms: holder.expires_in_ms,
        is_lost: holder.is_lost,
        ..reply
    }
}

fn encode_listed(items: &[Listed], partitions: Option<u32>, is_last: bool) -> Box<pb::Listed> {
    Box::new(pb::Listed {
        items: items.iter().map(encode_item).collect(),
        partitions: partitions.unwrap_or(0),
        is_last,
    })
}

fn encode_item(item: &Listed) -> pb::ListItem {
    let Listed {
        resource,
        number,
        holder,
        permits,
    } = item;
    pb::ListItem {
        resource: resource.as_str().to_owned(),
        number: *number,
        owner: holder.owner.as_bytes().to_vec().into(),
        identity: holder.owner.identity().to_owned(),
        info: holder.info.as_str().to_owned(),
        fencing_token: holder.fencing_token.0,
        held_for_ms: holder.held_for_ms,
        expires_in_ms: holder.expires_in_ms,
        is_lost: holder.is_lost,
        permits: permits_to_part(*permits),
    }
}

pub(super) const fn encode_bookmark(bookmark: Bookmark) -> pb::Revision {
    pb::Revision {
        entry: bookmark.revision.index.0,
        events: bookmark.revision.number,
        term: bookmark.revision.term.0,
        cluster_id: bookmark.cluster.0,
    }
}

pub(super) const fn decode_bookmark(revision: pb::Revision) -> Bookmark {
    Bookmark {
        cluster: ClusterId(revision.cluster_id),
        revision: Revision {
            index: Index(revision.entry),
            number: revision.events,
            term: Term(revision.term),
        },
    }
}

fn required(revision: Option<pb::Revision>) -> Result<Bookmark, DecodeError> {
    revision
        .map(decode_bookmark)
        .ok_or(DecodeError::Missing("the revision"))
}

fn encode_event(seen: &WatchedEvent, cluster: ClusterId) -> pb::LockEvent {
    let event = &seen.event;
    let kind = match event.kind {
        EventKind::Queued => Kind::Queued,
        EventKind::Left => Kind::Left,
        EventKind::Granted => Kind::Granted,
        EventKind::Extended => Kind::Extended,
        EventKind::Released => Kind::Released,
        EventKind::Expired => Kind::Expired,
        EventKind::Forced => Kind::Forced,
        EventKind::Updated => Kind::Updated,
    };
    pb::LockEvent {
        kind: kind.into(),
        resource: event.resource.as_str().to_owned(),
        owner: event.owner.as_bytes().to_vec().into(),
        info: event.info.as_str().to_owned(),
        fencing_token: event.fencing_token.0,
        expires_in_ms: event.expires_in_ms,
        revision: Some(encode_bookmark(Bookmark {
            cluster,
            revision: seen.revision,
        })),
        at_ms: event.at_ms,
    }
}

fn decode_event(event: &pb::LockEvent) -> Result<WatchedEvent, DecodeError> {
    let kind = match event.kind() {
        Kind::Unspecified => return Err(DecodeError::Missing("a known kind of event")),
        Kind::Queued => EventKind::Queued,
        Kind::Left => EventKind::Left,
        Kind::Granted => EventKind::Granted,
        Kind::Extended => EventKind::Extended,
        Kind::Released => EventKind::Released,
        Kind::Expired => EventKind::Expired,
        Kind::Forced => EventKind::Forced,
        Kind::Updated => EventKind::Updated,
    };
    Ok(WatchedEvent {
        revision: required(event.revision)?.revision,
        event: Event {
            kind,
            resource: Resource::new(&event.resource)?,
            owner: Owner::new(&event.owner)?,
            info: Info::new(&event.info)?,
            fencing_token: FencingToken(event.fencing_token),
            expires_in_ms: event.expires_in_ms,
            at_ms: event.at_ms,
        },
    })
}

/// Decodes an outcome.
///
/// # Errors
/// [`DecodeError`] if the kind is unknown, if a fencing token is missing, or if a text is invalid.
pub fn outcome_from_reply(reply: &pb::LockReply) -> Result<Outcome, DecodeError> {
    let (expires_in_ms, waiters) = (reply.expires_in_ms, reply.waiters);
    let fencing_token = || match reply.fencing_token {
        0 => Err(DecodeError::Missing("the fencing token")),
        token => Ok(FencingToken(token)),
    };
    let holder = || {
        Ok::<_, DecodeError>(Holder {
            owner: Owner::of(&Identity::new(&reply.identity)?, &reply.owner)?,
            info: Info::new(&reply.info)?,
            fencing_token: fencing_token()?,
            held_for_ms: reply.held_for_ms,
            expires_in_ms,
            is_lost: reply.is_lost,
        })
    };
    let watched = || {
        reply
            .watched
            .as_ref()
            .ok_or(DecodeError::Missing("the position of a watch"))
    };
    Ok(match pb::Outcome::try_from(reply.outcome).unwrap_or_default() {
        pb::Outcome::Unspecified => return Err(DecodeError::Missing("a known outcome")),
        pb::Outcome::Locked => Outcome::Locked {
            fencing_token: fencing_token()?,
            expires_in_ms,
            slot: reply.slot,
        },
        pb::Outcome::Busy => Outcome::Busy(holder()?),
        pb::Outcome::Paused => Outcome::Paused {
            ends_in_ms: expires_in_ms,
        },
        pb::Outcome::Waiting => Outcome::Waiting {
            ahead: waiters,
            holder: holder()?,
        },
        pb::Outcome::Extended => Outcome::Extended {
            fencing_token: fencing_token()?,
            expires_in_ms,
            waiters,
        },
        pb::Outcome::KeptAlive => decode_kept_alive(reply.kept_alive.as_deref().unwrap_or(&pb::KeptAlive::default())),
        pb::Outcome::Unlocked => Outcome::Unlocked,
        pb::Outcome::Got => Outcome::Got {
            holder: holder()?,
            holders: reply.holders,
            waiters,
        },
        pb::Outcome::LockDoesNotExist => Outcome::LockDoesNotExist,
        pb::Outcome::InvalidOwner => Outcome::InvalidOwner,
        pb::Outcome::Listed => decode_listed(reply.listed.as_deref().ok_or(DecodeError::Missing("the list"))?)?,
        pb::Outcome::Watched => Outcome::Watched {
            events: watched()?.events.iter().map(decode_event).collect::<Result<_, _>>()?,
            next: required(watched()?.revision)?,
        },
        pb::Outcome::Compacted => Outcome::Compacted {
            next: required(watched()?.revision)?,
        },
    })
}

fn decode_kept_alive(reply: &pb::KeptAlive) -> Outcome {
    let places = |places: &[u32]| places.iter().map(|place| *place as usize).collect();
    let wanted = reply.wanted.iter();
    Outcome::KeptAlive {
        lost: places(&reply.lost),
        wanted: wanted.map(|wanted| (wanted.hold as usize, wanted.waiters)).collect(),
        failed: places(&reply.failed),
    }
}

fn decode_listed(listed: &pb::Listed) -> Result<Outcome, DecodeError> {
    let partitions = listed.partitions;
    check_limit("the number of partitions", partitions.into(), PARTITIONS_MAX.into())?;
    Ok(Outcome::Listed {
        items: listed.items.iter().map(decode_item).collect::<Result<_, _>>()?,
        partitions: (partitions > 0).then_some(partitions),
        // Earlier versions end a list only with an empty part.
        is_last: listed.is_last || listed.items.is_empty(),
    })
}

fn decode_item(item: &pb::ListItem) -> Result<Listed, DecodeError> {
    let holder = Holder {
        owner: Owner::of(&Identity::new(&item.identity)?, &item.owner)?,
        info: Info::new(&item.info)?,
        fencing_token: FencingToken(item.fencing_token),
        held_for_ms: item.held_for_ms,
        expires_in_ms: item.expires_in_ms,
        is_lost: item.is_lost,
    };
    Ok(Listed {
        resource: Resource::new(&item.resource)?,
        number: item.number,
        holder,
        permits: check_permits(item.permits)?,
    })
}
