//! The production network: frames over gRPC client streams, and the requests of clients that other nodes forward.
//!
//! A frame as encoded by [`crate::wire`] is the gRPC message itself. The receiver replies to a stream only to end it.
//! Invalid bytes end their stream or connection, never the listener. This module does not decode frames, and connects
//! only on request.

mod codec;
mod receive;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint, Server};

use crate::clock::BoxFuture;
use crate::env::{FrameHandler, FrameSink, Network, NetworkError};
use crate::limits;
use crate::server::{self, Bounds, describe, descriptors_max};
use crate::wire::decode_refusal;
use codec::RawCodec;
use receive::{FrameService, PeerService};

/// The only method of the service.
const FRAMES_PATH: &str = "/kapu.v1.RaftService/Frames";
/// The timeout of a connection attempt.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A keep-alive ping is sent after this time without data, and has the same timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The number of frames between a sender and its stream. It is small, because waiting messages can still be combined
/// into one frame.
const FRAMES_IN_FLIGHT: usize = 4;
/// The flow control window of a stream: two frames of maximum size.
const STREAM_WINDOW: u32 = 2 * limits::FRAME_BYTES_MAX as u32;
/// The flow control window of a connection.
const CONNECTION_WINDOW: u32 = 2 * STREAM_WINDOW;

/// Executes the requests of clients that other nodes forward to this one.
pub trait ForwardedRequests: Send + Sync {
    /// Answers a gRPC call.
    fn answer(&self, request: http::Request<Body>) -> BoxFuture<'static, http::Response<Body>>;
}

/// Set when the node serves clients.
type Forwarded = Arc<OnceLock<Arc<dyn ForwardedRequests>>>;

/// gRPC over TCP. Clones serve the same requests.
#[derive(Clone, Default)]
pub struct GrpcNetwork {
    forwarded: Forwarded,
}

impl fmt::Debug for GrpcNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcNetwork").finish_non_exhaustive()
    }
}

impl GrpcNetwork {
    /// Executes the requests that other nodes forward to this one, from now on. Only the first call has an effect.
    pub fn serve_forwarded(&self, requests: Arc<dyn ForwardedRequests>) {
        let _ = self.forwarded.set(requests);
    }
}

impl Network for GrpcNetwork {
    fn dial(&self, address: String) -> BoxFuture<'static, Result<Box<dyn FrameSink>, NetworkError>> {
        Box::pin(async move {
            let channel = connect(&address).await.map_err(|error| NetworkError::Unreachable {
                reason: describe(&error),
                address: address.clone(),
            })?;
            let (frames, stream) = mpsc::channel(FRAMES_IN_FLIGHT);
            let sink = GrpcSink {
                frames,
                call: Box::pin(call(channel, address, ReceiverStream::new(stream))),
                broken: None,
            };
            Ok(Box::new(sink) as Box<dyn FrameSink>)
        })
    }

    fn listen(
        &self,
        address: String,
        handler: Arc<dyn FrameHandler>,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<BoxFuture<'static, ()>, NetworkError>> {
        let forwarded = Arc::clone(&self.forwarded);
        Box::pin(async move {
            let listener = server::bind(&address).await?;
            Ok(Box::pin(serve(listener, handler, forwarded, stop)) as BoxFuture<'static, ()>)
        })
    }
}

async fn serve(
    listener: TcpListener,
    handler: Arc<dyn FrameHandler>,
    forwarded: Forwarded,
    stop: BoxFuture<'static, ()>,
) {
    let server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE));
    let bounds = Bounds::for_peers(limits::peer_connections(descriptors_max()));
    let service = |stopped| PeerService {
        frames: FrameService { handler, stopped },
        forwarded,
    };
    server::serve(server, listener, bounds, service, stop).await;
}

async fn connect(address: &str) -> Result<Channel, tonic::transport::Error> {
    Endpoint::from_shared(format!("http://{address}"))?
        .tcp_nodelay(true)
        .connect_timeout(DIAL_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true)
        .connect()
        .await
}

/// Sends frames until the peer replies, which it does only to end the stream.
async fn call(channel: Channel, address: String, frames: ReceiverStream<Bytes>) -> NetworkError {
    let mut grpc = tonic::client::Grpc::new(channel);
    if let Err(error) = grpc.ready().await {
        let reason = describe(&error);
        return NetworkError::Unreachable { address, reason };
    }
    let path = PathAndQuery::from_static(FRAMES_PATH);
    match grpc.client_streaming(Request::new(frames), path, RawCodec).await {
        Err(status) => match decode_refusal(status.details()) {
            Ok(refusal) => NetworkError::Refused { address, refusal },
            Err(_) => NetworkError::Unreachable {
                address,
                reason: describe(&status),
            },
        },
        Ok(_) => NetworkError::Unreachable {
            address,
            reason: "the peer is stopping".to_owned(),
        },
    }
}

struct GrpcSink {
    frames: mpsc::Sender<Bytes>,
    call: BoxFuture<'static, NetworkError>,
    broken: Option<NetworkError>,
}

impl FrameSink for GrpcSink {
    fn send(&mut self, frame: Bytes) -> BoxFuture<'_, Result<(), NetworkError>> {
        Box::pin(async move {
            if let Some(error) = &self.broken {
                return Err(error.clone());
            }
            let error = tokio::select! {
                biased;
                error = &mut self.call => error,
                sent = self.frames.send(frame) => match sent {
                    Ok(()) => return Ok(()),
                    Err(_) => (&mut self.call).await,
                },
            };
            self.broken = Some(error.clone());
            Err(error)
        })
    }

    fn ended(&mut self) -> BoxFuture<'_, NetworkError> {
        Box::pin(async move {
            if self.broken.is_none() {
                self.broken = Some((&mut self.call).await);
            }
            self.broken.clone().expect("it was just set")
        })
    }
}
