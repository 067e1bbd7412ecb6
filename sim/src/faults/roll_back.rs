//! A node restarts with an older copy of its disk.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Inject;
use super::schedule::OfDisks;
use crate::cluster::{Damage, wait_until};
use crate::nemesis::{Injector, RECORD_MAX, ms};
use crate::world::disk::Image;
use crate::world::true_sleep;

/// An older copy of the disk, and its use.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RollBack {
    node: u64,
    /// The copy is made during the node's current start, while the node goes on writing. The original disk is then
    /// restored only at the end of the run.
    #[serde(default)]
    is_live: bool,
    /// Age of the copy when it is used.
    age_ms: u64,
    /// How many times the node starts on the copy while it is cut off from its peers.
    isolated_starts: u64,
    /// All other nodes lose power at the same time, so they keep only durable data.
    blackout: bool,
    /// Time until the original disk is restored.
    for_ms: u64,
}

impl RollBack {
    pub const fn draw(random: &mut OfDisks) -> Self {
        Self {
            node: random.node,
            is_live: random.choice.is_multiple_of(2),
            age_ms: random.age_ms,
            isolated_starts: random.starts,
            blackout: random.blackout,
            // The copy is used for long, because it does harm only if the node gets requests meanwhile.
            for_ms: 3 * random.for_ms,
        }
    }

    /// A copy of the disk, made while its node runs and goes on writing. None if the disks of the other members do not
    /// record later commits in time.
    async fn live_image(&self, injector: &Injector) -> Option<Image> {
        let (cluster, node) = (&injector.cluster, self.node);
        wait_until(RECORD_MAX, || cluster.starts(node).is_some()).await;
        let (image, starts, commits) = (
            cluster.disk_state(node).image(),
            cluster.starts(node)?,
            cluster.commits(node)?,
        );
        true_sleep(ms(self.age_ms)).await;
        let is_recorded = wait_until(RECORD_MAX, || cluster.peers_know_later_commits(node, starts, commits)).await;
        is_recorded.then_some(image)
    }

    /// A copy of the disk from an earlier start than the one that all other members have recorded. Within a single
    /// start, peers could not tell how much the disk has lost. None if they do not record the later start in time.
    async fn old_image(&self, injector: &Injector) -> Option<Image> {
        let (cluster, node) = (&injector.cluster, self.node);
        wait_until(RECORD_MAX, || cluster.starts(node).is_some()).await;
        let (image, starts) = (cluster.disk_state(node).image(), cluster.starts(node)?);
        true_sleep(ms(self.age_ms) / 2).await;
        injector.restart(node, Duration::ZERO).await;
        true_sleep(ms(self.age_ms) / 2).await;
        injector.peers_know_later_start(node, starts).await.then_some(image)
    }

    /// Starts the node several times while it is cut off from its peers.
    async fn start_isolated(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let starts = async {
            for _ in 0..self.isolated_starts {
                cluster.start(self.node);
                wait_until(RECORD_MAX, || cluster.starts(self.node).is_some()).await;
                cluster.crash(self.node);
            }
        };
        injector.cut_during(injector.around(self.node), starts).await;
    }
}

impl Inject for RollBack {
    fn nodes(&self) -> Vec<u64> {
        vec![self.node]
    }

    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let image = match self.is_live {
            true => self.live_image(injector).await,
            false => self.old_image(injector).await,
        };
        // The only member of a cluster has no peer that could refuse the old disk.
        let Some(image) = image.filter(|_| cluster.can_lose(self.node)) else {
            return cluster.skip_fault();
        };
        cluster.replace_disk(self.node, image, Damage::RolledBack);
        if self.blackout {
            injector.crash_others();
        }
        self.start_isolated(injector).await;
        cluster.start(self.node);
        if !self.is_live {
            injector.restore_disk_after(self.node, ms(self.for_ms)).await;
        }
    }
}
