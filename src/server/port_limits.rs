//! The limits that all connections of the port for clients share: open streams and unread replies.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::backlog::{BacklogOfConnection, BacklogOfPort};
use super::open_streams::{OpenStream, StreamsOfPort, TooManyStreams};

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct PortLimits {
    unread: Arc<BacklogOfPort>,
    streams: Arc<StreamsOfPort>,
}

/// Counts one connection towards the limits of its port.
pub(super) struct ConnectionLimits {
    port: PortLimits,
    client: SocketAddr,
    pub unread: Arc<BacklogOfConnection>,
}

/// The current usage of the port's limits, for the metrics.
#[derive(Default)]
pub struct PortUsage {
    pub open_streams: usize,
    pub streams_max: usize,
    pub refused_streams: u64,
    pub unread_bytes: usize,
    /// The connections that were closed for their unread replies.
    pub unread_disconnects: u64,
}

impl PortLimits {
    pub fn new(streams_max: usize) -> Self {
        Self {
            unread: Arc::default(),
            streams: StreamsOfPort::new(streams_max),
        }
    }

    pub fn add_connection(&self, client: SocketAddr) -> ConnectionLimits {
        let (port, unread) = (self.clone(), self.unread.add_connection(client));
        ConnectionLimits { port, client, unread }
    }
}

impl ConnectionLimits {
    pub fn open_stream(&self) -> Result<OpenStream, TooManyStreams> {
        self.port.streams.open_stream(self.client)
    }

    pub fn port_usage(&self) -> PortUsage {
        let (unread_bytes, streams) = (self.port.unread.bytes(), self.port.streams.counts());
        PortUsage {
            open_streams: streams.open,
            streams_max: streams.max,
            refused_streams: streams.refused,
            unread_bytes,
            unread_disconnects: self.port.unread.disconnects.load(Relaxed),
        }
    }
}
