//! Serves gRPC connections, for the API and for peers: one accept loop with limits, and a clean stop.

mod accept;
mod authority;
mod backlog;
mod connection;
mod handshake;
mod open_streams;
mod port_limits;
mod slots;
mod state;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Server;

use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::env::NetworkError;
use crate::limits;
use crate::security::channel::describe;
pub use accept::{Bounds, descriptors_max};
pub use backlog::BacklogBytes;
pub use open_streams::{OpenStream, TooManyStreams};
pub use port_limits::PortUsage;
pub use state::ConnectionState;

/// How long open connections may take to close when the listener stops.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Binds a listener, so that a port in use is reported before connections are served.
pub async fn bind(address: &str) -> Result<TcpListener, NetworkError> {
    let listener = TcpListener::bind(address).await.and_then(|listener| {
        rustix::net::listen(&listener, limits::LISTEN_BACKLOG)?;
        Ok(listener)
    });
    listener.map_err(|error| NetworkError::Listen {
        address: address.to_owned(),
        reason: error.to_string(),
    })
}

/// Serves connections within `bounds`, until `stop` completes. The receiver notifies the service to end its streams.
/// Connections that are still open after a grace period are dropped.
pub async fn serve<S>(
    server: Server,
    listener: TcpListener,
    bounds: Bounds,
    service: impl FnOnce(watch::Receiver<()>) -> S,
    stop: BoxFuture<'static, ()>,
) where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    let (running, mut stopped) = watch::channel(());
    let (accepted, incoming) = mpsc::channel(1);
    let accepting = accept::accept(listener, bounds, accepted);
    let stop = async move {
        stop.await;
        drop(running);
    };
    let served = server.serve_with_incoming_shutdown(service(stopped.clone()), ReceiverStream::new(incoming), stop);
    let grace = async move {
        // No connection is accepted after the stop signal.
        tokio::select! {
            biased;
            _ = stopped.changed() => {}
            () = accepting => {}
        }
        SystemClock.sleep(STOP_GRACE).await;
    };
    tokio::select! {
        biased;
        result = served => if let Err(error) = result {
            tracing::error!(error = describe(&error), "a listener ended");
        },
        () = grace => tracing::debug!("connections are still open; left behind"),
    }
}
