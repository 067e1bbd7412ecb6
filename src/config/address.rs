//! The checks of `host:port`. Names are not resolved here.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::ConfigError;
use crate::limits;

/// Checks that `address` has the format `HOST:PORT`, with a port that is not zero, and with brackets around IPv6
/// addresses.
///
/// # Errors
/// [`ConfigError::Address`] with the name of the setting, `what`.
pub fn check_address(what: &'static str, address: &str) -> Result<(), ConfigError> {
    let refuse = |reason| {
        Err(ConfigError::Address {
            what,
            address: address.to_owned(),
            reason,
        })
    };
    let Some((host, port)) = address.rsplit_once(':').filter(|_| !address.ends_with(']')) else {
        return refuse("it has no port");
    };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    match port.parse::<u16>() {
        _ if host.is_empty() => refuse("it has no host"),
        _ if host.contains(|c: char| c.is_whitespace() || c == '/') => {
            refuse("its host is not a name or an IP address")
        }
        _ if host.contains(':') && !bracketed => refuse("an IPv6 host needs brackets"),
        Ok(0) => refuse("other nodes cannot connect to port 0"),
        Ok(_) if address.len() > limits::ADDRESS_BYTES_MAX => refuse("it is too long"),
        Ok(_) => Ok(()),
        Err(_) => refuse("its port is not a number from 1 to 65535"),
    }
}

/// Like [`check_address`], but clients must accept the host, too.
pub fn check_client_address(address: &str) -> Result<(), ConfigError> {
    let what = "the client address";
    check_address(what, address)?;
    let (host, _) = address.rsplit_once(':').unwrap_or_default();
    check_host(host).map_err(|reason| ConfigError::Address {
        what,
        address: address.to_owned(),
        reason,
    })
}

/// Checks that a client can connect to `host`. The error is the reason, for users.
pub fn check_host(host: &str) -> Result<(), &'static str> {
    let bracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    match bracketed {
        Some(address) if address.contains('%') => Err("the zone after % has no meaning on other machines"),
        Some(address) if address.parse::<Ipv6Addr>().is_ok() => Ok(()),
        Some(_) => Err("the text in brackets is not an IPv6 address"),
        None if host.is_empty() => Err("the host is missing; give host:port"),
        None if host.contains(':') => Err("an IPv6 address needs brackets, as in [::1]:2070"),
        None if host.bytes().all(is_name_byte) => Ok(()),
        None => Err("the host contains characters that are not allowed in a host name"),
    }
}

/// Checks whether the `others`, the peer addresses of the other nodes, can connect to `own`.
///
/// # Errors
/// [`ConfigError::LocalPeerAddress`] if one of them is on another machine, but `own` is a loopback address.
pub fn check_reachable<'a>(own: &str, mut others: impl Iterator<Item = &'a String>) -> Result<(), ConfigError> {
    let other = others.find(|address| is_local(own) && !address.is_empty() && !is_local(address));
    other.map_or(Ok(()), |other| {
        Err(ConfigError::LocalPeerAddress {
            own: own.to_owned(),
            other: other.clone(),
        })
    })
}

/// Whether only processes on this machine can connect to `address`.
#[must_use]
pub fn is_local(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

pub fn is_unspecified(address: &str) -> bool {
    address
        .parse::<SocketAddr>()
        .is_ok_and(|address| address.ip().to_canonical().is_unspecified())
}
