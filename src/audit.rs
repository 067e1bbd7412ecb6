//! The audit log: who has held which lock, and who has changed the members.
//!
//! Its lines are tracing events with the target [`TARGET`] and the level `TRACE`, so they are off by default.
//! SECURITY.md lists all events.
//!
//! - `service/audit.rs` and `node/map.rs` record what an entry has changed. Each replica writes the same lines, so they
//!   outlive any one node. A node repeats those of the entries that it applies again after a restart.
//! - `api/audit.rs` and `cli/audit_file.rs` record what only this node knows: requests, its stop, and lost lines.

use std::fmt::Display;

use crate::clock::{Clock as _, SystemClock, millis};
use crate::date::precise_date;
use crate::limits::PARTITION_TIME_AHEAD_MS_MAX;

/// The tracing target.
pub const TARGET: &str = "kapu::audit";

/// In place of a time: the present time of this node. The entry of a recovery has this time, too.
pub(crate) const NOW: u64 = 0;

/// Whether a subscriber wants the lines.
#[must_use]
pub fn is_enabled() -> bool {
    tracing::event_enabled!(target: TARGET, tracing::Level::TRACE)
}

/// Formats milliseconds since the Unix epoch as in RFC 3339, so that the texts sort like the times.
#[must_use]
pub fn time(at_ms: u64) -> impl Display {
    let at_ms = if at_ms == NOW {
        millis(SystemClock.wall())
    } else {
        at_ms
    };
    precise_date(at_ms)
}

/// The time of this node, if the time of an entry is far ahead of it. The entry may have a wrong time then.
pub(crate) fn node_time_if_behind(at_ms: u64) -> Option<String> {
    let now_ms = millis(SystemClock.wall());
    (at_ms.saturating_sub(now_ms) > PARTITION_TIME_AHEAD_MS_MAX).then(|| time(now_ms).to_string())
}

/// Writes one line, with its time in milliseconds since the Unix epoch, the name of the event, and more fields.
macro_rules! record {
    ($at_ms:expr, $event:expr, $($fields:tt)+) => {
        tracing::trace!(
            target: $crate::audit::TARGET,
            time = %$crate::audit::time($at_ms),
            node_time = $crate::audit::node_time_if_behind($at_ms),
            event = %$event,
            $($fields)+
        )
    };
}
pub(crate) use record;

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: the clock of a leader was a day ahead for a moment. For that day, all lines had the same time.
    #[test]
    fn a_line_with_a_time_in_the_future_also_has_the_time_of_the_node() {
        let now_ms = millis(SystemClock.wall());
        let tomorrow_ms = now_ms + 24 * 60 * 60 * 1000;
        assert!(node_time_if_behind(tomorrow_ms).unwrap() < time(tomorrow_ms).to_string());
        assert_eq!([NOW, 1, now_ms].map(node_time_if_behind), [None, None, None]);
    }
}
