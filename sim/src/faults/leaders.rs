//! Tools for faults that look up a leader at run time.

use std::time::Duration;

use kapu::raft::Role;
use kapu::status::PartitionStatus;

use crate::cluster::Cluster;

/// Maximum time for the election of another leader.
pub const ELECTION_MAX: Duration = Duration::from_secs(5);

/// The leader's node and its term.
pub type Leadership = (u64, u64);

/// The leader of the partition, and the status of its replica. If two nodes act as leader, the one with the greater
/// term.
pub fn leading_replica(cluster: &Cluster, partition: u32) -> Option<(u64, PartitionStatus)> {
    let leads = |node| {
        let status = cluster.status(node)?;
        let replica = status.partitions.get(partition as usize)?;
        (replica.role == Role::Leader).then(|| (node, replica.clone()))
    };
    let leaders = cluster.nodes().filter_map(leads);
    leaders.max_by_key(|(node, replica)| (replica.term, *node))
}

/// The leader of the partition, and its term.
pub fn leader(cluster: &Cluster, partition: u32) -> Option<Leadership> {
    leading_replica(cluster, partition).map(|(node, replica)| (node, replica.term.0))
}

/// The leader of the partition, and one of its followers.
pub fn leader_and_follower(cluster: &Cluster, partition: u32) -> Option<(u64, u64)> {
    let (leader, replica) = leading_replica(cluster, partition)?;
    Some((leader, replica.followers.first()?.node.0))
}
