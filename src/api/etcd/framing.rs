//! Sends replies in the same HTTP/2 frames as etcd.
//!
//! gRPC allows other forms, but the Erlang client `eetcd` reads the frames itself:
//! - It expects one message in each data frame. With two keep-alives in one, it stops renewing the lease.
//! - It expects the trailer `grpc-message` also after a success. Without that, a candidate never learns that it leads.
//! - It does not decode that trailer, so spaces must not be escaped.
//! - It expects the headers of `Observe` together with the first message. [`super::election`] does that.

use std::pin::Pin;
use std::task::{Poll, ready};

use bytes::{Buf as _, Bytes};
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::StreamBody;
use hyper::body::{Body as _, Frame};
use tonic::Status;
use tonic::body::Body;

/// A message begins with one byte of flags, and its length in four bytes.
const MESSAGE_HEAD_BYTES: usize = 5;

pub fn as_etcd(mut response: Response<Body>) -> Response<Body> {
    // An error before the first message is one frame with headers, and its body must stay empty.
    if response.headers().contains_key(Status::GRPC_STATUS) {
        set_status_text(response.headers_mut());
        return response;
    }
    response.map(with_frames_of_etcd)
}

/// Sends each message in a frame of its own, and sets the status text in the trailers.
fn with_frames_of_etcd(mut body: Body) -> Body {
    let mut unsent = Bytes::new();
    let frames = stream::poll_fn(move |context| {
        loop {
            if let Some(message) = take_message(&mut unsent) {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            let mut frame = match ready!(Pin::new(&mut body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                end => return Poll::Ready(end),
            };
            if let Some(trailers) = frame.trailers_mut() {
                set_status_text(trailers);
            }
            match frame.into_data() {
                Ok(data) => unsent = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
    });
    Body::new(StreamBody::new(frames))
}

/// tonic puts only whole messages into a frame.
fn take_message(data: &mut Bytes) -> Option<Bytes> {
    let length = data.get(1..MESSAGE_HEAD_BYTES)?.get_u32() as usize;
    Some(data.split_to(MESSAGE_HEAD_BYTES + length))
}

/// Adds the text if it is missing, and unescapes its spaces.
fn set_status_text(headers: &mut HeaderMap) {
    let escaped = headers.get(Status::GRPC_MESSAGE).and_then(|text| text.to_str().ok());
    let text = escaped.unwrap_or_default().replace("%20", " ");
    let text = HeaderValue::from_str(text.trim()).expect("a header stays valid with spaces");
    headers.insert(Status::GRPC_MESSAGE, text);
}
