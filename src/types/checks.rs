//! The validation of the numbers and prefixes in requests.

use super::{InvalidInput, Permits};
use crate::limits;

/// Validates a number of permits. Zero means one.
///
/// # Errors
/// [`InvalidInput::ManyPermits`] if it is too high.
pub const fn check_permits(permits: u32) -> Result<Permits, InvalidInput> {
    match permits {
        0 => Ok(Permits::EXCLUSIVE),
        1..=limits::PERMITS_MAX => Ok(Permits(permits)),
        _ => Err(InvalidInput::ManyPermits(permits)),
    }
}

/// Validates a ttl in milliseconds.
///
/// # Errors
/// [`InvalidInput::BadTtl`] if it is zero or too long.
pub fn check_ttl(ttl_ms: u64) -> Result<u64, InvalidInput> {
    if (limits::TTL_MS_MIN..=limits::TTL_MS_MAX).contains(&ttl_ms) {
        Ok(ttl_ms)
    } else {
        Err(InvalidInput::BadTtl(ttl_ms))
    }
}

/// Validates the beginning of a name, which may be empty.
///
/// # Errors
/// [`InvalidInput::LongResource`] if it is too long.
pub fn check_prefix(prefix: &str) -> Result<String, InvalidInput> {
    match prefix.len() {
        bytes if bytes > limits::RESOURCE_BYTES_MAX => Err(InvalidInput::LongResource(bytes)),
        _ => Ok(prefix.to_owned()),
    }
}

/// Validates the time for which a lock stays closed after a loss, in milliseconds.
///
/// # Errors
/// [`InvalidInput::LongDelay`] if it is too long.
pub const fn check_lock_delay(delay_ms: u32) -> Result<u32, InvalidInput> {
    match delay_ms {
        0..=limits::LOCK_DELAY_MS_MAX => Ok(delay_ms),
        _ => Err(InvalidInput::LongDelay(delay_ms)),
    }
}
