//! The limit for calls whose task has not run yet.
//!
//! With HTTP/2, hyper spawns a task for each call that it reads. All other limits apply only when this task runs. Until
//! then, it takes kilobytes of memory, and delays the tasks of Raft that are queued behind it.
//!
//! Below [`QUEUED_CALLS_MAX`], a connection reads all that has arrived. At the limit, it reads only
//! [`CONNECTION_CALLS_RESERVED`] calls, and waits until their tasks have run. The rest stays in its socket. So no call is
//! refused, and a client with few calls does not wait for all calls of the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::limits::{CONNECTION_CALLS_RESERVED, QUEUED_CALLS_MAX, READ_PAUSE};

/// The queued calls of one connection, and those of its port.
pub struct QueuedCalls {
    of_port: Arc<AtomicUsize>,
    of_connection: AtomicUsize,
}

/// Counts one call, until this is dropped.
pub struct QueuedCall(Arc<QueuedCalls>);

/// Decides how many calls a connection may read.
#[derive(Default)]
pub struct Throttle {
    /// How many of the reserved calls are used. `h2` reads calls before hyper queues them, so they count from the read.
    used: usize,
    pause: Option<BoxFuture<'static, ()>>,
}

impl QueuedCalls {
    pub fn new(of_port: &Arc<AtomicUsize>) -> Arc<Self> {
        Arc::new(Self {
            of_port: Arc::clone(of_port),
            of_connection: AtomicUsize::default(),
        })
    }

    pub fn add(self: &Arc<Self>) -> QueuedCall {
        self.of_port.fetch_add(1, Relaxed);
        self.of_connection.fetch_add(1, Relaxed);
        QueuedCall(Arc::clone(self))
    }
}

impl Drop for QueuedCall {
    fn drop(&mut self) {
        self.0.of_port.fetch_sub(1, Relaxed);
        self.0.of_connection.fetch_sub(1, Relaxed);
    }
}

impl Throttle {
    /// The maximum number of calls in the next read, which is at least 1. `None` if there is no limit.
    pub fn poll_calls_max(&mut self, queued: &QueuedCalls, context: &mut Context<'_>) -> Poll<Option<usize>> {
        if queued.of_port.load(Relaxed) < QUEUED_CALLS_MAX {
            self.pause = None;
            self.used = 0;
            return Poll::Ready(None);
        }
        while self.used >= CONNECTION_CALLS_RESERVED {
            let pause = self.pause.get_or_insert_with(|| SystemClock.sleep(READ_PAUSE));
            ready!(pause.as_mut().poll(context));
            self.pause = None;
            self.used = queued.of_connection.load(Relaxed);
        }
        Poll::Ready(Some(CONNECTION_CALLS_RESERVED - self.used))
    }

    pub const fn count_read(&mut self, calls: usize) {
        self.used = self.used.saturating_add(calls);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    async fn calls_max(throttle: &mut Throttle, queued: &QueuedCalls) -> Poll<Option<usize>> {
        tokio::select! {
            biased;
            calls = poll_fn(|context| throttle.poll_calls_max(queued, context)) => Poll::Ready(calls),
            () = SystemClock.sleep(10 * READ_PAUSE) => Poll::Pending,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn at_the_limit_a_connection_waits_only_for_its_own_calls() {
        let (port, mut throttle) = (Arc::default(), Throttle::default());
        let [own, other] = [&port; 2].map(QueuedCalls::new);
        let other_calls = [(); QUEUED_CALLS_MAX].map(|()| other.add());
        let reserved = Poll::Ready(Some(CONNECTION_CALLS_RESERVED));
        assert_eq!(calls_max(&mut throttle, &own).await, reserved);

        throttle.count_read(CONNECTION_CALLS_RESERVED);
        let own_calls = [(); CONNECTION_CALLS_RESERVED].map(|()| own.add());
        assert_eq!(calls_max(&mut throttle, &own).await, Poll::Pending);
        drop(own_calls);
        assert_eq!(calls_max(&mut throttle, &own).await, reserved);
        drop(other_calls);
        assert_eq!(calls_max(&mut throttle, &own).await, Poll::Ready(None));
    }
}
