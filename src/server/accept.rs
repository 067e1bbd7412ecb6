//! The accept loop of both ports: limits the number of connections, and closes those that do not start HTTP.
//!
//! Connections of clients must not use up the file descriptors that this node needs for its peers and files. Otherwise
//! it would lose its leader, and a restart would not help, because clients reconnect faster than peers. So each port
//! has a limit that follows from the descriptor limit of the process. Above it, connections are accepted and closed
//! immediately: the client can then try another node, while a connection in the backlog would wait for its timeout.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::transport::server::Connected;

use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::limits;

/// The pause after a failed accept. Usually there are no free descriptors, and the next attempt would fail too.
const PAUSE: Duration = Duration::from_millis(100);
/// The minimum interval between two warnings about a full port.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The length of the HTTP/2 connection preface. A request of HTTP/1.1 is longer.
const PREFACE_BYTES: usize = 24;
/// An idle connection of HTTP/1.1 gets TCP probes at this interval, and is closed after that many without a reply.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBES_MAX: u32 = 3;

/// The limit of open file descriptors of this process.
pub fn descriptors_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// The limits of a port.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The maximum number of open connections.
    pub connections_max: usize,
    /// The time that a connection has to start.
    pub start_max: Duration,
    /// Whether this is the port for peers. It has few slots, so a connection without a valid frame is soon closed.
    pub is_for_peers: bool,
}

impl Bounds {
    /// The limits of the port for clients.
    pub const fn for_clients(connections_max: usize) -> Self {
        Self::new(connections_max, false)
    }

    /// The limits of the port for peers.
    pub const fn for_peers(connections_max: usize) -> Self {
        Self::new(connections_max, true)
    }

    const fn new(connections_max: usize, is_for_peers: bool) -> Self {
        Self {
            connections_max,
            start_max: Duration::from_millis(limits::CONNECTION_START_MS),
            is_for_peers,
        }
    }
}

/// What all calls of one connection share. A service finds it in the extensions of a request.
#[derive(Clone, Debug)]
pub struct ConnectionState {
    is_introduced: Arc<AtomicBool>,
    waiters: Arc<Semaphore>,
}

impl Default for ConnectionState {
    fn default() -> Self {
        Self {
            is_introduced: Arc::default(),
            waiters: Arc::new(Semaphore::new(limits::CONNECTION_WAITERS_MAX)),
        }
    }
}

impl ConnectionState {
    /// Records that a valid frame or a forwarded call has arrived at the port for peers.
    pub fn introduce(&self) {
        self.is_introduced.store(true, Ordering::Relaxed);
    }

    /// Counts a call that may wait without end, until the result is dropped. `None` at the limit.
    pub fn add_waiter(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.waiters).try_acquire_owned().ok()
    }
}

/// Accepts connections within `bounds`, until `accepted` is closed.
pub async fn accept(listener: TcpListener, bounds: Bounds, accepted: mpsc::Sender<io::Result<Connection>>) {
    let max = bounds.connections_max;
    let slots = Arc::new(Semaphore::new(max));
    let mut reports = Reports::default();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                reports.warn(format_args!("cannot accept a connection: {error}"));
                SystemClock.sleep(PAUSE).await;
                continue;
            }
        };
        let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else {
            reports.warn(format_args!(
                "the limit of {max} connections on this port is reached; new connections are closed{}",
                if bounds.is_for_peers {
                    ""
                } else {
                    ". Raise `ulimit -n` to allow more"
                }
            ));
            continue;
        };
        if accepted.send(Ok(Connection::new(stream, slot, bounds))).await.is_err() {
            return;
        }
    }
}

/// Rate-limits the warnings of one port, so that many connections do not fill the log.
#[derive(Default)]
struct Reports {
    last: Option<Duration>,
}

impl Reports {
    fn warn(&mut self, message: std::fmt::Arguments<'_>) {
        let now = SystemClock.now();
        if self.last.is_none_or(|last| now - last >= REPORT_INTERVAL) {
            self.last = Some(now);
            tracing::warn!("{message}");
        }
    }
}

/// A connection that counts towards the limit of its port.
///
/// Reads fail if the other side does not start HTTP in time, and at the port for peers also if no valid frame arrives
/// in time. After that, HTTP/2 keep-alive checks the connection; with HTTP/1.1, each request must begin within 30 s.
pub struct Connection {
    stream: TcpStream,
    state: ConnectionState,
    /// `None` after the connection has started.
    start: Option<Start>,
    /// Whether it speaks HTTP/1.1, which has no pings, deadlines or cancellations. `None` before the first bytes.
    is_http1: Option<bool>,
    _slot: OwnedSemaphorePermit,
}

/// The conditions that a new connection must meet in time.
struct Start {
    /// The number of bytes of the preface that have not been read yet.
    missing: usize,
    needs_introduction: bool,
    deadline: BoxFuture<'static, ()>,
}

impl Connection {
    fn new(stream: TcpStream, slot: OwnedSemaphorePermit, bounds: Bounds) -> Self {
        // Without this, small replies would wait for the acknowledgement of earlier ones. An error means that the
        // connection is already closed.
        let _ = stream.set_nodelay(true);
        let deadline = SystemClock.sleep(bounds.start_max);
        Self {
            stream,
            state: ConnectionState::default(),
            start: Some(Start {
                missing: PREFACE_BYTES,
                needs_introduction: bounds.is_for_peers,
                deadline,
            }),
            is_http1: None,
            _slot: slot,
        }
    }

    /// Whether these bytes, which were just read, come from a client of HTTP/1.1 that has closed the connection since.
    /// It may have repeated its request at another node while this one hung, and the old request must not follow that.
    fn is_abandoned(&mut self, bytes: &[u8]) -> bool {
        if bytes.is_empty() {
            return false;
        }
        if self.is_http1.is_none() {
            let is_http1 = *self.is_http1.insert(!bytes.starts_with(b"PRI"));
            // Without the probes, a waiter whose machine has died would stay in its line.
            if is_http1 && let Err(error) = probe_when_idle(&self.stream) {
                tracing::debug!(%error, "cannot turn on TCP keep-alive");
            }
        }
        self.is_http1 == Some(true) && is_closed(&self.stream)
    }
}

/// Whether the other side has closed a connection, also if unread bytes are left. Asks the system, because the runtime
/// may read from a connection before it learns that.
fn is_closed(stream: &TcpStream) -> bool {
    #[cfg(target_os = "linux")]
    let closed = PollFlags::RDHUP;
    #[cfg(not(target_os = "linux"))]
    let closed = PollFlags::HUP;
    poll(&mut [PollFd::new(stream, closed)], Some(&Timespec::default())) == Ok(1)
}

fn probe_when_idle(stream: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_tcp_keepidle(stream, PROBE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, PROBE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, PROBES_MAX)?;
    sockopt::set_socket_keepalive(stream, true)
}

impl Connected for Connection {
    type ConnectInfo = ConnectionState;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.state.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        if this.is_abandoned(&buffer.filled()[before..]) {
            buffer.set_filled(before);
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let Some(start) = &mut this.start else {
            return read;
        };
        start.missing = start.missing.saturating_sub(buffer.filled().len() - before);
        if start.missing == 0 && (!start.needs_introduction || this.state.is_introduced.load(Ordering::Relaxed)) {
            this.start = None;
        } else if start.deadline.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
