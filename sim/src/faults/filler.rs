//! Tools for faults that need entries in a log, or rows in a state, whatever the clients do.

use std::time::Duration;

use kapu::lock::{Acquire, Command, HoldId, Request};
use kapu::service::LockHandle;
use kapu::types::{AcquisitionId, Info, Owner, Resource};

use super::leaders::ELECTION_MAX;
use crate::cluster::{Cluster, SNAPSHOT_MESSAGE_BYTES};
use crate::world::true_sleep;

/// The time between two commands. Without it, they would share an entry.
const PACE: Duration = Duration::from_millis(1);
/// The lease of a large lock.
const LARGE_TTL_MS: u64 = 5_000;

/// Lets `node` append entries that change nothing.
pub async fn append_noops(cluster: &Cluster, partition: u32, node: u64, entries: u32) {
    let Some(handle) = cluster.handle(node) else { return };
    let unlock = Request::Command(Command::Unlock {
        resource: name_in(partition, handle.partitions(), "unused"),
        owner: nobody(),
        hold: HoldId::Any,
    });
    let handle = LockHandle::new(handle);
    for _ in 0..entries {
        handle.submit(unlock.clone(), ELECTION_MAX, Box::new(drop));
        true_sleep(PACE).await;
    }
}

/// Asks `node` for a lock whose row fills one message of a snapshot. Its name begins with `prefix`.
pub fn take_large_lock(cluster: &Cluster, partition: u32, node: u64, prefix: &str) {
    let Some(handle) = cluster.handle(node) else { return };
    let resource = name_in(partition, handle.partitions(), prefix);
    let wanted = Acquire {
        info: Info::new(&"x".repeat(SNAPSHOT_MESSAGE_BYTES)).expect("it is short"),
        ..Acquire::new(resource, nobody(), LARGE_TTL_MS, AcquisitionId::default())
    };
    LockHandle::new(handle).submit(wanted.into(), ELECTION_MAX, Box::new(drop));
}

fn name_in(partition: u32, partitions: u32, prefix: &str) -> Resource {
    let mut names = (0..).map(|number| Resource::new(&format!("{prefix}/{number}")).expect("it is short"));
    let name = names.find(|name| name.partition(partitions).0 == partition);
    name.expect("each partition has names")
}

fn nobody() -> Owner {
    Owner::new(b"nobody").expect("it is short")
}
