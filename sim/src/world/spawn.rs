//! Tasks of the simulation. They run on the simulated machine of the task that starts them.
//!
//! Blocking work is a normal task here, and takes simulated time only while it waits. As with tokio, a panic ends only
//! its own task. The message is recorded, so that a failed assertion is reported as a violation and does not end the
//! harness.

use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use kapu::clock::BoxFuture;
use kapu::env::Spawn;

use super::true_ns;
use crate::evidence::Failure;
use crate::trace::Trace;

/// Starts tasks, and records their panics. Clones share the record.
#[derive(Clone)]
pub struct SimSpawn {
    trace: Trace,
    panics: Arc<Mutex<Vec<Failure>>>,
}

impl SimSpawn {
    /// Creates a spawner without recorded panics. It tells `trace` which task is running.
    #[must_use]
    pub fn new(trace: Trace) -> Self {
        let panics = Arc::default();
        Self { trace, panics }
    }

    /// Wraps a task of this machine: a panic ends the task and is recorded.
    pub fn guarded(
        &self,
        name: &'static str,
        machine: u64,
        future: BoxFuture<'static, ()>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let spawner = self.clone();
        Guarded {
            name,
            machine,
            future,
            spawner,
        }
    }

    /// All panics, with the machines of their tasks.
    #[must_use]
    pub fn panics(&self) -> Vec<Failure> {
        self.panics.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Spawn for SimSpawn {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        // madsim provides the number only as text.
        let machine = madsim::plugin::node().to_string().parse().unwrap_or_default();
        madsim::task::spawn(self.guarded(name, machine, future));
    }

    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.spawn(name, future);
    }
}

/// A future that catches its own panic.
struct Guarded {
    name: &'static str,
    machine: u64,
    future: BoxFuture<'static, ()>,
    spawner: SimSpawn,
}

impl Future for Guarded {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.spawner.trace.enter(self.name, self.machine);
        let polled = catch_unwind(AssertUnwindSafe(|| self.future.as_mut().poll(context)));
        self.spawner.trace.leave();
        polled.unwrap_or_else(|panic| {
            let panic = Failure {
                at_ns: true_ns(),
                node: self.machine,
                what: format!("{}: {}", self.name, panic_message(&*panic)),
            };
            let panics = &self.spawner.panics;
            panics.lock().unwrap_or_else(PoisonError::into_inner).push(panic);
            Poll::Ready(())
        })
    }
}

/// The message of a panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without words".to_owned())
}
