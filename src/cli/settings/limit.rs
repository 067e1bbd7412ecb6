//! Parsers for the settings that are limits.
//!
//! Zero is refused: other programs read it as "no limit", but here it would refuse all requests.

use std::num::NonZeroUsize;

use bytesize::{ByteSize, MIB, ParseOptions};
use serde::{Deserialize, Deserializer, de};

use crate::limits;

pub fn parse_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse()
        .map_err(|_| "give a whole number of at least 1; zero does not turn a limit off")
}

pub fn deserialize_count<'de, D: Deserializer<'de>>(source: D) -> Result<Option<NonZeroUsize>, D::Error> {
    let number = i64::deserialize(source)?;
    parse_count(&number.to_string()).map(Some).map_err(de::Error::custom)
}

/// Reads a size such as `256MiB`, or a number of bytes. A small number needs a unit, because that was probably
/// forgotten. `1G` is 1 GiB for systemd and Docker, but 1 GB for Kubernetes.
pub fn parse_size(text: &str) -> Result<usize, String> {
    let has_unit = text.contains(char::is_alphabetic);
    let problem = match ParseOptions::default().reject_short_units().parse(text) {
        Ok(_) if text == "0" => "zero does not turn a limit off",
        Ok(size) if !has_unit && size.0 < MIB => "a number without a unit counts bytes, and must be at least 1048576",
        Ok(size) if size.0 < limits::STATE_BYTES_MIN => "this size has no room for locks",
        Ok(size) => return Ok(usize::try_from(size.0).unwrap_or(usize::MAX)),
        Err(_) if text.parse::<ByteSize>().is_ok() => "write the whole unit, because K, M and G are ambiguous",
        Err(_) => "this is not a number with a unit",
    };
    Err(format!("give a size such as 256MiB or 1GiB; {problem}"))
}

pub fn deserialize_size<'de, D: Deserializer<'de>>(source: D) -> Result<Option<usize>, D::Error> {
    let text = match toml::Value::deserialize(source)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    parse_size(&text).map(Some).map_err(de::Error::custom)
}
