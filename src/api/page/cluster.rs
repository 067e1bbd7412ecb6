//! The nodes and partitions on the web page.
//!
//! A browser reaches only one node, and only a leader knows the lag of its followers. So this node requests the status
//! of all others through their ports for peers.

use axum::Extension;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::admin::{AdminReply, AdminRequest};
use crate::api::Entrance;
use crate::api::rest::{Json, Problem};
use crate::error::AdminError;
use crate::raft::FollowerStatus;
use crate::security::{Access, Permission};
use crate::status::{NodeInfo, NodeStatus, SLOW_DISK_WARNING, find_leader};
use crate::types::{NodeId, PartitionId};

#[derive(Serialize)]
pub struct Cluster {
    name: String,
    id: String,
    /// The node that has replied.
    node: u64,
    user: User,
    nodes: Vec<Node>,
    partitions: Vec<Partition>,
}

/// The permissions of the client, so that the page offers only calls that are allowed.
#[derive(Serialize)]
struct User {
    identity: String,
    see: Vec<String>,
    force: Vec<String>,
    is_admin: bool,
}

#[derive(Serialize)]
struct Node {
    id: u64,
    address: String,
    zone: String,
    /// One of up, draining, drained, leaving and unreachable.
    state: &'static str,
    /// Requests per second in the partitions that it leads.
    load: u64,
    replicas: u32,
    warnings: Vec<String>,
}

#[derive(Default, Serialize)]
struct Partition {
    id: u32,
    is_system: bool,
    leader: Option<u64>,
    /// Requests per second.
    load: u64,
    followers: Vec<Follower>,
}

#[derive(Serialize)]
struct Follower {
    node: u64,
    /// The number of committed entries that it lacks.
    lag: u64,
    is_live: bool,
    is_voter: bool,
}

pub async fn show(Extension(entrance): Extension<Entrance>) -> Result<Json<Cluster>, Problem> {
    let own = entrance.status();
    let others = own.nodes.iter().filter(|info| info.node != own.node_id);
    let replies = join_all(others.map(|info| entrance.administer(AdminRequest::Status(info.node)))).await;
    let others = replies.iter().filter_map(|reply| match reply {
        Ok(AdminReply::Status(status)) => Some(&**status),
        _ => None,
    });
    let all: Vec<_> = others.chain([&own]).collect();
    let loads = entrance.loads();
    let partitions = own.replicas().map(|replica| Partition {
        id: replica.partition.0,
        load: loads.get(replica.partition.0 as usize).copied().unwrap_or_default(),
        is_system: replica.partition.0 == entrance.partitions(),
        ..at_leader(replica.partition, &all).unwrap_or_default()
    });
    Ok(Json(Cluster {
        name: own.cluster.clone(),
        id: own.cluster_id.to_string(),
        node: own.node_id.0,
        user: user(&*entrance.access()?),
        nodes: own.nodes.iter().map(|info| node(info, &all)).collect(),
        partitions: partitions.collect(),
    }))
}

fn user(access: &Access) -> User {
    User {
        identity: access.identity.as_str().to_owned(),
        see: access.prefixes_of(Permission::See).cloned().collect(),
        force: access.prefixes_of(Permission::Force).cloned().collect(),
        is_admin: access.is_admin,
    }
}

fn node(info: &NodeInfo, all: &[&NodeStatus]) -> Node {
    let status = all.iter().copied().find(|status| status.node_id == info.node);
    Node {
        id: info.node.0,
        address: info.client_address.clone(),
        zone: info.zone.clone(),
        state: match status {
            None => "unreachable",
            Some(_) if info.is_leaving => "leaving",
            Some(_) if info.is_drained() => "drained",
            Some(_) if info.is_draining => "draining",
            Some(_) => "up",
        },
        load: info.load,
        replicas: info.replicas,
        warnings: status.map(warnings).unwrap_or_default(),
    }
}

fn warnings(status: &NodeStatus) -> Vec<String> {
    let clock = |(node, ms): &(NodeId, u64)| format!("the clock of node {node} is {ms} ms ahead");
    let waits_for = status.trouble().map(str::to_owned);
    waits_for
        .into_iter()
        .chain(status.findings.warnings.iter().map(|warning| warning.text.clone()))
        .chain(status.pause_warning())
        .chain(status.lag_warning())
        .chain(status.disk_is_slow.then(|| SLOW_DISK_WARNING.to_owned()))
        .chain(status.clocks_ahead.iter().map(clock))
        .collect()
}

/// A partition as its leader reports it.
fn at_leader(partition: PartitionId, all: &[&NodeStatus]) -> Option<Partition> {
    let (node, leader) = find_leader(all.iter().copied(), partition)?;
    let follower = |follower: &FollowerStatus| Follower {
        node: follower.node.0,
        lag: leader.lag(follower),
        is_live: follower.is_live,
        is_voter: leader.membership.has_vote(follower.node),
    };
    Some(Partition {
        leader: Some(node.0),
        followers: leader.followers.iter().map(follower).collect(),
        ..Partition::default()
    })
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    partition: u32,
    to: u64,
}

/// Starts a transfer of leadership, and does not wait for its end.
pub async fn transfer_leader(
    Extension(entrance): Extension<Entrance>,
    Json(transfer): Json<Transfer>,
) -> Result<Json<Transfer>, Problem> {
    let request = AdminRequest::TransferLeader(PartitionId(transfer.partition), Some(NodeId(transfer.to)));
    match entrance.administer(request).await? {
        AdminReply::HandingOverTo(node) => Ok(Json(Transfer { to: node.0, ..transfer })),
        reply => Err(AdminError::Unknown(format!("the leader has replied {reply:?}")).into()),
    }
}
