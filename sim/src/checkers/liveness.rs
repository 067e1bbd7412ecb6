//! Liveness: after healing there are leaders, all requests are answered, and all replicas are equal.
//!
//! A node that ended without a planned reason is a violation too. Safety is checked by the other checkers.

use std::collections::BTreeMap;

use super::Violation;
use crate::evidence::{Evidence, Failure, Location};

const NAME: &str = "liveness";

/// Every partition has exactly one leader, which is a healthy node; all healthy replicas have the same state; every
/// request was answered; no node failed.
///
/// # Errors
/// The first violation.
pub fn check(evidence: &Evidence) -> Result<(), Violation> {
    let ending = &evidence.ending;
    let fail = |message: String| Err(Violation::new(NAME, message));
    if let Some(failure) = ending.failures.first() {
        return Err(Violation::new(NAME, describe(failure)).at(failure));
    }
    if let Some(what) = ending.unanswered.first() {
        return fail(format!(
            "{} requests were never answered; the first: {what}",
            ending.unanswered.len()
        ));
    }
    if ending.healthy.is_empty() {
        return fail("no node was left alive in the end".to_owned());
    }
    for partition in 0..evidence.replicated {
        let mut leaders = ending.leaders.iter().filter(|(of, _)| *of == partition);
        match (leaders.next(), leaders.next()) {
            (Some((_, leader)), None) if ending.healthy.contains(leader) => {}
            found => {
                let message = format!(
                    "partition {partition} does not have exactly one leader among the healthy nodes {:?}: {found:?}",
                    ending.healthy
                );
                return Err(Violation::new(NAME, message).at(Location::of_partition(partition)));
            }
        }
        check_digests(evidence, partition)?;
    }
    Ok(())
}

fn describe(failure: &Failure) -> String {
    match failure.node {
        0 => failure.what.clone(),
        node => format!("node {node}: {}", failure.what),
    }
}

/// The voters of a partition, which must be members. `cluster/placement.rs` checks whether they are the right ones.
fn voters(evidence: &Evidence, partition: u32) -> Result<Vec<u64>, Violation> {
    let ending = &evidence.ending;
    let voters = ending.voters.iter().filter(|(of, _)| *of == partition);
    let voters: Vec<_> = voters.flat_map(|(_, voters)| voters.nodes()).collect();
    if !voters.is_empty() && voters.iter().all(|node| ending.members.contains(node)) {
        return Ok(voters);
    }
    let message = format!(
        "partition {partition}: the voters are {voters:?}, but the members are {:?}",
        ending.members
    );
    Err(Violation::new(NAME, message).at(Location::of_partition(partition)))
}

fn check_digests(evidence: &Evidence, partition: u32) -> Result<(), Violation> {
    let of_partition = |(_, of, ..): &&(u64, u32, u64, u64)| *of == partition;
    let replicas: BTreeMap<u64, (u64, u64)> = (evidence.ending.digests.iter())
        .filter(of_partition)
        .map(|(node, _, applied, digest)| (*node, (*applied, *digest)))
        .collect();
    let voters = voters(evidence, partition)?;
    let holders = evidence
        .ending
        .healthy
        .iter()
        .filter(|node| voters.contains(node) || partition == evidence.partitions);
    let states: Vec<_> = holders.map(|node| replicas.get(node)).collect();
    let equal = states.iter().all(|state| state.is_some() && *state == states[0]);
    if equal {
        return Ok(());
    }
    let message =
        format!("partition {partition}: replicas of healthy nodes differ in (applied, digest): {replicas:x?}");
    Err(Violation::new(NAME, message).at(Location::of_partition(partition)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::samples::cluster;
    use crate::evidence::{Ending, Voters};

    fn well() -> Ending {
        Ending {
            healthy: vec![1, 3],
            members: vec![1, 2, 3],
            voters: vec![(0, Voters::first(3)), (1, Voters::first(3))],
            leaders: vec![(0, 1), (1, 3)],
            digests: vec![(1, 0, 9, 7), (3, 0, 9, 7), (2, 0, 4, 1), (1, 1, 5, 5), (3, 1, 5, 5)],
            ..Ending::default()
        }
    }

    fn evaluate(spoil: impl FnOnce(&mut Ending)) -> Result<(), Violation> {
        let mut ending = well();
        spoil(&mut ending);
        check(&Evidence { ending, ..cluster() })
    }

    #[test]
    fn a_healthy_cluster_has_no_violation() {
        assert_eq!(evaluate(|_| {}), Ok(()));
    }

    #[test]
    fn every_unhealthy_state_is_a_violation() {
        assert!(evaluate(|e| e.leaders.truncate(1)).is_err(), "no leader");
        assert!(evaluate(|e| e.leaders.push((0, 3))).is_err(), "two leaders");
        assert!(
            evaluate(|e| e.leaders[0].1 = 2).is_err(),
            "a leader that is not healthy"
        );
        assert!(evaluate(|e| e.digests[0].3 = 8).is_err(), "another state");
        assert!(evaluate(|e| e.digests[0].2 = 8).is_err(), "not caught up");
        assert!(
            evaluate(|e| e.digests.retain(|digest| digest.1 != 0 || digest.0 != 3)).is_err(),
            "a replica without a digest"
        );
        assert!(evaluate(|e| e.unanswered.push("try_lock r".to_owned())).is_err());
        assert!(evaluate(|e| e.failures.push(Failure::default())).is_err());
        assert!(evaluate(|e| e.healthy.clear()).is_err());
        assert!(
            evaluate(|e| e.members.truncate(2)).is_err(),
            "a voter that is no member"
        );
        assert!(evaluate(|e| e.voters.truncate(1)).is_err(), "unknown voters");
    }
}
