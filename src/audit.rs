//! The audit log: who has held which lock, and who has changed the members.
//!
//! Its lines are tracing events with the target [`TARGET`] and the level `TRACE`, so they are off by default.
//! SECURITY.md lists all events.
//!
//! - `service/audit.rs` and `node/map.rs` record what an entry has changed. Each replica writes the same lines, so they
//!   outlive any one node. A node repeats those of the entries that it applies again after a restart.
//! - `api/audit.rs` and `cli/audit_file.rs` record what only this node knows: requests, its stop, and lost lines.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

use crate::clock::{Clock as _, SystemClock, millis};
use crate::hlc::YEAR_9999_END_MS;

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
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms.min(YEAR_9999_END_MS)))
}

/// Writes one line, with its time in milliseconds since the Unix epoch, the name of the event, and more fields.
macro_rules! record {
    ($at_ms:expr, $event:expr, $($fields:tt)+) => {
        tracing::trace!(target: $crate::audit::TARGET, time = %$crate::audit::time($at_ms), event = %$event, $($fields)+)
    };
}
pub(crate) use record;
