//! The forwarded requests of one call that got no reply, and may still reach their leader.
//!
//! Such a request can take a lock after its caller has given up, or has released the lock. If the owner is a session,
//! that hold lasts as long as the session, and the caller does not know of it. So `Proxy::wait_for_turn` waits until
//! this cannot happen any more.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::client::proxy::LATE_MAX;
use crate::types::{PartitionId, Term};

/// The late requests of a call that uses one partition.
#[derive(Debug, Default)]
pub struct LateRequests(Mutex<Option<Late>>);

/// The bounds of late requests: they can take effect until some time, and up to some term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Late {
    /// The partition of the call.
    pub partition: PartitionId,
    term: Term,
    until: Duration,
}

impl Late {
    /// Whether they can still take effect at `now`, if this node knows a leader with `leader_term`.
    #[must_use]
    pub fn can_take_effect(self, now: Duration, leader_term: Option<Term>) -> bool {
        now < self.until && leader_term <= Some(self.term)
    }
}

impl LateRequests {
    /// Records that the leader of `term` has not replied.
    pub(super) fn record(&self, partition: PartitionId, term: Term, now: Duration) {
        let mut late = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let term = late.map_or(term, |earlier| earlier.term.max(term));
        let until = now.saturating_add(LATE_MAX);
        *late = Some(Late { partition, term, until });
    }

    /// The bounds for all of them. `None` if there were none, or if their time is over.
    pub fn recent(&self, now: Duration) -> Option<Late> {
        let late = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        late.filter(|late| now < late.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: after a planned change of the leader, a session got its grant 15 s late, and had expired by then.
    #[test]
    fn a_late_request_ends_with_its_time_or_with_a_leader_of_a_later_term() {
        let (requests, start) = (LateRequests::default(), Duration::ZERO);
        assert_eq!(requests.recent(start), None);
        // An older attempt may fail later.
        for term in [5, 4] {
            requests.record(PartitionId(0), Term(term), start);
        }
        let late = requests.recent(start).unwrap();
        let can_take_effect = [None, Some(Term(5)), Some(Term(6))].map(|term| late.can_take_effect(start, term));
        assert_eq!(can_take_effect, [true, true, false]);
        assert!(!late.can_take_effect(LATE_MAX, Some(Term(5))));
        assert_eq!(requests.recent(LATE_MAX), None);
    }
}
