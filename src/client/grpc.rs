//! The gRPC transport: one long-lived `Pipeline` stream to each endpoint, shared by all calls of a client.
//!
//! A call costs one map entry and no task, so thousands of calls can share a connection. In the client, only this
//! module and its submodules use tonic. They make single attempts and do not retry.

mod admin;
mod connection;
#[cfg(test)]
mod double;
mod pipeline;
mod stream_time;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;

use super::caller::OnForcedRelease;
use super::{CallOptions, Caller};
use crate::admin::{AdminCaller, AdminReply, AdminRequest};
use crate::clock::{BoxFuture, Clock};
use crate::env::Spawn;
use crate::error::{AdminError, CallError};
use crate::limits;
use crate::lock::{ForcedRelease, Outcome, Request, RequestKind};
use crate::security::Credentials;
use crate::status::NodeStatus;
use crate::trace::{self, Side, Span};
use crate::types::ClusterId;
use connection::Connection;

/// Sends attempts over gRPC. Connects at the first call to an endpoint; after a disconnect, the next call connects
/// again.
pub struct GrpcCaller {
    clock: Arc<dyn Clock>,
    spawn: Arc<dyn Spawn>,
    connections: Mutex<BTreeMap<String, Arc<Connection>>>,
    listeners: Arc<Listeners>,
    target: Target,
    credentials: Credentials,
}

/// The port of a node to which a caller connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    ClientPort,
    /// The caller is another node, which forwards requests.
    PeerPort,
}

/// Those who learn of forced releases.
#[derive(Default)]
struct Listeners(Mutex<Vec<Weak<dyn OnForcedRelease>>>);

impl Listeners {
    fn add(&self, listener: Weak<dyn OnForcedRelease>) {
        let mut listeners = self.lock();
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(listener);
    }

    fn tell(&self, release: &ForcedRelease) {
        let listeners: Vec<_> = self.lock().iter().filter_map(Weak::upgrade).collect();
        listeners.iter().for_each(|listener| listener.forced(release));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<dyn OnForcedRelease>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for GrpcCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcCaller").finish_non_exhaustive()
    }
}

impl GrpcCaller {
    /// A caller without connections. Requires a tokio runtime.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, spawn: Arc<dyn Spawn>, credentials: Credentials) -> Self {
        let connections = Mutex::default();
        Self {
            clock,
            spawn,
            connections,
            listeners: Arc::default(),
            target: Target::ClientPort,
            credentials,
        }
    }

    /// The same for the requests that a node forwards to the peer ports of other nodes. The leader may refuse them if
    /// they arrive after their timeout.
    #[cfg(feature = "node")]
    #[must_use]
    pub fn between_nodes(clock: Arc<dyn Clock>, spawn: Arc<dyn Spawn>, credentials: Credentials) -> Self {
        Self {
            target: Target::PeerPort,
            ..Self::new(clock, spawn, credentials)
        }
    }

    /// The connection to `endpoint`, created if there is none. Above the limit, connections without calls in progress
    /// are closed.
    fn connection(&self, endpoint: &str) -> Arc<Connection> {
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(connection) = connections.get(endpoint) {
            return Arc::clone(connection);
        }
        if connections.len() >= limits::CLIENT_ENDPOINTS_MAX {
            connections.retain(|_, connection| Arc::strong_count(connection) > 1);
        }
        let connection = Arc::new(Connection::new(endpoint, self));
        connections.insert(endpoint.to_owned(), Arc::clone(&connection));
        connection
    }
}

impl AdminCaller for GrpcCaller {
    fn administer(
        &self,
        endpoint: &str,
        cluster: ClusterId,
        request: AdminRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        let connection = self.connection(endpoint);
        let timer = self.clock.sleep(timeout);
        Box::pin(async move { connection.administer(request, cluster, timer).await })
    }

    fn status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let connection = self.connection(endpoint);
        let timer = self.clock.sleep(timeout);
        Box::pin(async move { connection.status(false, timer).await })
    }

    fn brief_status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let (connection, timer) = (self.connection(endpoint), self.clock.sleep(timeout));
        Box::pin(async move { connection.status(true, timer).await })
    }

    fn reconnect(&self, endpoint: &str) {
        self.connection(endpoint).reconnect();
    }
}

impl Caller for GrpcCaller {
    fn call(
        &self,
        endpoint: &str,
        options: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let connection = self.connection(endpoint);
        let timer = self.clock.sleep(timeout);
        let deadline = self.clock.now().saturating_add(timeout);
        let Some(parent) = trace::current() else {
            return connection.call(options, request, deadline, timer);
        };
        let mut span = Span::start(parent, Side::Client, RequestKind::of(&request).name());
        span.set("server.address", endpoint);
        if let Some(resource) = request.resource() {
            span.set("kapu.resource", resource.as_str());
        }
        let trace = Some(span.trace());
        let call = trace::call_in(trace, || connection.call(options, request, deadline, timer));
        Box::pin(trace::poll_in(trace, call).inspect(|result| span.end(result)))
    }

    fn on_forced_release(&self, listener: Weak<dyn OnForcedRelease>) {
        self.listeners.add(listener);
    }
}
