//! The body of an authenticated call, which is still read for a short time after the call has ended.
//!
//! A client keeps sending until it learns that its call is refused or has failed. `h2` discards the frames of a dropped
//! body, but counts them as unread for ever. After about 8,400 small frames, it closes the connection with all its
//! other calls (see [`limits::CLIENT_STREAM_WINDOW_BYTES`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Version};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

use super::port::Port;
use crate::clock::{Clock as _, SystemClock};
use crate::limits;

/// If this is dropped before its end, a task reads and discards the rest.
pub struct RequestBody {
    body: Body,
    /// `None` after the end of the body, and with HTTP/1.1.
    port: Option<Arc<Port>>,
}

impl RequestBody {
    pub fn wrap(request: Request<Body>, port: &Arc<Port>) -> Request<Self> {
        let port = (request.version() == Version::HTTP_2).then(|| Arc::clone(port));
        request.map(|body| Self { body, port })
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if !matches!(frame, Some(Ok(_))) {
            self.port = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(port) = &self.port
            && !self.body.is_end_stream()
            && port.running.has_changed().is_ok()
        {
            let (mut body, mut running) = (std::mem::take(&mut self.body), port.running.clone());
            let discard = async move {
                let read = async { while let Some(Ok(_)) = body.frame().await {} };
                tokio::select! {
                    biased;
                    // A node that stops closes the connection anyway, and would wait for this task.
                    _ = running.changed() => {}
                    () = SystemClock.sleep(limits::ENDED_CALL_READ_TIME_MAX) => {}
                    () = read => {}
                }
            };
            port.options.spawn.spawn("rest of a request", Box::pin(discard));
        }
    }
}
