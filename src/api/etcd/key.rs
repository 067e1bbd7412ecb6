//! The names, keys and values of etcd, which are bytes, as the texts of kapu.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use tonic::Status;

use crate::types::{FencingToken, Info, LeaseId, Resource, SESSION_PREFIX};

/// The beginning of the information of a holder whose value is not a text.
const BINARY_PREFIX: &str = "base64:";

/// Identifies a hold: `NAME/LEASE-TOKEN`. With the token, a delayed `Unlock` cannot end a later hold of the same lease.
#[derive(Debug, PartialEq, Eq)]
pub struct Key {
    pub resource: Resource,
    pub lease: LeaseId,
    pub token: FencingToken,
}

impl Key {
    pub fn encode(&self) -> Bytes {
        format!("{}/{:x}-{}", self.resource, self.lease.0, self.token).into()
    }

    pub fn decode(key: &[u8]) -> Result<Self, Status> {
        let parse = || {
            let (resource, hold) = str::from_utf8(key).ok()?.rsplit_once('/')?;
            let (lease, token) = hold.split_once('-')?;
            Some(Self {
                resource: decode_name(resource.as_bytes()).ok()?,
                lease: LeaseId(u64::from_str_radix(lease, 16).ok()?),
                token: FencingToken(token.parse().ok().filter(|token| *token != 0)?),
            })
        };
        parse().ok_or_else(|| {
            Status::invalid_argument("this is not the key of a hold; use the key that Lock or Campaign has returned")
        })
    }
}

pub fn decode_name(name: &[u8]) -> Result<Resource, Status> {
    let name = str::from_utf8(name)
        .ok()
        .filter(|name| !name.starts_with(SESSION_PREFIX));
    let invalid = || {
        Status::invalid_argument(format!(
            "a name must be UTF-8, and must not begin with {SESSION_PREFIX}"
        ))
    };
    Resource::new(name.ok_or_else(invalid)?).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub fn info_of(value: &[u8]) -> Result<Info, Status> {
    let info = match str::from_utf8(value) {
        Ok(text) if !text.starts_with(BINARY_PREFIX) => Info::new(text),
        _ => Info::new(&format!("{BINARY_PREFIX}{}", BASE64_STANDARD.encode(value))),
    };
    info.map_err(|error| Status::invalid_argument(format!("the value is too long: {error}")))
}

pub fn value_of(info: &Info) -> Bytes {
    let binary = info.as_str().strip_prefix(BINARY_PREFIX);
    let binary = binary.and_then(|text| BASE64_STANDARD.decode(text).ok());
    binary.unwrap_or_else(|| info.as_str().into()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_are_read_back() {
        let key = Key {
            resource: Resource::new("a/b-1/").unwrap(),
            lease: LeaseId(u64::MAX),
            token: FencingToken(7),
        };
        assert_eq!(Key::decode(&key.encode()).unwrap(), key);
        for bad in ["", "a", "a/1", "a/1-0", "/1-1", ".session/0/a/1-1"] {
            assert!(Key::decode(bad.as_bytes()).is_err(), "{bad}");
        }
        for value in [&b""[..], b"text", b"base64:AA==", &[0xff, 0]] {
            assert_eq!(value_of(&info_of(value).unwrap()), value);
        }
    }
}
