//! The nodes to which the forwarder could not connect in its last attempt.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::limits;
use crate::types::NodeId;

/// How long a node counts as unreachable after a failed connection. The next attempt to connect ends within this time.
const UNREACHABLE_FOR: Duration = limits::PEER_HANDSHAKE_TIMEOUT.saturating_add(Duration::from_secs(1));
/// Shorter failures are normal: a leader that stops may close its port before this node knows the next leader.
const WARN_AFTER: Duration = Duration::from_secs(1);
/// After this time without a failure, the next one counts as a new fault. There may be no success between two restarts
/// of a node, because many clients go to the leaders directly.
const FORGET_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct UnreachableNodes(BTreeMap<NodeId, Failures>);

/// The times of the first and the last failed connection in a series.
struct Failures {
    first: Duration,
    last: Duration,
}

impl UnreachableNodes {
    pub fn record_failure(&mut self, node: NodeId, now: Duration) {
        self.0.retain(|_, failures| now < failures.last + FORGET_AFTER);
        self.0.entry(node).or_insert(Failures { first: now, last: now }).last = now;
    }

    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Each forward asks this, so it reads the clock only after a failure.
    pub fn has_failed_recently(&self, node: NodeId, now: impl FnOnce() -> Duration) -> bool {
        self.0
            .get(&node)
            .is_some_and(|failures| now() < failures.last + UNREACHABLE_FOR)
    }

    pub fn needs_warning(&self, node: NodeId) -> bool {
        self.0
            .get(&node)
            .is_some_and(|failures| failures.last >= failures.first + WARN_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    /// Symptom: the planned stop of a leader made other nodes warn that they cannot forward, although no call failed.
    #[test]
    fn short_failures_need_no_warning() {
        let mut nodes = UnreachableNodes::default();
        for stop in [WARN_AFTER, 2 * FORGET_AFTER] {
            nodes.record_failure(NODE, stop);
            nodes.record_failure(NODE, stop + WARN_AFTER / 2);
            assert!(!nodes.needs_warning(NODE));
        }
    }

    #[test]
    fn a_lasting_fault_needs_a_warning_even_if_requests_are_rare() {
        let (mut nodes, later) = (UnreachableNodes::default(), FORGET_AFTER / 2);
        nodes.record_failure(NODE, Duration::ZERO);
        assert!(!nodes.has_failed_recently(NODE, || later));
        nodes.record_failure(NODE, later);
        assert!(nodes.has_failed_recently(NODE, || later) && nodes.needs_warning(NODE));
        nodes.forget(NODE);
        assert!(!nodes.needs_warning(NODE));
    }
}
