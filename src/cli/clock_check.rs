//! Compares the wall clock with the data of a recovery or a restore.
//!
//! Both skip a number of tokens that grows with this clock (`lock/succession.rs`). Without `--first-token`, nothing
//! else makes the tokens greater than those of an earlier attempt with the same data.

use std::time::Duration;

use crate::clock::millis;
use crate::date::date;
use crate::limits::PARTITION_TIME_AHEAD_MS_MAX;
use crate::lock::SKIP_GROWS_FROM_MS;
use crate::storage::advice::FIRST_TOKEN;
use crate::types::FencingToken;

/// Data that seems older gets a warning.
const AGE_USUAL_MAX: Duration = Duration::from_hours(365 * 24);

/// The clock of this machine, and what a backup or a data directory says.
#[derive(Clone, Copy, Debug)]
pub struct ClockCheck {
    /// The clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The date of the data, in the same unit.
    pub saved_at_ms: u64,
    /// The highest token in the data.
    pub last_token: FencingToken,
}

impl ClockCheck {
    /// Refuses a clock that is behind, unless the operator has `given` a first token above those of the data.
    pub fn refuse_behind(self, given: Option<FencingToken>) -> Result<(), String> {
        if given > Some(self.last_token) {
            return Ok(());
        }
        let expected = if self.saved_at_ms.saturating_sub(self.wall_ms) > PARTITION_TIME_AHEAD_MS_MAX {
            format!("the data is from {}", date(self.saved_at_ms))
        } else if self.wall_ms < SKIP_GROWS_FROM_MS {
            format!("it must be {} or later", date(SKIP_GROWS_FROM_MS))
        } else {
            return Ok(());
        };
        let too_low = given.map(|given| format!(". {given} is too low: the data has that token already"));
        Err(format!(
            "the clock of this machine shows {}, but {expected}. With a wrong clock, the tokens of an earlier recovery or \
             restore may repeat. Correct the clock, or give {FIRST_TOKEN}, also from earlier attempts{}",
            date(self.wall_ms),
            too_low.unwrap_or_default()
        ))
    }

    /// A warning if the clock may be far ahead.
    pub fn warning_if_ahead(self) -> Option<String> {
        (self.wall_ms.saturating_sub(self.saved_at_ms) > millis(AGE_USUAL_MAX)).then(|| {
            format!(
                "WARNING: the clock of this machine shows {}, but the data is from {}. If this clock is wrong, the tokens \
                 become needlessly large, and can never be lowered",
                date(self.wall_ms),
                date(self.saved_at_ms)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAVED: u64 = 1_800_000_000_000;

    const fn check(wall_ms: u64, saved_at_ms: u64) -> ClockCheck {
        ClockCheck {
            wall_ms,
            saved_at_ms,
            last_token: FencingToken(20),
        }
    }

    /// Symptom: two restores on a machine whose clock was in 1970 granted the same token.
    #[test]
    fn a_clock_is_behind_if_it_is_before_the_data_or_skips_no_further_tokens() {
        let why = |wall_ms, saved_at_ms| check(wall_ms, saved_at_ms).refuse_behind(None).err();
        let earliest = SAVED - PARTITION_TIME_AHEAD_MS_MAX;
        assert_eq!([why(earliest, SAVED), why(SKIP_GROWS_FROM_MS, 0)], [None, None]);
        let dates = "shows 2027-01-15T07:58:59Z, but the data is from 2027-01-15T08:00:00Z";
        assert!(why(earliest - 1, SAVED).unwrap().contains(dates));
        // The clock was also wrong when the data was saved.
        assert!(why(SKIP_GROWS_FROM_MS - 1, 0).unwrap().contains("must be 2026-01-01"));
        assert!(why(SAVED, u64::MAX).unwrap().contains("9999"));
    }

    /// Symptom: an old value from the settings of the node turned the check off, and a token repeated.
    #[test]
    fn only_a_first_token_above_the_data_excuses_the_clock() {
        let passes = |given| check(0, SAVED).refuse_behind(Some(FencingToken(given))).is_ok();
        assert_eq!([20, 21].map(passes), [false, true]);
    }

    #[test]
    fn a_clock_that_is_more_than_a_year_after_the_data_gets_a_warning() {
        let latest = SAVED + millis(AGE_USUAL_MAX);
        let warns = |wall_ms| check(wall_ms, SAVED).warning_if_ahead().is_some();
        assert_eq!([0, latest, latest + 1].map(warns), [false, false, true]);
    }
}
