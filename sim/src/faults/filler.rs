//! A tool for faults that need entries in a log, whatever the clients do.

use std::time::Duration;

use kapu::lock::{Command, HoldId, Request};
use kapu::service::LockHandle;
use kapu::types::{Owner, Resource};

use super::deposed_leader::ELECTION_MAX;
use crate::cluster::Cluster;
use crate::world::true_sleep;

/// The time between two commands. Without it, they would share an entry.
const PACE: Duration = Duration::from_millis(1);

/// Lets `node` append entries that change nothing.
pub async fn append_noops(cluster: &Cluster, partition: u32, node: u64, entries: u32) {
    let Some(handle) = cluster.handle(node) else { return };
    let mut names = (0..).map(|number| Resource::new(&format!("unused/{number}")).expect("it is short"));
    let resource = names.find(|name| name.partition(handle.partitions()).0 == partition);
    let unlock = Request::Command(Command::Unlock {
        resource: resource.expect("each partition has names"),
        owner: Owner::new(b"nobody").expect("it is short"),
        hold: HoldId::Any,
    });
    let handle = LockHandle::new(handle);
    for _ in 0..entries {
        handle.submit(unlock.clone(), ELECTION_MAX, Box::new(drop));
        true_sleep(PACE).await;
    }
}
