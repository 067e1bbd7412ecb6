//! The limits that all connections of the port for clients share: queued calls, open streams and backlogs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::backlog::{BacklogOfConnection, BacklogOfPort, BacklogUsage, Kind};
use super::open_streams::{OpenStream, StreamsOfPort, TooManyStreams};
use super::queued_calls::{QueueOfConnection, QueueOfPort};

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct PortLimits {
    unread: Arc<BacklogOfPort>,
    unfinished: Arc<BacklogOfPort>,
    streams: Arc<StreamsOfPort>,
    queued_calls: Arc<QueueOfPort>,
}

/// Counts one connection towards the limits of its port.
pub(super) struct ConnectionLimits {
    port: PortLimits,
    client: SocketAddr,
    pub unread: Arc<BacklogOfConnection>,
    pub unfinished: Arc<BacklogOfConnection>,
    pub queued_calls: Arc<QueueOfConnection>,
}

/// The current usage of the port's limits, for the metrics.
#[derive(Default)]
pub struct PortUsage {
    pub open_streams: usize,
    pub streams_max: usize,
    pub refused_streams: u64,
    pub delayed_bursts: u64,
    pub unread: BacklogUsage,
    pub unfinished: BacklogUsage,
}

impl PortLimits {
    pub fn new(streams_max: usize) -> Self {
        Self {
            unread: BacklogOfPort::new(Kind::UnreadReplies),
            unfinished: BacklogOfPort::new(Kind::UnfinishedRequests),
            streams: StreamsOfPort::new(streams_max),
            queued_calls: QueueOfPort::new(),
        }
    }

    pub fn add_connection(&self, client: SocketAddr) -> ConnectionLimits {
        ConnectionLimits {
            port: self.clone(),
            client,
            unread: self.unread.add_connection(client),
            unfinished: self.unfinished.add_connection(client),
            queued_calls: self.queued_calls.add_connection(client),
        }
    }
}

impl ConnectionLimits {
    pub fn open_stream(&self) -> Result<OpenStream, TooManyStreams> {
        self.port.streams.open_stream(self.client)
    }

    pub fn poll_must_close(&self, context: &Context<'_>) -> Poll<()> {
        match self.unread.poll_must_close(context) {
            Poll::Pending => self.unfinished.poll_must_close(context),
            ready @ Poll::Ready(()) => ready,
        }
    }

    pub fn port_usage(&self) -> PortUsage {
        let (unread, unfinished) = (self.port.unread.usage(), self.port.unfinished.usage());
        let streams = self.port.streams.counts();
        PortUsage {
            open_streams: streams.open,
            streams_max: streams.max,
            refused_streams: streams.refused,
            delayed_bursts: self.port.queued_calls.delayed_bursts(),
            unread,
            unfinished,
        }
    }
}
