//! Checks of the settings of a node against the cluster of its data directory.
//!
//! They come before other nodes are contacted: those would believe a wrong address.

use crate::config::{NodeConfig, check_reachable};
use crate::map::{ClusterMap, TooOld};
use crate::node::StartError;
use crate::node::inspect::{is_only_voter, newest_map, newest_members};
use crate::raft::Membership;
use crate::storage::{Opened, Origin};
use crate::types::{FeatureLevel, NodeId, PartitionId, list_nodes};

/// Checks the settings before a start, against a storage that is open only for that, and closes it. Returns whether the
/// node is a member of a cluster and the only voter of some partition.
///
/// # Errors
/// As [`check_or_close`] and [`check_level`].
pub async fn check_before_start(config: &NodeConfig, opened: Opened) -> Result<bool, StartError> {
    let (opened, map) = check_or_close(config, opened).await?;
    let is_member = opened.origin.cluster().is_some();
    let is_alone = is_only_voter(&opened, config.node_id, config.partitions);
    opened.close().await;
    // A normal start waits until the level is applied, which is too late here. So this also refuses a level that is in
    // the log but not committed.
    check_level(config.level, &map)?;
    Ok(is_member && is_alone?)
}

/// Returns the storage with its newest cluster map if the settings fit it. Otherwise closes it.
///
/// # Errors
/// [`StartError`] for the first setting that does not fit.
pub async fn check_or_close(config: &NodeConfig, opened: Opened) -> Result<(Opened, ClusterMap), StartError> {
    match check(config, &opened) {
        Ok(map) => Ok((opened, map)),
        Err(error) => {
            opened.close().await;
            Err(error)
        }
    }
}

/// Checks that a node with the level `node` can use `map`.
///
/// # Errors
/// [`TooOld`] with both levels.
pub fn check_level(node: FeatureLevel, map: &ClusterMap) -> Result<(), TooOld> {
    match map.level {
        cluster if cluster > node => Err(TooOld { node, cluster }),
        _ => Ok(()),
    }
}

fn check(config: &NodeConfig, opened: &Opened) -> Result<ClusterMap, StartError> {
    let map = newest_map(opened, PartitionId::system(config.partitions))?;
    let members = newest_members(opened, config.node_id, config.partitions)?;
    check_strangers(config, &opened.origin, &map, &members)?;
    check_own_address(config, &members)?;
    Ok(map)
}

/// Checks that the other members can reach this node.
fn check_own_address(config: &NodeConfig, members: &Membership) -> Result<(), StartError> {
    let mut others = members.members().clone();
    others.remove(&config.node_id);
    if config.peer_listen.is_none() && !others.is_empty() {
        let others = list_nodes(others.keys());
        return Err(StartError::NoPeerListener { others });
    }
    // All nodes may have moved, and then the settings have the new addresses.
    let addresses = others
        .iter()
        .map(|(id, member)| config.voters.get(id).unwrap_or(&member.address));
    Ok(check_reachable(&config.peer_address, addresses)?)
}

/// Checks whether the settings contain nodes that were never in the cluster of this disk: then the disk or the settings
/// are the wrong ones.
fn check_strangers(
    config: &NodeConfig,
    origin: &Origin,
    map: &ClusterMap,
    members: &Membership,
) -> Result<(), StartError> {
    let Origin::Member(founded) = origin else {
        return Ok(());
    };
    let members = members.members();
    // If the node stopped soon after its admission, it does not know the cluster yet. A founder needs no map for that.
    if members.is_empty() || !(map.is_founded() || founded.disks.contains_key(&config.node_id)) {
        return Ok(());
    }
    let is_stranger = |node: &&NodeId| !map.given.contains(**node) && !members.contains_key(node);
    let strangers: Vec<_> = config.voters.keys().filter(is_stranger).collect();
    if strangers.is_empty() {
        return Ok(());
    }
    Err(StartError::Strangers {
        cluster: founded.cluster,
        members: list_nodes(members.keys()),
        strangers: list_nodes(strangers),
    })
}
