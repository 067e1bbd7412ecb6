//! Tools for faults that look up a leader at run time.

use std::time::Duration;

use kapu::raft::Role;

use crate::cluster::Cluster;

/// Maximum time for the election of another leader.
pub const ELECTION_MAX: Duration = Duration::from_secs(5);

/// The leader's node and its term.
pub type Leadership = (u64, u64);

/// The leader of the partition. If two nodes act as leader, the one with the greater term.
pub fn leader(cluster: &Cluster, partition: u32) -> Option<Leadership> {
    let leads = |node| {
        let status = cluster.status(node)?;
        let replica = status.partitions.get(partition as usize)?;
        (replica.role == Role::Leader).then_some((replica.term.0, node))
    };
    let (term, node) = cluster.nodes().filter_map(leads).max()?;
    Some((node, term))
}

/// The leader of the partition, and one of its followers.
pub fn leader_and_follower(cluster: &Cluster, partition: u32) -> Option<(u64, u64)> {
    let (leader, _) = leader(cluster, partition)?;
    let status = cluster.status(leader)?;
    let follower = status.partitions.get(partition as usize)?.followers.first()?;
    Some((leader, follower.node.0))
}
