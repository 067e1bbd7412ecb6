//! New nodes join the cluster.

use std::time::Duration;

use kapu::raft::Standing;
use kapu::status::PartitionStatus;
use kapu::types::{Index, NodeId, PartitionId};
use serde::{Deserialize, Serialize};

use super::Inject;
use super::schedule::OfMembers;
use crate::cluster::{Cluster, Register, Step, wait_until};
use crate::nemesis::{CHANGE_MAX, Injector};

/// How long a joining node is cut off from its peers.
const CUT_MAX: Duration = Duration::from_secs(2);

/// A learner that receives entries from a leader.
struct Learner {
    node: u64,
    leader: u64,
    partition: u32,
}

/// A new node joins on the next spare machine. With `lose_leader` it is cut off just before it becomes a voter, and the
/// leader that made it a voter is lost for good before the new node learns of it. The others then need the vote of a
/// node that does not know that it is a voter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Join {
    lose_leader: bool,
}

impl Join {
    pub const fn draw(random: &mut OfMembers<'_>) -> Self {
        Self {
            lose_leader: random.variant == 0,
        }
    }
}

impl Inject for Join {
    async fn inject(&self, injector: &Injector) {
        let joins = injector.change_members(Register::join);
        if self.lose_leader {
            tokio::join!(biased; joins, lose_leader(injector));
        } else {
            joins.await;
        }
    }
}

async fn lose_leader(injector: &Injector) {
    let cluster = &injector.cluster;
    let mut found = None;
    wait_until(CHANGE_MAX, || {
        found = learner(cluster);
        found.is_some()
    })
    .await;
    let Some(learner) = found else { return };
    let lose_leader = async {
        let has_vote = wait_until(CUT_MAX, || has_vote(cluster, &learner)).await;
        let lose = || cluster.register(|register| register.lose_machine(learner.leader));
        if has_vote && cluster.is_fully_replicated() && lose() {
            cluster.crash(learner.leader);
            cluster.count_lost_leader();
        }
    };
    injector
        .cut_during(injector.from_peers(learner.node), lose_leader)
        .await;
}

/// The joining node, once it has received entries from a leader and is about to become a voter.
fn learner(cluster: &Cluster) -> Option<Learner> {
    let Some(Step::Joins(node)) = cluster.register(|register| register.under_way()) else {
        return None;
    };
    let teaches = |replica: &PartitionStatus| {
        let is_learner = replica.membership.standing(NodeId(node)) == Some(Standing::Learner);
        let mut followers = replica.followers.iter();
        is_learner && followers.any(|follower| follower.node.0 == node && follower.matched > Index(0))
    };
    cluster.nodes().find_map(|leader| {
        let partitions = cluster.status(leader)?.partitions;
        let partition = partitions.iter().find(|replica| teaches(replica))?.partition.0;
        Some(Learner {
            node,
            leader,
            partition,
        })
    })
}

/// Whether the leader has made the learner a voter, and has committed that.
fn has_vote(cluster: &Cluster, learner: &Learner) -> bool {
    let status = cluster.status(learner.leader);
    status.is_some_and(|status| {
        let replica = status.replica(PartitionId(learner.partition));
        let membership = replica.map(|replica| &replica.membership);
        membership.is_some_and(|it| !it.is_joint() && it.standing(NodeId(learner.node)) == Some(Standing::Voter))
    })
}

/// Two new nodes join at the same time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinTwo;

impl JoinTwo {
    pub const fn draw(_: &mut OfMembers<'_>) -> Self {
        Self
    }
}

impl Inject for JoinTwo {
    async fn inject(&self, injector: &Injector) {
        injector.change_members(Register::join_two).await;
    }
}

/// A new node requests an id that it must not get. `choice` selects the id at run time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinWrongId {
    choice: u64,
}

impl JoinWrongId {
    pub const fn draw(random: &mut OfMembers<'_>) -> Self {
        Self { choice: random.choice }
    }
}

impl Inject for JoinWrongId {
    async fn inject(&self, injector: &Injector) {
        injector.cluster.join_wrong_id(self.choice).await;
    }
}
