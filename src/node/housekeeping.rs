//! The changes of the cluster map that the leader of the system partition makes by itself.
//!
//! It founds the cluster, stores the addresses and priorities that nodes report, completes removals, raises the feature
//! level, and places the partitions.
//! Each change follows from the state that every node has, so a new leader continues the work.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;

use crate::clock::BoxFuture;
use crate::error::AdminError;
use crate::map::{ClusterMap, Health, MapCommand, plan};
use crate::node::NodeHandle;
use crate::node::map::founding;
use crate::types::NodeId;

/// The interval between two checks of the map.
const PAUSE: Duration = Duration::from_millis(200);
/// A new leader plans when all nodes are live, or after this number of election timeouts: it may have been cut off.
const TIMEOUTS_BEFORE_MOVES: u32 = 4;
/// It waits at least this long, because peers try to connect again only once a second.
const PATIENCE_MIN: Duration = Duration::from_millis(1_200);

/// Updates the map while this node leads the system partition, until `stop` is dropped.
pub fn run(node: NodeHandle, mut stop: watch::Receiver<bool>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::select! {
            biased;
            _ = stop.changed() => {}
            () = keep(&node) => {}
        }
    })
}

async fn keep(node: &NodeHandle) {
    let config = &node.0.config;
    let (own, patience) = (config.node_id, config.election_timeout() * TIMEOUTS_BEFORE_MOVES);
    let system = node.0.partitions.last().expect("every node has the system partition");
    let mut leader = system.leader.clone();
    while leader.wait_for(|leader| *leader == Some(own)).await.is_ok() {
        let mut lost = BTreeSet::new();
        for checks in (0..).take_while(|_| *leader.borrow() == Some(own)) {
            let is_new_leader = PAUSE.saturating_mul(checks) < patience.max(PATIENCE_MIN);
            if let Err(error) = check(node, is_new_leader).await {
                tracing::debug!(%error, "cannot change the cluster map; will retry");
            }
            if !is_new_leader {
                report_lost(node, &mut lost);
            }
            node.0.clock.sleep(PAUSE).await;
        }
    }
}

/// Logs the lost nodes that are not in `known` yet.
fn report_lost(node: &NodeHandle, known: &mut BTreeSet<NodeId>) {
    let map = node.map();
    let is_lost = |id: &NodeId| map.takes_replicas(*id) && node.0.directory.health(*id) == Health::Lost;
    let lost: BTreeSet<_> = map.nodes.keys().copied().filter(is_lost).collect();
    for id in lost.difference(known) {
        tracing::warn!(
            "node {id} has been down, cut off or without a working disk for {:?}; its replicas move to other nodes, if there are enough",
            node.0.config.replace_after
        );
    }
    *known = lost;
}

async fn check(node: &NodeHandle, is_new_leader: bool) -> Result<(), AdminError> {
    let (map, directory) = (node.map(), &node.0.directory);
    let commands: Vec<_> = wanted(node, &map)
        .into_iter()
        .filter(|command| changes(&map, command))
        .collect();
    for command in &commands {
        node.change_map(command).await?;
    }
    let all_live = || map.nodes.keys().all(|id| node.is_live(*id));
    if commands.is_empty()
        && (!is_new_leader || all_live())
        && let Some(command) = plan(&map, &directory.reports(), |node| directory.health(node))
    {
        node.change_map(&command).await?;
    }
    Ok(())
}

/// Whether `command` would change `map`.
fn changes(map: &ClusterMap, command: &MapCommand) -> bool {
    let mut after = map.clone();
    after.apply(command);
    after.revision > map.revision
}

/// All changes that the map needs, as far as this node knows. Most of them are usually in the map already.
fn wanted(node: &NodeHandle, map: &ClusterMap) -> Vec<MapCommand> {
    if !map.is_founded() {
        let founders = node.0.roster.members();
        return vec![founding(node.0.gate.cluster(), node.partitions(), &founders)];
    }
    let own = (node.0.config.node_id, node.0.own.clone());
    let said = node.0.roster.reported().into_iter().chain([own]);
    let news = said.filter(|(id, said)| map.nodes.get(id).is_some_and(|known| known != said));
    let updates = news.map(|(id, node)| MapCommand::Update { id, node });
    let level = map.lowest_level();
    // A node that is down may return with its old version. A forgotten node may still be in the system partition.
    let is_settled =
        map.nodes.keys().all(|id| node.is_live(*id)) && node.0.roster.members().keys().eq(map.nodes.keys());
    updates
        .chain(map.removals_to_complete(|id| node.0.roster.may_vote(id)))
        .chain((level > map.level && is_settled).then_some(MapCommand::Raise { level }))
        .collect()
}
