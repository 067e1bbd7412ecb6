//! A leader needs its disk for a follower, and the read blocks, while its writes work.
//!
//! Other faults rarely make a leader read: it keeps the latest entries in memory, unless it has just started.

use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::Inject;
use super::filler::append_noops;
use super::leaders::{ELECTION_MAX, leader, leader_and_follower};
use super::schedule::Random;
use crate::cluster::{Cluster, wait_until};
use crate::nemesis::{Injector, ms};
use crate::world::true_sleep;

/// The entries that the follower misses.
const MISSED_ENTRIES: u32 = 20;
/// How long all nodes are off.
const DOWN: Duration = Duration::from_millis(10);

/// A follower of `partition` misses some entries, and then all nodes crash. The reads of the next leader block for
/// `for_ms`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StallReads {
    partition: u32,
    for_ms: u64,
}

impl StallReads {
    pub fn draw(random: &mut Random<'_>) -> Self {
        Self {
            partition: random.rng.random_range(0..random.options.partitions),
            // After 5 s, the node treats the read as hung.
            for_ms: random.rng.random_range(2_000..=12_000),
        }
    }
}

/// Blocks the reads of the chosen nodes, and lets the others read.
fn stall(cluster: &Cluster, is_chosen: impl Fn(u64) -> bool) {
    for node in cluster.nodes() {
        let disk_state = cluster.disk_state(node);
        disk_state.set_faults(|faults| faults.reads_stall = is_chosen(node));
    }
}

impl Inject for StallReads {
    fn partition(&self) -> Option<u32> {
        Some(self.partition)
    }

    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let Some((old, follower)) = leader_and_follower(cluster, self.partition) else {
            return cluster.skip_fault();
        };
        // Any node may become the next leader.
        stall(cluster, |_| true);
        let miss = async {
            append_noops(cluster, self.partition, old, MISSED_ENTRIES).await;
            injector.crash_all(DOWN).await;
        };
        injector.cut_during(injector.from_peers(follower), miss).await;
        wait_until(ELECTION_MAX, || leader(cluster, self.partition).is_some()).await;
        let next = leader(cluster, self.partition).map(|(node, _)| node);
        stall(cluster, |node| Some(node) == next);
        true_sleep(ms(self.for_ms)).await;
        stall(cluster, |_| false);
    }
}
