//! A simulated core: it runs the tasks of one node, and is then busy for the time that their work costs.
//!
//! Events that arrive meanwhile wait. So a busy node makes larger batches, as a real one does.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kapu::env::{BoxFuture, Spawn};
use tokio::sync::mpsc;

use crate::world::{true_ns, true_sleep};

/// The kinds of work.
#[derive(Clone, Copy)]
pub enum Work {
    Request,
    Message,
    Frame,
    Commit,
    Byte,
}

/// By [`Work`]: its name, and the nanoseconds for one unit. Sender and receiver both pay for frames, messages and
/// bytes. `sim/README.md` says how they were measured.
pub const COSTS: [(&str, u64); 5] = [
    ("requests of clients", 5_600),
    ("messages", 7_000),
    ("frames", 55_000),
    ("commits", 75_000),
    ("bytes", 8),
];

/// The work of a core during some time.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    /// By [`Work`].
    pub busy_ns: [u64; COSTS.len()],
    pub total_ns: u64,
}

impl Usage {
    pub fn busy_percent(&self) -> u64 {
        (100 * self.busy_ns.iter().sum::<u64>() / self.total_ns).min(100)
    }
}

pub struct Core {
    tasks: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    account: Mutex<Account>,
}

#[derive(Default)]
struct Account {
    unpaid_ns: u64,
    busy_ns: [u64; COSTS.len()],
    since_ns: u64,
}

impl Core {
    pub fn start() -> Arc<Self> {
        let (tasks, new) = mpsc::unbounded_channel();
        let core = Arc::new(Self {
            tasks,
            account: Mutex::default(),
        });
        madsim::task::spawn(Arc::clone(&core).run(new));
        core
    }

    async fn run(self: Arc<Self>, mut new: mpsc::UnboundedReceiver<BoxFuture<'static, ()>>) {
        let mut tasks = FuturesUnordered::new();
        loop {
            let work = poll_fn(|context| {
                while let Poll::Ready(Some(task)) = new.poll_recv(context) {
                    tasks.push(task);
                }
                while tasks.poll_next_unpin(context) == Poll::Ready(Some(())) {}
                match std::mem::take(&mut self.account().unpaid_ns) {
                    0 => Poll::Pending,
                    ns => Poll::Ready(Duration::from_nanos(ns)),
                }
            });
            true_sleep(work.await).await;
        }
    }

    /// Records work of the running task.
    pub fn charge(&self, work: Work, units: usize) {
        let (mut account, ns) = (self.account(), COSTS[work as usize].1 * units as u64);
        account.unpaid_ns += ns;
        account.busy_ns[work as usize] += ns;
    }

    /// The work since the last call.
    pub fn take_usage(&self) -> Usage {
        let (mut account, now) = (self.account(), true_ns());
        Usage {
            busy_ns: std::mem::take(&mut account.busy_ns),
            total_ns: now - std::mem::replace(&mut account.since_ns, now),
        }
    }

    /// A queue whose items are handled on this core, in order, and `delay` after they were sent at the earliest.
    pub fn queue<T: Send + 'static>(
        self: &Arc<Self>,
        delay: Duration,
        mut handle: impl FnMut(&Self, T) + Send + 'static,
    ) -> Queue<T> {
        let (core, (sender, mut items)) = (Arc::clone(self), mpsc::unbounded_channel::<(u64, T)>());
        let serve = async move {
            while let Some((sent_ns, item)) = items.recv().await {
                if let Some(left) = delay.checked_sub(Duration::from_nanos(true_ns() - sent_ns)) {
                    true_sleep(left).await;
                }
                handle(&core, item);
            }
        };
        self.spawn("queue", Box::pin(serve));
        Queue(sender)
    }

    fn account(&self) -> MutexGuard<'_, Account> {
        self.account.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Spawn for Core {
    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) {
        drop(self.tasks.send(future));
    }

    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.spawn(name, future);
    }
}

pub struct Queue<T>(mpsc::UnboundedSender<(u64, T)>);

impl<T> Queue<T> {
    pub fn send(&self, item: T) {
        drop(self.0.send((true_ns(), item)));
    }
}
