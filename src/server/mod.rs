//! Serves HTTP connections, for the API and for peers: one accept loop with limits, and a clean stop.

mod accept;
mod authority;
mod backlog;
mod call_reader;
mod connection;
mod frames;
mod grpc;
mod handshake;
mod open_streams;
mod port_limits;
mod queued_calls;
mod settings;
mod slots;
mod state;
mod tally;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::GracefulShutdown;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::Service;

use crate::clock::{Clock as _, SystemClock};
use crate::env::{NetworkError, Spawn as _, TokioSpawn};
use crate::limits;
use crate::security::channel::describe;
pub use accept::{Bounds, descriptors_max};
pub use backlog::BacklogBytes;
use connection::Connection;
pub use grpc::{grpc_timeout, is_grpc, is_grpc_at, is_http1};
pub use open_streams::{OpenStream, TooManyStreams};
pub use port_limits::PortUsage;
use queued_calls::QueueOfConnection;
pub use settings::HttpSettings;
pub use state::ConnectionState;

/// How long open connections may take to close when the listener stops.
const STOP_GRACE: Duration = Duration::from_secs(2);
const _: () = assert!(limits::CLOSING_READ_TIME_MAX.as_millis() < STOP_GRACE.as_millis());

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

/// Serves connections within `bounds`, until `stop` is cancelled. The service must then end its streams.
/// Returns at most `STOP_GRACE` later. The tasks of connections that are still open then keep running.
/// Dropping this future cancels `stop`.
pub async fn serve<S>(
    settings: HttpSettings,
    listener: TcpListener,
    bounds: Bounds,
    service: S,
    stop: CancellationToken,
) where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
{
    let _cancel_on_drop = stop.drop_guard_ref();
    let own_port = listener.local_addr().map_or(0, |address| address.port());
    let (server, open) = (settings.server(), GracefulShutdown::new());
    let serve_connection = |connection: Connection| {
        let (service, state) = (service.clone(), connection.state());
        let answer = service_fn(move |mut request: http::Request<Incoming>| {
            request.extensions_mut().insert(state.clone());
            let service = service.clone();
            // hyper calls this closure in the task of the connection, and polls the future in a new task.
            // The call counts as queued until it starts there.
            let queued = state.queued_calls().map(QueueOfConnection::add_call);
            let has_seen_cancellation = state.has_seen_cancellation();
            async move {
                if has_seen_cancellation {
                    // While this node hung, the client may have cancelled the call, and repeated it elsewhere. It must
                    // not take a lock now. hyper checks for a cancellation only when a call returns `Pending`.
                    after_ready_tasks().await;
                }
                drop(queued);
                grpc::call_with_deadline(&SystemClock, service, request.map(Body::new)).await
            }
        });
        let served = open.watch(server.serve_connection(TokioIo::new(connection), answer).into_owned());
        let task = served.unwrap_or_else(|error| tracing::debug!(error = describe(&*error), "a connection has failed"));
        TokioSpawn.spawn("connection", Box::pin(task));
    };
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = accept::accept(listener, bounds, serve_connection) => {}
    }
    tokio::select! {
        biased;
        () = open.shutdown() => {}
        () = SystemClock.sleep(STOP_GRACE) => tracing::info!(
            own_port,
            "a client or another node has not closed its connection within {STOP_GRACE:?}; the stop continues"
        ),
    }
}

/// Puts this task at the end of the queue of its thread. `yield_now` of tokio does not: it resumes tasks in reverse
/// order, and with several threads it may return before the other tasks have run.
pub async fn after_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
