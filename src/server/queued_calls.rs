//! The limit for calls whose task has not run yet.
//!
//! With HTTP/2, hyper spawns a task for each call that it reads. All other limits apply only when this task runs. Until
//! then, it takes kilobytes of memory, and delays the tasks of Raft that are queued behind it.
//!
//! So at [`QUEUED_CALLS_MAX`], connections with a burst of calls wait for their turn, in the order of arrival. A burst
//! is more than [`QUEUED_CALLS_RESERVED`] calls. Other connections do not wait for a turn.
//!
//! Between turns there are *breaks*, in which the other tasks run. In one *round* of the scheduler, each ready task
//! runs once. A request needs about ten rounds on its way through Raft, so without breaks it would wait for ten bursts.
//!
//! This does not limit calls that have started, such as those that the node has forwarded to a leader.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};

use tokio::sync::{Mutex, Notify, Semaphore};

use crate::clock::{BoxFuture, Clock, SystemClock};
use crate::env::{Spawn as _, TokioSpawn};
use crate::limits::{
    BREAK_ROUNDS, BREAK_ROUNDS_TIME_MAX, BURST_WAIT_WARNING, CONNECTION_STREAMS_MAX, QUEUED_CALLS_MAX,
    QUEUED_CALLS_RESERVED, READ_PAUSE,
};
use crate::warning::RareWarning;

/// Counts the queued calls of a port. The queue itself is that of tokio.
pub struct QueueOfPort {
    /// Without the reserved calls. Otherwise many small clients could keep a burst waiting for ever.
    calls: AtomicUsize,
    /// Keeps the order of the waiting bursts. Those in front hold a permit for each call, and only they look for room.
    line: Semaphore,
    /// Held by the oldest waiting burst.
    oldest: Mutex<()>,
    /// Without the reserved calls.
    calls_since_break: AtomicUsize,
    is_in_break: AtomicBool,
    break_ended: Notify,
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
            oldest: Mutex::new(()),
            calls_since_break: AtomicUsize::default(),
            is_in_break: AtomicBool::default(),
            break_ended: Notify::new(),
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
        self.wait_for_room().await;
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

    /// After a break, bursts go until the next break is due. The oldest burst waits for at most one break. Otherwise
    /// newer bursts on other threads could starve it.
    async fn wait_for_room(self: &Arc<Self>) {
        let after_one_break = async {
            let _oldest = self.oldest.lock().await;
            self.wait_if_break_is_due().await;
        };
        let until_no_break_is_due = async { while self.wait_if_break_is_due().await {} };
        tokio::select! {
            biased;
            () = after_one_break => {}
            () = until_no_break_is_due => {}
        }
    }

    /// Returns whether it has waited.
    async fn wait_if_break_is_due(self: &Arc<Self>) -> bool {
        let ended = self.break_ended.notified();
        let is_due = self.is_full() || self.calls_since_break.load(Relaxed) >= QUEUED_CALLS_MAX;
        if is_due {
            // The break has its own task. A connection could close meanwhile, or count one round several times.
            if !self.is_in_break.swap(true, SeqCst) {
                TokioSpawn.spawn("break between bursts", Box::pin(Arc::clone(self).take_break()));
            }
            ended.await;
        }
        is_due
    }

    async fn take_break(self: Arc<Self>) {
        // The count may include many calls from before the overload.
        let calls = self
            .calls_since_break
            .load(Relaxed)
            .min(CONNECTION_STREAMS_MAX as usize);
        for _ in 0..calls / QUEUED_CALLS_MAX {
            let_other_tasks_run(&SystemClock).await;
        }
        while self.is_full() {
            SystemClock.sleep(READ_PAUSE).await;
        }
        self.calls_since_break.store(0, Relaxed);
        self.is_in_break.store(false, SeqCst);
        self.break_ended.notify_waiters();
    }
}

/// Takes almost no time if the other tasks are idle.
async fn let_other_tasks_run(clock: &dyn Clock) {
    let end = clock.now() + BREAK_ROUNDS_TIME_MAX;
    for _ in (0..BREAK_ROUNDS).take_while(|_| clock.now() < end) {
        tokio::task::yield_now().await;
    }
}

impl QueueOfConnection {
    pub fn add_call(self: &Arc<Self>) -> QueuedCall {
        let is_reserved = self.calls.fetch_add(1, Relaxed) < QUEUED_CALLS_RESERVED;
        if !is_reserved {
            self.port.calls.fetch_add(1, Relaxed);
            self.port.calls_since_break.fetch_add(1, Relaxed);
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
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::clock::paused;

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

    /// Symptom: behind 80,000 calls, a single call of another client took 2 s.
    #[tokio::test]
    async fn bursts_keep_their_order_and_other_tasks_run_between_them() {
        const BURSTS: usize = 6;
        let (port, (sender, mut turns)) = (QueueOfPort::new(), tokio::sync::mpsc::unbounded_channel());
        let calls = fill(&port);
        for number in 0..BURSTS {
            // Its first read shows only a few of its calls.
            let turn = connect(&port).wait_for_turn(10).unwrap();
            let (port, sender) = (Arc::clone(&port), sender.clone());
            let burst = turn.map(move |()| {
                drop(fill(&port));
                sender.send(number).unwrap();
            });
            TokioSpawn.spawn("burst", Box::pin(burst));
        }
        drop(calls);
        for number in 0..BURSTS {
            assert_eq!(turns.recv().await, Some(number));
            assert!(turns.is_empty(), "no break after burst {number}");
        }
    }

    /// Symptom: with two threads, one of 16 equal clients got no reply for 4 s.
    #[tokio::test]
    async fn the_oldest_burst_goes_even_if_a_newer_one_runs_first() {
        let port = QueueOfPort::new();
        let calls = fill(&port);
        let [mut older, newer] = [(); 2].map(|()| connect(&port).wait_for_turn(10).unwrap());
        assert!(older.as_mut().now_or_never().is_none());
        drop(calls);
        newer.await;
        let _calls = fill(&port);
        assert!(older.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_break_has_fewer_rounds_if_they_are_slow() {
        for (time_of_round, expected) in [(Duration::ZERO, BREAK_ROUNDS), (BREAK_ROUNDS_TIME_MAX / 4, 4)] {
            let (clock, mut rounds) = (paused::clock(), 0);
            let mut running = pin!(let_other_tasks_run(&*clock));
            while running.as_mut().now_or_never().is_none() {
                tokio::time::advance(time_of_round).await;
                rounds += 1;
            }
            assert_eq!(rounds, expected);
        }
    }

    #[test]
    fn reserved_calls_do_not_fill_the_port() {
        let port = QueueOfPort::new();
        let _calls = Vec::from_iter((0..QUEUED_CALLS_MAX).map(|_| connect(&port).add_call()));
        assert!(!port.is_full());
    }
}
