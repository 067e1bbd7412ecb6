//! What `kapu status` and `kapu node list` say about replicas that are in danger, or need attention.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytesize::ByteSize;

use crate::cli::output::counted;
use crate::cli::view::ClusterView;
use crate::limits::{FIRST_TOKEN_USUAL_MAX, PARTITION_TIME_AHEAD_MS_MAX, TOLERANT_VOTERS_MIN};
use crate::raft::FollowerStatus;
use crate::status::{NodeInfo, NodeStatus, PartitionStatus};
use crate::types::{NodeId, list_nodes};

/// A node that uses more of its memory limit is reported.
const NEARLY_FULL_PERCENT: u64 = 90;

/// Names the nodes without a reply that partitions need to elect a leader. Before the founding, each node says itself
/// what it waits for.
fn needed_nodes(view: &ClusterView) -> Option<String> {
    let is_down = |info: &NodeInfo| !view.has_replied(info.node);
    let lacks_system = view.lacks_system_leader();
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
    (!needed.is_empty() && view.is_founded() && !view.is_ready()).then(|| format!(
        "partitions without a leader have replicas on node {}. An election may be running, so first ask again. If nothing changes, \
         start these nodes again, and keep their data directories. Only if their disks are lost, see `kapu recover --help` and \"The majority died\" in OPERATIONS.md", list_nodes(&needed)
    ))
}

/// Names the nodes that an election or a removal waits for.
pub fn about_missing_nodes(view: &ClusterView) -> Option<String> {
    needed_nodes(view).or_else(|| waiting_removal(view))
}

/// Says why a removal does not advance. The usual advice, to remove a dead node, would also complete this removal.
///
/// The condition is that of [`crate::map::ClusterMap::missing_targets`], with the nodes that reply to this program.
fn waiting_removal(view: &ClusterView) -> Option<String> {
    let leaving = Vec::from_iter(view.members().filter(|info| info.is_leaving).map(|info| info.node));
    let keep = match leaving[..] {
        [] => return None,
        [node] => format!("`kapu node keep {node}`"),
        _ => "`kapu node keep` for each of them".to_owned(),
    };
    let others = view.members().filter(|info| !info.is_leaving && !info.is_draining);
    let (working, missing): (Vec<_>, Vec<_>) = others.map(|info| info.node).partition(|node| is_working(view, *node));
    (working.len() < view.replication()? && !missing.is_empty()).then(|| {
        let (leaving, missing) = (list_nodes(&leaving), list_nodes(&missing));
        format!(
            "the removal of node {leaving} waits until node {missing} works again. If node {missing} will not return, remove it too. \
             That also completes the removal of node {leaving}, unless you first run {keep}"
        )
    })
}

/// Names the other voters in the partitions of `node` that do not work. The move of a live voter may wait for them.
pub fn missing_voters(view: &ClusterView, node: NodeId) -> Option<String> {
    let shared = view.leaders().filter(|(_, replica)| replica.membership.has_vote(node));
    let voters = shared.flat_map(|(_, replica)| replica.membership.voters());
    let missing = BTreeSet::from_iter(voters.filter(|voter| *voter != node && !is_working(view, *voter)));
    (!missing.is_empty()).then(|| {
        format!(
            "node {} does not work, and votes in the same partitions. Repair it, remove it, or wait for --replace-after",
            list_nodes(&missing)
        )
    })
}

/// Whether `node` replies to this program, and reports no problem.
fn is_working(view: &ClusterView, node: NodeId) -> bool {
    view.status(node).is_some_and(|status| status.trouble().is_none())
}

/// Names nodes that give clients the same address. Clients need no drained node, so it does not count.
pub fn shared_address(view: &ClusterView) -> Option<String> {
    let mut by_address: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for info in view
        .members()
        .filter(|info| !info.client_address.is_empty() && !info.is_drained())
    {
        by_address.entry(&info.client_address).or_default().push(info.node);
    }
    let (address, nodes) = by_address.into_iter().find(|(_, nodes)| nodes.len() > 1)?;
    Some(format!(
        "nodes {} have the same client address, {address}, so clients reach only one of them. Give each node its own address with \
         --listen or --advertise. If a new node has replaced an old one, remove the old node with `kapu node remove`",
        list_nodes(&nodes)
    ))
}

/// Names the nodes that have replied only through another node. Clients need no drained node, so it does not count.
pub fn hidden_nodes(view: &ClusterView) -> Option<String> {
    let hidden = view.nodes.iter().filter(|node| node.direct_error.is_some());
    let hidden = Vec::from_iter(
        hidden
            .filter_map(|node| node.node)
            .filter(|node| !view.is_drained(*node)),
    );
    (!hidden.is_empty()).then(|| {
        format!(
            "this program reaches node {} only through another node. Unless your clients use a load balancer, check \
             the addresses in the table, and the firewalls",
            list_nodes(&hidden)
        )
    })
}

/// Names a node with a much longer election timeout. After a leader fails, such a node refuses to vote until its own
/// timeout has passed.
pub fn election_timeouts(view: &ClusterView) -> Option<String> {
    let [(short, node_of_short), (long, node_of_long)] = far_apart(view, |status| status.election_timeout_ms)?;
    Some(format!(
        "--election-timeout is {long}ms at node {node_of_long}, but {short}ms at node {node_of_short}. After a failure, \
         elections can wait for the longer time; give all nodes the same value. To change it, at most double or halve \
         it in each round of restarts"
    ))
}

/// Names the leaders that grant tokens below the `--first-token` of another node. A leader that has the value raises
/// the tokens itself, and the raised tokens stay with the partition.
pub fn low_tokens(view: &ClusterView) -> Option<String> {
    let highest = view.statuses().max_by_key(|status| status.findings.first_token)?;
    let (node, first) = (highest.node_id, highest.findings.first_token);
    // An earlier version reports neither its first token nor its last ones, so it is skipped.
    let lacks_first = |status: &&NodeStatus| status.findings.first_token != 0 && status.findings.first_token < first;
    let lacking = BTreeSet::from_iter(view.statuses().filter(lacks_first).map(|status| status.node_id));
    let is_low = |replica: &PartitionStatus| {
        replica.last_token.saturating_add(1) < first && Some(replica.partition) != view.system()
    };
    let low = view
        .leaders()
        .filter(|(leader, replica)| lacking.contains(leader) && is_low(replica));
    let leaders = BTreeSet::from_iter(low.map(|(leader, _)| leader));
    let second_flag = if first > FIRST_TOKEN_USUAL_MAX {
        " --allow-large-tokens"
    } else {
        ""
    };
    (!leaders.is_empty()).then(|| {
        format!(
            "the partitions that are led by node {} grant fencing tokens below {first}, the --first-token of node {node}. \
             If that value is right, restart node {} with --first-token {first}{second_flag}, one node at a time; this check \
             may fail until all nodes have the flag. If {first} is too high, run `kapu node remove {node}` soon, while that node \
             runs. A partition that it has led keeps the high tokens",
            list_nodes(&leaders),
            list_nodes(&lacking)
        )
    })
}

/// Names a node with a much lower memory limit.
pub fn memory_limits(view: &ClusterView) -> Option<String> {
    let [(low, small), (high, large)] = far_apart(view, |status| status.state_bytes_max)?;
    let (low, high) = (ByteSize(low), ByteSize(high));
    Some(format!(
        "--state-bytes-max is {low} at node {small}, but {high} at node {large}. At its limit, node {small} refuses new \
         locks in the partitions that it leads; give all nodes the same value"
    ))
}

/// Names the nodes that have reached their memory limit, or nearly.
pub fn full_nodes(view: &ClusterView) -> Option<String> {
    let is_full = |status: &&NodeStatus| {
        status.state_bytes_max > 0 && status.state_bytes() > status.state_bytes_max / 100 * NEARLY_FULL_PERCENT
    };
    let full = Vec::from_iter(view.statuses().filter(is_full).map(|status| status.node_id));
    (!full.is_empty()).then(|| {
        format!(
            "--state-bytes-max is reached or nearly reached at node {}. A full node refuses new locks in the \
             partitions that it leads. Look for forgotten locks with `kapu list`, or raise the limit",
            list_nodes(&full)
        )
    })
}

/// The lowest and the highest value of a setting, with their nodes, if one is more than twice the other. So a rolling
/// restart can double or halve it without a warning. Zero means that a node has not reported the setting.
fn far_apart(view: &ClusterView, setting: impl Fn(&NodeStatus) -> u64) -> Option<[(u64, NodeId); 2]> {
    let values = view.statuses().map(|status| (setting(status), status.node_id));
    let values = BTreeSet::from_iter(values.filter(|(value, _)| *value > 0));
    let (lowest, highest) = (*values.first()?, *values.last()?);
    (highest.0 > lowest.0.saturating_mul(2)).then_some([lowest, highest])
}

/// The most urgent warning about where the replicas are. A cluster of one node gets none.
pub fn about_placement(view: &ClusterView) -> Option<String> {
    let few_voters = few_voters(view).filter(|_| view.members().count() > 1);
    few_voters
        .or_else(|| low_replication(view))
        .or_else(|| missing_zones(view))
        .or_else(|| zones(view))
        .or_else(|| few_nodes(view))
}

/// Names the nodes without a zone, if others have one. Drained nodes have no replicas, so their zones do not matter.
fn missing_zones(view: &ClusterView) -> Option<String> {
    let used = view.members().filter(|info| !info.is_drained());
    let (without, with): (Vec<_>, Vec<_>) = used.partition(|info| info.zone.is_empty());
    (!without.is_empty() && !with.is_empty()).then(|| {
        let nodes = list_nodes(without.iter().map(|info| &info.node));
        format!("no zone is set for node {nodes}; all nodes without a zone count as one more zone, so restart them with --zone")
    })
}

/// Warns if the nodes are in several zones, but the loss of one zone would stop partitions.
pub fn zones(view: &ClusterView) -> Option<String> {
    let zones: BTreeMap<_, _> = view.members().map(|info| (info.node, &info.zone)).collect();
    let needs_one_zone = |replica: &PartitionStatus| {
        let mut found: Vec<_> = replica.membership.voters().map(|node| zones.get(&node)).collect();
        found.sort();
        !replica.membership.is_joint() && found.chunk_by(PartialEq::eq).any(|same| 2 * same.len() >= found.len())
    };
    let partitions = name_partitions(view, needs_one_zone)?;
    (zones.values().min() != zones.values().max()).then(|| {
        format!(
            "{partitions} would stop if one zone failed; to survive that, no zone may have half of the voters. Add or start nodes \
         in further zones, or wait until the replicas have moved"
        )
    })
}

/// Warns of partitions that the next failure stops, although the replication is higher.
pub fn few_voters(view: &ClusterView) -> Option<String> {
    let needed = view.replication()?.min(TOLERANT_VOTERS_MIN);
    let partitions = name_partitions(view, |replica| replica.membership.voters().count() < needed)?;
    Some(format!(
        "fewer than {needed} voters in {partitions}, so one more failure can stop locks; start or add nodes until {needed} are running, and wait for their replicas"
    ))
}

/// Warns if a cluster survives one failure, but fewer than its replication promises.
pub fn few_nodes(view: &ClusterView) -> Option<String> {
    let (replication, nodes) = (view.replication()?, view.members().count());
    (TOLERANT_VOTERS_MIN..replication).contains(&nodes).then(|| format!(
        "the replication is {replication}, but there are only {nodes} nodes, so the partitions have fewer replicas; add nodes, or lower --replication"
    ))
}

/// Words for the partitions whose leader matches. The system partition is not counted, as in all other output.
fn name_partitions(view: &ClusterView, matches: impl Fn(&PartitionStatus) -> bool) -> Option<String> {
    let found = view.leaders().filter(|(_, replica)| matches(replica));
    let (system, of_locks): (Vec<_>, Vec<_>) = found.partition(|(_, replica)| Some(replica.partition) == view.system());
    match of_locks.len() {
        0 => (!system.is_empty()).then(|| "the system partition".to_owned()),
        count => Some(counted(count as u64, "partition")),
    }
}

/// Warns if the cluster has enough nodes to survive a failure, but too few replicas.
fn low_replication(view: &ClusterView) -> Option<String> {
    let replication = view.replication()?;
    let is_low = (1..TOLERANT_VOTERS_MIN).contains(&replication) && view.members().count() >= TOLERANT_VOTERS_MIN;
    is_low.then(|| format!(
        "the replication is {replication}, so the failure of one node stops partitions; restart the nodes one by one with --replication {TOLERANT_VOTERS_MIN}"
    ))
}

/// Names the nodes that reply to this program, but not to another node. Skips those that report the reason themselves.
pub fn unreached_nodes(view: &ClusterView) -> Option<String> {
    let (other, nodes) = view.statuses().find_map(|status| {
        let led = view.leaders().filter(|(leader, _)| *leader == status.node_id);
        let silent = led
            .flat_map(|(_, replica)| &*replica.followers)
            .filter(|follower| !follower.is_live);
        // Two followers need each other as soon as their leader stops.
        let unheard = status
            .nodes
            .iter()
            .filter(|info| info.is_unheard && status.trouble().is_none());
        let nodes = silent
            .map(|follower| follower.node)
            .chain(unheard.map(|info| info.node));
        let nodes = BTreeSet::from_iter(nodes.filter(|node| is_working(view, *node)));
        (!nodes.is_empty()).then_some((status.node_id, nodes))
    })?;
    Some(format!(
        "node {} runs, but does not reply to node {other}. If it has just started, wait. Otherwise check its peer address in \
         `kapu node list`, the firewalls, and the disks of these nodes",
        list_nodes(&nodes)
    ))
}

/// Adds to an `error` why nodes do not work completely, in their own words. A hung disk is such a reason.
pub fn with_troubles(error: String, view: &ClusterView) -> String {
    let describe = |status: &NodeStatus| Some(format!("Node {} is up, but {}", status.node_id, status.trouble()?));
    let sentences = [error].into_iter().chain(view.statuses().filter_map(describe));
    Vec::from_iter(sentences).join(". ")
}

/// Names the running voters that still lack entries that were committed `before`. If another node stopped now, writes
/// would wait for them.
pub fn lagging_nodes(before: &ClusterView, now: &ClusterView) -> Option<String> {
    let mut committed = BTreeMap::new();
    for (_, replica) in before.replicas() {
        let highest = committed.entry(replica.partition).or_insert(replica.commit);
        *highest = replica.commit.max(*highest);
    }
    let mut nodes = BTreeSet::new();
    for (_, replica) in now.leaders() {
        let lags = |follower: &&FollowerStatus| {
            replica.membership.has_vote(follower.node) && Some(&follower.matched) < committed.get(&replica.partition)
        };
        nodes.extend(replica.followers.iter().filter(lags).map(|follower| follower.node));
    }
    nodes.retain(|node| now.has_replied(*node));
    (!nodes.is_empty()).then(|| {
        format!(
            "node {} lacks committed entries; do not stop another node yet. `kapu node list` shows how many",
            list_nodes(&nodes)
        )
    })
}

/// Names the partitions whose leader has no majority without a voter that must still catch up.
pub fn stalled_partitions(view: &ClusterView) -> Option<String> {
    let is_stalled = |led: &PartitionStatus| {
        let replica_of = |node| view.status(node)?.replica(led.partition);
        let lags = |node| replica_of(node).is_some_and(|own| own.is_catching_up && own.last < led.commit);
        let silent = || led.followers.iter().filter(|follower| !follower.is_live);
        let is_live = |node| silent().all(|follower| follower.node != node);
        led.membership.voters().any(lags) && !led.membership.reached(|node| is_live(node) && !lags(node))
    };
    let partitions = name_partitions(view, is_stalled)?;
    Some(format!(
        "nothing is committed in {partitions} until a node has caught up, so requests fail there. If another node is down, start it"
    ))
}

/// Names the partitions that lack voters, although enough nodes run. Their new replicas still wait for the data.
pub fn growing_partitions(view: &ClusterView) -> Option<String> {
    let takers = view
        .members()
        .filter(|info| info.takes_replicas() && view.has_replied(info.node));
    let wanted = takers.count().min(view.replication()?);
    let partitions = name_partitions(view, |replica| replica.membership.voters().count() < wanted)?;
    Some(format!(
        "new replicas of {partitions} have no vote yet; do not stop a node now. `kapu node list` shows the progress"
    ))
}

/// Why the other nodes have no memory for the replicas of `node`, if the locks are spread evenly.
pub fn lacks_memory(view: &ClusterView, node: NodeId) -> Option<String> {
    let takers = view.members().filter(|info| info.takes_replicas());
    let mut zones: BTreeMap<_, _> = takers.map(|info| (info.node, &info.zone)).collect();
    zones.remove(&node)?;
    let own = view.status(node)?;
    zones.retain(|id, _| view.has_replied(*id));
    let (count, replication) = (zones.len() as u64, u64::from(own.replication));
    let zone_count = BTreeSet::from_iter(zones.values()).len() as u64;
    let bytes = state_bytes(view);
    view.statuses().filter(|_| count >= replication).find_map(|status| {
        let (other, limit) = (status.node_id, status.state_bytes_max);
        let zone = zones.get(&other)?;
        // Each zone has its part of the replicas of every partition, however few nodes it has.
        let in_zone = zones.values().filter(|known| *known == zone).count() as u64;
        let share = (bytes * replication / count).max(bytes * (replication / zone_count).min(in_zone) / in_zone);
        let (share, limit) = (ByteSize(share), ByteSize(limit));
        (share > limit).then(|| format!(
            "without node {node}, node {other} would hold about {share} of locks, but it grants no more locks above {limit}. \
             Add a node first, or raise --state-bytes-max on every node"
        ))
    })
}

/// The state of all partitions, in bytes. Uses the size at the leader, or the largest replica if there is no leader.
fn state_bytes(view: &ClusterView) -> u64 {
    let mut by_partition = BTreeMap::new();
    for (_, replica) in view.replicas() {
        let largest = by_partition.entry(replica.partition).or_default();
        *largest = replica.state_bytes.max(*largest);
    }
    by_partition.extend(view.leaders().map(|(_, leader)| (leader.partition, leader.state_bytes)));
    by_partition.values().sum()
}

/// Warns of partitions whose time is far ahead of the `wall` clock of this machine.
pub fn time_ahead(view: &ClusterView, wall: Duration) -> Option<String> {
    let ms_ahead = |replica: &PartitionStatus| replica.applied_at.map_or(0, |time| time.ms_ahead_of(wall));
    let partitions = name_partitions(view, |replica| ms_ahead(replica) > PARTITION_TIME_AHEAD_MS_MAX)?;
    let most = Duration::from_secs(view.leaders().map(|(_, replica)| ms_ahead(replica) / 1000).max()?);
    Some(format!(
        "the time of {partitions} is up to {} ahead of the clock of this machine. If this clock is right, events and the audit log \
         have wrong times; leases are not affected. See \"A clock was ahead\" in OPERATIONS.md",
        humantime::format_duration(most)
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
mod tests;
