//! Frames as lines of JSON, in the body of one long `POST`.
//!
//! The reply ends the stream: 204 if the receiver stops, 409 with the refusal in JSON, or 400 with a text.

use std::convert::Infallible;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::Frame;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::{Channel, Ending, PeerProtocol, describe};
use crate::limits::{BODY_BYTES_MAX, JSON_FRAME_BYTES_MAX};
use crate::wire::json;

/// Sends frames until the peer replies.
pub(super) async fn call(channel: Channel, frames: impl Stream<Item = Bytes> + Send + 'static) -> Ending {
    let lines = frames.map(|frame| Ok::<_, Infallible>(Frame::data(json::encode_frame(frame))));
    let request = Request::post(PeerProtocol::Rest.path()).header(CONTENT_TYPE, "application/x-ndjson");
    let request = request
        .body(Body::new(StreamBody::new(lines)))
        .expect("the head is constant");
    let (head, body) = match channel.oneshot(request).await {
        Ok(response) => response.into_parts(),
        Err(error) => return Ending::Broken(describe(&error)),
    };
    let body = Body::new(Limited::new(body, BODY_BYTES_MAX))
        .collect()
        .await
        .unwrap_or_default()
        .to_bytes();
    match (
        head.status,
        json::decode_refusal(&body),
        Status::from_header_map(&head.headers),
    ) {
        (StatusCode::NO_CONTENT, ..) => Ending::Stopped,
        (StatusCode::CONFLICT, Ok(refusal), _) => Ending::Refused(refusal),
        (.., Some(status)) => Ending::Broken(status.message().to_owned()),
        (status, ..) => Ending::Broken(format!("{status}: {}", body.trim_ascii().escape_ascii())),
    }
}

/// The frames in the body of a request.
pub(super) fn frames(body: Body) -> impl Stream<Item = Result<Bytes, String>> {
    stream::try_unfold(
        (body.into_data_stream(), BytesMut::new()),
        async |(mut body, mut unread)| {
            let mut searched = 0;
            loop {
                if let Some(end) = unread[searched..].iter().position(|byte| *byte == b'\n') {
                    let frame = json::decode_frame(&unread.split_to(searched + end + 1))?;
                    return Ok(Some((frame, (body, unread))));
                }
                searched = unread.len();
                if searched > JSON_FRAME_BYTES_MAX {
                    return Err(format!("a line has more than {JSON_FRAME_BYTES_MAX} bytes"));
                }
                match body.next().await {
                    Some(more) => unread.extend_from_slice(&more.map_err(|status| describe(&status))?),
                    None if unread.is_empty() => return Ok(None),
                    None => return Err("the last line has no line break".to_owned()),
                }
            }
        },
    )
}

/// The reply that ends a stream.
pub(super) fn reply(ending: Ending) -> Response<Body> {
    let (status, body) = match ending {
        Ending::Stopped => (StatusCode::NO_CONTENT, Bytes::new()),
        Ending::Refused(refusal) => (StatusCode::CONFLICT, json::encode_refusal(&refusal)),
        Ending::Broken(reason) => (StatusCode::BAD_REQUEST, (reason + "\n").into()),
    };
    let mut response = Response::new(Body::new(Full::new(body)));
    *response.status_mut() = status;
    response
}
