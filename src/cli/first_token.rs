//! The flag `--first-token` of `serve`, `recover` and `restore`.

use crate::config::ConfigError;
use crate::limits::{FIRST_TOKEN_MAX, FIRST_TOKEN_USUAL_MAX};
use crate::types::FencingToken;

/// The flags of `recover` and `restore`. Those of `serve` are settings, which a file can also give.
#[derive(Debug, clap::Args)]
pub struct FirstTokenArgs {
    /// The lowest fencing token to grant. Use the highest token that clients have seen, plus 10^12. Needed if the data
    /// lacks partitions, if the cluster was recovered or restored after the data was saved, or if the clock of
    /// this machine is behind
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
