//! Formats times of a wall clock as in RFC 3339, so that the texts sort like the times.
//!
//! The times may come from another machine or from a file. `humantime` fails after the year 9999, and `format!` would
//! then panic. So a later time is shown as the end of that year.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

const YEAR_9999_END_MS: u64 = 253_402_300_799_999;

/// Formats milliseconds since the Unix epoch, to the second: `2026-11-26T10:00:00Z`.
pub fn date(wall_ms: u64) -> impl Display {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch(wall_ms))
}

/// Formats milliseconds since the Unix epoch: `2026-11-26T10:00:00.123Z`.
pub fn precise_date(wall_ms: u64) -> impl Display {
    humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch(wall_ms))
}

fn since_epoch(wall_ms: u64) -> Duration {
    Duration::from_millis(wall_ms.min(YEAR_9999_END_MS))
}
