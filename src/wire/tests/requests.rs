//! Random requests to the lock service, with their outcomes and errors. All are valid.

use proptest::prelude::*;

use crate::error::{LeaderHint, NotLeader, Overloaded, RequestError};
use crate::limits;
use crate::lock::{
    Acquire, Bookmark, Command, Event, EventKind, HoldId, Holder, ListRange, Listed, Outcome, Query, Request,
    WatchRequest, WatchedEvent,
};
use crate::types::{Identity, Term, *};
use crate::wire::{outcome_from_reply, outcome_to_reply};

pub fn resource() -> impl Strategy<Value = Resource> {
    ".{1,80}".prop_map(|name| Resource::new(&name).unwrap())
}

fn owner() -> impl Strategy<Value = Owner> {
    prop::collection::vec(any::<u8>(), 1..=limits::OWNER_BYTES_MAX).prop_map(|bytes| Owner::new(&bytes).unwrap())
}

fn ttl_ms() -> impl Strategy<Value = u64> {
    limits::TTL_MS_MIN..=limits::TTL_MS_MAX
}

fn hold() -> impl Strategy<Value = HoldId> {
    (0..3, 1..=u64::MAX).prop_map(|(kind, number)| match kind {
        0 => HoldId::Any,
        1 => HoldId::Token(FencingToken(number)),
        _ => HoldId::Acquisition(AcquisitionId(number)),
    })
}

pub fn command() -> impl Strategy<Value = Command> {
    let parts = (
        0..8,
        resource(),
        owner(),
        ttl_ms(),
        hold(),
        info(),
        1..=limits::PERMITS_MAX,
    );
    parts.prop_map(|(kind, resource, owner, ttl_ms, hold, info, permits)| match kind {
        0 | 1 => Command::Lock(Acquire {
            permits: Permits(permits),
            info,
            lock_delay_ms: (ttl_ms % 1000) as u32,
            waits: kind == 1,
            ..Acquire::new(resource, owner, ttl_ms, AcquisitionId(ttl_ms))
        }),
        2 => Command::Extend {
            resource,
            owner,
            ttl_ms,
            hold,
            is_final: ttl_ms % 2 == 0,
        },
        5 => Command::Leave {
            resource,
            owner,
            acquisition: AcquisitionId(ttl_ms),
        },
        6 => Command::SetInfo {
            resource,
            owner,
            fencing_token: FencingToken(ttl_ms),
            info,
        },
        4 => Command::KeepAlive {
            holds: vec![(resource.clone(), FencingToken(ttl_ms)), (resource, FencingToken(1))],
            ttl_ms,
            by: Identity::default(),
        },
        3 => Command::ForceRelease {
            resource,
            fencing_token: FencingToken(ttl_ms),
            skips_delay: ttl_ms % 2 == 0,
            by: Identity::default(),
        },
        _ => Command::Unlock { resource, owner, hold },
    })
}

fn info() -> impl Strategy<Value = Info> {
    prop_oneof![Just(String::new()), ".{0,40}", Just("i".repeat(limits::INFO_BYTES_MAX))]
        .prop_map(|text| Info::new(&text).unwrap())
}

pub fn query() -> impl Strategy<Value = Query> {
    let get = resource().prop_map(|resource| Query::Get { resource });
    let after = prop::option::of((resource(), any::<u64>()));
    let list = (any::<u32>(), any::<bool>(), ".{0,20}", after);
    let list = list.prop_map(|(partition, waiters, prefix, after)| Query::List {
        partition: PartitionId(partition),
        range: ListRange { waiters, prefix, after },
    });
    prop_oneof![get, list]
}

pub fn request() -> impl Strategy<Value = Request> {
    let watch = (any::<u32>(), ".{0,20}", prop::option::of(bookmark()));
    let watch = watch.prop_map(|(partition, prefix, after)| WatchRequest {
        partition: PartitionId(partition),
        prefix,
        after,
    });
    prop_oneof![
        3 => command().prop_map(Request::Command),
        1 => query().prop_map(Request::Query),
        1 => watch.prop_map(Request::Watch),
    ]
}

fn holder() -> impl Strategy<Value = Holder> {
    let parts = (owner(), info(), 1..=u64::MAX, any::<u64>(), any::<u64>());
    parts.prop_map(|(owner, info, token, held_for_ms, expires_in_ms)| Holder {
        owner,
        info,
        fencing_token: FencingToken(token),
        held_for_ms,
        expires_in_ms,
        is_lost: held_for_ms % 2 == 1,
    })
}

fn bookmark() -> impl Strategy<Value = Bookmark> {
    (any::<u64>(), revision()).prop_map(|(cluster, revision)| Bookmark {
        cluster: ClusterId(cluster),
        revision,
    })
}

fn revision() -> impl Strategy<Value = Revision> {
    (any::<u64>(), any::<u32>(), any::<u64>()).prop_map(|(index, number, term)| Revision {
        index: Index(index),
        number,
        term: Term(term),
    })
}

const EVENT_KINDS: [EventKind; 8] = [
    EventKind::Updated,
    EventKind::Queued,
    EventKind::Left,
    EventKind::Granted,
    EventKind::Extended,
    EventKind::Released,
    EventKind::Expired,
    EventKind::Forced,
];

fn watched() -> impl Strategy<Value = Outcome> {
    let event = (prop::sample::select(&EVENT_KINDS[..]), resource(), holder(), revision());
    let event = event.prop_map(|(kind, resource, holder, revision)| WatchedEvent {
        revision,
        event: Event {
            kind,
            resource,
            owner: holder.owner,
            info: holder.info,
            fencing_token: holder.fencing_token,
            expires_in_ms: holder.expires_in_ms,
            at_ms: holder.held_for_ms,
        },
    });
    (prop::collection::vec(event, 0..3), bookmark()).prop_map(|(events, next)| Outcome::Watched { events, next })
}

pub fn outcome() -> impl Strategy<Value = Outcome> {
    let listed = (resource(), any::<u64>(), holder(), 1..=Permits::SHARED.0);
    let listed = listed.prop_map(|(resource, number, holder, permits)| Listed {
        resource,
        number,
        holder,
        permits: Permits(permits),
    });
    let listed = prop::collection::vec(listed, 0..3);
    let parts = (0..11, holder(), any::<u64>(), any::<u32>(), listed);
    let others = parts.prop_map(|(kind, holder, count, slot, listed)| {
        let (fencing_token, expires_in_ms) = (holder.fencing_token, holder.expires_in_ms);
        match kind {
            0 => Outcome::Locked {
                fencing_token,
                expires_in_ms,
                slot,
            },
            1 => Outcome::Busy(holder),
            2 => Outcome::Extended {
                fencing_token,
                expires_in_ms,
                waiters: count,
            },
            3 => Outcome::Unlocked,
            4 => Outcome::Got {
                holder,
                holders: slot.into(),
                waiters: count,
            },
            5 => Outcome::LockDoesNotExist,
            6 => Outcome::Waiting { ahead: count, holder },
            7 => Outcome::Paused { ends_in_ms: count },
            8 => Outcome::Listed {
                is_last: listed.is_empty() || count % 2 == 0,
                items: listed,
                partitions: [None, Some(1), Some(crate::limits::PARTITIONS_MAX)][slot as usize % 3],
            },
            9 => Outcome::KeptAlive {
                lost: vec![0, slot as usize],
                wanted: vec![(slot as usize, count)],
                failed: vec![7],
            },
            _ => Outcome::InvalidOwner,
        }
    });
    let compacted = bookmark().prop_map(|next| Outcome::Compacted { next });
    prop_oneof![9 => others, 1 => watched(), 1 => compacted]
}

pub fn error() -> impl Strategy<Value = RequestError> {
    let input =
        (0..17, any::<usize>(), any::<u64>(), any::<u32>()).prop_map(|(kind, length, ttl_ms, number)| match kind {
            0 => InvalidInput::EmptyResource,
            1 => InvalidInput::LongResource(length),
            2 => InvalidInput::EmptyOwner,
            3 => InvalidInput::LongOwner(length),
            4 => InvalidInput::BadTtl(ttl_ms),
            5 => InvalidInput::LongInfo(length),
            6 => InvalidInput::ManyPermits(number),
            7 => InvalidInput::LongDelay(number),
            8 => InvalidInput::BadHolds(length),
            9 => InvalidInput::PermitsAboveSetting(number.max(1)),
            10 => InvalidInput::InfoAboveSetting(length.max(1)),
            11 => InvalidInput::SessionPartition(PartitionId(number)),
            12 => InvalidInput::SessionExtension,
            13 => InvalidInput::Other,
            14 => InvalidInput::LeaseLink,
            15 => InvalidInput::BinaryOwner,
            _ => InvalidInput::NoOperation,
        });
    let leader = (1..=u64::MAX, any::<u64>(), ".{0,30}").prop_map(|(node, term, address)| LeaderHint {
        node: NodeId(node),
        term: Term(term),
        address,
    });
    let not_leader = (any::<u32>(), any::<u32>(), prop::option::of(leader));
    prop_oneof![
        input.prop_map(RequestError::InvalidInput),
        not_leader.prop_map(|(partition, partitions, leader)| RequestError::NotLeader(NotLeader {
            partition: PartitionId(partition),
            partitions,
            leader
        })),
        any::<usize>().prop_map(|limit| RequestError::Overloaded(Overloaded {
            what: "a queue in the node",
            limit
        })),
        Just(RequestError::Stopping),
        Just(RequestError::Unknown("the node does not know the outcome")),
    ]
}

#[test]
fn an_empty_part_ends_the_list_of_an_earlier_version() {
    let empty = |is_last| Outcome::Listed {
        items: Vec::new(),
        partitions: None,
        is_last,
    };
    assert_eq!(outcome_from_reply(&outcome_to_reply(&empty(false))), Ok(empty(true)));
}
