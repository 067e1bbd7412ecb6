//! The flag `--first-token` of `serve`, `recover` and `restore`.

use std::time::Duration;

use crate::cli::output::date;
use crate::clock::millis;
use crate::config::ConfigError;
use crate::limits::{FIRST_TOKEN_MAX, FIRST_TOKEN_USUAL_MAX};
use crate::lock::SKIP_GROWS_FROM_MS;
use crate::storage::advice::FIRST_TOKEN;
use crate::types::FencingToken;

/// How far the clock may be behind the date of the data. That date may come from another machine.
const CLOCK_BEHIND_MAX: Duration = Duration::from_mins(1);

/// The flags of `recover` and `restore`. Those of `serve` are settings, which a file can also give.
#[derive(Debug, clap::Args)]
pub struct FirstTokenArgs {
    /// The lowest fencing token to grant. Use the highest token that clients have seen, plus 10^12. Needed if the data
    /// lacks partitions, if the cluster was recovered or restored after the data was saved, or if the data is newer
    /// than the clock of this machine
    #[arg(long, value_name = "N")]
    first_token: Option<u64>,
    /// Allow a --first-token above 2^52, although JavaScript rounds numbers above 2^53
    #[arg(long)]
    allow_large_tokens: bool,
}

impl FirstTokenArgs {
    /// The checked value. `None` also for 1, which skips no token.
    pub fn checked(&self) -> Result<Option<FencingToken>, ConfigError> {
        let given = self.first_token.filter(|token| *token != 1);
        given.map(|token| check(token, self.allow_large_tokens)).transpose()
    }
}

/// Checks the range of the value. Tokens can never be lowered, so a value that probably has too many digits needs
/// `--allow-large-tokens`.
pub const fn check(token: u64, allows_large: bool) -> Result<FencingToken, ConfigError> {
    if token == 0 || token > FIRST_TOKEN_MAX {
        return Err(ConfigError::FirstToken(token));
    }
    if token > FIRST_TOKEN_USUAL_MAX && !allows_large {
        return Err(ConfigError::LargeFirstToken(token));
    }
    Ok(FencingToken(token))
}

/// Why a recovery or a restore needs the flag, if the clock is behind. Without the flag, only the clock makes the
/// tokens greater than those of an earlier attempt with the same data.
pub fn clock_is_behind(wall_ms: u64, saved_at_ms: u64) -> Option<String> {
    let sign = if wall_ms < saved_at_ms.saturating_sub(millis(CLOCK_BEHIND_MAX)) {
        format!("but the data is from {}", date(saved_at_ms))
    } else if wall_ms < SKIP_GROWS_FROM_MS {
        "which is in the past".to_owned()
    } else {
        return None;
    };
    Some(format!(
        "the clock of this machine shows {}, {sign}. With a wrong clock, the tokens of an earlier recovery or restore \
         may repeat. Correct the clock, or give {FIRST_TOKEN}",
        date(wall_ms)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: two restores on a machine whose clock was in 1970 granted the same token.
    #[test]
    fn a_clock_is_behind_if_it_is_before_the_data_or_skips_no_further_tokens() {
        let saved = 1_800_000_000_000;
        let earliest = saved - millis(CLOCK_BEHIND_MAX);
        assert_eq!(clock_is_behind(earliest, saved), None);
        let why = clock_is_behind(earliest - 1, saved).unwrap();
        assert!(why.contains("shows 2027-01-15T07:58:59Z, but the data is from 2027-01-15T08:00:00Z"));
        // The clock was as wrong when the data was saved.
        assert!(
            clock_is_behind(SKIP_GROWS_FROM_MS - 1, 0)
                .unwrap()
                .contains("in the past")
        );
        assert_eq!(clock_is_behind(SKIP_GROWS_FROM_MS, 0), None);
        assert!(clock_is_behind(saved, u64::MAX).unwrap().contains("9999"));
    }
}
