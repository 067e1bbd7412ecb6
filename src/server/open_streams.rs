//! Limits the gRPC streams that all clients of a port keep open.
//!
//! An idle stream takes memory, and no timeout ends it. The limit of each connection is not enough: a program that
//! leaks streams usually runs on many machines.
//!
//! A connection gets a new stream only while it has fewer streams than the port has left (the "dynamic threshold" of
//! Choudhury and Hahne, 1998). So the connections with the most streams are refused first, and room remains for the
//! others. An open stream is never closed for this limit, because it may renew a lease.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use crate::clock::SystemClock;
use crate::limits::{CONNECTION_STREAMS_RESERVED, NODE_STREAMS_MAX};
use crate::warning::RareWarning;

/// The streams of all connections of a port.
#[derive(Default)]
pub(super) struct StreamsOfPort {
    pub open: AtomicUsize,
    pub refused: AtomicU64,
    warning: RareWarning,
}

/// The streams of one connection.
pub(super) struct StreamsOfConnection {
    pub port: Arc<StreamsOfPort>,
    client: SocketAddr,
    open: AtomicUsize,
}

/// Counts one stream, until this is dropped.
pub struct OpenStream(Arc<StreamsOfConnection>);

/// The refusal of a new stream.
#[derive(Debug, thiserror::Error)]
#[error(
    "too many open gRPC streams: {of_connection} on this connection, and {of_port} on the node, whose limit is \
     {NODE_STREAMS_MAX}. Close unused streams, or use another node"
)]
pub struct TooManyStreams {
    of_connection: usize,
    of_port: usize,
}

impl StreamsOfPort {
    pub fn add_connection(self: &Arc<Self>, client: SocketAddr) -> Arc<StreamsOfConnection> {
        Arc::new(StreamsOfConnection {
            port: Arc::clone(self),
            client,
            open: AtomicUsize::default(),
        })
    }
}

impl StreamsOfConnection {
    pub fn open_stream(self: &Arc<Self>) -> Result<OpenStream, TooManyStreams> {
        let Self { port, client, open } = &**self;
        // Count before the check, so that concurrent calls see each other.
        let (of_connection, of_port) = (open.fetch_add(1, Relaxed), port.open.fetch_add(1, Relaxed));
        let stream = OpenStream(Arc::clone(self));
        if of_connection < CONNECTION_STREAMS_RESERVED || of_connection < NODE_STREAMS_MAX.saturating_sub(of_port) {
            return Ok(stream);
        }
        let refusal = TooManyStreams { of_connection, of_port };
        port.refused.fetch_add(1, Relaxed);
        port.warning
            .warn(&SystemClock, format_args!("a call of {client} is refused: {refusal}"));
        Err(refusal)
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
        self.0.port.open.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    fn connect(port: &Arc<StreamsOfPort>) -> Arc<StreamsOfConnection> {
        port.add_connection(([127, 0, 0, 1], 1).into())
    }

    #[test]
    fn clients_that_leak_at_the_same_rate_leave_room_for_others() {
        let port = Arc::default();
        let leaking = [(); 31].map(|()| connect(&port));
        let attempts = leaking.iter().cycle().take(2 * NODE_STREAMS_MAX);
        let leaked = Vec::from_iter(attempts.filter_map(|connection| connection.open_stream().ok()));
        assert_eq!(leaked.len(), NODE_STREAMS_MAX / 32 * 31);

        let healthy = connect(&port);
        let opened = Vec::from_iter(from_fn(|| healthy.open_stream().ok()));
        assert_eq!(opened.len(), NODE_STREAMS_MAX / 64);
        drop((leaked, opened));
        assert_eq!(port.open.load(Relaxed), 0);
    }
}
