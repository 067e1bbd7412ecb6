//! A leader that is cut off appends many entries, and then needs a snapshot that is shorter than its log.
//!
//! Clients rarely cause this: each has one request in progress, and a leader keeps its log for a silent follower.

use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::Inject;
use super::filler::append_noops;
use super::leaders::{ELECTION_MAX, leader};
use super::schedule::Random;
use crate::cluster::{Cluster, wait_until};
use crate::nemesis::Injector;
use crate::world::true_sleep;

/// The entries of the old leader. It appends them before it notices that it has no majority.
const OLD_ENTRIES: u32 = 150;
/// The entries of the new leader: enough that its followers compact their logs.
const NEW_ENTRIES: u32 = 30;

/// The leader of `partition` is cut off from its peers. Before it returns, its successor hands over to a follower,
/// which has not kept the log for it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LongTail {
    partition: u32,
}

impl LongTail {
    pub fn draw(random: &mut Random<'_>) -> Self {
        Self {
            partition: random.rng.random_range(0..random.options.partitions),
        }
    }

    /// Lets the leader `old` of `term` and its successor append different entries.
    async fn diverge(&self, cluster: &Cluster, old: u64, term: u64) {
        append_noops(cluster, self.partition, old, OLD_ENTRIES).await;
        let successor = || leader(cluster, self.partition).filter(|(_, later)| *later > term);
        wait_until(ELECTION_MAX, || successor().is_some()).await;
        if let Some((new, _)) = successor() {
            append_noops(cluster, self.partition, new, NEW_ENTRIES).await;
            // The followers save their rows, and compact their logs.
            true_sleep(cluster.detection_time()).await;
            cluster.transfer(self.partition).await;
        }
    }
}

impl Inject for LongTail {
    fn partition(&self) -> Option<u32> {
        Some(self.partition)
    }

    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let _alone = injector.leader_lock.lock().await;
        let Some((old, term)) = leader(cluster, self.partition) else {
            return cluster.skip_fault();
        };
        let ways = injector.ways(|from, to| from == old || to == old);
        injector.cut_during(ways, self.diverge(cluster, old, term)).await;
    }
}
