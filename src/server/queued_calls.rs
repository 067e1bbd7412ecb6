//! The limit for calls whose task has not run yet.
//!
//! With HTTP/2, hyper spawns a task for each call that it reads. All other limits apply only when this task runs. Until
//! then, it takes kilobytes of memory, and delays the tasks of Raft that are queued behind it.
//!
//! So at [`QUEUED_CALLS_MAX`], connections with a burst of calls wait for their turn, in the order of arrival. A burst
//! is more than [`QUEUED_CALLS_RESERVED`] calls. Other connections do not wait for a turn.
//!
//! This does not limit calls that have started, such as those that the node has forwarded to a leader.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use tokio::sync::Semaphore;

use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::limits::{BURST_WAIT_WARNING, QUEUED_CALLS_MAX, QUEUED_CALLS_RESERVED, READ_PAUSE};
use crate::warning::RareWarning;

/// Counts the queued calls of a port. The queue itself is that of tokio.
pub struct QueueOfPort {
    /// Without the reserved calls. Otherwise many small clients could keep a burst waiting for ever.
    calls: AtomicUsize,
    /// Keeps the order of the waiting bursts. The oldest ones hold a permit for each call, and only they look for room.
    line: Semaphore,
    delayed_bursts: AtomicU64,
    warning: RareWarning,
}

/// Counts the queued calls of one connection.
pub struct QueueOfConnection {
    port: Arc<QueueOfPort>,
    client: SocketAddr,
    calls: AtomicUsize,
}

/// Counts one call, until this is dropped.
pub struct QueuedCall {
    connection: Arc<QueueOfConnection>,
    is_reserved: bool,
}

impl QueueOfPort {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            calls: AtomicUsize::default(),
            line: Semaphore::new(QUEUED_CALLS_MAX),
            delayed_bursts: AtomicU64::default(),
            warning: RareWarning::default(),
        })
    }

    pub fn add_connection(self: &Arc<Self>, client: SocketAddr) -> Arc<QueueOfConnection> {
        Arc::new(QueueOfConnection {
            port: Arc::clone(self),
            client,
            calls: AtomicUsize::default(),
        })
    }

    pub fn delayed_bursts(&self) -> u64 {
        self.delayed_bursts.load(Relaxed)
    }

    fn is_full(&self) -> bool {
        self.calls.load(Relaxed) >= QUEUED_CALLS_MAX
    }

    async fn wait_in_line(self: Arc<Self>, client: SocketAddr, calls: usize) {
        self.delayed_bursts.fetch_add(1, Relaxed);
        let start = SystemClock.now();
        let permits = u32::try_from(calls.min(QUEUED_CALLS_MAX)).expect("the limit is small");
        let _place = self.line.acquire_many(permits).await;
        while self.is_full() {
            SystemClock.sleep(READ_PAUSE).await;
        }
        let waited = SystemClock.now().saturating_sub(start);
        if waited >= BURST_WAIT_WARNING {
            self.warning.warn(
                &SystemClock,
                format_args!(
                    "too many calls at a time: calls of {client} have waited {waited:.1?}, and others may wait longer. \
                     Limit the concurrent calls of the clients, or spread the clients over more nodes"
                ),
            );
        }
    }
}

impl QueueOfConnection {
    pub fn add_call(self: &Arc<Self>) -> QueuedCall {
        let is_reserved = self.calls.fetch_add(1, Relaxed) < QUEUED_CALLS_RESERVED;
        if !is_reserved {
            self.port.calls.fetch_add(1, Relaxed);
        }
        let connection = Arc::clone(self);
        QueuedCall {
            connection,
            is_reserved,
        }
    }

    /// Whether this number of further calls needs a turn.
    pub fn is_burst(&self, calls: usize) -> bool {
        calls > QUEUED_CALLS_RESERVED.saturating_sub(self.calls.load(Relaxed))
    }

    /// Completes when a burst of at least `calls` calls may be read. `None` if it may be read now.
    pub fn wait_for_turn(&self, calls: usize) -> Option<BoxFuture<'static, ()>> {
        let others_wait = self.port.line.available_permits() < QUEUED_CALLS_MAX;
        match others_wait || self.port.is_full() {
            true => Some(Box::pin(Arc::clone(&self.port).wait_in_line(self.client, calls))),
            false => None,
        }
    }
}

impl Drop for QueuedCall {
    fn drop(&mut self) {
        self.connection.calls.fetch_sub(1, Relaxed);
        if !self.is_reserved {
            self.connection.port.calls.fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
pub mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    pub fn connect(port: &Arc<QueueOfPort>) -> Arc<QueueOfConnection> {
        port.add_connection(([127, 0, 0, 1], 1).into())
    }

    /// Another connection fills the port, until the result is dropped.
    pub fn fill(port: &Arc<QueueOfPort>) -> Vec<QueuedCall> {
        let other = connect(port);
        Vec::from_iter((0..QUEUED_CALLS_RESERVED + QUEUED_CALLS_MAX).map(|_| other.add_call()))
    }

    /// Symptom: of 16 equal clients, one got 4,095 replies a second, and another one 280.
    #[tokio::test(start_paused = true)]
    async fn a_new_burst_waits_behind_an_older_one() {
        let port = QueueOfPort::new();
        let (calls, burst) = (fill(&port), || connect(&port).wait_for_turn(2 * QUEUED_CALLS_MAX));
        let mut older = burst().unwrap();
        assert!(older.as_mut().now_or_never().is_none());
        drop(calls);
        let mut newer = burst().unwrap();
        assert!(newer.as_mut().now_or_never().is_none());
        older.await;
        newer.await;
        assert!(burst().is_none());
        assert_eq!(port.delayed_bursts(), 2);
    }

    #[test]
    fn reserved_calls_do_not_fill_the_port() {
        let port = QueueOfPort::new();
        let _calls = Vec::from_iter((0..QUEUED_CALLS_MAX).map(|_| connect(&port).add_call()));
        assert!(!port.is_full());
    }
}
