//! The service of the peer port. It receives streams of frames: `RaftService`, with frames as plain bytes.
//!
//! It is written by hand, because the generated server would decode each frame to prost types before the header can be
//! checked. It replies only to end a stream, with the reason.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codec::Streaming;
use tonic::codegen::Service;
use tonic::server::ClientStreamingService;
use tonic::{Code, Request, Response, Status};

use super::{Ending, GrpcNetwork, PeerProtocol, RawCodec, describe, rest};
use crate::clock::{BoxFuture, SystemClock};
use crate::env::{FrameHandler, Refusal};
use crate::limits;
use crate::server::{self, ConnectionState};
use crate::warning::RareWarning;
use crate::wire::{FORWARDED_PATH, ONLY_FOR_PEERS, encode_refusal};

/// A refusal as a gRPC status: encoded for the sender, and as text for users who inspect the traffic.
fn status_of(refusal: &Refusal) -> Status {
    let details = encode_refusal(refusal).into();
    Status::with_details(Code::FailedPrecondition, refusal.to_string(), details)
}

/// Reports the end of a stream to the handler, also if its connection breaks and the stream is not polled any more.
struct Stream {
    handler: Arc<dyn FrameHandler>,
    /// The first frame of the stream, which only identifies the sender and is small.
    first: Option<Bytes>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        if let Some(first) = &self.first {
            self.handler.ended(first);
        }
    }
}

/// Passes frames on until the sender, the handler or `stop` ends the stream.
#[derive(Clone)]
pub(super) struct FrameService {
    pub handler: Arc<dyn FrameHandler>,
    pub stop: CancellationToken,
}

/// Everything that the peer port serves.
#[derive(Clone)]
pub(super) struct PeerService {
    pub frames: FrameService,
    pub network: GrpcNetwork,
    pub http_client_warning: Arc<RareWarning>,
}

/// What a request to the peer port asks for.
enum Call {
    Frames(PeerProtocol),
    /// With its path behind [`FORWARDED_PATH`].
    Forwarded(http::Uri),
    OtherGrpc,
    OtherHttp,
}

impl Call {
    fn of(request: &http::Request<Body>) -> Self {
        let path = request.uri().path();
        if let Some(protocol) = PeerProtocol::ALL.into_iter().find(|protocol| protocol.path() == path) {
            return Self::Frames(protocol);
        }
        match path.strip_prefix(FORWARDED_PATH).map(str::parse::<http::Uri>) {
            Some(Ok(inner)) if server::is_grpc_at(inner.path(), request) => Self::Forwarded(inner),
            _ if server::is_grpc(request) => Self::OtherGrpc,
            _ => Self::OtherHttp,
        }
    }
}

impl PeerService {
    async fn answer(self, mut request: http::Request<Body>) -> http::Response<Body> {
        let connection = ConnectionState::of(request.extensions());
        let authenticator = self.network.security.authenticator.as_ref();
        let denied = authenticator.and_then(|checks| checks.peer(&connection.evidence(request.headers())).err());
        let call = Call::of(&request);
        if denied.is_some() || matches!(call, Call::OtherHttp) {
            connection.count_refusal();
        }
        match (call, denied) {
            (Call::OtherHttp, _) => self.refuse_http_client(&connection),
            (_, Some(denied)) => Status::unauthenticated(denied.to_string()).into_http(),
            (Call::OtherGrpc, None) => Status::unimplemented(ONLY_FOR_PEERS).into_http(),
            (Call::Frames(PeerProtocol::Grpc), None) => {
                connection.introduce();
                let mut grpc = tonic::server::Grpc::new(RawCodec).max_decoding_message_size(limits::FRAME_BYTES_MAX);
                grpc.client_streaming(self.frames, request).await
            }
            (Call::Frames(PeerProtocol::Rest), None) => {
                connection.introduce();
                rest::reply(self.frames.receive(rest::frames(request.into_body())).await)
            }
            (Call::Forwarded(path), None) => {
                let Some(forwarded) = self.network.forwarded.get().map(Arc::clone) else {
                    return Status::unavailable("this node does not serve clients yet").into_http();
                };
                connection.introduce();
                *request.uri_mut() = path;
                forwarded.answer(request).await
            }
        }
    }

    /// Replies with 421, because a gRPC error has the HTTP status 200. A REST client would treat 200 as a grant, and a
    /// load balancer would treat the port as healthy.
    fn refuse_http_client(&self, connection: &ConnectionState) -> http::Response<Body> {
        let advice = "clients and load balancers need the address of --listen";
        if let Some(from) = connection.remote_address() {
            let warning = format_args!("an HTTP client has called the port for peers, from {from}; {advice}");
            self.http_client_warning.warn(&SystemClock, warning);
        }
        let mut response = http::Response::new(Body::new(format!("{ONLY_FOR_PEERS}; {advice}\n")));
        *response.status_mut() = http::StatusCode::MISDIRECTED_REQUEST;
        response
    }
}

impl Service<http::Request<Body>> for PeerService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move { Ok(service.answer(request).await) })
    }
}

impl ClientStreamingService<Bytes> for FrameService {
    type Response = Bytes;
    type Future = BoxFuture<'static, Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let service = self.clone();
        let frames = request.into_inner().map_err(|status| describe(&status));
        Box::pin(async move {
            match service.receive(frames).await {
                Ending::Stopped => Ok(Response::new(Bytes::new())),
                Ending::Refused(refusal) => Err(status_of(&refusal)),
                Ending::Broken(reason) => Err(Status::invalid_argument(reason)),
            }
        })
    }
}

impl FrameService {
    async fn receive(self, frames: impl futures_util::Stream<Item = Result<Bytes, String>>) -> Ending {
        let mut frames = pin!(frames.take_until(self.stop.cancelled()));
        let mut stream = Stream {
            handler: self.handler,
            first: None,
        };
        while let Some(frame) = frames.next().await {
            let frame = match frame.inspect_err(|reason| tracing::debug!(reason, "a stream of frames failed")) {
                Ok(frame) => frame,
                Err(reason) => return Ending::Broken(reason),
            };
            stream.first.get_or_insert_with(|| frame.clone());
            if let Err(refusal) = stream.handler.receive(frame) {
                return Ending::Refused(refusal);
            }
        }
        Ending::Stopped
    }
}
