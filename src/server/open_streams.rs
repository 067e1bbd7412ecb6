//! Limits the gRPC streams that all clients of a port keep open.
//!
//! An idle stream takes memory, and no timeout ends it. The limit of each connection is not enough: a program that
//! leaks streams usually runs on many machines.
//!
//! A connection gets a new stream only while it has fewer streams than the port has left (the "dynamic threshold" of
//! Choudhury and Hahne, 1998). So the connections with the most streams are refused first. If they grow together, room
//! remains for the others. If they grow one after another, the others may get only their reserved streams.
//!
//! An open stream is never closed for this limit, because it may renew a lease.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::tally::Tally;
use crate::clock::SystemClock;
use crate::limits::CONNECTION_STREAMS_RESERVED;
use crate::warning::RareWarning;

/// The streams of all connections of a port.
pub(super) struct StreamsOfPort {
    counts: Mutex<Counts>,
    half_full: RareWarning,
    refusals: RareWarning,
}

#[derive(Default)]
pub(super) struct Counts {
    by_connection: Tally<SocketAddr>,
    /// The sum of `by_connection`.
    pub open: usize,
    pub max: usize,
    pub refused: u64,
}

/// Counts one stream, until this is dropped.
pub struct OpenStream {
    port: Arc<StreamsOfPort>,
    client: SocketAddr,
}

/// The refusal of a new stream.
#[derive(Debug, thiserror::Error)]
#[error(
    "this connection has used its share of the gRPC streams: it has {of_connection}, and the node has room for {left} \
     more. Close unused streams, use another node, or raise --streams-max, which is {max}"
)]
pub struct TooManyStreams {
    max: usize,
    left: usize,
    of_connection: usize,
}

impl StreamsOfPort {
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            counts: Mutex::new(Counts {
                max,
                ..Counts::default()
            }),
            half_full: RareWarning::default(),
            refusals: RareWarning::default(),
        })
    }

    pub fn open_stream(self: &Arc<Self>, client: SocketAddr) -> Result<OpenStream, TooManyStreams> {
        let mut counts = self.counts();
        let added = counts.add(client);
        // The alerts about streams refer to these warnings, and use the same threshold.
        let warning = match added {
            Err(_) if self.refusals.try_acquire(&SystemClock) => Some(format!(
                "refusing a new stream of {client}, which has used its share: {}",
                counts.warning()
            )),
            Ok(()) if counts.open > counts.max / 2 && self.half_full.try_acquire(&SystemClock) => {
                Some(counts.warning())
            }
            _ => None,
        };
        drop(counts);
        if let Some(warning) = warning {
            tracing::warn!("{warning}");
        }
        added.map(|()| OpenStream {
            port: Arc::clone(self),
            client,
        })
    }

    pub fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counts {
    fn add(&mut self, client: SocketAddr) -> Result<(), TooManyStreams> {
        let own = self.by_connection.of(client);
        let left = self.max.saturating_sub(self.open);
        if own >= left.max(CONNECTION_STREAMS_RESERVED) {
            self.refused += 1;
            return Err(TooManyStreams {
                max: self.max,
                left,
                of_connection: own,
            });
        }
        self.by_connection.add(client);
        self.open += 1;
        Ok(())
    }

    fn remove(&mut self, client: SocketAddr) {
        self.by_connection.remove(client);
        self.open -= 1;
    }

    /// Names a host, because a program may also leak connections that have a few streams each.
    fn warning(&self) -> String {
        let by_host = self.by_connection.grouped(|client| client.ip());
        let (host, count) = by_host.greatest().expect("a stream is open");
        format!(
            "clients have {} open gRPC streams, and --streams-max is {}. The host {host} has the most: {count}. Check \
             whether its programs close their streams",
            self.open, self.max
        )
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.port.counts().remove(self.client);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    const MAX: usize = 4096;

    fn open(port: &Arc<StreamsOfPort>, client: u16) -> Option<OpenStream> {
        port.open_stream(([127, 0, 0, 1], client).into()).ok()
    }

    #[test]
    fn clients_that_leak_at_the_same_rate_leave_room_for_others() {
        let port = StreamsOfPort::new(MAX);
        let attempts = (1..32).cycle().take(2 * MAX);
        let leaked = Vec::from_iter(attempts.filter_map(|client| open(&port, client)));
        assert_eq!(leaked.len(), MAX / 32 * 31);

        let healthy = Vec::from_iter(from_fn(|| open(&port, 32)));
        assert_eq!(healthy.len(), MAX / 64);
        drop((leaked, healthy));
        let counts = port.counts();
        assert_eq!((counts.open, counts.by_connection.greatest()), (0, None));
    }

    /// Symptom: the log named a healthy client that was refused, and none of those that had filled the node.
    #[test]
    fn the_warning_names_the_host_with_the_most_streams() {
        let port = StreamsOfPort::new(MAX);
        let _leaked = [1, 2, 3].map(|client| open(&port, client));
        let _healthy = [(); 2].map(|()| port.open_stream(([127, 0, 0, 2], 1).into()));
        let text = port.counts().warning();
        assert!(text.contains("127.0.0.1 has the most: 3."), "{text}");
    }
}
