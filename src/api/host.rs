//! The host that a call names, as a protection against DNS rebinding.
//!
//! Any web site can point its own name to a node, and the browser of a visitor then treats the node as a part of that
//! site. TLS prevents this. Without TLS, only an IP address or `localhost` shows that the user has chosen the node.

use std::net::IpAddr;

use http::Request;
use http::header::{HOST, ORIGIN};
use http::uri::Authority;

use crate::server::is_grpc;

/// The host and the port that the client has called.
pub fn of<B>(request: &Request<B>) -> Option<Authority> {
    let from_header = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
    request.uri().authority().cloned().or_else(from_header)
}

/// Whether a web site may have sent this call. Browsers always name a host, and send `Origin` with each body. So gRPC
/// clients may use any name. The version of HTTP proves nothing, because a proxy may have changed it.
pub fn may_be_rebound<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let may_be_browser = !is_grpc(request) || headers.contains_key(ORIGIN);
    may_be_browser
        && (request.uri().authority().is_some() || headers.contains_key(HOST))
        && !of(request).is_some_and(|authority| is_ip_or_localhost(&authority))
}

/// Whether the host is an IP address or `localhost`, which DNS cannot redirect.
pub fn is_ip_or_localhost(authority: &Authority) -> bool {
    let host = authority.host().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: behind a proxy that uses HTTP/2, a call with the host of any web site could list the locks.
    #[test]
    fn with_http_2_only_a_grpc_client_may_use_any_name() {
        for (url, has_origin, expected) in [
            ("http://example.com/v1/locks", false, true),
            ("http://example.com/Locker/Unlock", true, true),
            ("http://example.com/Locker/Unlock", false, false),
            ("http://localhost/v1/locks", true, false),
        ] {
            let mut request = Request::post(url).version(http::Version::HTTP_2);
            if has_origin {
                request = request.header(ORIGIN, "null");
            }
            let request = request.header("content-type", "application/grpc").body(()).unwrap();
            assert_eq!(may_be_rebound(&request), expected, "{url} {has_origin}");
        }
    }
}
