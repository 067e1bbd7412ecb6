//! The body of a call: its deadline, its memory, and its unread rest.
//!
//! If a call has one request, its handler gets the body only when it is complete. Until then, the body counts towards
//! the limit in `server/backlog.rs`. Otherwise tonic would decode the message of an unfinished call. The decoded
//! message is not counted, and can be over ten times as large.
//!
//! A client keeps sending until it learns that its call is refused or has failed. If the node does not read these
//! bytes, replies may be lost:
//! - With HTTP/2, `h2` discards the frames of a dropped body, but counts them as unread for ever. After about 8,400
//!   small frames, it closes the connection with all its other calls (see [`limits::CLIENT_STREAM_WINDOW_BYTES`]).
//! - With HTTP/1, the system resets a closed connection that has unread bytes, maybe before the client reads its reply.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::{MaybeDone, maybe_done};
use http::{Request, Version};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

use super::grpc::{status_of_large_body, status_of_late_body};
use super::port::{CallKind, Port};
use crate::clock::{BoxFuture, Clock};
use crate::limits;
use crate::server::{BacklogBytes, ConnectionState, is_grpc, is_http1};

pub struct RequestBody {
    body: Body,
    port: Arc<Port>,
    connection: ConnectionState,
    version: Version,
    /// `false` for a stream of requests. It may be idle for any time, and `--streams-max` limits its memory.
    has_one_request: bool,
    /// The limit for `received`.
    bytes_max: usize,
    /// A copy, because a frame of one byte keeps a whole buffer of the transport alive.
    received: Vec<u8>,
    /// The memory of the call that is not in the backlog yet.
    uncounted_bytes: usize,
    /// Most bodies arrive with their headers. So this starts only when a read must wait.
    wait: Option<Wait>,
    has_ended: bool,
}

/// The wait for the rest of a request.
struct Wait {
    deadline: MaybeDone<BoxFuture<'static, ()>>,
    backlog: BacklogBytes,
}

/// The process may be suspended (SIGSTOP, a paused VM) while a body arrives. With steps, a suspension uses up only one
/// of them. If that is the last one, the node reads its sockets during [`limits::BODY_GRACE`].
async fn deadline(clock: Arc<dyn Clock>) {
    const STEPS: u32 = 10;
    for _ in 0..STEPS {
        clock.sleep(limits::BODY_TIME_MAX / STEPS).await;
    }
    clock.sleep(limits::BODY_GRACE).await;
}

/// The approximate memory of a call before its body arrives.
fn memory_of_head(request: &Request<Body>) -> usize {
    let headers = request.headers().iter();
    let headers = headers.map(|(name, value)| limits::HEADER_COST_BYTES + name.as_str().len() + value.len());
    let path = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    let host = request.uri().authority().map_or(0, |host| host.as_str().len());
    limits::CALL_COST_BYTES + host + path + headers.sum::<usize>()
}

impl RequestBody {
    pub fn wrap(request: Request<Body>, port: &Arc<Port>, kind: CallKind) -> Request<Self> {
        let (connection, version) = (ConnectionState::of(request.extensions()), request.version());
        let uncounted_bytes = memory_of_head(&request);
        let bytes_max = match is_grpc(&request) {
            true => limits::GRPC_BODY_BYTES_MAX,
            false => limits::BODY_BYTES_MAX,
        };
        request.map(|body| Self {
            body,
            port: Arc::clone(port),
            connection,
            version,
            has_one_request: !matches!(kind, CallKind::Bidirectional),
            bytes_max,
            received: Vec::new(),
            uncounted_bytes,
            wait: None,
            has_ended: false,
        })
    }

    fn poll_transport(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.has_ended = !matches!(frame, Some(Ok(_)));
        if let Some(Err(_)) = frame {
            self.close_http1_after_reply();
        }
        Poll::Ready(frame)
    }

    /// All bytes of the body. No handler needs the trailers.
    fn poll_whole(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        while let Poll::Ready(frame) = self.poll_transport(context) {
            let Some(frame) = frame else {
                return Poll::Ready(Ok(std::mem::take(&mut self.received).into()));
            };
            let bytes = frame?.into_data().unwrap_or_default();
            if self.received.len() + bytes.len() > self.bytes_max {
                return Poll::Ready(Err(status_of_large_body(self.bytes_max)));
            }
            let capacity = self.received.capacity();
            self.received.extend_from_slice(&bytes);
            self.uncounted_bytes += self.received.capacity() - capacity;
        }
        self.poll_wait(context).map(|()| Err(status_of_late_body()))
    }

    /// Counts what has arrived so far, and completes at the deadline.
    fn poll_wait(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let wait = self.wait.get_or_insert_with(|| Wait {
            deadline: maybe_done(Box::pin(deadline(Arc::clone(&self.port.options.clock)))),
            backlog: self.connection.new_request_counter(),
        });
        wait.backlog.add(std::mem::take(&mut self.uncounted_bytes));
        Pin::new(&mut wait.deadline).poll(context)
    }

    /// After an early reply, a client of HTTP/1 may omit the rest of its body. The node would then read the next
    /// request as that body.
    fn close_http1_after_reply(&self) {
        if is_http1(self.version) {
            self.connection.close_after_reply(self.version);
        }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            Poll::Ready(None)
        } else if self.has_one_request {
            self.poll_whole(context).map_ok(Frame::data).map(Some)
        } else {
            self.poll_transport(context)
        }
    }

    fn is_end_stream(&self) -> bool {
        self.received.is_empty() && self.body.is_end_stream()
    }
}

/// A handler must drop the body before it returns its response, so that `response::finish` can announce the close.
impl Drop for RequestBody {
    fn drop(&mut self) {
        let port = &self.port;
        if self.has_ended || self.body.is_end_stream() {
            return;
        }
        self.close_http1_after_reply();
        if !port.stop.is_cancelled() {
            let (mut body, stopped) = (std::mem::take(&mut self.body), port.stopped());
            let timer = port.options.clock.sleep(limits::ENDED_CALL_READ_TIME_MAX);
            let mut backlog = self.connection.new_request_counter();
            backlog.add(limits::CALL_COST_BYTES);
            let discard = async move {
                let _backlog = backlog;
                let read = async { while let Some(Ok(_)) = body.frame().await {} };
                tokio::select! {
                    biased;
                    // A node that stops closes the connection anyway, and would wait for this task.
                    () = stopped => {}
                    () = timer => {}
                    () = read => {}
                }
            };
            port.options.spawn.spawn("rest of a request", Box::pin(discard));
        }
    }
}
