//! The host that a call names, as a protection against DNS rebinding.
//!
//! Any web site can point its own name to a node, and the browser of a visitor then treats the node as a part of that
//! site. TLS prevents this. Without TLS, only an IP address or `localhost` shows that the user has chosen the node.

use std::net::IpAddr;

use http::Request;
use http::header::HOST;
use http::uri::Authority;

/// The host and the port that the client has called.
pub fn of<B>(request: &Request<B>) -> Option<Authority> {
    let from_header = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
    request.uri().authority().cloned().or_else(from_header)
}

/// Whether no web site can decide where this name leads.
pub fn is_fixed(authority: &Authority) -> bool {
    let host = authority.host().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
}
