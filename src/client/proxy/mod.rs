//! The calls of REST and etcd that need several requests.
//!
//! Such a call waits in a line for hours, or renews a lease in many
//! partitions. The node sends these requests with a [`Client`] of its own. All state is in the partitions, so the next
//! call may go to any node. This module knows no wire format, and also runs in the simulation.

mod leases;
mod observe;
mod waiting;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};

use super::Client;
use crate::types::Identity;
pub use leases::{LeaseId, LeaseStatus};
pub use observe::{Holders, Observed};

/// Waits in lines and keeps leases for other clients. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Proxy {
    client: Client,
    partitions: u32,
    /// The leases of each identity are its private sessions.
    identity: Identity,
    /// One permit for each place in a line.
    places: Arc<Semaphore>,
    /// See [`crate::limits::CONNECTION_LEASE_REQUESTS_MAX`].
    lease_permits: Arc<Semaphore>,
    /// Its sender is dropped when the node stops. `None` if the proxy is not told of a stop.
    running: Option<watch::Receiver<()>>,
}

impl Proxy {
    /// A proxy for `identity`, in a cluster with this number of partitions. All proxies of a node share `places`, and
    /// those of a connection share `lease_permits`.
    #[must_use]
    pub const fn new(
        client: Client,
        partitions: u32,
        identity: Identity,
        places: Arc<Semaphore>,
        lease_permits: Arc<Semaphore>,
    ) -> Self {
        Self {
            client,
            partitions,
            identity,
            places,
            lease_permits,
            running: None,
        }
    }

    /// The same proxy, for a node that drops the sender of `running` when it stops.
    #[must_use]
    pub fn with_stop(self, running: watch::Receiver<()>) -> Self {
        let running = Some(running);
        Self { running, ..self }
    }

    fn has_stopped(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.has_changed().is_err())
    }

    /// Sleeps for `time`, or until the node stops.
    async fn sleep_until_stop(&self, time: Duration) {
        let sleep = self.client.env().clock.sleep(time);
        let Some(mut running) = self.running.clone() else {
            return sleep.await;
        };
        tokio::select! {
            biased;
            _ = running.changed() => {}
            () = sleep => {}
        }
    }

    /// The client that sends its requests.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }
}
