//! One accepted connection: its handshake, and its limits while the other side is not known.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::ConnectionState;
use super::call_reader::CallReader;
use super::frames::PREFACE_BYTES;
use super::slots::Slot;
use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::limits;
use crate::security::Stream;

/// An idle connection of HTTP/1.1 gets TCP probes at this interval, and is closed after that many without a reply.
const PROBE_INTERVAL: Duration = Duration::from_millis((limits::HTTP1_SILENT_MS / (PROBES_MAX + 1)) as u64);
const PROBES_MAX: u32 = 3;
/// While a connection of HTTP/1.1 is not read, the system is asked at this interval whether it is closed.
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A connection that counts towards the limit of its port.
///
/// It fails unless the other side starts HTTP and is introduced before the deadline. After that, HTTP/2 keep-alive
/// checks the connection; with HTTP/1.1, [`limits::HTTP1_HEAD_TIME_MAX`] applies.
pub struct Connection {
    phase: Phase,
    state: ConnectionState,
    /// `None` after the connection has started.
    deadline: Option<BoxFuture<'static, ()>>,
    /// The number of bytes of the preface that have not been read yet.
    missing: usize,
    /// The bytes that were read while the other side was not known.
    stranger_bytes: usize,
    /// Before the next read of a stranger.
    pause: Option<BoxFuture<'static, ()>>,
    /// Whether it speaks HTTP/1.1, which has no pings, deadlines or cancellations. `None` before the first bytes.
    is_http1: Option<bool>,
    /// Whether a read waits for bytes. It also notices the end of the connection.
    is_read_pending: bool,
    close_check: Option<BoxFuture<'static, ()>>,
    /// The end of the wait for the other side, after this side has ended the connection.
    drain_end: Option<BoxFuture<'static, ()>>,
    calls: CallReader,
    _slot: Slot,
}

enum Phase {
    Opening(BoxFuture<'static, io::Result<Stream>>),
    Open(Stream),
    Closed,
}

impl Connection {
    pub fn new(
        opening: BoxFuture<'static, io::Result<Stream>>,
        state: ConnectionState,
        deadline: BoxFuture<'static, ()>,
        slot: Slot,
    ) -> Self {
        let calls = CallReader::new(state.queued_calls().cloned());
        Self {
            phase: Phase::Opening(opening),
            state,
            deadline: Some(deadline),
            missing: PREFACE_BYTES,
            stranger_bytes: 0,
            pause: None,
            is_http1: None,
            is_read_pending: false,
            close_check: None,
            drain_end: None,
            calls,
            _slot: slot,
        }
    }

    pub fn state(&self) -> ConnectionState {
        self.state.clone()
    }

    /// Checks the backlogs and the deadline, and continues the handshake and the wait for a turn.
    fn poll_stream(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
        // `h2` may stop reading while it cannot write. The connection must not block the line then.
        let _ = self.calls.poll_turn(context);
        if self.state.poll_must_close(context).is_ready() {
            self.phase = Phase::Closed;
        }
        if let Some(deadline) = &mut self.deadline {
            if self.missing == 0 && self.state.is_known() {
                (self.deadline, self.stranger_bytes) = (None, 0);
            } else if deadline.as_mut().poll(context).is_ready() {
                (self.deadline, self.phase) = (None, Phase::Closed);
            }
        }
        if let Phase::Opening(opening) = &mut self.phase {
            self.phase = ready!(opening.as_mut().poll(context)).map_or(Phase::Closed, Phase::Open);
        }
        Poll::Ready(match &mut self.phase {
            Phase::Open(stream) => Ok(Pin::new(stream)),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        })
    }

    /// Adds nothing to `buffer` if the bytes are held back.
    fn poll_read_socket(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = match self.state.is_known() {
            true => ready!(self.poll_stream(context))?.poll_read(context, buffer),
            false => self.poll_read_stranger(context, buffer),
        };
        self.is_read_pending = read.is_pending();
        if self.is_abandoned(&buffer.filled()[before..]) {
            buffer.set_filled(before);
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        self.missing = self.missing.saturating_sub(buffer.filled().len() - before);
        if read.is_pending() {
            self.calls.end_turn();
        } else if self.is_http1 == Some(false) {
            self.calls.inspect(buffer, before);
            if self.calls.has_seen_cancellation() {
                self.state.note_cancellation();
            }
        }
        read
    }

    /// Reads a few bytes, and lets the server answer them before the next read. Twelve bytes of HTTP/2 are a call that
    /// takes kilobytes of memory, so one large read could start thousands of calls before the first one is refused.
    fn poll_read_stranger(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // A client whose token was removed becomes a stranger again.
        self.deadline
            .get_or_insert_with(|| SystemClock.sleep(Duration::from_millis(limits::CONNECTION_START_MS)));
        if self.stranger_bytes > limits::STRANGER_BYTES_MAX || self.state.refusals() > limits::STRANGER_CALLS_MAX {
            self.phase = Phase::Closed;
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        let step = limits::STRANGER_READ_BYTES_MAX - self.stranger_bytes % limits::STRANGER_READ_BYTES_MAX;
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(buffer.remaining().min(step)));
        ready!(ready!(self.poll_stream(context))?.poll_read(context, &mut part))?;
        let length = part.filled().len();
        buffer.advance(length);
        self.stranger_bytes += length;
        self.pause = (length == step).then(|| SystemClock.sleep(limits::READ_PAUSE));
        Poll::Ready(Ok(()))
    }

    /// Whether these bytes, which were just read, come from a client of HTTP/1.1 that has closed the connection since.
    /// It may have repeated its request at another node while this one hung, and the old request must not follow that.
    fn is_abandoned(&mut self, bytes: &[u8]) -> bool {
        let (Phase::Open(stream), [_, ..]) = (&self.phase, bytes) else {
            return false;
        };
        if self.is_http1.is_none() {
            let is_http1 = *self.is_http1.insert(!bytes.starts_with(b"PRI"));
            // Without the probes, a waiter whose machine has died would stay in its line.
            if is_http1 && let Err(error) = set_tcp_timeouts(stream.socket()) {
                tracing::debug!(%error, "cannot turn on TCP keep-alive");
            }
        }
        self.is_http1 == Some(true) && is_closed(stream.socket())
    }

    /// Completes when a client of HTTP/1.1 has closed a connection that is not read. After any byte behind a request,
    /// hyper reads no more until it has replied. So it would keep a waiter in its line after the client has gone.
    fn poll_client_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let (Phase::Open(stream), Some(true), false) = (&self.phase, self.is_http1, self.is_read_pending) else {
            self.close_check = None;
            return Poll::Pending;
        };
        loop {
            let start = || SystemClock.sleep(CLOSE_CHECK_INTERVAL);
            ready!(self.close_check.get_or_insert_with(start).as_mut().poll(context));
            self.close_check = None;
            if is_closed(stream.socket()) {
                return Poll::Ready(());
            }
        }
    }

    /// Discards bytes until the other side closes. A closed socket would answer them with a reset, and the other side
    /// would then lose the replies that it has not read yet.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // A burst that waits for its turn would block those of other connections.
        self.calls.end_turn();
        let start = || SystemClock.sleep(limits::CLOSING_READ_TIME_MAX);
        let (end, mut bytes) = (self.drain_end.get_or_insert_with(start), [0; 4096]);
        while let Phase::Open(stream) = &mut self.phase
            && end.as_mut().poll(context).is_pending()
        {
            let mut buffer = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(stream).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        self.phase = Phase::Closed;
        Poll::Ready(())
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

fn set_tcp_timeouts(stream: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_tcp_keepidle(stream, PROBE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, PROBE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, PROBES_MAX)?;
    // The probes do not detect a client that hangs, because its kernel answers them.
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(stream, limits::HTTP1_SILENT_MS)?;
    sockopt::set_socket_keepalive(stream, true)
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.calls.has_held_back() {
            ready!(self.poll_read_socket(context, buffer))?;
        }
        self.calls.poll_held_back(context, buffer).map(Ok)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(context))?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// hyper calls this each time that its task wakes, also if it has written nothing.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.poll_client_closed(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        ready!(self.poll_stream(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.drain_end.is_none() {
            ready!(ready!(self.poll_stream(context))?.poll_shutdown(context))?;
        }
        // A client of HTTP/1.1 sends nothing while it waits for its reply.
        if self.is_http1 == Some(false) && self.state.is_known() {
            ready!(self.poll_drain(context));
        }
        Poll::Ready(Ok(()))
    }
}
