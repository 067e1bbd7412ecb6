//! Tells all health watches of a port whether the node is ready.
//!
//! A check looks at each partition, and a gRPC client with health checking keeps a watch on each of its connections. So
//! one task checks for all of them.

use std::sync::{Arc, Once};
use std::time::Duration;

use tokio::sync::watch;

use super::Backend;
use super::port::Port;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct Readiness {
    is_ready: watch::Sender<bool>,
    /// The task starts with the first watch, and ends when the node stops.
    task: Once,
}

impl Readiness {
    pub fn new() -> Self {
        Self {
            is_ready: watch::Sender::new(false),
            task: Once::new(),
        }
    }

    /// The first value is current. Later ones are up to [`CHECK_INTERVAL`] late.
    pub fn watch(port: &Arc<Port>) -> watch::Receiver<bool> {
        let readiness = &port.readiness;
        readiness.task.call_once(|| {
            port.options
                .spawn
                .spawn("readiness", Box::pin(check_regularly(Arc::clone(port))))
        });
        readiness.check(&*port.backend);
        readiness.is_ready.subscribe()
    }

    fn check(&self, backend: &dyn Backend) {
        let now = backend.not_ready().is_none();
        self.is_ready
            .send_if_modified(|last| std::mem::replace(last, now) != now);
    }
}

async fn check_regularly(port: Arc<Port>) {
    loop {
        tokio::select! {
            biased;
            () = port.stopped() => return,
            () = port.options.clock.sleep(CHECK_INTERVAL) => port.readiness.check(&*port.backend),
        }
    }
}
