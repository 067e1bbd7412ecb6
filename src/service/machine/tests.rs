//! Tests of what a leader accepts, without a cluster.

use std::time::Duration;

use super::*;
use crate::lock::HoldId;
use crate::types::{AcquisitionId, ClusterId, Owner, Resource};

const LEASE_END: LogTime = LogTime(1_000);

fn name_and_owner() -> (Resource, Owner) {
    (Resource::new("x").unwrap(), Owner::new(b"alice").unwrap())
}

/// A request of the only holder, with this much information.
fn request(info_bytes: usize) -> Bytes {
    let (name, owner) = name_and_owner();
    lock::encode_command(&Command::Lock(Acquire {
        info: Info::new(&"x".repeat(info_bytes)).unwrap(),
        ..Acquire::new(name, owner, LEASE_END.0, AcquisitionId(1))
    }))
}

fn machine_with_one_hold() -> Box<dyn StateMachine> {
    let mut machine = crate::service::machines(FencingToken(1))(PartitionId(0));
    machine.apply(LogTime(0), Ticket::default(), &request(0), &mut Outbox::discarding());
    machine
}

/// Symptom: a client unlocked and repeated its request. Another lock got the free memory in between, and then the
/// repetition got a new hold.
#[test]
fn a_repetition_needs_no_free_memory_but_reserves_that_of_a_new_hold() {
    let machine = machine_with_one_hold();
    let growth = machine.admit(LogTime(0), &request(0), &VecDeque::new(), 0).unwrap();
    assert_eq!(growth.bytes, machine.bytes());
}

/// Symptom: at the end of each lease, a client replaced its hold with a larger one, far beyond the memory limit.
#[test]
fn a_request_at_the_end_of_its_lease_is_a_new_one() {
    let machine = machine_with_one_hold();
    let refusal = |now| machine.admit(now, &request(4096), &VecDeque::new(), 0).err();
    assert_eq!(refusal(LogTime(LEASE_END.0 - 1)), None);
    assert!(matches!(refusal(LEASE_END), Some(Full::Node(_))));
}

/// Symptom: a hold with a lock delay stayed after its end, and the repetition got another one, round after round.
#[test]
fn a_repetition_needs_free_memory_if_its_hold_may_end_first() {
    const SESSION: &str = ".session/0/s";
    let named = |name: &str, owner: &str| (Resource::new(name).unwrap(), Owner::new(owner.as_bytes()).unwrap());
    let take = |(name, owner)| lock::encode_command(&Command::Lock(Acquire::new(name, owner, 9, AcquisitionId(1))));
    let hold = HoldId::Any;
    let unlock = |(resource, owner)| Command::Unlock { resource, owner, hold };
    let extend = |(resource, owner), is_final| Command::Extend {
        resource,
        owner,
        ttl_ms: 1,
        hold,
        is_final,
    };
    let mut machine = crate::service::machines(FencingToken(1))(PartitionId(0));
    for request in [named(SESSION, "admin"), named("x", SESSION)].map(take) {
        machine.apply(LogTime(0), Ticket::default(), &request, &mut Outbox::discarding());
    }
    for (earlier, ends_hold) in [
        (unlock(named("x", SESSION)), true),
        (unlock(named(SESSION, "admin")), true),
        (extend(named("x", SESSION), true), true),
        (extend(named(SESSION, "admin"), true), true),
        (extend(named(SESSION, "admin"), false), false),
        (unlock(named("x", "bobby")), false),
        (unlock(named("y", SESSION)), false),
    ] {
        let pending = [lock::encode_command(&earlier)].into();
        let growth = machine.admit(LogTime(0), &take(named("x", SESSION)), &pending, 0);
        assert_eq!(growth.is_err(), ends_hold, "{earlier:?}");
    }
}

/// Tokens are easy to guess, so a client can set the information of a hold that it does not have yet.
#[test]
fn new_information_reserves_all_its_bytes() {
    let mut machine = crate::service::machines(FencingToken(1))(PartitionId(0));
    let (resource, owner) = name_and_owner();
    let set_info = lock::encode_command(&Command::SetInfo {
        resource,
        owner,
        fencing_token: FencingToken(1),
        info: Info::new("12345").unwrap(),
    });
    assert!(machine.admit(LogTime(0), &set_info, &[request(0)].into(), 4).is_err());
    machine.apply(LogTime(0), Ticket::default(), &request(5), &mut Outbox::discarding());
    let growth = machine.admit(LogTime(0), &set_info, &VecDeque::new(), 0).unwrap();
    assert_eq!(growth.bytes, 5);
    // A former holder must learn that it has lost the lock, also at the limit.
    machine.advance(LEASE_END, &mut Outbox::discarding());
    assert!(machine.admit(LEASE_END, &set_info, &VecDeque::new(), 0).is_ok());
}

/// Symptom: an older node joined a recovered cluster of its own level, and ended at the first entry.
#[test]
fn a_recovery_keeps_to_the_feature_level() {
    let machine = crate::service::machines(FencingToken(1))(PartitionId(0));
    for level in [FeatureLevel::LOWEST, FeatureLevel::SUCCESSORS] {
        let recovery = Recovery {
            cluster: ClusterId(1),
            pause: Duration::ZERO,
            wall_ms: 0,
            ends_pause: false,
            level,
        };
        assert_eq!(lock::level_of(&machine.succession(&recovery).unwrap()), level);
    }
}
