//! The body of an authenticated call. It must arrive in time, and is still read for a short time after the call ends.
//!
//! A client keeps sending until it learns that its call is refused or has failed. If the node does not read these
//! bytes, the connection may be closed:
//! - With HTTP/2, `h2` discards the frames of a dropped body, but counts them as unread for ever. After about 8,400
//!   small frames, it closes the connection with all its other calls (see [`limits::CLIENT_STREAM_WINDOW_BYTES`]).
//! - With HTTP/1.1, hyper closes the connection, while the client may already send its next request.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::EXPECT;
use http::{Request, Version};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::body::Body;
use tonic::{Code, Status};

use super::grpc::status_of_late_body;
use super::port::{CallKind, Port};
use crate::clock::{BoxFuture, Clock};
use crate::limits;
use crate::server::ConnectionState;

pub struct RequestBody {
    body: Body,
    port: Arc<Port>,
    deadline: Deadline,
    has_ended: bool,
    http1: Option<Http1>,
}

struct Http1 {
    connection: ConnectionState,
    /// The client has sent `Expect: 100-continue`.
    expects_continue: bool,
}

/// See [`limits::BODY_TIME_MAX`].
enum Deadline {
    Never,
    /// Most bodies arrive with their headers. So the timer starts only when a read must wait.
    NotStarted,
    Started(BoxFuture<'static, ()>),
    Passed,
}

impl Deadline {
    fn poll(&mut self, clock: &dyn Clock, context: &mut Context<'_>) -> Poll<()> {
        loop {
            *self = match self {
                Self::Never => return Poll::Pending,
                Self::NotStarted => Self::Started(clock.sleep(limits::BODY_TIME_MAX)),
                Self::Started(timer) => {
                    ready!(timer.as_mut().poll(context));
                    Self::Passed
                }
                Self::Passed => return Poll::Ready(()),
            };
        }
    }
}

pub fn is_http1<B>(request: &Request<B>) -> bool {
    request.version() != Version::HTTP_2
}

impl RequestBody {
    pub fn wrap(request: Request<Body>, port: &Arc<Port>, kind: CallKind) -> Request<Self> {
        let http1 = is_http1(&request).then(|| Http1 {
            connection: ConnectionState::of(request.extensions()),
            expects_continue: request.headers().contains_key(EXPECT),
        });
        request.map(|body| Self {
            body,
            port: Arc::clone(port),
            http1,
            has_ended: false,
            deadline: match kind {
                CallKind::Bidirectional => Deadline::Never,
                CallKind::Single | CallKind::ServerStream => Deadline::NotStarted,
            },
        })
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            let Self { deadline, port, .. } = &mut *self;
            ready!(deadline.poll(&*port.options.clock, context));
            return Poll::Ready(Some(Err(status_of_late_body())));
        };
        self.has_ended = !matches!(frame, Some(Ok(_)));
        if let (Some(Err(_)), Some(http1)) = (&frame, &self.http1) {
            http1.connection.close_after_reply();
        }
        Poll::Ready(match frame {
            // tonic treats this code as the normal end of a body, and would execute the request that it has read.
            // Bidirectional streams, which have no deadline, may end that way.
            Some(Err(error)) if error.code() == Code::Cancelled && !matches!(self.deadline, Deadline::Never) => {
                Some(Err(Status::aborted("the client has cancelled the call")))
            }
            frame => frame,
        })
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
        let port = &self.port;
        if self.has_ended || self.body.is_end_stream() {
            return;
        }
        if let Some(http1) = &self.http1
            && (http1.expects_continue || matches!(self.deadline, Deadline::Passed))
        {
            // This client may never send the rest. Its next request must not be read as the body.
            http1.connection.close_after_reply();
        } else if !port.has_stopped() {
            let (mut body, stopped) = (std::mem::take(&mut self.body), port.stopped());
            let timer = port.options.clock.sleep(limits::ENDED_CALL_READ_TIME_MAX);
            let discard = async move {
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
