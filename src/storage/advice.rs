//! Texts for operators: what to do with a data directory that cannot be used.

use std::fmt::Display;

use super::redb::LOG_FILE;
use crate::types::{NodeId, StorageId};

/// The flag that keeps tokens rising, and its value.
pub const FIRST_TOKEN: &str = "`--first-token N`. For N, add 10^12 to the highest token that your clients have seen";

/// For a directory that a majority refuses, although it may be a copy of one that is in use.
pub fn refused_or_copied(node: NodeId, address: &str) -> String {
    let steps = steps_to_replace(&node.to_string(), address);
    format!(
        "What to do (the first case that applies):\n\
         - If `kapu node list --endpoints {address}` lists node {node} without `no reply`, that node runs elsewhere, and this data directory is a \
         copy: do not use it, and do not remove the node.\n\
         - If you have a newer data directory of this node, start the node on it.\n\
         - {WITHOUT_REPLICAS}.\n\
         - In all other cases, replace the node: {steps}"
    )
}

/// For `node`, whose directory the cluster refuses. `address` is the client address of another member.
pub fn refused(node: NodeId, address: &str) -> String {
    let steps = steps_to_replace(&node.to_string(), address);
    format!("{WITHOUT_REPLICAS}. In other clusters, replace the node: {steps}")
}

/// For a directory that is damaged, or contradicts the leader.
pub fn unusable() -> String {
    cases(&format!(
        "its locks are lost. Use `kapu restore` if you have a backup. Otherwise wait until all leases and lock delays have ended, and start the node with an empty \
         data directory and {FIRST_TOKEN}"
    ))
}

/// For a file that has the storage id `found`. It is not known which of the two files is the wrong one.
pub(super) fn other_storage(found: impl Display, of_log: StorageId) -> String {
    format!(
        "belongs to storage {found}, but {LOG_FILE} belongs to storage {of_log}: the two files come from different directories. {}",
        unusable()
    )
}

/// For a blob that is missing when the node starts. An older log file expects blobs that were removed since.
pub(super) fn missing_at_start(blob: impl Display) -> String {
    format!("{blob} is missing, or {LOG_FILE} is an older copy")
}

/// For a directory that lacks only its last commits.
pub fn recoverable() -> String {
    cases(
        "run `kapu recover --data-dir DIR --pause TIME`, where TIME is your longest lease plus lock delay. It keeps the locks that are left",
    )
}

/// One line for each case.
fn cases(for_only_node: &str) -> String {
    format!(
        "What to do:\n\
         - If a file of the data directory was moved or replaced, put it back. Overwrite the new file that kapu may have created in its place.\n\
         - Otherwise, if this is the only node, {for_only_node}.\n\
         - {WITHOUT_REPLICAS}.\n\
         - In other clusters, replace the node: {}. ID is the id of this node, and ADDR the client address of another one",
        steps_to_replace("ID", "ADDR")
    )
}

const WITHOUT_REPLICAS: &str = "With several nodes and --replication 1, do not replace the node; see \"An only voter is refused\" in OPERATIONS.md";

fn steps_to_replace(node: &str, address: &str) -> String {
    format!(
        "start a new one with an empty data directory and another peer address, using `kapu serve --join {address} --data-dir DIR \
         --listen CLIENT_ADDR --peer-listen PEER_ADDR`, wait until `kapu node list --endpoints {address}` shows that it is up to date. If \
         that shows `no reply` for node {node}, remove it: `kapu node remove {node} --endpoints {address}`"
    )
}
