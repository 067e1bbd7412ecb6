//! Where the partitions must be when all faults have ended, and the draining of nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kapu::limits::{REPLICATION_MAX, TOLERANT_VOTERS_MIN};
use kapu::map::{ClusterMap, Health, Placement};
use kapu::types::{NodeId, PartitionId};

use super::{Cluster, PartitionLeader, wait_until};
use crate::world::true_sleep;

impl Cluster {
    /// The number of replicas of a partition with locks.
    #[must_use]
    pub fn replication(&self) -> usize {
        self.0.options.replication
    }

    /// The newest map of a running member.
    pub(super) fn map(&self) -> Arc<ClusterMap> {
        let maps = self.healthy().filter_map(|node| Some(self.handle(node)?.map()));
        maps.max_by_key(|map| map.revision).unwrap_or_default()
    }

    /// Whether all partitions have as many voters as the register assumes, and will keep them.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        let (map, members) = (self.map(), self.register(|register| register.members().len()));
        let is_full = |(partition, placement): (PartitionId, &Arc<Placement>)| {
            let (voters, wanted) = (
                self.recorder().voters(partition.0),
                self.voters_wanted(partition.0, members),
            );
            let counts = [voters.new, voters.old]
                .into_iter()
                .filter(|set| *set != 0)
                .map(|set| set.count_ones() as usize);
            counts.chain([placement.voters.len()]).all(|count| count >= wanted)
        };
        map.is_founded() && map.draining.is_empty() && map.each_placement().all(is_full)
    }

    /// Zones may lower the number for the system partition.
    fn voters_wanted(&self, partition: u32, members: usize) -> usize {
        members.min(match (partition == self.0.options.partitions, self.0.options.zones) {
            (false, _) => self.replication(),
            (true, ..3) => REPLICATION_MAX,
            (true, _) => self.map().voters_wanted(PartitionId(partition), |_| Health::Live),
        })
    }

    /// Whether each member votes in the system partition.
    #[must_use]
    pub fn all_vote(&self, members: &[u64]) -> bool {
        self.recorder()
            .voters(self.0.options.partitions)
            .nodes()
            .eq(members.iter().copied())
            && self.voters_wanted(self.0.options.partitions, members.len()) == members.len()
    }

    /// Drains a node. If that is reported as complete, it must have no vote.
    pub async fn drain(&self, node: u64, timeout: Duration) {
        let operator = self.operator().with_timeout(timeout);
        if operator.begin_drain(NodeId(node)).await.is_ok() && operator.await_drain(NodeId(node)).await.is_ok() {
            self.count_event(|events| events.drained += 1);
            self.expect_no_vote(node, self.0.options.replicated());
        }
    }

    /// Reports a failure if `node` votes in one of the first `partitions`.
    pub(super) fn expect_no_vote(&self, node: u64, partitions: u32) {
        let votes = |partition: &u32| self.recorder().voters(*partition).nodes().any(|voter| voter == node);
        if let Some(partition) = (0..partitions).find(votes) {
            self.report_failure(
                node,
                format!("the operator may switch it off, but it votes in partition {partition}"),
            );
        }
    }

    /// Uses all drained nodes again, if a leader can be reached.
    pub async fn end_drains(&self) {
        let map = self.map();
        for node in map.draining.iter().filter(|node| map.stays(**node)) {
            let _ = self.operator().keep_node(*node).await;
        }
    }

    /// Waits until the partitions are in their places, all replicas are equal, and the partitions sleep. Leaders that
    /// the operator has chosen may stay if `has_chosen_leaders`.
    pub async fn expect_rest(&self, timeout: Duration, has_chosen_leaders: bool) {
        self.end_drains().await;
        let has_lost = !self.register(|register| register.lost_members()).is_empty();
        if !has_lost && self.0.options.slow_syncs_ms.is_none() && !self.falls_asleep(timeout).await {
            self.report_failure(0, "idle partitions still send messages of their own");
        }
        let misplaced = || {
            let map = self.map();
            self.leaders().iter().find_map(|leader| {
                Some(format!(
                    "partition {}: {}; {leader:?}; {:?}",
                    leader.partition,
                    self.misplaced(&map, leader, has_chosen_leaders)?,
                    map.placements.get(leader.partition as usize)
                ))
            })
        };
        if !wait_until(timeout, || self.all_applied() && misplaced().is_none()).await {
            misplaced().into_iter().for_each(|what| self.report_failure(0, what));
        }
        let map = self.map();
        let lost = map.nodes.keys().filter(|node| self.is_lost(node.0));
        let replaced = lost
            .filter(|node| map.partitions_on(**node).all(|partition| partition == map.system()))
            .count();
        self.count_event(|events| events.replaced += replaced as u64);
    }

    async fn falls_asleep(&self, timeout: Duration) -> bool {
        let pause = Duration::from_millis(2 * self.0.options.election_ms);
        for _ in 0..timeout.as_millis() / pause.as_millis() {
            let before = self.recorder().seen().partition_messages;
            true_sleep(pause).await;
            if self.recorder().seen().partition_messages == before {
                return true;
            }
        }
        false
    }

    /// What is wrong with the place of a partition.
    fn misplaced(&self, map: &ClusterMap, leader: &PartitionLeader, has_chosen_leaders: bool) -> Option<&'static str> {
        let (options, partition) = (&self.0.options, PartitionId(leader.partition));
        let Some(placement) = map.placements.get(partition.0 as usize) else {
            return Some("it has no placement");
        };
        let (voters, healthy) = (Vec::from_iter(leader.voters.nodes()), Vec::from_iter(self.healthy()));
        let mut wanted = self.voters_wanted(partition.0, usize::MAX);
        if partition == map.system() && options.replace_after_ms.is_some() && healthy.len() >= TOLERANT_VOTERS_MIN {
            // Lost nodes lose their votes here also without a replacement.
            let is_dead = |node: NodeId| self.is_lost(node.0) && !self.is_open(node.0);
            wanted = map.voters_wanted(
                partition,
                |node| if is_dead(node) { Health::Lost } else { Health::Live },
            );
        }
        if voters.iter().any(|node| self.is_lost(*node)) {
            // A node that only one peer refuses may still send heartbeats.
            let is_dead = voters.iter().all(|node| !self.is_lost(*node) || !self.is_open(*node));
            let can_replace = is_dead && options.replace_after_ms.is_some() && healthy.len() >= wanted;
            return can_replace.then_some("a lost node is not replaced");
        }
        let zones = |nodes: &[u64]| BTreeSet::from_iter(nodes.iter().map(|node| options.zone(*node))).len();
        let holds = |node: u64| {
            self.status(node)
                .is_some_and(|status| status.replica(partition).is_some_and(|own| own.has_state()))
        };
        let waits_for_lost = placement.incoming.iter().any(|node| self.is_lost(node.0));
        // Without writes, a node cannot notice that its disk is fast again.
        let first = placement.voters[0].0;
        let is_slow = self.handle(first).is_some_and(|node| node.brief_status().disk_is_slow);
        let rules = [
            (
                voters.len() == wanted.min(healthy.len()),
                "it has a wrong number of voters",
            ),
            (!placement.is_moving(), "its move does not end"),
            (
                voters.iter().all(|node| placement.contains(NodeId(*node))),
                "its voters are not those in the map",
            ),
            (
                zones(&voters) == zones(&healthy).min(wanted),
                "it is not spread over the zones",
            ),
            (
                healthy
                    .iter()
                    .all(|node| holds(*node) == (partition == map.system() || voters.contains(node))),
                "other nodes have its state",
            ),
            (
                has_chosen_leaders || first == leader.leader || is_slow,
                "its leader is not the one in the map",
            ),
            (
                options.zones > 0 || partition == map.system() || is_fair(map, &voters, &healthy),
                "a node does not get its share",
            ),
        ];
        rules
            .into_iter()
            .find(|(holds, _)| !holds && !waits_for_lost)
            .map(|(_, what)| what)
    }
}

/// Whether no other node has far fewer replicas than one of `voters`.
fn is_fair(map: &ClusterMap, voters: &[u64], healthy: &[u64]) -> bool {
    let count = |node: &u64| {
        map.partitions_on(NodeId(*node))
            .filter(|partition| *partition != map.system())
            .count()
    };
    let most = voters.iter().map(count).max().unwrap_or_default();
    healthy
        .iter()
        .filter(|node| !voters.contains(node))
        .all(|node| count(node) + 2 >= most)
}
