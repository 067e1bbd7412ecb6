//! The readiness of the node, shared by all health watches.
//!
//! A check looks at each partition, and a gRPC client with health checking keeps a watch on each of its connections. So
//! one task runs the check, and notifies all watches.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::{Backend, Options};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Readiness {
    backend: Arc<dyn Backend>,
    is_ready: watch::Sender<bool>,
}

impl Readiness {
    /// Starts the task, which runs until `stopped` completes. It checks only while there is a watch.
    pub fn start(
        backend: Arc<dyn Backend>,
        options: &Options,
        stopped: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let readiness = Self {
            backend,
            is_ready: watch::Sender::new(false),
        };
        let (shared, clock) = (readiness.clone(), Arc::clone(&options.clock));
        let task = async move {
            tokio::pin!(stopped);
            loop {
                tokio::select! {
                    biased;
                    () = &mut stopped => return,
                    () = clock.sleep(CHECK_INTERVAL) => if shared.is_ready.receiver_count() > 0 {
                        shared.check();
                    },
                }
            }
        };
        options.spawn.spawn("readiness", Box::pin(task));
        readiness
    }

    /// The first value is current. Later ones are up to [`CHECK_INTERVAL`] late.
    pub fn watch(&self) -> watch::Receiver<bool> {
        self.check();
        self.is_ready.subscribe()
    }

    /// Runs under the lock of the channel, so that an older result never replaces a newer one.
    fn check(&self) {
        self.is_ready.send_if_modified(|last| {
            let is_ready = self.backend.not_ready().is_none();
            std::mem::replace(last, is_ready) != is_ready
        });
    }
}
