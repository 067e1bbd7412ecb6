//! The check of `--first-token` that `serve`, `recover` and `restore` share.

use crate::limits::TOKEN_EXACT_IN_JSON_MAX;

/// A warning for a value that probably has too many digits.
pub fn warning(token: u64) -> Option<String> {
    (token > TOKEN_EXACT_IN_JSON_MAX).then(|| {
        format!(
            "--first-token {token} is above 2^53, so JavaScript and some other readers of JSON will round the tokens. \
             Check the value: tokens can never be lowered again"
        )
    })
}
