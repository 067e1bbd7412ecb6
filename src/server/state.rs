//! What all calls of one connection share, and whether its other side is known.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};

use http::Version;
use http::header::{AUTHORIZATION, HeaderMap};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::backlog::BacklogBytes;
use super::open_streams::{OpenStream, TooManyStreams};
use super::port_limits::{ConnectionLimits, PortLimits, PortUsage};
use super::queued_calls::QueueOfConnection;
use crate::limits;
use crate::security::{Authenticated, Certificate, ClientChain, Denied, Evidence, Identity, Stream};

/// A service finds it in the extensions of a request. Cheap to clone.
#[derive(Clone, Default)]
pub struct ConnectionState(Arc<Shared>);

#[derive(Default)]
struct Shared {
    remote_address: Option<SocketAddr>,
    /// `None` for a peer: its connection carries the requests of many clients.
    limits: Option<ConnectionLimits>,
    is_introduced: AtomicBool,
    has_seen_cancellation: AtomicBool,
    closing_version: OnceLock<Version>,
    /// The last authentication of each identity. A proxy may use one connection for several.
    clients: Mutex<BTreeMap<Identity, Arc<Authenticated>>>,
    /// The refused calls since the last authenticated one.
    refusals: AtomicUsize,
    /// Set by a TLS handshake.
    certificate: OnceLock<Option<Certificate>>,
    chain: OnceLock<ClientChain>,
    waiters: OnceLock<Arc<Semaphore>>,
    stream_permits: OnceLock<Arc<Semaphore>>,
    lease_permits: OnceLock<Arc<Semaphore>>,
    remote_reply_permits: OnceLock<Arc<Semaphore>>,
    local_reply_permits: OnceLock<Arc<Semaphore>>,
}

/// Creates the semaphore at its first use. Most connections need none.
fn permits(cell: &OnceLock<Arc<Semaphore>>, count: usize) -> Arc<Semaphore> {
    Arc::clone(cell.get_or_init(|| Semaphore::new(count).into()))
}

impl ConnectionState {
    pub(super) fn new(from: SocketAddr, port: Option<&PortLimits>) -> Self {
        Self(Arc::new(Shared {
            remote_address: Some(from),
            limits: port.map(|port| port.add_connection(from)),
            ..Shared::default()
        }))
    }

    /// The state of the connection on which a request has arrived.
    pub fn of(extensions: &http::Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    /// The address from which the other side has connected. `None` for a call without a connection.
    pub fn remote_address(&self) -> Option<SocketAddr> {
        self.0.remote_address
    }

    pub(super) fn set_tls(&self, stream: &Stream) {
        self.0.certificate.get_or_init(|| stream.certificate());
        if let Some(chain) = stream.client_chain() {
            self.0.chain.get_or_init(|| chain);
        }
    }

    /// Refuses a client whose certificate was revoked after it has connected.
    pub fn verify_certificate(&self) -> Result<(), Denied> {
        self.0.chain.get().map_or(Ok(()), ClientChain::verify)
    }

    /// Whether the connection uses TLS.
    pub fn has_tls(&self) -> bool {
        self.0.certificate.get().is_some()
    }

    /// What the sender of a call with these headers has presented.
    pub fn evidence(&self, headers: &HeaderMap) -> Evidence {
        Evidence::new(self.0.certificate.get().cloned().flatten(), headers.get(AUTHORIZATION))
    }

    /// Lets the connection stay open: it comes from a peer, or its port has no authentication.
    pub fn introduce(&self) {
        self.0.is_introduced.store(true, Relaxed);
    }

    /// Lets the connection stay open as long as this client is known.
    pub(crate) fn introduce_client(&self, client: Arc<Authenticated>) {
        self.clients().insert(client.identity.clone(), client);
        self.0.refusals.store(0, Relaxed);
    }

    pub(super) fn is_known(&self) -> bool {
        self.0.is_introduced.load(Relaxed) || self.clients().values().any(|client| client.access().is_ok())
    }

    pub(super) fn note_cancellation(&self) {
        self.0.has_seen_cancellation.store(true, Relaxed);
    }

    /// Whether the other side has ever cancelled a call of HTTP/2. This is never reset: a call that skipped the check
    /// could overtake an earlier one.
    pub(super) fn has_seen_cancellation(&self) -> bool {
        self.0.has_seen_cancellation.load(Relaxed)
    }

    /// Makes the current call the last one. Only for HTTP/1, which has one call at a time.
    pub fn close_after_reply(&self, version: Version) {
        self.0.closing_version.get_or_init(|| version);
    }

    /// The HTTP version of the call after which the connection closes. `None` if it stays open.
    pub fn closing_version(&self) -> Option<Version> {
        self.0.closing_version.get().copied()
    }

    /// Counts a call of an unknown client.
    pub fn count_refusal(&self) {
        self.0.refusals.fetch_add(1, Relaxed);
    }

    pub(super) fn refusals(&self) -> usize {
        self.0.refusals.load(Relaxed)
    }

    /// Counts a call that may wait without end, until the result is dropped. `None` at the limit.
    pub fn add_waiter(&self) -> Option<OwnedSemaphorePermit> {
        let waiters = permits(&self.0.waiters, limits::CONNECTION_WAITERS_MAX);
        waiters.try_acquire_owned().ok()
    }

    /// The permits for requests that its streams of Kahuna and etcd share.
    pub fn stream_permits(&self) -> Arc<Semaphore> {
        permits(&self.0.stream_permits, limits::CONNECTION_STREAM_REQUESTS_MAX)
    }

    /// See [`limits::CONNECTION_LEASE_REQUESTS_MAX`].
    pub fn lease_permits(&self) -> Arc<Semaphore> {
        permits(&self.0.lease_permits, limits::CONNECTION_LEASE_REQUESTS_MAX)
    }

    /// See [`limits::CONNECTION_LARGE_REPLIES_MAX`].
    pub fn remote_reply_permits(&self) -> Arc<Semaphore> {
        permits(&self.0.remote_reply_permits, limits::CONNECTION_LARGE_REPLIES_MAX)
    }

    /// The same for replies that need no other node.
    pub fn local_reply_permits(&self) -> Arc<Semaphore> {
        permits(&self.0.local_reply_permits, limits::CONNECTION_LARGE_REPLIES_MAX)
    }

    /// A counter for one reply, which begins at zero. See [`limits::BACKLOG_BYTES_MAX`].
    pub fn new_reply_counter(&self) -> BacklogBytes {
        BacklogBytes::new(self.0.limits.as_ref().map(|limits| Arc::clone(&limits.unread)))
    }

    /// The same for one unfinished request.
    pub fn new_request_counter(&self) -> BacklogBytes {
        BacklogBytes::new(self.0.limits.as_ref().map(|limits| Arc::clone(&limits.unfinished)))
    }

    /// Counts a gRPC stream towards `--streams-max`. `None` for a peer, whose streams do not count.
    pub fn open_stream(&self) -> Result<Option<OpenStream>, TooManyStreams> {
        self.0.limits.as_ref().map(ConnectionLimits::open_stream).transpose()
    }

    /// `None` for a peer, whose calls do not count.
    pub(super) fn queued_calls(&self) -> Option<&Arc<QueueOfConnection>> {
        self.0.limits.as_ref().map(|limits| &limits.queued_calls)
    }

    /// The usage of all connections at the port of this one.
    pub fn port_usage(&self) -> PortUsage {
        self.0
            .limits
            .as_ref()
            .map(ConnectionLimits::port_usage)
            .unwrap_or_default()
    }

    /// Completes when the port needs the memory of one of this connection's backlogs.
    pub(super) fn poll_must_close(&self, context: &Context<'_>) -> Poll<()> {
        self.0
            .limits
            .as_ref()
            .map_or(Poll::Pending, |limits| limits.poll_must_close(context))
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<Identity, Arc<Authenticated>>> {
        self.0.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
