//! The forwarded requests of sessions that got no reply, and may still reach their leader.
//!
//! Such a request can take a lock after its caller has given up, or has released the lock. Another owner then blocks
//! the lock for a few seconds. But a session keeps it until its end, and no caller knows of that.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::client::proxy::LATE_MAX;
use crate::lock::{Command, Request};
use crate::types::{PartitionId, Term};

/// For each partition, until when its lost requests can take effect.
#[derive(Default)]
pub struct LostRequests(Mutex<BTreeMap<PartitionId, Risk>>);

/// A lost request can take effect before `until`, and only in `term` or an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Risk {
    term: Term,
    until: Duration,
}

impl Risk {
    /// Whether the risk lasts at `now`, if this node knows a leader with `leader_term`.
    pub fn lasts(self, now: Duration, leader_term: Option<Term>) -> bool {
        now < self.until && leader_term <= Some(self.term)
    }
}

impl LostRequests {
    /// Records that the leader of `term` has not replied to `request`.
    pub fn record(&self, request: &Request, partition: PartitionId, term: Term, now: Duration) {
        let owner = match request {
            Request::Command(Command::Lock(wanted)) => &wanted.owner,
            // It follows a cancelled `Lock`, which may be in the same broken connection.
            Request::Command(Command::Leave { owner, .. }) => owner,
            _ => return,
        };
        if owner.session().is_some() {
            let mut risks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let term = risks.get(&partition).map_or(term, |earlier| earlier.term.max(term));
            let until = now.saturating_add(LATE_MAX);
            risks.insert(partition, Risk { term, until });
        }
    }

    /// The risk in `partition`, unless its time is over.
    pub fn risk(&self, partition: PartitionId, now: Duration) -> Option<Risk> {
        let risks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        risks.get(&partition).copied().filter(|risk| now < risk.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::Acquire;
    use crate::types::{AcquisitionId, Owner, Resource};

    const PARTITION: PartitionId = PartitionId(0);

    fn wanted(owner: &str) -> Acquire {
        let (name, owner) = (Resource::new("a").unwrap(), Owner::new(owner.as_bytes()).unwrap());
        Acquire::new(name, owner, 1_000, AcquisitionId(1))
    }

    fn after_loss(request: &Request) -> LostRequests {
        let lost = LostRequests::default();
        lost.record(request, PARTITION, Term(5), Duration::ZERO);
        lost
    }

    #[test]
    fn only_requests_of_sessions_in_the_same_partition_are_a_risk() {
        for (owner, is_risk) in [(".session/0/s", true), ("other", false)] {
            for request in [wanted(owner).into(), Request::Command(wanted(owner).leave())] {
                let lost = after_loss(&request);
                assert_eq!(lost.risk(PARTITION, Duration::ZERO).is_some(), is_risk, "{request:?}");
                assert_eq!(lost.risk(PartitionId(1), Duration::ZERO), None);
                assert_eq!(lost.risk(PARTITION, LATE_MAX), None);
            }
        }
    }

    /// Symptom: after a planned change of the leader, a session got its grant 15 s late, and had expired by then.
    #[test]
    fn a_risk_ends_with_its_time_or_with_a_leader_of_a_later_term() {
        let request = wanted(".session/0/s").into();
        let lost = after_loss(&request);
        // An older attempt may fail later.
        lost.record(&request, PARTITION, Term(4), Duration::ZERO);
        let risk = lost.risk(PARTITION, Duration::ZERO).unwrap();
        let lasts = [None, Some(Term(5)), Some(Term(6))].map(|term| risk.lasts(Duration::ZERO, term));
        assert_eq!(lasts, [true, true, false]);
        assert!(!risk.lasts(LATE_MAX, Some(Term(5))));
    }
}
