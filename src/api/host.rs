//! The host that a call names, as a protection against DNS rebinding.
//!
//! Any web site can point its own name to a node, and the browser of a visitor then treats the node as a part of that
//! site. TLS prevents this. Without TLS, only an IP address or `localhost` shows that the user has chosen the node.

use std::net::IpAddr;

use http::Request;
use http::header::HOST;
use http::uri::Authority;

use crate::server::is_http1;

/// The host and the port that the client has called.
pub fn of<B>(request: &Request<B>) -> Option<Authority> {
    let from_header = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
    request.uri().authority().cloned().or_else(from_header)
}

/// Whether a web site may have sent this call. Browsers always name a host, and without TLS they use HTTP/1. So gRPC
/// clients may use any name.
pub fn may_be_rebound<B>(request: &Request<B>) -> bool {
    is_http1(request.version())
        && request.headers().contains_key(HOST)
        && !of(request).is_some_and(|authority| is_ip_or_localhost(&authority))
}

/// Whether the host is an IP address or `localhost`, which DNS cannot redirect.
pub fn is_ip_or_localhost(authority: &Authority) -> bool {
    let host = authority.host().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
}
