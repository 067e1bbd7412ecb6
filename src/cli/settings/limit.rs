//! The values of limits. Zero is refused: elsewhere it often means "no limit", but here it would refuse all requests.

use std::num::NonZeroUsize;

use bytesize::ParseOptions;
use serde::{Deserialize, Deserializer, de};

pub fn parse_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse()
        .map_err(|_| "give a whole number of at least 1; this limit cannot be turned off")
}

pub fn count<'de, D: Deserializer<'de>>(source: D) -> Result<Option<NonZeroUsize>, D::Error> {
    let number = i64::deserialize(source)?;
    parse_count(&number.to_string()).map(Some).map_err(de::Error::custom)
}

/// `1G` is refused, because it means 1 GiB for systemd and Docker, but 1 GB for Kubernetes.
pub fn parse_size(text: &str) -> Result<usize, &'static str> {
    let is_fraction_of_bytes = text.contains('.') && !text.contains(char::is_alphabetic);
    match ParseOptions::default().reject_short_units().parse(text) {
        Ok(size) if size.0 == 0 => Err("give a size such as 256MiB or 1GiB; this limit cannot be turned off"),
        Ok(size) if !is_fraction_of_bytes => Ok(usize::try_from(size.0).unwrap_or(usize::MAX)),
        _ => Err("give a size such as 256MiB or 1GiB, or a number of bytes"),
    }
}

pub fn size<'de, D: Deserializer<'de>>(source: D) -> Result<Option<usize>, D::Error> {
    let text = match toml::Value::deserialize(source)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    parse_size(&text).map(Some).map_err(de::Error::custom)
}
