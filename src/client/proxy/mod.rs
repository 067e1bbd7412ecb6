//! The calls of REST and etcd that need several requests.
//!
//! Such a call waits in a line for hours, or renews a lease in many
//! partitions. The node sends these requests with a [`Client`] of its own. All state is in the partitions, so the next
//! call may go to any node. This module knows no wire format, and also runs in the simulation.

mod leases;
mod observe;
mod waiting;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::Client;
use crate::types::Identity;
pub use leases::{LeaseId, LeaseStatus};
pub use observe::{Holders, Observed};

/// The message for a call that a stopping node ends or refuses.
pub const STOPPING: &str = "this node is stopping; repeat the call at another node";

/// Waits in lines and keeps leases for other clients. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Proxy {
    client: Client,
    partitions: u32,
    /// The leases of each identity are its private sessions.
    identity: Identity,
    /// See [`crate::limits::PLACES_KEPT_MAX`]. A stopping node waits for all permits.
    places: Arc<Semaphore>,
    /// See [`crate::limits::CONNECTION_LEASE_REQUESTS_MAX`].
    lease_permits: Arc<Semaphore>,
    stop: CancellationToken,
}

impl Proxy {
    /// A proxy for `identity`, in a cluster with this number of partitions. All proxies of a node share `places`, and
    /// those of a connection share `lease_permits`. The node cancels `stop` when it stops.
    #[must_use]
    pub const fn new(
        client: Client,
        partitions: u32,
        identity: Identity,
        places: Arc<Semaphore>,
        lease_permits: Arc<Semaphore>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            client,
            partitions,
            identity,
            places,
            lease_permits,
            stop,
        }
    }

    /// The client that sends its requests.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }
}
