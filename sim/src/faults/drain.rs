//! An operator drains a node, and then uses it again. So partitions return to a node that they have left.

use rand::RngExt as _;
use serde::{Deserialize, Serialize};

use super::Inject;
use super::schedule::OfMembers;
use crate::nemesis::{Injector, ms};
use crate::world::true_sleep;

/// `choice` selects the node at run time. The draining is cancelled after `ms`, also if it is not complete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Drain {
    choice: u64,
    ms: u64,
}

impl Drain {
    pub fn draw(random: &mut OfMembers<'_>) -> Self {
        Self {
            choice: random.choice,
            ms: random.rng.random_range(100..4_000),
        }
    }
}

impl Inject for Drain {
    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let _lock = injector.members_lock.lock().await;
        let is_free = injector.finish_change().await;
        let nodes: Vec<_> = cluster.healthy().collect();
        if !is_free || nodes.len() <= cluster.replication() {
            return cluster.skip_fault();
        }
        let node = nodes[usize::try_from(self.choice % nodes.len() as u64).expect("few members")];
        tokio::join!(biased; cluster.drain(node, ms(self.ms)), true_sleep(ms(self.ms)));
        cluster.end_drains().await;
    }
}
