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

use super::Client;
use crate::limits;
pub use leases::{LeaseId, LeaseStatus};
pub use observe::{Holders, Observed};

/// Waits in lines and keeps leases for other clients. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Proxy {
    client: Client,
    partitions: u32,
    /// One permit for each place in a line.
    places: Arc<Semaphore>,
}

impl Proxy {
    /// A proxy for a cluster with this number of partitions.
    #[must_use]
    pub fn new(client: Client, partitions: u32) -> Self {
        let places = Arc::new(Semaphore::new(limits::PLACES_KEPT_MAX));
        Self {
            client,
            partitions,
            places,
        }
    }

    /// The client that sends its requests.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }
}
