//! An operator removes members.

use std::time::Duration;

use kapu::raft::Standing;
use kapu::types::NodeId;
use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::Inject;
use super::schedule::{OfMembers, Random};
use crate::cluster::{Cluster, Register, wait_until};
use crate::nemesis::{CHANGE_MAX, Injector};
use crate::world::true_sleep;

/// How long a node that joined by mistake runs after its admission. A node that may vote does so within this time.
const MISTAKE_MAX: Duration = Duration::from_secs(3);

/// A member is removed for good. `choice` selects it at run time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Leave {
    choice: u64,
}

impl Leave {
    pub const fn draw(random: &mut OfMembers<'_>) -> Self {
        Self { choice: random.choice }
    }
}

impl Inject for Leave {
    async fn inject(&self, injector: &Injector) {
        injector.change_members(|register| register.leave(self.choice)).await;
    }
}

/// The machine of a member is lost for good. A new node joins, and the lost one is removed. With `has_mistake`, the
/// operator starts another new node before that, and then deletes its disk. The others must not need its vote.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Replace {
    choice: u64,
    #[serde(default)]
    has_mistake: bool,
}

impl Replace {
    pub const fn draw(random: &mut OfMembers<'_>) -> Self {
        Self {
            choice: random.choice,
            has_mistake: is_variant(random),
        }
    }
}

/// Half of all choices. It depends on a high bit, so each node can be selected with and without the variant.
const fn is_variant(random: &OfMembers<'_>) -> bool {
    random.choice >> 63 == 1
}

impl Inject for Replace {
    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let kill = || cluster.register(|register| register.kill(self.choice));
        let Some(dead) = cluster.is_fully_replicated().then(kill).flatten() else {
            return cluster.skip_fault();
        };
        cluster.crash(dead);
        // If the lost member is replaced meanwhile, the second loss could be one too many.
        if self.has_mistake && cluster.healthy().count() < cluster.replication() {
            join_by_mistake(injector).await;
        }
        injector.change_members(Register::join).await;
        // Usually, the operator had to remove it before the new node got its votes.
        if cluster.register(|register| register.members().contains(&dead)) {
            injector.change_members(|register| register.remove(dead)).await;
        }
    }
}

/// A new node joins, and its disk is deleted after it has caught up. Then the operator removes the node.
async fn join_by_mistake(injector: &Injector) {
    let cluster = &injector.cluster;
    let _lock = injector.members_lock.lock().await;
    let Some(node) = injector.begin_change(Register::join_by_mistake).await else {
        return;
    };
    // A leader may count a member as alive that was lost just before.
    true_sleep(cluster.detection_time()).await;
    cluster.start(node);
    // If no leader could admit it, it stays, and the change is completed later.
    if wait_until(CHANGE_MAX, || cluster.is_admitted(node)).await {
        wait_until(MISTAKE_MAX, || has_vote(cluster, node)).await;
        cluster.register(|register| register.undo_join(node));
        cluster.crash(node);
        injector.finish_change().await;
    }
}

/// Whether a node is a voter in a partition, according to any node.
fn has_vote(cluster: &Cluster, node: u64) -> bool {
    let statuses = cluster.nodes().filter_map(|other| cluster.status(other));
    let mut partitions = statuses.flat_map(|status| status.partitions);
    partitions.any(|replica| replica.membership.standing(NodeId(node)) == Some(Standing::Voter))
}

/// The largest minority that the cluster tolerates is off, or with `has_hung_disks` only their disks hang. The operator
/// tries to remove one of the other members. This must be refused.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RemoveWrong {
    choice: u64,
    #[serde(default)]
    has_hung_disks: bool,
}

impl RemoveWrong {
    pub const fn draw(random: &mut OfMembers<'_>) -> Self {
        Self {
            choice: random.choice,
            has_hung_disks: is_variant(random),
        }
    }
}

impl Inject for RemoveWrong {
    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let _lock = injector.members_lock.lock().await;
        let is_free = injector.finish_change().await;
        let members: Vec<_> = cluster.register(|register| register.members().iter().copied().collect());
        let are_up = members.iter().all(|node| cluster.is_alive(*node));
        // With an even number of members, the cluster tolerates the removal.
        if !is_free
            || !are_up
            || members.len() < 3
            || !cluster.all_vote(&members)
            || !cluster.is_fully_replicated()
            || members.len().is_multiple_of(2)
        {
            return cluster.skip_fault();
        }
        let first = usize::try_from(self.choice % members.len() as u64).expect("few members");
        let at = |place: usize| members[(first + place) % members.len()];
        let dead: Vec<_> = (1..=members.len() / 2).map(at).collect();
        let stall = |node: u64, is_stalled| {
            let disk_state = cluster.disk_state(node);
            disk_state.set_faults(|faults| faults.is_stalled = is_stalled);
        };
        match self.has_hung_disks {
            true => dead.iter().for_each(|node| stall(*node, true)),
            false => dead.iter().for_each(|node| cluster.crash(*node)),
        }
        // A leader counts nodes as alive that answered it shortly before.
        true_sleep(cluster.detection_time()).await;
        cluster.remove_wrong(at(0), &dead).await;
        match self.has_hung_disks {
            true => dead.iter().for_each(|node| stall(*node, false)),
            false => dead.iter().for_each(|node| cluster.start(*node)),
        }
    }
}

/// [`RemoveWrong`] with hung disks. It needs several seconds without other changes of the members, so it also happens
/// in runs that have none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RemoveWithHungDisks {
    choice: u64,
}

impl RemoveWithHungDisks {
    pub fn draw(random: &mut Random<'_>) -> Self {
        Self {
            choice: random.rng.random(),
        }
    }
}

impl Inject for RemoveWithHungDisks {
    async fn inject(&self, injector: &Injector) {
        let (choice, has_hung_disks) = (self.choice, true);
        RemoveWrong { choice, has_hung_disks }.inject(injector).await;
    }
}
