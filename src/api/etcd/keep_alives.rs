//! Answers a stream of keep-alives, and keeps those that wait for a leader from filling it.
//!
//! A full stream is not read, so the leases of healthy partitions would end too. Kahuna replies `MustRetry` in this
//! case; etcd's protocol has no such reply. So a *slow* keep-alive returns the permits of its stream and its
//! connection, and takes one of the node. It is slow if all of this is true:
//!
//! - It has run for [`limits::KEEP_ALIVE_SLOW_AFTER`].
//! - Some partition has no leader. In a cluster that is only busy, more keep-alives would all get slower, and time out.
//! - Its stream is crowded. Otherwise thousands of clients with one lease each would take all permits of the node.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, TryStreamExt as _};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use crate::api::streams::{StreamTask, answer_with_permits};
use crate::clock::Clock;
use crate::limits;
use crate::server::ConnectionState;

/// The room for the slow keep-alives of all streams of a node.
pub struct SlowKeepAlives {
    permits: Semaphore,
    clock: Arc<dyn Clock>,
    lacks_leader: Box<dyn Fn() -> bool + Send + Sync>,
    /// The last result of `lacks_leader`, and until when it is used. That function looks at each partition.
    last_check: Mutex<(bool, Duration)>,
}

impl SlowKeepAlives {
    pub fn new(clock: Arc<dyn Clock>, lacks_leader: impl Fn() -> bool + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            permits: Semaphore::new(limits::SLOW_KEEP_ALIVES_MAX),
            clock,
            lacks_leader: Box::new(lacks_leader),
            last_check: Mutex::default(),
        })
    }

    /// Returns a permit when a keep-alive that begins now has become slow.
    async fn permit(&self, is_crowded: impl Fn() -> bool) -> SemaphorePermit<'_> {
        loop {
            self.clock.sleep(limits::KEEP_ALIVE_SLOW_AFTER).await;
            if is_crowded()
                && self.lacks_leader()
                && let Ok(permit) = self.permits.try_acquire()
            {
                return permit;
            }
        }
    }

    fn lacks_leader(&self) -> bool {
        let now = self.clock.now();
        let (result, until) = &mut *self.last_check.lock().unwrap_or_else(PoisonError::into_inner);
        if now >= *until {
            (*result, *until) = ((self.lacks_leader)(), now + limits::KEEP_ALIVE_SLOW_AFTER);
        }
        *result
    }
}

/// Like [`crate::api::streams::answer_each`], with more room for slow keep-alives.
pub fn answer_keep_alives<R, T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
    task: StreamTask,
    connection: ConnectionState,
    slow: Arc<SlowKeepAlives>,
    requests: impl Stream<Item = Result<R, Status>>,
    answer: impl Fn(R) -> F,
) -> impl Stream<Item = Result<T, Status>> {
    let stream_permits = Arc::new(Semaphore::new(limits::STREAM_REQUESTS_MAX));
    let requests = requests.and_then({
        let permits = Arc::clone(&stream_permits);
        // The semaphore is never closed, so each `permit` is `Ok`.
        move |request| Arc::clone(&permits).acquire_owned().map(|permit| Ok((request, permit)))
    });
    let is_crowded =
        move || limits::STREAM_REQUESTS_MAX - stream_permits.available_permits() > limits::STREAM_CROWDED_ABOVE;
    let answer = move |(request, of_stream), of_connection| {
        let (mut work, slow, is_crowded) = (Box::pin(answer(request)), Arc::clone(&slow), is_crowded.clone());
        async move {
            let permits = (of_stream, of_connection);
            tokio::select! {
                biased;
                reply = &mut work => Ok((reply?, Some(permits))),
                _of_node = slow.permit(is_crowded) => {
                    drop(permits);
                    // The reply keeps no permit of the node: a client that does not read could take them all.
                    Ok((work.await?, None))
                }
            }
        }
    };
    answer_with_permits(limits::STREAM_KEEP_ALIVES_MAX, task, connection, requests, answer)
        .map_ok(|(reply, _permits)| reply)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::{StreamExt as _, stream};

    use super::*;
    use crate::clock::paused;
    use crate::env::TokioSpawn;

    /// The replies to `count` keep-alives, of which the first `hung` never end.
    fn keep_alives(count: usize, hung: usize, lacks_leader: bool) -> impl Stream<Item = usize> + Unpin {
        let answer = move |number| async move {
            if number < hung {
                std::future::pending::<()>().await;
            }
            Ok(number)
        };
        let (task, requests) = (StreamTask::start(&TokioSpawn), stream::iter((0..count).map(Ok)));
        let slow = SlowKeepAlives::new(paused::clock(), move || lacks_leader);
        let replies = answer_keep_alives(task, ConnectionState::default(), slow, requests, answer);
        Box::pin(replies.map(Result::unwrap))
    }

    #[tokio::test(start_paused = true)]
    async fn slow_keep_alives_have_a_higher_limit_only_while_a_leader_is_missing() {
        let (low, high) = (limits::STREAM_REQUESTS_MAX, limits::STREAM_KEEP_ALIVES_MAX);
        for (lacks_leader, hung, expected) in [
            (false, low - 1, Some(low - 1)),
            (false, low, None),
            (true, high - 1, Some(high - 1)),
            (true, high, None),
        ] {
            let timeout = paused::clock().sleep(100 * limits::KEEP_ALIVE_SLOW_AFTER);
            assert_eq!(
                keep_alives(hung + 1, hung, lacks_leader)
                    .take_until(timeout)
                    .next()
                    .await,
                expected
            );
        }
    }

    /// Symptom: while a leader was missing, 64 streams used up the permits of their connection, which ends a stream.
    #[tokio::test(start_paused = true)]
    async fn only_crowded_streams_take_permits_of_the_node_and_none_of_them_ends() {
        let streams = limits::CONNECTION_STREAM_REQUESTS_MAX / limits::STREAM_REQUESTS_MAX;
        let (few, all) = (limits::STREAM_CROWDED_ABOVE, limits::SLOW_KEEP_ALIVES_MAX);
        for (count, expected, expected_slow) in [
            (few, streams * few, 0),
            (1_000, streams * limits::STREAM_REQUESTS_MAX + all, all),
        ] {
            let (connection, clock, started) = (ConnectionState::default(), paused::clock(), Cell::new(0));
            let slow = SlowKeepAlives::new(clock.clone(), || true);
            let hang = |_| {
                started.update(|count| count + 1);
                std::future::pending::<Result<(), _>>()
            };
            let open = |_| {
                let (task, requests) = (StreamTask::start(&TokioSpawn), stream::iter((0..count).map(Ok)));
                Box::pin(answer_keep_alives(
                    task,
                    connection.clone(),
                    slow.clone(),
                    requests,
                    hang,
                ))
            };
            let mut replies = stream::select_all((0..streams).map(open));
            let timeout = clock.sleep(10 * limits::KEEP_ALIVE_SLOW_AFTER);
            assert_eq!(replies.by_ref().take_until(timeout).count().await, 0);
            assert_eq!(started.get(), expected);
            assert_eq!(all - slow.permits.available_permits(), expected_slow);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_slowly_does_not_get_the_higher_limit() {
        let (connection, clock) = (ConnectionState::default(), paused::clock());
        let (task, permits) = (StreamTask::start(&TokioSpawn), connection.stream_permits());
        let replies = answer_keep_alives(
            task,
            connection,
            SlowKeepAlives::new(clock.clone(), || true),
            stream::repeat(Ok(())),
            async |()| Ok(()),
        );
        let pause = |_| clock.sleep(2 * limits::KEEP_ALIVE_SLOW_AFTER);
        let mut replies = Box::pin(replies);
        replies.by_ref().take(10).for_each(pause).await;
        assert!(limits::CONNECTION_STREAM_REQUESTS_MAX - permits.available_permits() < limits::STREAM_REQUESTS_MAX);
    }
}
