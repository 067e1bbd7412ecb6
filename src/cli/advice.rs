//! What `kapu status` and `kapu node list` say about replicas that are in danger.

use std::collections::BTreeMap;

use crate::cli::view::ClusterView;
use crate::limits::TOLERANT_VOTERS_MIN;
use crate::status::{NodeInfo, PartitionStatus};
use crate::types::{NodeId, list_nodes};

/// Names the nodes without a reply that partitions need to elect a leader.
pub fn needed_nodes(view: &ClusterView) -> Option<String> {
    let is_down = |info: &NodeInfo| view.statuses().all(|status| status.node_id != info.node);
    let lacks_system = view.system().is_some_and(|system| view.leader(system).is_none());
    let votes_on_map = |node| {
        view.statuses()
            .flat_map(|status| &status.system)
            .any(|system| system.membership.has_vote(node))
    };
    let needed: Vec<_> = view
        .members()
        .filter(|info| is_down(info) && (info.leaderless > 0 || lacks_system && votes_on_map(info.node)))
        .map(|info| info.node)
        .collect();
    (!needed.is_empty() && !view.is_ready()).then(|| format!(
        "partitions without a leader have replicas on node {}. Start these nodes again, and keep their data directories", list_nodes(&needed)
    ))
}

/// Warns if the nodes are in several zones, but the loss of one zone would stop partitions.
pub fn zones(view: &ClusterView) -> Option<String> {
    let zones: BTreeMap<_, _> = view.members().map(|info| (info.node, &info.zone)).collect();
    let needs_one_zone = |(_, replica): &(_, &PartitionStatus)| {
        let mut found: Vec<_> = replica.membership.voters().map(|node| zones.get(&node)).collect();
        found.sort();
        !replica.membership.is_joint() && found.chunk_by(PartialEq::eq).any(|same| 2 * same.len() >= found.len())
    };
    let count = view.leaders().filter(needs_one_zone).count();
    (count > 0 && zones.values().min() != zones.values().max()).then(|| format!(
        "{count} partitions would stop if one zone failed; to survive that, use nodes in three zones that are not drained"
    ))
}

/// Warns of partitions that the next failure stops, although the replication is higher.
pub fn few_voters(view: &ClusterView) -> Option<String> {
    let needed = (view.statuses().next()?.replication as usize).min(TOLERANT_VOTERS_MIN);
    let leaders = view.leaders();
    let count = leaders
        .filter(|(_, replica)| replica.membership.voters().count() < needed)
        .count();
    (count > 0).then(|| format!(
        "{count} partitions have fewer than {needed} voters now, so the next failure stops them; start the missing nodes, or add new ones"
    ))
}

/// Why the other nodes have no memory for the replicas of `node`, if the locks are spread evenly.
pub fn lacks_memory(view: &ClusterView, node: NodeId) -> Option<String> {
    let takes_replicas = |id| {
        view.members()
            .any(|info| info.node == id && !info.is_draining && !info.is_leaving)
    };
    let (own, others): (Vec<_>, Vec<_>) = view
        .statuses()
        .filter(|status| takes_replicas(status.node_id))
        .partition(|status| status.node_id == node);
    let (count, replication) = (others.len() as u64, u64::from(own.first()?.replication));
    let smallest = others.into_iter().min_by_key(|status| status.state_bytes_max)?;
    let bytes: u64 = view.leaders().map(|(_, replica)| replica.state_bytes).sum();
    let (share, limit) = (bytes * replication / count, smallest.state_bytes_max);
    (count >= replication && share > limit).then(|| format!(
        "without node {node}, each node would hold about {share} bytes of locks, but node {} grants no more locks above {limit} bytes. \
         Add a node first, or raise --state-bytes-max on every node",
        smallest.node_id
    ))
}

/// The nodes that keep the cluster below the feature level of the others.
pub fn upgrade(view: &ClusterView) -> Option<String> {
    let views = view.statuses().map(|status| &status.nodes);
    // Older versions do not report the levels.
    let nodes = views.max_by_key(|nodes| nodes.iter().map(|info| u64::from(info.level.0)).sum::<u64>())?;
    let newest = nodes.iter().map(|info| info.level).max()?;
    let older: Vec<_> = nodes
        .iter()
        .filter(|info| (1..newest.0).contains(&info.level.0))
        .collect();
    (!older.is_empty()).then(|| {
        let older = list_nodes(older.iter().map(|info| &info.node));
        format!("these nodes lack feature level {newest}; upgrade them, or remove their --feature-level: {older}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::view::tests::status;
    use crate::raft::{Membership, Role};

    /// Only node 1 replies.
    fn view(role: Role, zones: [&str; 3]) -> ClusterView {
        let mut status = status(1, &[(role, 1)]);
        status.partitions[0].membership =
            Membership::of_voters(status.nodes.iter().map(|info| (info.node, info.peer_address.clone()))).into();
        for (info, zone) in status.nodes.iter_mut().zip(zones) {
            (info.zone, info.leaderless) = (zone.to_owned(), u32::from(info.node.0 < 3));
        }
        ClusterView::of(vec![("h1:1".to_owned(), Ok(status))])
    }

    #[test]
    fn only_the_dead_nodes_of_partitions_without_a_leader_are_needed() {
        assert!(
            needed_nodes(&view(Role::Follower, [""; 3]))
                .unwrap()
                .contains("on node 2. ")
        );
        assert_eq!(needed_nodes(&view(Role::Leader, [""; 3])), None);
    }

    /// Symptom: after a drain, all nodes were above their memory limit, and granted no locks.
    #[test]
    fn a_node_stays_if_the_others_have_no_memory_for_its_replicas() {
        let lacks = |state_bytes_max| {
            let answer = |node| {
                let mut status = status(node, &[(if node == 1 { Role::Leader } else { Role::Follower }, 1)]);
                (status.replication, status.state_bytes_max) = (2, state_bytes_max);
                status.partitions[0].state_bytes = 900;
                (format!("h{node}:1"), Ok(status))
            };
            lacks_memory(&ClusterView::of((1..=3).map(answer).collect()), NodeId(3)).is_some()
        };
        assert_eq!([899, 900].map(lacks), [true, false]);
    }

    #[test]
    fn two_voters_get_a_warning() {
        let warns = [2, 3].map(|voters| {
            let mut status = status(1, &[(Role::Leader, 1)]);
            status.replication = 3;
            let voters = (1..=voters).map(|id| (NodeId(id), format!("h{id}:1")));
            status.partitions[0].membership = Membership::of_voters(voters).into();
            few_voters(&ClusterView::of(vec![("h1:1".to_owned(), Ok(status))])).is_some()
        });
        assert_eq!(warns, [true, false]);
    }

    #[test]
    fn two_zones_get_a_warning() {
        let warns =
            [[""; 3], ["a", "b", "a"], ["a", "b", "c"]].map(|given| zones(&view(Role::Leader, given)).is_some());
        assert_eq!(warns, [false, true, false]);
    }
}
