//! The time of a stream at the leader, as the node that forwards requests knows it.
//!
//! A timeout counts from the arrival of a request, so it does not cover a delay in the network. Without a deadline, a
//! delayed request could take a lock after its client has given up, and has taken and released the lock through another
//! node. Nodes share no clock. So the leader says in each reply how long the stream has been open, and deadlines are in
//! that time.
//!
//! The estimate is never ahead of the leader's time. It is behind after a delayed reply, or after a long idle time.
//! The leader may then refuse a request that is in time. That refusal corrects the estimate for the next attempt.

use std::time::Duration;

use crate::clock::millis;

/// The allowance for clock drift, as a divisor: 0.1 % for each of the two [clocks](crate::clock::Clock). Leases
/// allow more. Here, that would cause a refusal after a few idle seconds.
const DRIFT_DIVISOR: u64 = 500;
/// A request has at least this time to arrive. With a shorter timeout, there may be no time for a second attempt.
const TRAVEL_MS_MIN: u64 = 100;

/// One reading of the leader's time.
#[derive(Clone, Copy, Debug)]
pub struct StreamTime {
    /// How long the stream had been open at the leader.
    pub leader_ms: u64,
    /// When that reading arrived, by `Clock::now_with_suspend` of this node.
    pub received_at: Duration,
}

impl StreamTime {
    /// The leader's time until which a request must arrive, if it is sent at `now` with `timeout_ms`.
    pub fn deadline_ms(self, now: Duration, timeout_ms: u64) -> u64 {
        let passed_ms = millis(now.saturating_sub(self.received_at));
        let ahead_ms = passed_ms.saturating_add(timeout_ms.max(TRAVEL_MS_MIN));
        self.leader_ms.saturating_add(ahead_ms - ahead_ms / DRIFT_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_assumes_that_the_clock_of_the_leader_is_slow() {
        let received_at = Duration::from_secs(50);
        let time = StreamTime {
            leader_ms: 7_000,
            received_at,
        };
        assert_eq!(time.deadline_ms(received_at, 1_000), 7_998);
        assert_eq!(
            time.deadline_ms(received_at + Duration::from_secs(999), 1_000),
            1_005_000
        );
        assert_eq!(time.deadline_ms(received_at, 1), 7_000 + TRAVEL_MS_MIN);
        assert_eq!(
            StreamTime {
                leader_ms: u64::MAX,
                ..time
            }
            .deadline_ms(Duration::MAX, u64::MAX),
            u64::MAX
        );
    }
}
