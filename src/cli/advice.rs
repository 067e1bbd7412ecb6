//! What `kapu status` and `kapu node list` say about replicas that are in danger.

use std::collections::BTreeMap;

use crate::cli::view::ClusterView;
use crate::status::{NodeInfo, PartitionStatus};
use crate::types::list_nodes;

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

    #[test]
    fn two_zones_get_a_warning() {
        let warns =
            [[""; 3], ["a", "b", "a"], ["a", "b", "c"]].map(|given| zones(&view(Role::Leader, given)).is_some());
        assert_eq!(warns, [false, true, false]);
    }
}
