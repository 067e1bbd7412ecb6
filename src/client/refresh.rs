//! When to request the current members from the cluster.
//!
//! Nodes are added and removed while a client runs, until none of its first endpoints is left. Leader hints name only
//! leaders, and only when the leader changes, so a client in use requests the status of a node at intervals. An idle
//! client sends nothing, and may need new endpoints.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::clock::millis;
use crate::status::NodeStatus;

/// The interval between two requests.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while the client finds no leader. Nodes that it does not know yet may lead.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Decides when the next request is due. Cheap enough to call for each reply.
pub struct RefreshTimer {
    next_ms: AtomicU64,
}

impl RefreshTimer {
    /// The first request is due [`REFRESH_INTERVAL`] after `now`, so a short-lived client sends none.
    pub fn new(now: Duration) -> Self {
        let next_ms = AtomicU64::new(millis(now + REFRESH_INTERVAL));
        Self { next_ms }
    }

    /// Whether a request is due at `now`. If several threads call this at once, it returns true to one of them. The
    /// next request is then due after [`REFRESH_INTERVAL`].
    pub fn is_due(&self, now: Duration) -> bool {
        self.is_due_at(now, now)
    }

    /// The same while the client finds no leader, where requests are due earlier.
    pub fn is_due_without_leader(&self, now: Duration) -> bool {
        self.is_due_at(now + REFRESH_INTERVAL - SEARCH_INTERVAL, now)
    }

    fn is_due_at(&self, due: Duration, now: Duration) -> bool {
        let next = self.next_ms.load(Ordering::Relaxed);
        let later = || millis(now + REFRESH_INTERVAL);
        millis(due) >= next
            && self
                .next_ms
                .compare_exchange(next, later(), Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }
}

/// The client addresses of all nodes in `status`, as far as they are known.
pub fn addresses(status: &NodeStatus) -> impl Iterator<Item = &str> {
    let addresses = status.nodes.iter().map(|info| info.client_address.as_str());
    addresses.filter(|address| !address.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_is_due_once_in_a_while_and_not_at_first() {
        let start = Duration::from_secs(5);
        let refresh_timer = RefreshTimer::new(start);
        assert!(!refresh_timer.is_due(start));
        assert!(refresh_timer.is_due(start + REFRESH_INTERVAL));
        assert!(!refresh_timer.is_due(start + REFRESH_INTERVAL));
        assert!(refresh_timer.is_due(start + 2 * REFRESH_INTERVAL));
        let last = start + 2 * REFRESH_INTERVAL;
        assert!(!refresh_timer.is_due_without_leader(last));
        assert!(refresh_timer.is_due_without_leader(last + SEARCH_INTERVAL));
        assert!(!refresh_timer.is_due_without_leader(last + SEARCH_INTERVAL));
    }
}
