//! What the gRPC services of all protocols share: their routes, and a codec for small messages.
//!
//! Both keep the number of allocations low. Most clients make one call for each request, so a call must be cheap.

use std::convert::Infallible;
use std::marker::PhantomData;

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures_util::TryFutureExt as _;
use futures_util::future::{Either, ok};
use http::{StatusCode, Uri};
use prost::Message;
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec};
use tonic::server::NamedService;
use tonic_prost::{ProstDecoder, ProstEncoder};
use tower::{Service, service_fn};

use crate::server::{is_grpc, is_http1};

/// The buffers of a call grow if needed.
const INITIAL_BUFFER_BYTES: usize = 512;
/// A stream collects its replies up to this size. This is the default of tonic.
const YIELD_THRESHOLD_BYTES: usize = 32 * 1024;

/// A server that tonic has generated.
pub trait Server:
    NamedService
    + Service<Request, Response = Response<Body>, Error = Infallible, Future: Send>
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> Server for S where
    S: NamedService
        + Service<Request, Response = Response<Body>, Error = Infallible, Future: Send>
        + Clone
        + Send
        + Sync
        + 'static
{
}

/// The route of one service. It refuses requests that are not gRPC. The caller must limit the size of messages.
pub fn route(server: impl Server) -> Router {
    route_with(server, |_, response| response)
}

/// Like [`route`], and passes each response through `finish`. An axum layer would cost ten allocations or more.
pub fn route_with<S: Server>(mut server: S, finish: fn(&Uri, Response<Body>) -> Response<Body>) -> Router {
    let answer = move |request: Request| {
        if !is_grpc(&request) {
            let refusal = match is_http1(request.version()) {
                // HTTP/1.1 has no pings, so nothing would end a stream whose client hangs.
                true => (StatusCode::HTTP_VERSION_NOT_SUPPORTED, "gRPC needs HTTP/2\n"),
                false => (
                    StatusCode::UNSUPPORTED_MEDIA_TYPE,
                    "this path needs the content type application/grpc; /openapi.json describes the calls with JSON\n",
                ),
            };
            return Either::Left(ok(refusal.into_response().map(Body::new)));
        }
        let uri = request.uri().clone();
        // A generated server is always ready.
        Either::Right(server.call(request).map_ok(move |response| finish(&uri, response)))
    };
    Router::new().route_service(&format!("/{}/{{*rest}}", S::NAME), service_fn(answer))
}

/// A codec with small buffers; tonic's default allocates 16 KiB for each call. `proto/generator/main.rs` selects it for
/// etcd and Kahuna. kapu's own services keep the default, because a pipeline fills large buffers.
pub struct SmallCodec<Sent, Received>(PhantomData<(Sent, Received)>);

impl<Sent, Received> Default for SmallCodec<Sent, Received> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<Sent: Message + 'static, Received: Message + Default + 'static> Codec for SmallCodec<Sent, Received> {
    type Encode = Sent;
    type Decode = Received;
    type Encoder = ProstEncoder<Sent>;
    type Decoder = ProstDecoder<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(INITIAL_BUFFER_BYTES, YIELD_THRESHOLD_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(INITIAL_BUFFER_BYTES, YIELD_THRESHOLD_BYTES))
    }
}
