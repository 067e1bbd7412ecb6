//! A follower gets only a part of a snapshot, and then needs a newer one.
//!
//! Other faults rarely cause this: a transfer takes a few milliseconds.

use std::time::Duration;

use kapu::status::PartitionStatus;
use kapu::types::PartitionId;
use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::Inject;
use super::deposed_leader::{leader, leader_and_follower};
use super::noops::append_noops;
use super::schedule::Random;
use crate::cluster::{Cluster, wait_until};
use crate::nemesis::Injector;
use crate::world::true_sleep;

/// The leader appends this many entries, and pauses, until it has compacted its log.
const ENTRIES: u32 = 20;
const PAUSE: Duration = Duration::from_millis(200);
/// After this many pauses, the fault goes on without a snapshot.
const PAUSES_MAX: u32 = 20;
/// The delay of the follower's requests, so that the link is cut before the next rows are sent.
const REQUEST_DELAY: Duration = Duration::from_millis(30);
/// Maximum time until the follower has the first rows.
const FIRST_ROWS_MAX: Duration = Duration::from_secs(1);

/// A follower of `partition` is cut off until it needs a snapshot. When it has the first rows, it is cut off again,
/// until that snapshot is too old.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BrokenSnapshot {
    partition: u32,
}

impl BrokenSnapshot {
    pub fn draw(random: &mut Random<'_>) -> Self {
        Self {
            partition: random.rng.random_range(0..random.options.partitions),
        }
    }

    /// The leader, and the status of its replica.
    fn leading(&self, cluster: &Cluster) -> Option<(u64, PartitionStatus)> {
        let (node, _) = leader(cluster, self.partition)?;
        let status = cluster.status(node)?;
        Some((node, status.replica(PartitionId(self.partition))?.clone()))
    }

    /// Appends entries until the leader has removed all that it has now.
    async fn compact(&self, cluster: &Cluster) {
        let Some((_, before)) = self.leading(cluster) else {
            return;
        };
        for _ in 0..PAUSES_MAX {
            match self.leading(cluster) {
                Some((_, now)) if now.base > before.last => return,
                Some((node, _)) => append_noops(cluster, self.partition, node, ENTRIES).await,
                None => {}
            }
            true_sleep(PAUSE).await;
        }
    }
}

impl Inject for BrokenSnapshot {
    fn partition(&self) -> Option<u32> {
        Some(self.partition)
    }

    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let Some((_, follower)) = leader_and_follower(cluster, self.partition) else {
            return cluster.skip_fault();
        };
        let fall_behind = || injector.cut_during(injector.from_peers(follower), self.compact(cluster));
        fall_behind().await;
        let requests = || cluster.recorder().further_rows_requests(follower, self.partition);
        let before = requests();
        let mut has_rows = false;
        let first_rows = async { has_rows = wait_until(FIRST_ROWS_MAX, || requests() > before).await };
        let to_peers = injector.ways(|from, _| from == follower);
        injector.delay_during(to_peers, REQUEST_DELAY, first_rows).await;
        if has_rows {
            fall_behind().await;
        }
    }
}
