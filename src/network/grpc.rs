//! The production network: frames over gRPC or as JSON, and the requests of clients that other nodes forward.
//!
//! A frame as encoded by [`crate::wire`] is the gRPC message itself. The receiver replies to a stream only to end it.
//! Invalid bytes end their stream or connection, never the listener. This module does not decode frames, and connects
//! only on request.

mod receive;
mod rest;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::uri::PathAndQuery;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Request;
use tonic::body::Body;
use tonic::transport::Endpoint;

use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::env::{FrameHandler, FrameSink, Network, NetworkError, Refusal};
use crate::limits;
use crate::security::channel::{self, Channel, describe};
use crate::security::{Destination, Resolver, Security, TlsFailure};
use crate::server::{self, Bounds, HttpSettings, descriptors_max};
use crate::warning::RareWarning;
use crate::wire::RawCodec;
use crate::wire::decode_refusal;
use receive::{FrameService, PeerService};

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

/// How a node sends its frames. Each node receives both forms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum PeerProtocol {
    /// Protobuf in a gRPC stream.
    #[default]
    Grpc,
    /// Lines of JSON in the body of a `POST`, over HTTP/2.
    Rest,
}

impl PeerProtocol {
    /// The protocols that the port for peers serves.
    pub const ALL: [Self; 2] = [Self::Grpc, Self::Rest];

    /// The path that receives the frames.
    #[must_use]
    pub const fn path(self) -> &'static str {
        match self {
            Self::Grpc => "/kapu.v1.RaftService/Frames",
            Self::Rest => "/v1/raft/frames",
        }
    }
}

/// HTTP/2 over TCP. The default has no TLS and no authentication. Clones serve the same requests.
#[derive(Clone, Default)]
pub struct GrpcNetwork {
    forwarded: Forwarded,
    pub(crate) security: Security,
    protocol: PeerProtocol,
    lookups: Arc<Lookups>,
}

#[derive(Default)]
struct Lookups {
    resolver: Resolver,
    warning: RareWarning,
}

impl Lookups {
    /// Warns while DNS is slow, because the peer only seems to be down in this time.
    async fn resolve(&self, address: &str) -> Result<Destination, String> {
        let warn = async {
            SystemClock.sleep(limits::LOOKUP_REPEAT_AFTER).await;
            self.warning.warn(
                &SystemClock,
                format_args!("the connection to {address} waits for a slow DNS lookup; check the name servers"),
            );
            pending::<Infallible>().await
        };
        tokio::select! {
            biased;
            found = self.resolver.resolve(address, &SystemClock) => found.map_err(|error| describe(&error)),
            never = warn => match never {},
        }
    }
}

impl fmt::Debug for GrpcNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcNetwork").finish_non_exhaustive()
    }
}

impl GrpcNetwork {
    /// A network with this security, which also applies to the port for clients.
    #[must_use]
    pub fn new(security: Security, protocol: PeerProtocol) -> Self {
        Self {
            forwarded: Forwarded::default(),
            security,
            protocol,
            lookups: Arc::default(),
        }
    }

    /// Executes the requests that other nodes forward to this one, from now on. Only the first call has an effect.
    pub fn serve_forwarded(&self, requests: Arc<dyn ForwardedRequests>) {
        let _ = self.forwarded.set(requests);
    }
}

impl Network for GrpcNetwork {
    fn dial(&self, address: String) -> BoxFuture<'static, Result<Box<dyn FrameSink>, NetworkError>> {
        let (credentials, protocol) = (self.security.credentials.clone(), self.protocol);
        let lookups = Arc::clone(&self.lookups);
        Box::pin(async move {
            let failure = TlsFailure::default();
            let unreachable = |reason| NetworkError::Unreachable {
                reason,
                address: address.clone(),
            };
            let peer = lookups.resolve(&address).await.map_err(unreachable)?;
            let channel = channel::connect(peer, &credentials, &failure, configure).await;
            let channel = channel.map_err(unreachable)?;
            let (frames, stream) = mpsc::channel(FRAMES_IN_FLIGHT);
            let call = async move {
                let ending = match protocol {
                    PeerProtocol::Grpc => call(channel, ReceiverStream::new(stream)).await,
                    PeerProtocol::Rest => rest::call(channel, ReceiverStream::new(stream)).await,
                };
                let reason = match ending {
                    Ending::Refused(refusal) => return NetworkError::Refused { address, refusal },
                    Ending::Stopped => "the peer is stopping".to_owned(),
                    Ending::Broken(reason) => failure.get().cloned().unwrap_or(reason),
                };
                NetworkError::Unreachable { address, reason }
            };
            let sink = GrpcSink {
                frames,
                call: Box::pin(call),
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
        let network = self.clone();
        Box::pin(async move {
            let listener = server::bind(&address).await?;
            Ok(Box::pin(serve(listener, handler, network, stop)) as BoxFuture<'static, ()>)
        })
    }
}

pub(crate) async fn serve(
    listener: TcpListener,
    handler: Arc<dyn FrameHandler>,
    network: GrpcNetwork,
    stop: BoxFuture<'static, ()>,
) {
    let settings = HttpSettings {
        http1_head_bytes_max: None,
        calls_max: None,
        stream_window_bytes: STREAM_WINDOW,
        connection_window_bytes: CONNECTION_WINDOW,
        ping_interval: limits::PEER_PING_INTERVAL,
    };
    let bounds = Bounds::for_peers(limits::peer_connections(descriptors_max()), &network.security);
    let stopped = CancellationToken::new();
    let frames = FrameService {
        handler,
        stop: stopped.clone(),
    };
    let serving = server::serve(
        settings,
        listener,
        bounds,
        PeerService {
            frames,
            network,
            http_client_warning: Arc::default(),
        },
        stopped.clone(),
    );
    tokio::join!(stop.map(|()| stopped.cancel()), serving);
}

fn configure(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(limits::PEER_HANDSHAKE_TIMEOUT)
        .http2_keep_alive_interval(limits::PEER_PING_INTERVAL)
        .keep_alive_timeout(limits::PEER_PING_INTERVAL)
        .keep_alive_while_idle(true)
}

/// Why a stream of frames has ended.
enum Ending {
    /// One of the two nodes has closed it normally.
    Stopped,
    Refused(Refusal),
    Broken(String),
}

/// Sends frames until the peer replies, which it does only to end the stream.
async fn call(channel: Channel, frames: ReceiverStream<Bytes>) -> Ending {
    let mut grpc = tonic::client::Grpc::new(channel);
    if let Err(error) = grpc.ready().await {
        return Ending::Broken(describe(&error));
    }
    let path = PathAndQuery::from_static(PeerProtocol::Grpc.path());
    match grpc.client_streaming(Request::new(frames), path, RawCodec).await {
        Err(status) => {
            decode_refusal(status.details()).map_or_else(|_| Ending::Broken(describe(&status)), Ending::Refused)
        }
        Ok(_) => Ending::Stopped,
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
