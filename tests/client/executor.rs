//! Simulated time and tasks: all tasks run until they wait, then the clock advances to the next timer.
//!
//! No real time passes and there are no threads, so a run of several minutes takes milliseconds and is deterministic.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use kapu::clock::{BoxFuture, Clock};
use kapu::env::Spawn;

/// The clock and the tasks of a test. Cheap to clone.
#[derive(Clone, Default)]
pub struct World(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    now: Duration,
    suspended: Duration,
    timers: BTreeMap<(Duration, u64), Waker>,
    timer_ids: u64,
    spawned: Vec<BoxFuture<'static, ()>>,
    /// Tasks with this name never run.
    dropped_tasks: Option<&'static str>,
}

struct Task {
    future: BoxFuture<'static, ()>,
    woken: Arc<Flag>,
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl World {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Suspends the machine for `duration`: its timers stop, but leases go on.
    pub fn suspend(&self, duration: Duration) {
        self.lock().suspended += duration;
    }

    /// Lets time pass while no task runs, as in a frozen process.
    pub fn freeze(&self, duration: Duration) {
        self.lock().now += duration;
    }

    /// Drops all new tasks with this name.
    pub fn drop_tasks(&self, name: &'static str) {
        self.lock().dropped_tasks = Some(name);
    }
}

impl Clock for World {
    fn now(&self) -> Duration {
        self.lock().now
    }

    fn now_with_suspend(&self) -> Duration {
        let state = self.lock();
        state.now + state.suspended
    }

    fn wall(&self) -> Duration {
        unreachable!("clients do not read the wall clock")
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let mut state = self.lock();
        state.timer_ids += 1;
        let key = (state.now.saturating_add(duration), state.timer_ids);
        let world = self.clone();
        Box::pin(Timer { world, key })
    }
}

impl Spawn for World {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let dropped_tasks = self.lock().dropped_tasks == Some(name);
        if !dropped_tasks {
            self.lock().spawned.push(future);
        }
    }

    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.spawn(name, future);
    }
}

struct Timer {
    world: World,
    key: (Duration, u64),
}

impl Future for Timer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.world.lock();
        if state.now >= self.key.0 {
            return Poll::Ready(());
        }
        state.timers.insert(self.key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.world.lock().timers.remove(&self.key);
    }
}

/// Runs the tasks of one world. Calls `check` after each step and each change of the clock.
pub struct Executor {
    pub world: World,
    tasks: Vec<Task>,
    check: Box<dyn FnMut()>,
}

impl Executor {
    pub fn new() -> Self {
        let (world, tasks, check) = (World::default(), Vec::new(), Box::new(|| {}));
        Self { world, tasks, check }
    }

    /// Sets a function that is called after every possible change.
    pub fn check_with(&mut self, check: impl FnMut() + 'static) {
        self.check = Box::new(check);
    }

    /// Runs `future` until it completes, together with all tasks.
    pub fn block_on<T: Send + 'static>(&mut self, future: impl Future<Output = T> + Send + 'static) -> T {
        let slot = Arc::new(Mutex::new(None));
        let result = Arc::clone(&slot);
        self.world.spawn(
            "main",
            Box::pin(async move { *slot.lock().unwrap() = Some(future.await) }),
        );
        loop {
            self.settle();
            if let Some(result) = result.lock().unwrap().take() {
                return result;
            }
            assert!(self.advance(Duration::MAX), "everything waits and no timer runs");
        }
    }

    /// Runs all tasks for `duration`.
    pub fn run_for(&mut self, duration: Duration) {
        let until = self.world.now() + duration;
        self.settle();
        while self.advance(until) {
            self.settle();
        }
        self.world.lock().now = until;
        (self.check)();
    }

    /// Polls all woken tasks until all of them wait.
    fn settle(&mut self) {
        loop {
            let spawned = std::mem::take(&mut self.world.lock().spawned);
            let woken = || Arc::new(Flag(AtomicBool::new(true)));
            self.tasks
                .extend(spawned.into_iter().map(|future| Task { future, woken: woken() }));
            let before = self
                .tasks
                .iter()
                .filter(|task| task.woken.0.load(Ordering::SeqCst))
                .count();
            if before == 0 {
                return;
            }
            self.tasks
                .retain_mut(|task| !task.woken.0.swap(false, Ordering::SeqCst) || task.is_pending());
            (self.check)();
        }
    }

    /// Advances the clock to the next timer, if there is one before `until`.
    fn advance(&mut self, until: Duration) -> bool {
        let mut state = self.world.lock();
        let Some((&(at, _), _)) = state.timers.first_key_value().filter(|((at, _), _)| *at <= until) else {
            return false;
        };
        state.now = state.now.max(at);
        while let Some(timer) = state.timers.first_entry().filter(|timer| timer.key().0 <= at) {
            timer.remove().wake();
        }
        drop(state);
        (self.check)();
        true
    }
}

impl Task {
    fn is_pending(&mut self) -> bool {
        let waker = Waker::from(Arc::clone(&self.woken));
        self.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
    }
}
