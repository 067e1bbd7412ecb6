//! Counts what happened in a history, to show whether a run tested anything.
//!
//! The numbers are computed from the recorded history, so they include only what the checkers see. Each is a lower
//! bound: for example, an expiry is counted only if nothing else explains why a lock changed its owner.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{FencedWrite, Op, Operation, Seen};

/// Counts the outcomes of a history. All names are present, also those with zero.
///
/// - `grants`: different (resource, token) that were granted. `regrants`: answers that repeated a grant.
/// - `waiting`: attempts that ended while their acquisition was in the line. `granted_in_line`: acquisitions that got
///   the lock after that.
/// - `busy`, `extends`, `unlocks`, `gets`, `invalid_owner`, `does_not_exist`, `refused`, `unknown`: attempts with that
///   outcome.
/// - `expiries`: grants that were followed by another one although their owner never tried to unlock.
/// - `retries_after_unknown`: commands that were repeated unchanged after an attempt with an unknown outcome.
/// - `resolved_retries`: those of them that got an outcome.
/// - `fenced_writes`, `late_writes` (by clients that no longer held the lock), `late_writes_refused`.
#[must_use]
pub fn count(operations: &[Operation], writes: &[FencedWrite]) -> BTreeMap<String, u64> {
    let (retries, resolved) = retries_after_unknown(operations);
    let outcomes = |seen: Seen| number(operations.iter().filter(|o| o.outcome == seen).count());
    let grants = distinct_grants(operations);
    let granted = number(grants.len());
    let late = || writes.iter().filter(|write| !write.guard_held);
    let facts = [
        ("attempts", number(operations.len())),
        ("grants", granted),
        ("regrants", outcomes(Seen::Locked) - granted),
        ("busy", outcomes(Seen::Busy)),
        ("waiting", outcomes(Seen::Waiting)),
        ("granted_in_line", granted_in_line(operations)),
        ("extends", outcomes(Seen::Extended)),
        ("unlocks", outcomes(Seen::Unlocked)),
        ("gets", outcomes(Seen::Got)),
        ("invalid_owner", outcomes(Seen::InvalidOwner)),
        ("does_not_exist", outcomes(Seen::LockDoesNotExist)),
        ("refused", outcomes(Seen::Refused)),
        ("unknown", outcomes(Seen::Unknown)),
        ("expiries", expiries(operations, &grants)),
        ("retries_after_unknown", retries),
        ("resolved_retries", resolved),
        ("fenced_writes", number(writes.len())),
        ("late_writes", number(late().count())),
        (
            "late_writes_refused",
            number(late().filter(|write| !write.accepted).count()),
        ),
    ];
    facts.map(|(name, value)| (name.to_owned(), value)).into()
}

/// The owner of each granted (resource, token).
fn distinct_grants(operations: &[Operation]) -> BTreeMap<(&str, u64), &str> {
    let locked = operations.iter().filter(|o| o.outcome == Seen::Locked);
    let grants = locked.filter_map(|o| Some(((o.resource.as_str(), o.token?), o.owner.as_str())));
    grants.collect()
}

fn granted_in_line(operations: &[Operation]) -> u64 {
    let of = |seen| operations.iter().filter(move |o| o.outcome == seen);
    let waited: BTreeSet<_> = of(Seen::Waiting).map(|o| (&o.resource, &o.owner)).collect();
    let granted: BTreeSet<_> = of(Seen::Locked).map(|o| (&o.resource, &o.owner)).collect();
    number(waited.intersection(&granted).count())
}

fn expiries(operations: &[Operation], grants: &BTreeMap<(&str, u64), &str>) -> u64 {
    let unlocks = operations.iter().filter(|o| o.op == Op::Unlock);
    let freed: BTreeSet<_> = unlocks.map(|o| (o.resource.as_str(), o.owner.as_str())).collect();
    let pairs = grants.iter().zip(grants.iter().skip(1));
    let expired = pairs
        .filter(|(((resource, _), owner), ((next, _), _))| resource == next && !freed.contains(&(*resource, **owner)));
    number(expired.count())
}

/// The number of commands that were repeated after an unknown outcome, and the number of those that got an outcome.
fn retries_after_unknown(operations: &[Operation]) -> (u64, u64) {
    let mut in_doubt = BTreeSet::new();
    let (mut retries, mut resolved) = (0, 0);
    for operation in operations.iter().filter(|o| o.op != Op::Get) {
        let same = (
            operation.op as u8,
            operation.resource.as_str(),
            operation.owner.as_str(),
        );
        if in_doubt.contains(&same) {
            retries += 1;
            resolved += u64::from(!matches!(operation.outcome, Seen::Unknown | Seen::Refused));
        }
        match operation.outcome {
            Seen::Unknown => _ = in_doubt.insert(same),
            Seen::Refused => {}
            _ => _ = in_doubt.remove(&same),
        }
    }
    (retries, resolved)
}

fn number(count: usize) -> u64 {
    u64::try_from(count).expect("a count fits into 64 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(op: Op, owner: &str, outcome: Seen, token: Option<u64>) -> Operation {
        Operation {
            client: 0,
            op,
            resource: "r".to_owned(),
            owner: owner.to_owned(),
            ttl_ms: 100,
            call_ns: 0,
            return_ns: Some(1),
            outcome,
            token,
            lease_ms: None,
            holder: None,
            permits: None,
            slot: None,
            named_token: None,
        }
    }

    fn locked(owner: &str, token: u64) -> Operation {
        operation(Op::TryLock, owner, Seen::Locked, Some(token))
    }

    #[test]
    fn a_lock_that_changed_hands_without_an_unlock_expired() {
        let unlock = operation(Op::Unlock, "b", Seen::Unknown, None);
        let operations = [locked("a", 1), locked("b", 2), unlock, locked("c", 3)];
        let facts = count(&operations, &[]);
        assert_eq!((facts["grants"], facts["expiries"]), (3, 1));
    }

    #[test]
    fn the_same_grant_counts_once() {
        let facts = count(&[locked("a", 1), locked("a", 1)], &[]);
        assert_eq!((facts["grants"], facts["regrants"], facts["expiries"]), (1, 1, 0));
    }

    #[test]
    fn retries_are_counted_while_the_outcome_is_unknown() {
        let lost = operation(Op::TryLock, "a", Seen::Unknown, None);
        let refused = operation(Op::TryLock, "a", Seen::Refused, None);
        let other = operation(Op::TryLock, "b", Seen::Busy, None);
        let operations = [lost, refused, other, locked("a", 1), locked("a", 1)];
        let facts = count(&operations, &[]);
        assert_eq!((facts["retries_after_unknown"], facts["resolved_retries"]), (2, 1));
    }

    #[test]
    fn writes_without_a_held_guard_are_late() {
        let write = |guard_held, accepted| FencedWrite {
            client: 0,
            resource: "r".to_owned(),
            owner: "a".to_owned(),
            token: 1,
            at_ns: 0,
            guard_held,
            accepted,
        };
        let facts = count(&[], &[write(true, true), write(false, true), write(false, false)]);
        let got = ["fenced_writes", "late_writes", "late_writes_refused"].map(|name| facts[name]);
        assert_eq!(got, [3, 2, 1]);
    }
}
