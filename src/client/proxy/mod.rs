//! The calls of REST and etcd that need several requests.
//!
//! Such a call waits in a line for hours, or renews a lease in many partitions. The node sends these requests with a
//! [`Client`] of its own. All state is in the partitions, so the next call may go to any node. This module knows no
//! wire format. Leases and their locks also run in the simulation; `Observe` and `Proclaim` do not.

mod leases;
mod observe;
mod permits;
mod waiting;

use tokio_util::sync::CancellationToken;

use super::{Client, ClientError};
use crate::types::Identity;
pub use leases::LeaseStatus;
pub use observe::{Holders, Observed};
pub use permits::ProxyPermits;
pub(crate) use waiting::LATE_MAX;

/// The message for a call that a stopping node ends or refuses.
pub const STOPPING: &str = "this node is stopping; repeat the call at another node";

/// The error for a call that the stop of the node has interrupted.
fn stopped() -> ClientError {
    ClientError::Unknown {
        last: STOPPING.to_owned(),
    }
}

/// Waits in lines and keeps leases for other clients. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Proxy {
    client: Client,
    partitions: u32,
    /// The leases of each identity are its private sessions.
    identity: Identity,
    permits: ProxyPermits,
    stop: CancellationToken,
}

impl Proxy {
    /// A proxy for `identity`, in a cluster with this number of partitions. The node cancels `stop` when it stops.
    #[must_use]
    pub const fn new(
        client: Client,
        partitions: u32,
        identity: Identity,
        permits: ProxyPermits,
        stop: CancellationToken,
    ) -> Self {
        Self {
            client,
            partitions,
            identity,
            permits,
            stop,
        }
    }

    /// The client that sends its requests.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }
}
