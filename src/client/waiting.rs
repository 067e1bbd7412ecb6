//! The reasons why an acquisition waits, for `on_waiting`.

use std::time::Duration;

use super::ClientError;
use crate::lock::{Holder, Outcome};

/// Why an acquisition does not have the lock yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// Others have it.
    InLine {
        /// The number of waiters that get the lock earlier; 1,000 means at least that many.
        ahead: u64,
        /// The current holder, or one of them.
        holder: Holder,
    },
    /// The lock is held, and the acquisition has no place in line, for example because its place has ended.
    WithoutPlace {
        /// The current holder, or one of them.
        holder: Holder,
    },
    /// The last request failed, and is repeated: the cluster does not reply at the moment, or a limit is reached
    /// ([`ClientError::Full`]).
    Retrying(ClientError),
    /// The cluster pauses after a recovery or a restore. This is reported even without a wait, because the error is
    /// only [`ClientError::Busy`].
    Paused {
        /// The rest of the pause.
        ends_in: Duration,
    },
}

impl Waiting {
    /// What to report after `outcome`. `has_time_left` is false for the last attempt.
    pub(crate) fn of(outcome: &Outcome, has_time_left: bool) -> Option<Self> {
        match outcome.clone() {
            Outcome::Waiting { ahead, holder } if has_time_left => Some(Self::InLine { ahead, holder }),
            Outcome::Busy(holder) if has_time_left => Some(Self::WithoutPlace { holder }),
            Outcome::Paused { ends_in_ms } => Some(Self::Paused {
                ends_in: Duration::from_millis(ends_in_ms),
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{FencingToken, Owner};

    #[test]
    fn a_busy_lock_is_reported_as_a_wait_without_a_place_unless_the_wait_is_over() {
        let holder = Holder {
            owner: Owner::new(b"a").unwrap(),
            info: Default::default(),
            fencing_token: FencingToken(1),
            held_for_ms: 0,
            expires_in_ms: 1,
            is_lost: false,
        };
        let busy = Outcome::Busy(holder.clone());
        assert_eq!(Waiting::of(&busy, true), Some(Waiting::WithoutPlace { holder }));
        assert_eq!(Waiting::of(&busy, false), None);
    }
}
