//! How a lock table continues after another table whose last grants may be lost.
//!
//! This happens after a cluster has lost its majority, and when a new cluster replaces another one. Clients may still
//! hold locks that are missing in this table, and resources have seen their fencing tokens. So the next tokens are
//! greater than all tokens that may have been granted, and free locks are granted only after the missing leases have
//! ended.

use crate::limits;
use crate::types::FencingToken;

/// From this time on, the number of skipped tokens grows: 1 January 2026, in milliseconds since the Unix epoch.
pub const SKIP_GROWS_FROM_MS: u64 = 1_767_225_600_000;

/// How many tokens a successor skips.
///
/// The number grows with the wall clock, faster than a cluster grants. So if an operator gives a successor up,
/// and restores or recovers the old one again, the tokens still rise. Nothing else depends on that clock.
#[must_use]
pub fn tokens_skipped(wall_ms: u64) -> u64 {
    // A clock that is wrong by centuries must not use the tokens up.
    let passed_ms = wall_ms.saturating_sub(SKIP_GROWS_FROM_MS).min(1 << 42);
    passed_ms * limits::GRANTS_PER_MS_MAX + limits::TOKENS_SKIPPED
}

/// What a table does before its first grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Succession {
    /// The next token is at least this one.
    pub first_token: FencingToken,
    /// The number of tokens to skip after the last one of the table: those may have been granted by a predecessor.
    pub tokens_skipped: u64,
    /// The time in which no free lock is granted, in milliseconds of log time.
    pub pause_ms: u64,
    /// Whether the pause of an earlier succession ends. Otherwise the longer one counts.
    pub ends_pause: bool,
    /// Whether all sessions are lost. A session may have locks that are missing here: if its client could renew it, the
    /// client would go on using them.
    pub ends_sessions: bool,
}
