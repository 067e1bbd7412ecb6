//! The REST call that shows the cluster, so that a client finds its id and its other nodes.

use axum::extract::Extension;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Json, Node};
use crate::status::NodeInfo;

#[derive(Serialize, ToSchema)]
pub struct Status {
    /// The name of the cluster.
    cluster: String,
    /// The value for the header `kapu-cluster`; null until the cluster is founded.
    cluster_id: Option<String>,
    /// The node that has replied.
    node: u64,
    /// Why this node is not ready, if it is not.
    not_ready: Option<String>,
    /// For how long the cluster still grants no locks, after a recovery or a restore. Usually zero.
    pause_ms: u64,
    nodes: Vec<Member>,
    /// The node that leads each partition, if this node knows it.
    leaders: Vec<Option<u64>>,
}

#[derive(Serialize, ToSchema)]
struct Member {
    node: u64,
    /// The address for clients; empty if it is not known.
    address: String,
}

/// Show the cluster, as this node knows it
#[utoipa::path(get, path = "/v1/status", responses((status = OK, body = Status)))]
pub async fn status(Extension(entrance): Node) -> Json<Status> {
    let status = entrance.status();
    let member = |info: NodeInfo| Member {
        node: info.node.0,
        address: info.client_address,
    };
    Json(Status {
        not_ready: entrance.not_ready(),
        pause_ms: status.pause_ms(),
        cluster: status.cluster,
        cluster_id: status.cluster_id.known().map(|id| id.to_string()),
        node: status.node_id.0,
        nodes: status.nodes.into_iter().map(member).collect(),
        leaders: status
            .partitions
            .iter()
            .map(|replica| Some(replica.leader?.0))
            .collect(),
    })
}
