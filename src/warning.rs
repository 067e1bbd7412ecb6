//! Warnings that must not fill the log.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::clock::Clock;

/// The minimum interval between two warnings of one kind.
const INTERVAL: Duration = Duration::from_secs(60);

/// Rate-limits one kind of warning.
#[derive(Default)]
pub struct RareWarning {
    last: Mutex<Option<Duration>>,
}

impl RareWarning {
    /// Logs a warning, or a debug line if the last warning is recent.
    pub fn warn(&self, clock: &dyn Clock, message: std::fmt::Arguments<'_>) {
        if self.try_acquire(clock) {
            tracing::warn!("{message}");
        } else {
            tracing::debug!("{message}");
        }
    }

    /// Returns `true` at most once in each interval. Use this instead of `warn` if the text is expensive to build.
    pub fn try_acquire(&self, clock: &dyn Clock) -> bool {
        let (now, mut last) = (clock.now(), self.last.lock().unwrap_or_else(PoisonError::into_inner));
        let is_due = last.is_none_or(|last| now.saturating_sub(last) >= INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}
