//! Lets the tasks of watchers run a few at a time.
//!
//! tokio has no priorities, and each step of Raft waits for all tasks that are ready. When a leader fails, all its
//! watchers wake up, and then try again and again. With tens of thousands of them, no election would end in time.
//! So they wait here, and not in the queue of the scheduler.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use tokio::sync::mpsc::{self, UnboundedSender};

use crate::clock::BoxFuture;
use crate::env::Spawn;
use crate::limits::WATCHERS_PER_ROUND;
use crate::server::after_ready_tasks;

/// The wakers of ready watches, oldest first. The channel needs no limit: a watch adds one entry for each future that
/// it awaits.
pub struct WakeQueue(UnboundedSender<Waker>);

impl WakeQueue {
    /// Starts the task that empties the queue. It ends after the queue and its requests.
    pub fn start(spawn: &dyn Spawn) -> Self {
        let (queue, mut ready) = mpsc::unbounded_channel();
        let wake_in_rounds = async move {
            let mut round = Vec::new();
            while ready.recv_many(&mut round, WATCHERS_PER_ROUND).await > 0 {
                round.drain(..).for_each(Waker::wake);
                after_ready_tasks().await;
            }
        };
        spawn.spawn("wake watchers", Box::pin(wake_in_rounds));
        Self(queue)
    }

    /// The same request, but it wakes its task through this queue.
    pub fn throttle<'a, T: 'a>(&'a self, mut request: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        Box::pin(poll_fn(move |context| {
            let (task, queue) = (context.waker().clone(), self.0.clone());
            let waker = Waker::from(Arc::new(QueuedWaker { task, queue }));
            request.as_mut().poll(&mut Context::from_waker(&waker))
        }))
    }
}

struct QueuedWaker {
    task: Waker,
    queue: UnboundedSender<Waker>,
}

impl Wake for QueuedWaker {
    fn wake(self: Arc<Self>) {
        // An error means that the runtime is ending.
        let _ = self.queue.send(self.task.clone());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::task::JoinSet;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::env::TokioSpawn;

    const WATCHERS: usize = 100 * WATCHERS_PER_ROUND;

    /// Wakes all watchers at once. Returns the most of them that run during one step of another task.
    async fn most_watchers_in_one_step() -> usize {
        let (queue, failure) = (Arc::new(WakeQueue::start(&TokioSpawn)), CancellationToken::new());
        let (waiting, mut tasks) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
        for _ in 0..WATCHERS {
            let (queue, failure, waiting) = (Arc::clone(&queue), failure.clone(), Arc::clone(&waiting));
            tasks.spawn(async move {
                waiting.fetch_add(1, Ordering::Relaxed);
                queue.throttle(Box::pin(failure.cancelled())).await;
                waiting.fetch_sub(1, Ordering::Relaxed);
            });
        }
        let mut other = JoinSet::new();
        other.spawn(async move {
            while waiting.load(Ordering::Relaxed) < WATCHERS {
                after_ready_tasks().await;
            }
            failure.cancel();
            let (mut before, mut most) = (WATCHERS, 0);
            while before > 0 {
                after_ready_tasks().await;
                let left = waiting.load(Ordering::Relaxed);
                (before, most) = (left, most.max(before - left));
            }
            most
        });
        other.join_all().await[0]
    }

    #[tokio::test]
    async fn other_tasks_wait_for_only_one_round_of_watchers() {
        assert_eq!(most_watchers_in_one_step().await, WATCHERS_PER_ROUND);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_same_holds_for_the_scheduler_for_several_threads() {
        assert_eq!(most_watchers_in_one_step().await, WATCHERS_PER_ROUND);
    }
}
