//! The limit for calls whose task has not run yet.
//!
//! With HTTP/2, hyper spawns a task for each call that it reads. All other limits apply only when this task runs. Until
//! then, it takes kilobytes of memory, and delays the tasks of Raft that are queued behind it.
//!
//! Usually a connection passes all that has arrived to `h2`. At [`QUEUED_CALLS_MAX`], it passes only
//! [`QUEUED_CALLS_RESERVED`] calls, and pauses until their tasks have run. It holds back the rest of that read, and
//! later bytes stay in the socket. So a client with few calls does not wait for all calls of the others.
//!
//! While any connection pauses, each one passes only an equal share of [`QUEUED_CALLS_SHARED`]. Otherwise the first
//! connection that finds room would take all of it, again and again.
//!
//! Calls of HTTP/1 and of peers are never held back.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::limits::{QUEUED_CALLS_MAX, QUEUED_CALLS_RESERVED, QUEUED_CALLS_SHARED, READ_PAUSE};

/// Counts the queued calls of a port. The queue itself is that of tokio.
#[derive(Default)]
pub struct QueueOfPort {
    calls: AtomicUsize,
    paused_connections: AtomicUsize,
}

/// Counts the queued calls of one connection.
pub struct QueueOfConnection {
    port: Arc<QueueOfPort>,
    calls: AtomicUsize,
}

/// Counts one call, until this is dropped.
pub struct QueuedCall(Arc<QueueOfConnection>);

/// Decides how many calls a connection may read.
pub struct Throttle {
    queue: Arc<QueueOfConnection>,
    /// The used part of the share. `h2` reads calls before hyper queues them, so they count from the read.
    used: usize,
    pause: Option<BoxFuture<'static, ()>>,
}

impl QueueOfPort {
    pub fn add_connection(self: &Arc<Self>) -> Arc<QueueOfConnection> {
        Arc::new(QueueOfConnection {
            port: Arc::clone(self),
            calls: AtomicUsize::default(),
        })
    }

    /// How many calls a connection may read between two pauses. `None` if there is no limit.
    fn share(&self) -> Option<usize> {
        match (self.calls.load(Relaxed), self.paused_connections.load(Relaxed)) {
            (QUEUED_CALLS_MAX.., _) => Some(QUEUED_CALLS_RESERVED),
            (_, 0) => None,
            (_, others) => Some(QUEUED_CALLS_RESERVED.max(QUEUED_CALLS_SHARED / (others + 1))),
        }
    }
}

impl QueueOfConnection {
    pub fn add_call(self: &Arc<Self>) -> QueuedCall {
        self.port.calls.fetch_add(1, Relaxed);
        self.calls.fetch_add(1, Relaxed);
        QueuedCall(Arc::clone(self))
    }
}

impl Drop for QueuedCall {
    fn drop(&mut self) {
        self.0.port.calls.fetch_sub(1, Relaxed);
        self.0.calls.fetch_sub(1, Relaxed);
    }
}

impl Throttle {
    pub const fn new(queue: Arc<QueueOfConnection>) -> Self {
        Self {
            queue,
            used: 0,
            pause: None,
        }
    }

    /// The maximum number of calls in the next read, which is at least 1.
    pub fn poll_allowed_calls(&mut self, context: &mut Context<'_>) -> Poll<usize> {
        loop {
            ready!(self.poll_pause(context));
            let Some(share) = self.queue.port.share() else {
                self.used = 0;
                return Poll::Ready(usize::MAX);
            };
            if self.used < share {
                return Poll::Ready(share - self.used);
            }
            self.pause = Some(SystemClock.sleep(READ_PAUSE));
            self.queue.port.paused_connections.fetch_add(1, Relaxed);
        }
    }

    pub const fn count_read(&mut self, calls: usize) {
        self.used += calls;
    }

    /// Ends the pause when its time is over.
    pub fn poll_pause(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.end_pause();
        }
        Poll::Ready(())
    }

    fn end_pause(&mut self) {
        if self.pause.take().is_some() {
            self.queue.port.paused_connections.fetch_sub(1, Relaxed);
            // Calls that are still queued count towards the next share.
            self.used = self.queue.calls.load(Relaxed);
        }
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.end_pause();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    async fn allowed_calls(throttle: &mut Throttle) -> Poll<usize> {
        tokio::select! {
            biased;
            calls = poll_fn(|context| throttle.poll_allowed_calls(context)) => Poll::Ready(calls),
            () = SystemClock.sleep(10 * READ_PAUSE) => Poll::Pending,
        }
    }

    fn two_connections() -> [Throttle; 2] {
        let port = Arc::<QueueOfPort>::default();
        [(); 2].map(|()| Throttle::new(port.add_connection()))
    }

    fn read(throttle: &mut Throttle, calls: usize) -> Vec<QueuedCall> {
        throttle.count_read(calls);
        (0..calls).map(|_| throttle.queue.add_call()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn at_the_limit_a_connection_waits_only_for_its_own_calls() {
        let [mut own, mut other] = two_connections();
        let other_calls = read(&mut other, QUEUED_CALLS_MAX);
        let reserved = Poll::Ready(QUEUED_CALLS_RESERVED);
        assert_eq!(allowed_calls(&mut own).await, reserved);
        let own_calls = read(&mut own, QUEUED_CALLS_RESERVED);
        assert_eq!(allowed_calls(&mut own).await, Poll::Pending);
        drop(own_calls);
        assert_eq!(allowed_calls(&mut own).await, reserved);
        drop(other_calls);
        assert_eq!(allowed_calls(&mut own).await, Poll::Ready(usize::MAX));
    }

    /// Symptom: of 16 equal clients, one got 4,095 replies a second, and another one 280.
    #[tokio::test(start_paused = true)]
    async fn a_connection_leaves_room_for_a_paused_one_until_that_closes() {
        let [mut own, mut other] = two_connections();
        let other_calls = read(&mut other, QUEUED_CALLS_MAX);
        assert_eq!(allowed_calls(&mut other).await, Poll::Pending);
        drop(other_calls);
        assert_eq!(allowed_calls(&mut own).await, Poll::Ready(QUEUED_CALLS_SHARED / 2));
        drop(other);
        assert_eq!(allowed_calls(&mut own).await, Poll::Ready(usize::MAX));
    }
}
