//! Administration calls: unary, on the same connection as the lock requests.

use std::sync::Arc;

use tonic::{Code, Status};

use super::connection::Connection;
use super::pipeline::Pipeline;
use crate::admin::{AdminReply, AdminRequest, RemovalStep};
use crate::clock::BoxFuture;
use crate::error::{AdminError, Denied, LeaderHint, NotLeader};
use crate::types::{ClusterId, NodeId, PartitionId, Term};
use crate::wire::admin::{decode_admission, encode_admit, encode_removal};
use crate::wire::pb;

impl Connection {
    /// Makes one attempt that ends when `timer` completes. Nodes of other clusters than `cluster` refuse the request;
    /// zero means any cluster.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn administer(
        self: &Arc<Self>,
        request: AdminRequest,
        cluster: ClusterId,
        timer: BoxFuture<'static, ()>,
    ) -> Result<AdminReply, AdminError> {
        let ask = async {
            let pipeline = self
                .pipeline()
                .await
                .map_err(|error| AdminError::Unreachable(error.reason()))?;
            let answer = send(self, &pipeline, request, cluster).await;
            answer.map_err(|status| error_of(&status))
        };
        tokio::select! {
            biased;
            answer = ask => answer,
            () = timer => Err(AdminError::Unknown(self.timeout_reason("no answer in time"))),
        }
    }
}

async fn send(
    connection: &Connection,
    pipeline: &Pipeline,
    request: AdminRequest,
    ClusterId(cluster_id): ClusterId,
) -> Result<AdminReply, Status> {
    let mut client = connection.cluster_client(pipeline);
    match request {
        AdminRequest::Admit { id, node } => {
            let request = pb::AdmitNodeRequest {
                cluster_id,
                ..encode_admit(id, &node)
            };
            let reply = client.admit_node(request).await?;
            Ok(AdminReply::Admitted(decode_admission(reply.into_inner())))
        }
        AdminRequest::Remove(node, step) => {
            let request = pb::RemoveNodeRequest {
                cluster_id,
                ..encode_removal(node, step)
            };
            let reply = client.remove_node(request).await?;
            let pb::RemoveNodeReply { done, partitions } = reply.into_inner();
            Ok(match step {
                RemovalStep::Check(_) => AdminReply::Removable { of: partitions },
                _ if done => AdminReply::Done,
                _ => AdminReply::Begun,
            })
        }
        AdminRequest::Status(NodeId(node_id)) => {
            let request = pb::StatusRequest {
                node_id,
                cluster_id,
                brief: false,
            };
            let status = connection.ask_status(pipeline, request).await?;
            Ok(AdminReply::Status(Box::new(status)))
        }
        AdminRequest::Backup(step) => {
            let step = Some(step.into());
            let reply = client.backup(pb::BackupRequest { cluster_id, step }).await?;
            Ok(AdminReply::Backup(reply.into_inner().into()))
        }
        AdminRequest::TransferLeader(partition, to) => {
            let request = pb::TransferLeaderRequest {
                partition: partition.0,
                node_id: to.map_or(0, |node| node.0),
                cluster_id,
            };
            let reply = client.transfer_leader(request).await?;
            Ok(AdminReply::HandingOverTo(NodeId(reply.into_inner().node_id)))
        }
    }
}

/// Converts a status to an error. A status without a `kapu-failure` entry comes from the transport, so it is not known
/// whether the request took effect.
fn error_of(status: &Status) -> AdminError {
    let text = |key: &str| status.metadata().get(key).and_then(|value| value.to_str().ok());
    let message = status.message().to_owned();
    match (text("kapu-failure"), status.code()) {
        (Some("not-leader"), _) => {
            let number = |key: &str| text(key).and_then(|count| count.parse().ok()).unwrap_or_default();
            let node = text("kapu-leader-node").and_then(|node| node.parse().ok());
            AdminError::NotLeader(NotLeader {
                partition: PartitionId(number("kapu-partition")),
                partitions: number("kapu-partitions"),
                leader: node.map(|node| LeaderHint {
                    node: NodeId(node),
                    term: Term::default(),
                    address: text("kapu-leader-address").unwrap_or_default().to_owned(),
                }),
            })
        }
        (Some("refused"), _) | (None, Code::InvalidArgument) => AdminError::Refused(message),
        (None, Code::Unimplemented) => {
            AdminError::Refused("a node does not know this call; upgrade all nodes first".to_owned())
        }
        (_, Code::PermissionDenied) => Denied::Forbidden(message).into(),
        (_, Code::Unauthenticated) => Denied::Unauthenticated(message).into(),
        (Some("not-now" | "expired"), _) => AdminError::NotNow(message),
        // The request was not executed there. Another endpoint may belong to the right cluster.
        (Some("stopping" | "other-cluster"), _) => AdminError::Unreachable(message),
        _ => AdminError::Unknown(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_request_had_no_effect_only_if_the_node_says_so() {
        let mut status = Status::unavailable("late");
        assert!(matches!(error_of(&status), AdminError::Unknown(_)));
        status.metadata_mut().insert("kapu-failure", "expired".parse().unwrap());
        assert!(matches!(error_of(&status), AdminError::NotNow(_)));
    }
}
