//! The memory limits of a port for unread replies and unfinished requests.
//!
//! Each [`Kind`] has its own backlog, so that progress in one does not hide a hang in the other. This is not the
//! backlog of `listen`.
//!
//! Streams and connections have limits of their own, but their sum is far more than the memory of a machine. A node
//! also cannot refuse a call early enough: it does not know the sizes, or whether the client will hang. So above the
//! limit, the port closes one connection. Its client keeps its locks, and can connect again.
//!
//! The port closes the connection with the greatest product of size and age of its backlog. By size alone, many hung
//! clients could fill the port, and each burst of a healthy client would then close its connection. By age alone, one
//! greedy client would close the connections of all slow ones.
//!
//! A connection counts as hung when its backlog reaches [`Kind::age_max`], even if its client is only slow. If the
//! port is full and hung connections use over half of the limit, the port closes the largest hung connection first.
//! Otherwise a thousand small ones could keep the port full for ever.
//!
//! The port for peers has only the limits of each stream.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;

use crate::clock::{Clock as _, SystemClock};
use crate::limits::{BACKLOG_BYTES_MAX, BACKLOG_STEP_BYTES, UNFINISHED_AGE_MAX, UNREAD_AGE_MAX};
use crate::warning::RareWarning;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// `api/response.rs` counts the bodies of all responses. A protocol with a long queue of replies must also count
    /// that queue, as `api/grpc/pipeline.rs` and `api/streams.rs` do.
    UnreadReplies,
    /// `api/request_body.rs` counts them.
    UnfinishedRequests,
}

impl Kind {
    const fn age_max(self) -> Duration {
        match self {
            Self::UnreadReplies => UNREAD_AGE_MAX,
            Self::UnfinishedRequests => UNFINISHED_AGE_MAX,
        }
    }

    /// The alerts tell operators to search the log for the name.
    const fn name_and_likely_cause(self) -> (&'static str, &'static str) {
        match self {
            Self::UnreadReplies => ("unread replies", "sends requests faster than it reads"),
            Self::UnfinishedRequests => ("unfinished requests", "starts calls without sending their whole body"),
        }
    }
}

/// For the metrics.
#[derive(Default)]
pub struct BacklogUsage {
    pub bytes: usize,
    /// The number of connections that the limit has closed.
    pub disconnects: u64,
}

/// One backlog of all connections of a port.
pub(super) struct BacklogOfPort {
    kind: Kind,
    table: Mutex<Table>,
    next_number: AtomicUsize,
    warning: RareWarning,
}

/// The part of one connection.
pub(super) struct BacklogOfConnection {
    port: Arc<BacklogOfPort>,
    number: usize,
    client: SocketAddr,
    bytes: AtomicUsize,
    must_close: AtomicBool,
    /// The task that serves the connection.
    task: AtomicWaker,
}

/// Counts the memory of one reply or request, until this is dropped.
pub struct BacklogBytes {
    /// `None` at a port without the limit.
    connection: Option<Arc<BacklogOfConnection>>,
    bytes: usize,
}

/// The open connections with at least [`BACKLOG_STEP_BYTES`], by their numbers.
#[derive(Default)]
struct Table {
    rows: BTreeMap<usize, Row>,
    /// The sum of the rows.
    bytes: usize,
    disconnects: u64,
}

struct Row {
    connection: Arc<BacklogOfConnection>,
    /// Rounded down to whole steps.
    bytes: usize,
    /// When the client has last caught up: it had then freed as many bytes as it had at the previous such time. So the
    /// backlog of a client that makes progress stays young, even if it is never empty.
    since: Duration,
    /// The bytes that the client must free to catch up again.
    old_bytes: usize,
}

impl BacklogOfPort {
    pub fn new(kind: Kind) -> Arc<Self> {
        Arc::new(Self {
            kind,
            table: Mutex::default(),
            next_number: AtomicUsize::default(),
            warning: RareWarning::default(),
        })
    }

    pub fn add_connection(self: &Arc<Self>, client: SocketAddr) -> Arc<BacklogOfConnection> {
        Arc::new(BacklogOfConnection {
            port: Arc::clone(self),
            number: self.next_number.fetch_add(1, Relaxed),
            client,
            bytes: AtomicUsize::default(),
            must_close: AtomicBool::default(),
            task: AtomicWaker::new(),
        })
    }

    pub fn usage(&self) -> BacklogUsage {
        let Table { bytes, disconnects, .. } = *self.table.lock().unwrap_or_else(PoisonError::into_inner);
        BacklogUsage { bytes, disconnects }
    }

    /// Reads the counter of a connection, and closes connections until the port is within its limit.
    fn update(&self, connection: &Arc<BacklogOfConnection>, now: Duration) {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.update(connection, now);
        while table.bytes > BACKLOG_BYTES_MAX {
            let Row { connection, bytes, .. } = table.remove_worst(now, self.kind.age_max());
            connection.must_close.store(true, Relaxed);
            connection.task.wake();
            table.disconnects += 1;
            let (name, cause) = self.kind.name_and_likely_cause();
            let (client, kib, mib) = (connection.client, bytes >> 10, BACKLOG_BYTES_MAX >> 20);
            self.warning.warn(
                &SystemClock,
                format_args!(
                    "closing the connection of {client}: it has {kib} KiB of {name}, and the limit for all clients is {mib} MiB. \
                     Check whether this client hangs, or {cause}"
                ),
            );
        }
    }
}

impl Table {
    fn update(&mut self, connection: &Arc<BacklogOfConnection>, now: Duration) {
        let bytes = in_steps(connection.bytes.load(Relaxed));
        let (since, old_bytes) = match self.remove(connection.number) {
            Some(row)
                if let freed = row.bytes.saturating_sub(bytes)
                    && freed < row.old_bytes =>
            {
                (row.since, row.old_bytes - freed)
            }
            _ => (now, bytes),
        };
        // A closing connection frees its memory soon. If it counted, the port would close further connections.
        if bytes > 0 && !connection.must_close.load(Relaxed) {
            let (number, connection) = (connection.number, Arc::clone(connection));
            self.rows.insert(
                number,
                Row {
                    connection,
                    bytes,
                    since,
                    old_bytes,
                },
            );
            self.bytes += bytes;
        }
    }

    fn remove_worst(&mut self, now: Duration, age_max: Duration) -> Row {
        let age = |row: &Row| now.saturating_sub(row.since).min(age_max);
        let is_hung = |row: &&Row| age(row) == age_max;
        let hung_bytes: usize = self.rows.values().filter(is_hung).map(|row| row.bytes).sum();
        let candidates = self
            .rows
            .values()
            .filter(|row| is_hung(row) || hung_bytes <= BACKLOG_BYTES_MAX / 2);
        let weight = |row: &&Row| row.bytes as u128 * age(row).as_nanos();
        let worst = candidates.max_by_key(weight).map(|row| row.connection.number);
        worst
            .and_then(|number| self.remove(number))
            .expect("the table is not empty")
    }

    fn remove(&mut self, number: usize) -> Option<Row> {
        self.rows.remove(&number).inspect(|row| self.bytes -= row.bytes)
    }
}

impl BacklogOfConnection {
    /// Completes when the port needs the memory of this connection.
    pub fn poll_must_close(&self, context: &Context<'_>) -> Poll<()> {
        self.task.register(context.waker());
        match self.must_close.load(Relaxed) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// Most changes stay within a step, and so need no mutex.
    fn report_change(self: &Arc<Self>, before: usize, after: usize) {
        if in_steps(before) != in_steps(after) {
            self.port.update(self, SystemClock.now());
        }
    }
}

impl BacklogBytes {
    pub(super) const fn new(connection: Option<Arc<BacklogOfConnection>>) -> Self {
        Self { connection, bytes: 0 }
    }

    /// Counts these bytes, too. That may close this connection or another one.
    pub fn add(&mut self, bytes: usize) {
        if let Some(connection) = &self.connection {
            self.bytes += bytes;
            let before = connection.bytes.fetch_add(bytes, Relaxed);
            connection.report_change(before, before + bytes);
        }
    }

    /// Whether the connection is being closed for this backlog.
    pub fn is_closing(&self) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.must_close.load(Relaxed))
    }
}

impl Drop for BacklogBytes {
    fn drop(&mut self) {
        if let Some(connection) = &self.connection {
            let before = connection.bytes.fetch_sub(self.bytes, Relaxed);
            connection.report_change(before, before - self.bytes);
        }
    }
}

const fn in_steps(bytes: usize) -> usize {
    bytes - bytes % BACKLOG_STEP_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An update is (time in seconds, connection, backlog in percent of the limit).
    fn closed_after(kind: Kind, updates: &[(u64, usize, usize)]) -> Vec<usize> {
        let port = BacklogOfPort::new(kind);
        let connections = [0; 100].map(|_| port.add_connection(([127, 0, 0, 1], 1).into()));
        for &(second, number, percent) in updates {
            connections[number]
                .bytes
                .store(BACKLOG_BYTES_MAX / 100 * percent, Relaxed);
            port.update(&connections[number], Duration::from_secs(second));
        }
        Vec::from_iter((0..100).filter(|number| connections[*number].must_close.load(Relaxed)))
    }

    #[test]
    fn a_burst_of_a_healthy_client_closes_a_hung_one() {
        assert_eq!(
            closed_after(
                Kind::UnreadReplies,
                &[
                    (0, 3, 40),
                    (1, 3, 0),
                    (2, 0, 30),
                    (3, 1, 30),
                    (4, 2, 30),
                    (9, 3, 5),
                    (10, 3, 35)
                ]
            ),
            [0]
        );
    }

    /// Symptom: 1,005 hung connections stayed open, and a client that read 4 MB a second was closed again and again.
    #[test]
    fn many_small_hung_clients_make_room_for_a_healthy_one() {
        let mut updates = Vec::from_iter((1..=90).map(|hung| (0, hung, 1)));
        updates.extend([(60, 0, 5), (61, 0, 20)]);
        let closed = closed_after(Kind::UnreadReplies, &updates);
        assert_eq!((closed.len(), closed.contains(&0)), (10, false));

        // A greedy client closes hung ones only until they use half of the limit.
        updates.push((62, 0, 100));
        let closed = closed_after(Kind::UnreadReplies, &updates);
        assert_eq!((closed.len(), closed.contains(&0)), (40 + 1, true));
    }

    /// Symptom: 2,700 hung connections stayed open until their deadline, and a healthy client was closed.
    #[test]
    fn requests_count_as_hung_before_their_deadline() {
        let mut updates = Vec::from_iter((1..=90).map(|hung| (0, hung, 1)));
        updates.extend([(4, 0, 5), (5, 0, 20)]);
        let closed = closed_after(Kind::UnfinishedRequests, &updates);
        assert_eq!((closed.len(), closed.contains(&0)), (10, false));
    }

    #[test]
    fn a_greedy_client_is_closed_before_one_small_hung_client() {
        assert_eq!(
            closed_after(
                Kind::UnreadReplies,
                &[(0, 0, 1), (900, 1, 50), (901, 1, 100), (902, 1, 150)]
            ),
            [1]
        );
    }

    #[test]
    fn a_client_that_keeps_reading_does_not_grow_old() {
        let mut updates = vec![(0, 1, 30)];
        updates.extend((0..60).flat_map(|second| [(second, 0, 30), (second, 0, 60)]));
        updates.push((60, 2, 15));
        assert_eq!(closed_after(Kind::UnreadReplies, &updates), [1]);
    }

    #[test]
    fn the_port_forgets_a_connection_without_unread_replies() {
        let port = BacklogOfPort::new(Kind::UnreadReplies);
        let mut reply = BacklogBytes::new(Some(port.add_connection(([127, 0, 0, 1], 1).into())));
        reply.add(BACKLOG_BYTES_MAX);
        assert!(!reply.is_closing());
        drop(reply);
        assert_eq!(Arc::strong_count(&port), 1);
    }
}
