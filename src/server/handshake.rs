//! The TLS handshakes of one port.
//!
//! A handshake computes for some hundred microseconds. Thousands of them at once would delay heartbeats until the
//! followers elect another leader, so they take turns with the other tasks.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::poll_immediate;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::ConnectionState;
use super::accept::Bounds;
use crate::clock::SystemClock;
use crate::limits;
use crate::security::{Authenticated, Evidence, Security, Stream};
use crate::warning::RareWarning;

/// The first byte of TLS.
const HANDSHAKE_RECORD: u8 = 22;

pub struct Handshakes {
    security: Security,
    is_for_peers: bool,
    turns: Semaphore,
    reports: RareWarning,
}

impl Handshakes {
    pub fn new(bounds: &Bounds) -> Self {
        Self {
            security: bounds.security.clone(),
            is_for_peers: bounds.is_for_peers,
            turns: Semaphore::new(limits::HANDSHAKES_MAX),
            reports: RareWarning::default(),
        }
    }

    /// Makes a new connection ready for HTTP. The caller limits the time.
    pub async fn open(
        self: Arc<Self>,
        socket: TcpStream,
        from: SocketAddr,
        state: ConnectionState,
    ) -> io::Result<Stream> {
        // Without this, small replies would wait for the acknowledgement of earlier ones.
        socket.set_nodelay(true)?;
        let Some(tls) = self.security.credentials.tls.clone() else {
            return Ok(Stream::Plain(socket));
        };
        let mut first = [HANDSHAKE_RECORD];
        socket.peek(&mut first).await?;
        if first != [HANDSHAKE_RECORD] && !self.is_for_peers {
            // This lets `api/port.rs` reply with a readable error, and serve `--open-probes`.
            return Ok(Stream::Plain(socket));
        }
        match Box::pin(self.in_turns(Stream::accept(socket, tls))).await {
            Ok(stream) if self.is_for_peers && !stream.certificate().is_some_and(|other| other.is_node()) => {
                self.reports.warn(
                    &SystemClock,
                    format_args!("{from} is refused at the port for peers: it has no certificate of a node"),
                );
                Err(io::ErrorKind::PermissionDenied.into())
            }
            Ok(stream) => {
                state.set_tls(&stream);
                // A client may connect long before its first call.
                if let Some(authenticator) = self.security.authenticator.clone().filter(|_| !self.is_for_peers)
                    && let Ok(client) = Authenticated::new(authenticator, Evidence::new(stream.certificate(), None))
                {
                    state.introduce_client(Arc::new(client));
                }
                Ok(stream)
            }
            Err((error, mut socket)) => {
                if error.kind() == io::ErrorKind::PermissionDenied {
                    self.reports
                        .warn(&SystemClock, format_args!("TLS with {from} has failed: {error}"));
                }
                // Unread bytes would reset the connection, and the other side would lose the alert with the reason.
                socket.shutdown().await?;
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
                Err(error)
            }
        }
    }

    /// Polls `handshake` only during a turn. It holds no turn while it waits for the other side.
    async fn in_turns<T>(&self, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        loop {
            let turn = self.turns.acquire().await;
            tokio::task::yield_now().await;
            if let Some(result) = poll_immediate(&mut handshake).await {
                return result;
            }
            drop(turn);
            // Sleep until the socket wakes this task.
            let mut next = Poll::Pending;
            poll_fn(|_| std::mem::replace(&mut next, Poll::Ready(()))).await;
        }
    }
}
