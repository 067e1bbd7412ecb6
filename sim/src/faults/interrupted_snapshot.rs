//! A follower gets only a part of a snapshot, and then needs a newer one.
//!
//! Other faults rarely cause this: a transfer takes a few milliseconds, and most states fit into one message.

use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::Inject;
use super::filler::{append_noops, take_large_lock};
use super::leaders::{leader, leader_and_follower, leading_replica};
use super::schedule::Random;
use crate::cluster::{Cluster, wait_until};
use crate::nemesis::Injector;
use crate::world::true_sleep;

/// The entries in one round, and the pause between two rounds.
const ENTRIES: u32 = 20;
const PAUSE: Duration = Duration::from_millis(200);
/// After this many rounds, the fault goes on without a snapshot.
const ROUNDS_MAX: u32 = 20;
/// The delay of the follower's requests, so that the link is cut before the next rows are sent.
const REQUEST_DELAY: Duration = Duration::from_millis(30);
/// Maximum time until the follower has the first rows.
const FIRST_ROWS_MAX: Duration = Duration::from_secs(1);
/// How long the leader is off.
const DOWN: Duration = Duration::from_millis(10);

/// A follower of `partition` is cut off until it needs a snapshot. When it has the first rows, it is cut off again,
/// until the state has changed and the leader has crashed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InterruptedSnapshot {
    partition: u32,
}

impl InterruptedSnapshot {
    pub fn draw(random: &mut Random<'_>) -> Self {
        Self {
            partition: random.rng.random_range(0..random.options.partitions),
        }
    }

    /// Makes the state large, and appends entries until the leader has compacted its log beyond its present end.
    async fn compact(&self, cluster: &Cluster) {
        let Some((node, before)) = leading_replica(cluster, self.partition) else {
            return;
        };
        for prefix in ["large-a", "large-b"] {
            take_large_lock(cluster, self.partition, node, prefix);
        }
        for _ in 0..ROUNDS_MAX {
            match leading_replica(cluster, self.partition) {
                Some((_, now)) if now.base > before.last => return,
                Some((node, _)) => append_noops(cluster, self.partition, node, ENTRIES).await,
                None => {}
            }
            true_sleep(PAUSE).await;
        }
    }

    /// Changes the state, and crashes the leader. Otherwise it would offer the same snapshot again.
    async fn replace_snapshot(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        if let Some((node, _)) = leader(cluster, self.partition) {
            take_large_lock(cluster, self.partition, node, "large-c");
            // The replicas save their rows.
            true_sleep(cluster.detection_time()).await;
            injector.crash(node, DOWN).await;
        }
    }
}

impl Inject for InterruptedSnapshot {
    fn partition(&self) -> Option<u32> {
        Some(self.partition)
    }

    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let Some((_, follower)) = leader_and_follower(cluster, self.partition) else {
            return cluster.skip_fault();
        };
        let from_peers = injector.from_peers(follower);
        injector.cut_during(from_peers.clone(), self.compact(cluster)).await;
        let requests = || cluster.recorder().snapshot_continuations(follower, self.partition);
        let before = requests();
        let mut has_rows = false;
        let first_rows = async { has_rows = wait_until(FIRST_ROWS_MAX, || requests() > before).await };
        let to_peers = injector.ways(|from, _| from == follower);
        injector.delay_during(to_peers, REQUEST_DELAY, first_rows).await;
        if has_rows {
            injector.cut_during(from_peers, self.replace_snapshot(injector)).await;
        }
    }
}
