//! Looks for another cluster with the same name at the addresses of the old nodes. It would grant the same locks.
//!
//! That may be the old cluster, an empty one that its nodes have founded, or a second restored one. An operator may
//! restore on all machines before any of them runs, so a restored node looks again while it is alone.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use crate::cli::exit::{Exit, Failure};
use crate::cli::recover::check_stopped;
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::node::NodeHandle;
use crate::security::Credentials;
use crate::status::NodeStatus;
use crate::types::ClusterId;

/// The file in a restored data directory with the addresses.
const OLD_NODES: &str = "old-nodes";
const CHECK_EVERY: Duration = Duration::from_secs(5);

fn is_rival(name: &str, found: &NodeStatus) -> bool {
    found.cluster == name && found.cluster_id != ClusterId::default()
}

pub async fn check_before_restore(old: &NodeStatus, credentials: Credentials) -> Result<(), Failure> {
    let nodes = old.nodes.iter().map(|info| (info.node, info.client_address.clone()));
    let objection = |address: &str, found: &NodeStatus| {
        is_rival(&old.cluster, found).then(|| describe(old.cluster_id, address, found))
    };
    check_stopped(nodes.collect(), credentials, objection).await
}

fn describe(old: ClusterId, address: &str, found: &NodeStatus) -> String {
    let (node, cluster) = (found.node_id, found.cluster_id);
    if cluster == old {
        format!(
            "node {node} of the old cluster runs at {address}, and both clusters would grant the same locks. Stop all old nodes, or give --rehearsal for a test"
        )
    } else if found.predecessors.contains(&old) {
        format!(
            "the cluster was already recovered or restored as {cluster}. Add this machine to it: kapu serve --join {address}"
        )
    } else {
        format!(
            "another cluster with the same name, {cluster}, runs at {address}. If the old nodes have founded it on empty disks, stop all of them, and move their data directories away"
        )
    }
}

#[expect(clippy::disallowed_methods, reason = "only the command line uses this file")]
pub fn remember(old: &NodeStatus, data_dir: &Path) -> Result<(), Failure> {
    let lines: String = old
        .nodes
        .iter()
        .map(|info| info.client_address.clone() + "\n")
        .collect();
    let created = DirBuilder::new().recursive(true).mode(0o700).create(data_dir);
    created
        .and_then(|()| fs::write(data_dir.join(OLD_NODES), lines))
        .map_err(|error| {
            let advice = "it must belong to the user of the node, who runs this command";
            Failure::new(
                Exit::No,
                format_args!("cannot write to {}: {error}; {advice}", data_dir.display()),
            )
        })
}

/// Looks for rivals until another node has joined this one. Call this when the node listens, so that two nodes that
/// start together cannot both miss the other.
///
/// # Errors
/// If a rival is found at the start or during the pause. Later, clients may depend on this node, so it only logs.
pub async fn watch(node: NodeHandle, data_dir: &Path, credentials: Credentials) -> Result<(), Failure> {
    let file = data_dir.join(OLD_NODES);
    let addresses = fs::read_to_string(&file).unwrap_or_default();
    if addresses.trim().is_empty() {
        return Ok(());
    }
    let client = Client::connect_with(addresses.split_whitespace(), credentials).await?;
    for round in (0_u64..).take_while(|_| node.map().nodes.len() <= 1) {
        let (mut replies, own) = (client.administrator().status().await.into_iter(), node.status());
        let is_other = |found: &NodeStatus| is_rival(&own.cluster, found) && found.cluster_id != own.cluster_id;
        if let Some((address, _)) = replies.find(|(_, found)| found.as_ref().is_ok_and(is_other)) {
            let why = format!(
                "this node was restored, but another cluster with its name runs at {address}, and both may grant the same locks. Keep only one, and \
                 add all other machines to it with empty data directories and --join. If that cluster has other clients, delete {}",
                file.display()
            );
            if round == 0 || own.pause_seconds() > 0 {
                return Err(Failure::new(Exit::DiskRefused, why));
            }
            tracing::error!("{why}");
        }
        SystemClock.sleep(CHECK_EVERY).await;
    }
    // If the file stays, the next start deletes it.
    drop(fs::remove_file(file));
    Ok(())
}
