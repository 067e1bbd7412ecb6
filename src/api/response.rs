//! The last step of each response: it counts the body until the transport has sent it, and cuts long errors.
//!
//! The transport takes the parts of a body also if the client reads nothing. It drops a part when its last byte is
//! sent, or when the call is cancelled. So each part owns its [`BacklogBytes`], and the permit of a
//! [large reply](super::large_replies). Dropping the part releases both.
//!
//! Headers are not counted, so the text of a gRPC error has a maximum length.

use bytes::Bytes;
use http::header::CONNECTION;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use tonic::Status;
use tonic::body::Body;

use super::large_replies::Permit;
use crate::limits::{CALL_COST_BYTES, GRPC_MESSAGE_BYTES_MAX, RESPONSE_PART_COST_BYTES};
use crate::server::{BacklogBytes, ConnectionState, OpenStream};

struct Part {
    bytes: Bytes,
    _unread: BacklogBytes,
    _permit: Option<Permit>,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Wraps each part of the body. Takes the permit out of the response, if it has one. `stream` counts until the
/// transport drops the body.
pub fn finish(mut response: Response<Body>, connection: ConnectionState, stream: Option<OpenStream>) -> Response<Body> {
    announce_close_if_last(&mut response, &connection);
    let permit = response.extensions_mut().remove::<Permit>();
    let mut cost = CALL_COST_BYTES;
    let mut count = move |bytes: Bytes| {
        let mut unread = connection.new_reply_counter();
        unread.add(cost + bytes.len());
        cost = RESPONSE_PART_COST_BYTES;
        Bytes::from_owner(Part {
            bytes,
            _unread: unread,
            _permit: permit.clone(),
        })
    };
    let of_frame = move |mut frame: Frame<Bytes>| {
        let _owned_by_body = &stream;
        if let Some(trailers) = frame.trailers_mut() {
            shorten_error(trailers);
        }
        frame.map_data(&mut count)
    };
    shorten_error(response.headers_mut());
    response.map(|body| Body::new(body.map_frame(of_frame)))
}

/// If this is the last reply on a connection of HTTP/1, tells the client so. hyper then closes the connection.
fn announce_close_if_last(response: &mut Response<Body>, connection: &ConnectionState) {
    if let Some(version) = connection.closing_version() {
        // For a client of HTTP/1.0, hyper would otherwise convert the reply and add "keep-alive".
        *response.version_mut() = version;
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
}

/// An error may repeat a long value of the request. Its text is UTF-8 with `%XX` escapes, and must stay valid.
fn shorten_error(headers: &mut HeaderMap) {
    if let Some(text) = headers.get_mut(Status::GRPC_MESSAGE)
        && text.len() > GRPC_MESSAGE_BYTES_MAX
    {
        let bytes = text.as_bytes();
        let is_in_escape = |at: usize| bytes[at - 2..at].contains(&b'%');
        let is_in_character = |at: usize| matches!(bytes[at..], [b'%', b'8' | b'9' | b'A' | b'B', ..]);
        let end = (2..=GRPC_MESSAGE_BYTES_MAX).rfind(|at| !is_in_escape(*at) && !is_in_character(*at));
        // Errors for etcd do not escape spaces. A header value must not end with a space (RFC 9113, 8.2.1).
        let start = bytes[..end.unwrap_or(0)].trim_ascii_end();
        *text = HeaderValue::from_bytes(start).expect("the start of a header is valid");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_is_cut_between_characters() {
        for shift in 0..9 {
            let text = "x".repeat(shift) + &"€".repeat(GRPC_MESSAGE_BYTES_MAX);
            let response = finish(Status::not_found(&text).into_http(), ConnectionState::default(), None);
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(
                status.message(),
                &text[..shift + (GRPC_MESSAGE_BYTES_MAX - shift) / 9 * 3]
            );
        }
    }

    #[test]
    fn a_cut_error_does_not_end_with_a_space() {
        let text = "x ".repeat(GRPC_MESSAGE_BYTES_MAX).parse().unwrap();
        let mut headers = HeaderMap::from_iter([(Status::GRPC_MESSAGE, text)]);
        shorten_error(&mut headers);
        assert_eq!(headers[Status::GRPC_MESSAGE].len(), GRPC_MESSAGE_BYTES_MAX - 1);
    }

    /// Symptom: 144,000 unread replies of 20 bytes took 1 GiB, and no connection was closed.
    #[tokio::test]
    async fn a_small_reply_counts_with_its_buffer() {
        let (connection, others) = ConnectionState::with_room_for_unread(4096);
        let mut response = finish(Response::new(Body::new("small".to_owned())), connection, None);
        let _part = response.body_mut().frame().await;
        assert!(others.is_closing());
    }
}
