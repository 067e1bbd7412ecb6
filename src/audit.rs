//! The audit log: who has held which lock, and who has changed the members.
//!
//! Its lines are tracing events with the target [`TARGET`] and the level `TRACE`, so they are off by default. Each
//! replica writes the same lines when it applies an entry, so the log outlives any one node. After a restart, a node
//! repeats the lines of the entries that it applies again.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

use crate::hlc::YEAR_9999_END_MS;

/// The tracing target.
pub const TARGET: &str = "kapu::audit";

/// Whether a subscriber wants the lines.
#[must_use]
pub fn is_enabled() -> bool {
    tracing::event_enabled!(target: TARGET, tracing::Level::TRACE)
}

/// Formats milliseconds since the Unix epoch as in RFC 3339, so that the texts sort like the times.
#[must_use]
pub fn time(at_ms: u64) -> impl Display {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms.min(YEAR_9999_END_MS)))
}

/// Writes one line, with its time in milliseconds since the Unix epoch, the name of the event, and more fields.
macro_rules! record {
    ($at_ms:expr, $event:expr, $($fields:tt)+) => {
        tracing::trace!(target: $crate::audit::TARGET, time = %$crate::audit::time($at_ms), event = %$event, $($fields)+)
    };
}
pub(crate) use record;
