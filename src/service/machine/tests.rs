//! Tests of the state machine, without a cluster.

use std::time::Duration;

use super::*;
use crate::lock::{Acquire, HoldId};
use crate::types::{AcquisitionId, ClusterId, Identity, Info, Owner, Resource};

const LEASE_END: LogTime = LogTime(1_000);
const SESSION: &str = ".session/0/s";

fn wanted(name: &str, owner: &str) -> Acquire {
    let (name, owner) = (Resource::new(name).unwrap(), Owner::new(owner.as_bytes()).unwrap());
    Acquire::new(name, owner, LEASE_END.0, AcquisitionId(1))
}

fn with_info(bytes: usize) -> Acquire {
    Acquire {
        info: Info::new(&"x".repeat(bytes)).unwrap(),
        ..wanted("x", "alice")
    }
}

fn with_delay(owner: &str) -> Acquire {
    Acquire {
        lock_delay_ms: 1,
        ..wanted("x", owner).waiting()
    }
}

fn unlock(Acquire { resource, owner, .. }: Acquire, hold: HoldId) -> Command {
    Command::Unlock { resource, owner, hold }
}

fn extend(Acquire { resource, owner, .. }: Acquire, is_final: bool) -> Command {
    Command::Extend {
        resource,
        owner,
        ttl_ms: 1,
        hold: HoldId::Any,
        is_final,
    }
}

fn force(token: u64) -> Command {
    Command::ForceRelease {
        resource: Resource::new("x").unwrap(),
        fencing_token: FencingToken(token),
        skips_delay: false,
        by: Identity::default(),
    }
}

/// A machine that has applied these requests. The first grant has token 1.
fn machine_with(requests: &[Acquire]) -> Box<dyn StateMachine> {
    let mut machine = crate::service::machines(FencingToken(1))(PartitionId(0));
    for request in requests {
        let request = lock::encode_command(&Command::Lock(request.clone()));
        machine.apply(LogTime(0), Ticket::default(), &request, &mut Outbox::discarding());
    }
    machine
}

/// The bytes that a leader without free memory reserves for `command`; `None` if it refuses it.
fn reserved(machine: &dyn StateMachine, now: LogTime, earlier: &[Command], command: &Command) -> Option<usize> {
    let earlier = earlier.iter().map(lock::encode_command).collect();
    let growth = machine.admit(now, &lock::encode_command(command), &earlier, 0);
    growth.ok().map(|growth| growth.bytes)
}

/// Symptom: a client unlocked and repeated its request. Another lock got the free memory in between, and then the
/// repetition got a new hold.
#[test]
fn a_repetition_is_accepted_at_the_limit_and_reserves_a_new_hold() {
    let machine = machine_with(&[with_info(0)]);
    let earlier = [unlock(with_info(0), HoldId::Any)];
    let bytes = reserved(&*machine, LogTime(0), &earlier, &Command::Lock(with_info(0)));
    assert_eq!(bytes, Some(machine.bytes()));
}

/// Symptom: at the end of each lease, a client replaced its hold with a larger one, far beyond the memory limit.
#[test]
fn a_request_at_the_end_of_its_lease_is_a_new_one() {
    let machine = machine_with(&[with_info(0)]);
    let is_accepted = |now| reserved(&*machine, now, &[], &Command::Lock(with_info(4096))).is_some();
    assert!(is_accepted(LogTime(LEASE_END.0 - 1)) && !is_accepted(LEASE_END));
}

/// Symptom: a hold with a lock delay stayed after its end, and the repetition got another one, round after round.
#[test]
fn a_repetition_with_a_lock_delay_needs_free_memory_if_its_hold_may_end_first() {
    let (session, holder, waiter) = (
        || wanted(SESSION, "admin"),
        || with_delay(SESSION),
        || with_delay("bobby"),
    );
    let machine = machine_with(&[session(), holder(), waiter()]);
    let acquisition = |number| HoldId::Acquisition(AcquisitionId(number));
    let Acquire { resource, owner, .. } = waiter();
    let leave = Command::Leave {
        resource,
        owner,
        acquisition: AcquisitionId(1),
    };
    for (earlier, ends_hold, ends_place) in [
        (unlock(holder(), HoldId::Any), true, false),
        (unlock(holder(), acquisition(1)), true, false),
        (unlock(holder(), acquisition(2)), false, false),
        (unlock(session(), HoldId::Any), true, false),
        (unlock(wanted("y", SESSION), HoldId::Any), false, false),
        (extend(holder(), true), true, false),
        (extend(session(), true), true, false),
        (extend(session(), false), false, false),
        (force(2), true, false),
        (force(3), false, true),
        (leave, false, true),
        (unlock(waiter(), acquisition(2)), false, false),
    ] {
        let earlier = [earlier];
        let is_refused = |wanted| reserved(&*machine, LogTime(0), &earlier, &Command::Lock(wanted)).is_none();
        assert_eq!(
            (is_refused(holder()), is_refused(waiter())),
            (ends_hold, ends_place),
            "{earlier:?}"
        );
    }
}

/// Symptom: after an unlock, two repetitions of one hold, with and without its acquisition, got two holds. And a
/// repetition with a lock delay kept its memory after each unlock, so the memory grew without limit.
#[test]
fn a_repetition_that_differs_from_its_hold_needs_free_memory_after_an_unlock() {
    let machine = machine_with(&[with_info(0)]);
    let without_acquisition = Acquire {
        acquisition: AcquisitionId::default(),
        ..with_info(0)
    };
    for request in [without_acquisition, with_delay("alice"), with_info(1)].map(Command::Lock) {
        let is_accepted = |earlier: &[Command]| reserved(&*machine, LogTime(0), earlier, &request).is_some();
        assert!(
            is_accepted(&[]) && !is_accepted(&[unlock(with_info(0), HoldId::Any)]),
            "{request:?}"
        );
    }
}

#[test]
fn new_information_reserves_all_its_bytes() {
    let Acquire {
        resource, owner, info, ..
    } = with_info(5);
    let set_info = Command::SetInfo {
        resource,
        owner,
        fencing_token: FencingToken(1),
        info,
    };
    // Tokens are easy to guess, so a client can set the information of a hold that it does not have yet.
    assert_eq!(reserved(&*machine_with(&[]), LogTime(0), &[], &set_info), None);
    let mut machine = machine_with(&[with_info(5)]);
    assert_eq!(reserved(&*machine, LogTime(0), &[], &set_info), Some(5));
    // A former holder must learn that it has lost the lock, also at the limit.
    machine.advance(LEASE_END, &mut Outbox::discarding());
    assert_eq!(reserved(&*machine, LEASE_END, &[], &set_info), Some(0));
}

/// Symptom: an older node joined a recovered cluster of its own level, and ended at the first entry.
#[test]
fn a_recovery_keeps_to_the_feature_level() {
    let machine = machine_with(&[]);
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
