//! Random steps of a history.
//!
//! Names, owners, tokens and times are few, so that the steps often refer to the same lock.

use proptest::prelude::*;

use super::{Acquire, Command, HoldId};
use crate::types::{AcquisitionId, FencingToken, Identity, Info, Owner, Permits, Resource};

#[derive(Clone, Debug)]
pub(super) enum Step {
    Wait(u64),
    Apply(Command),
    Advance,
    Get(Resource, u64),
    Save,
    Restart,
}

pub(super) fn command() -> impl Strategy<Value = Command> {
    let resource = "[a-d]".prop_map(|name| Resource::new(&name).unwrap());
    let owner = "[x-z]".prop_map(|owner| Owner::new(owner.as_bytes()).unwrap());
    let acquisition = (0..4_u64).prop_map(AcquisitionId);
    let hold = prop_oneof![
        Just(HoldId::Any),
        (1..12_u64).prop_map(|token| HoldId::Token(FencingToken(token))),
        (1..4_u64).prop_map(|id| HoldId::Acquisition(AcquisitionId(id))),
    ];
    let sharing = prop_oneof![3 => Just(1), 2 => 2..4_u32, 2 => Just(Permits::SHARED.0)].prop_map(Permits);
    let parts = (resource, owner, 1..30_u64, acquisition, hold, sharing, 0..9_usize);
    parts.prop_map(
        |(resource, owner, ttl_ms, acquisition, hold, permits, kind)| match kind {
            0 => Command::Unlock { resource, owner, hold },
            1 | 2 => Command::Extend {
                resource,
                owner,
                ttl_ms,
                hold,
                is_final: ttl_ms % 4 == 0,
            },
            3 if ttl_ms % 2 == 0 => Command::KeepAlive {
                holds: [(resource, 0), (Resource::new("a").unwrap(), 1)]
                    .map(|(resource, more)| (resource, FencingToken(acquisition.0 + ttl_ms / 3 + more)))
                    .into(),
                ttl_ms,
                by: Identity::default(),
            },
            3 => Command::ForceRelease {
                resource,
                fencing_token: FencingToken(ttl_ms),
                skips_delay: acquisition.0 == 0,
                by: Identity::default(),
            },
            _ => Command::Lock(Acquire {
                permits,
                info: Info::new(&"i".repeat(kind)).unwrap(),
                waits: kind > 5,
                // An owner always asks for the same delay, so that the referee knows it.
                lock_delay_ms: if owner.as_bytes() == b"z" { 7 } else { 0 },
                ..Acquire::new(resource, owner, ttl_ms, acquisition)
            }),
        },
    )
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..12_u64).prop_map(Step::Wait),
        1 => (100..1_000_000_u64).prop_map(Step::Wait),
        12 => command().prop_map(Step::Apply),
        2 => Just(Step::Advance),
        3 => ("[a-d]", 0..20_u64).prop_map(|(name, ahead)| Step::Get(Resource::new(&name).unwrap(), ahead)),
        2 => Just(Step::Save),
        1 => Just(Step::Restart),
    ]
}
