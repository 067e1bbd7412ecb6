//! The check of `--first-token` that `serve`, `recover` and `restore` share.

use crate::config::ConfigError;
use crate::limits::{FIRST_TOKEN_MAX, FIRST_TOKEN_USUAL_MAX};
use crate::types::FencingToken;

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
