//! Mutual exclusion in true time: two certain holds of a lock never overlap.
//!
//! A hold is certain from the time at which its client received the grant until the earliest time at which the lease
//! may have expired or the lock may have been released. No node knows true time, so the overlap of two certain holds
//! is a double grant. A hold whose client never received the grant is ignored.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use super::Violation;
use super::lease::LeaseTime;
use crate::evidence::{Evidence, Location};
use crate::history::{Op, Operation, Seen};

/// The smallest distances between two holds in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Approach {
    /// Number of certain holds.
    pub holds: u64,
    /// The shortest time between the end of a certain hold and the start of the next one of another owner.
    pub closest_ns: Option<u64>,
    /// The same, for holds that ended with their lease and not with a release.
    pub closest_expiry_ns: Option<u64>,
}

/// The time in which a hold is certain.
#[derive(Clone, Copy, Debug)]
pub struct Hold<'e> {
    /// The client that received the grant.
    pub client: u64,
    /// The owner.
    pub owner: &'e str,
    /// The fencing token.
    pub token: u64,
    /// When the client received the grant.
    pub from_ns: u64,
    /// The earliest possible end.
    pub until_ns: u64,
    /// Whether it may have ended with a release, and not with its lease.
    pub released: bool,
}

impl Hold<'_> {
    fn is_same_ownership(&self, other: &Self) -> bool {
        self.owner == other.owner && self.token == other.token
    }
}

impl fmt::Display for Hold<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            client,
            owner,
            token,
            from_ns,
            until_ns,
            ..
        } = self;
        write!(
            f,
            "client {client} as {owner} with token {token}, from {from_ns} ns to {until_ns} ns or later"
        )
    }
}

/// No two certain holds of a resource overlap.
///
/// # Errors
/// The first two that do.
pub fn check(evidence: &Evidence) -> Result<(), Violation> {
    for (resource, holds) in certain_holds(evidence) {
        for (earlier, later) in adjacent(&holds) {
            if later.from_ns < earlier.until_ns {
                let message = format!("{resource} has two holders at once: {earlier}, and {later}");
                let location = Location {
                    at_ns: Some(later.from_ns),
                    resource: Some(resource.to_owned()),
                    client: Some(later.client),
                    ..Location::default()
                };
                return Err(Violation::new("exclusion", message).at(location));
            }
        }
    }
    Ok(())
}

/// Measures how close the run came to an overlap.
#[must_use]
pub fn measure(evidence: &Evidence) -> Approach {
    let mut approach = Approach::default();
    let nearer = |closest: Option<u64>, gap: u64| Some(closest.map_or(gap, |closest| gap.min(closest)));
    for holds in certain_holds(evidence).values() {
        approach.holds += u64::try_from(holds.len()).expect("a count fits");
        for (earlier, later) in adjacent(holds) {
            let gap = later.from_ns.saturating_sub(earlier.until_ns);
            approach.closest_ns = nearer(approach.closest_ns, gap);
            if !earlier.released {
                approach.closest_expiry_ns = nearer(approach.closest_expiry_ns, gap);
            }
        }
    }
    approach
}

/// The certain holds of each resource, sorted by their start. Each renewal is a separate hold.
#[must_use]
pub fn certain_holds(evidence: &Evidence) -> BTreeMap<&str, Vec<Hold<'_>>> {
    certain_holds_in(LeaseTime::of(evidence), &evidence.operations, 0)
}

/// The same for these operations. Each hold is longer by `lock_delay_ms`, if it is lost.
pub(super) fn certain_holds_in(
    time: LeaseTime,
    operations: &[Operation],
    lock_delay_ms: u64,
) -> BTreeMap<&str, Vec<Hold<'_>>> {
    let mut ends: BTreeMap<(&str, &str), Vec<&Operation>> = BTreeMap::new();
    let may_end = |operation: &&Operation| {
        let ends = matches!(operation.op, Op::Finish | Op::Unlock | Op::ForceRelease);
        ends && operation.outcome != Seen::Refused
    };
    for operation in operations.iter().filter(may_end) {
        ends.entry((&operation.resource, &operation.owner))
            .or_default()
            .push(operation);
    }
    let mut holds: BTreeMap<&str, Vec<Hold<'_>>> = BTreeMap::new();
    let is_grant = |operation: &&Operation| matches!(operation.outcome, Seen::Locked | Seen::Extended);
    for grant in operations.iter().filter(is_grant) {
        let by = |owner| ends.get(&(&*grant.resource, owner)).map_or(&[][..], Vec::as_slice);
        // A forced release has no owner, but names the token.
        let forced = by("").iter().filter(|end| end.token == grant.token);
        let ends: Vec<_> = by(&grant.owner).iter().chain(forced).copied().collect();
        // The delay applies after the first extend.
        let delay_ms = if grant.outcome == Seen::Extended {
            lock_delay_ms
        } else {
            0
        };
        holds
            .entry(&grant.resource)
            .or_default()
            .extend(certain_hold(time, grant, &ends).map(|hold| with_delay(hold, time, delay_ms, &ends)));
    }
    holds
        .values_mut()
        .for_each(|holds| holds.sort_by_key(|hold| hold.from_ns));
    holds
}

/// The certain hold after a grant or a renewal, if there is one. `ends` are the operations that may have shortened it.
fn certain_hold<'e>(time: LeaseTime, grant: &'e Operation, ends: &[&Operation]) -> Option<Hold<'e>> {
    let mut hold = Hold {
        client: grant.client,
        owner: &grant.owner,
        token: grant.token?,
        from_ns: grant.return_ns?,
        until_ns: time.end_ns(grant.call_ns, grant.lease_ms?),
        released: false,
    };
    let over = |end: &&&Operation| end.return_ns.is_some_and(|returned| returned < grant.call_ns);
    for end in ends.iter().filter(|end| !over(end)) {
        let releases = end.op != Op::Finish;
        let end_ns = if releases {
            end.call_ns
        } else {
            time.end_ns(end.call_ns, end.ttl_ms)
        };
        if end_ns < hold.until_ns {
            hold.until_ns = end_ns;
            hold.released = releases;
        }
    }
    (hold.from_ns < hold.until_ns).then_some(hold)
}

/// Nobody else gets the lock in the delay after the end of the lease. But the owner may have prolonged the lease and
/// then released the lock, and a forced release may have ended the delay.
fn with_delay<'e>(hold: Hold<'e>, time: LeaseTime, lock_delay_ms: u64, ends: &[&Operation]) -> Hold<'e> {
    if hold.released || lock_delay_ms == 0 {
        return hold;
    }
    let releases = ends.iter().filter(|end| end.op != Op::Finish);
    let released_ns = releases
        .map(|end| end.call_ns)
        .filter(|call_ns| *call_ns >= hold.from_ns)
        .min();
    let closed_ns = time.end_ns(hold.until_ns, lock_delay_ms);
    Hold {
        until_ns: closed_ns.min(released_ns.unwrap_or(u64::MAX)).max(hold.until_ns),
        ..hold
    }
}

/// Pairs each hold with the earlier hold of another grant that ends last.
fn adjacent<'h, 'e>(holds: &'h [Hold<'e>]) -> impl Iterator<Item = (Hold<'e>, Hold<'e>)> + 'h {
    // Two are enough: the hold that ends last, and the last of all other grants.
    let mut latest: Vec<Hold<'e>> = Vec::new();
    holds.iter().filter_map(move |hold| {
        let earlier = latest.iter().find(|earlier| !earlier.is_same_ownership(hold)).copied();
        match latest.iter_mut().find(|earlier| earlier.is_same_ownership(hold)) {
            Some(same) if same.until_ns < hold.until_ns => *same = *hold,
            Some(_) => {}
            None => latest.push(*hold),
        }
        latest.sort_by_key(|hold| Reverse(hold.until_ns));
        latest.truncate(2);
        earlier.map(|earlier| (earlier, *hold))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::samples::{MS, extended, history, locked, operation, unlocked};

    fn evaluate(operations: Vec<Operation>) -> Result<(), Violation> {
        check(&history(operations))
    }

    #[test]
    fn a_grant_inside_of_a_certain_lease_is_a_violation() {
        let second = |back| evaluate(vec![locked("a", (0, 5), 1), locked("b", (90, back), 2)]);
        assert!(second(98).is_err());
        assert_eq!(second(99), Ok(()));
    }

    #[test]
    fn a_release_ends_a_hold_with_its_first_attempt() {
        let lost = operation(Op::Unlock, "a", (20, 0), Seen::Unknown);
        let again = unlocked("a", (40, 50));
        assert_eq!(
            evaluate(vec![locked("a", (0, 5), 1), lost, again, locked("b", (22, 30), 2)]),
            Ok(())
        );
        let refused = operation(Op::Unlock, "a", (20, 21), Seen::Refused);
        assert!(evaluate(vec![locked("a", (0, 5), 1), refused, locked("b", (22, 30), 2)]).is_err());
    }

    #[test]
    fn a_release_of_an_earlier_hold_does_not_end_a_later_one() {
        let earlier = vec![locked("a", (0, 1), 1), unlocked("a", (2, 3)), locked("a", (4, 5), 2)];
        assert!(evaluate([earlier, vec![locked("b", (6, 7), 3)]].concat()).is_err());
    }

    #[test]
    fn a_renewal_lengthens_a_hold_from_its_own_call() {
        let renewed = vec![locked("a", (0, 5), 1), extended("a", (60, 65), 1)];
        assert!(evaluate([renewed.clone(), vec![locked("b", (100, 120), 2)]].concat()).is_err());
        assert_eq!(evaluate([renewed, vec![locked("b", (100, 160), 2)]].concat()), Ok(()));
    }

    #[test]
    fn only_the_last_extend_of_a_hold_may_have_cut_it() {
        let run = |op| {
            let mut shorter = operation(op, "a", (10, 0), Seen::Unknown);
            shorter.ttl_ms = 20;
            evaluate(vec![locked("a", (0, 5), 1), shorter, locked("b", (20, 30), 2)])
        };
        assert_eq!(run(Op::Finish), Ok(()));
        assert!(run(Op::Extend).is_err());
    }

    #[test]
    fn a_long_hold_is_remembered_past_short_ones_of_its_owner() {
        let mut long = locked("a", (0, 1), 1);
        long.lease_ms = Some(1000);
        let run = vec![long, locked("b", (100, 101), 2), locked("b", (300, 301), 2)];
        assert!(evaluate(run).is_err());
        let mut long = locked("b", (0, 1), 2);
        long.lease_ms = Some(1000);
        let run = vec![long, locked("b", (300, 301), 2), locked("c", (500, 501), 3)];
        assert!(evaluate(run).is_err());
    }

    #[test]
    fn the_closest_approach_is_measured() {
        let run = vec![
            locked("a", (0, 5), 1),
            unlocked("a", (20, 25)),
            locked("b", (22, 27), 2),
            locked("c", (120, 130), 3),
        ];
        let approach = measure(&history(run));
        assert_eq!(approach.holds, 3);
        assert_eq!(approach.closest_ns, Some(7 * MS));
        // 22 ms + 100 ms, less a thousandth and a millisecond of rounding, to 130 ms.
        assert_eq!(approach.closest_expiry_ns, Some(9 * MS + MS / 10));
    }
}
