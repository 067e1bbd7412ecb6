//! The administration calls: status, members and leaders of the cluster.

use tonic::{Request, Response, Status, async_trait};

use super::failure::{admin_status_of, status_of};
use crate::admin::{AdminReply, AdminRequest};
use crate::api::Entrance;
use crate::api::large_replies::LargeReply;
use crate::types::{ClusterId, NodeId, PartitionId};
use crate::wire::admin::{decode_admit, decode_removal, encode_admission};
use crate::wire::{DecodeError, encode_status, pb};
use pb::cluster_service_server::ClusterService;

pub(super) struct ClusterApi;

/// The entrance of a call. Refuses a call for another cluster before it has any effect.
fn enter<T>(request: &Request<T>, cluster_id: u64) -> Result<Entrance, Status> {
    let entrance = Entrance::of(request);
    entrance
        .check_cluster(ClusterId(cluster_id))
        .map_err(|error| status_of(&error))?;
    Ok(entrance)
}

async fn administer(entrance: &Entrance, request: AdminRequest) -> Result<AdminReply, Status> {
    let done = entrance.administer(request).await;
    done.map_err(|error| admin_status_of(&error))
}

fn invalid(error: &DecodeError) -> Status {
    Status::invalid_argument(error.to_string())
}

#[async_trait]
impl ClusterService for ClusterApi {
    async fn status(&self, request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusReply>, Status> {
        let entrance = enter(&request, request.get_ref().cluster_id)?;
        let pb::StatusRequest { node_id, brief, .. } = request.into_inner();
        if node_id == 0 {
            let own = if brief {
                Entrance::brief_status
            } else {
                Entrance::status
            };
            let reply = async { Ok(encode_status(own(&entrance))) };
            return LargeReply::Local.limit_grpc(&entrance, reply).await;
        }
        let reply = async {
            match administer(&entrance, AdminRequest::Status(NodeId(node_id))).await? {
                AdminReply::Status(status) => Ok(encode_status(*status)),
                _ => Err(Status::internal("the node sent a reply of the wrong kind")),
            }
        };
        LargeReply::Remote.limit_grpc(&entrance, reply).await
    }

    async fn admit_node(&self, request: Request<pb::AdmitNodeRequest>) -> Result<Response<pb::AdmitNodeReply>, Status> {
        let entrance = enter(&request, request.get_ref().cluster_id)?;
        let request = request.into_inner();
        let request = decode_admit(request).map_err(|error| invalid(&error))?;
        match administer(&entrance, request).await? {
            AdminReply::Admitted(admission) => Ok(Response::new(encode_admission(admission))),
            _ => Err(Status::internal("the node sent a reply of the wrong kind")),
        }
    }

    async fn remove_node(
        &self,
        request: Request<pb::RemoveNodeRequest>,
    ) -> Result<Response<pb::RemoveNodeReply>, Status> {
        let entrance = enter(&request, request.get_ref().cluster_id)?;
        let request = request.into_inner();
        let request = decode_removal(request).map_err(|error| invalid(&error))?;
        let reply = administer(&entrance, request).await?;
        let done = reply != AdminReply::Begun;
        let partitions = match reply {
            AdminReply::Removable { of } => of,
            _ => 0,
        };
        Ok(Response::new(pb::RemoveNodeReply { done, partitions }))
    }

    async fn backup(&self, request: Request<pb::BackupRequest>) -> Result<Response<pb::BackupPart>, Status> {
        let entrance = enter(&request, request.get_ref().cluster_id)?;
        let step = request.into_inner().try_into().map_err(|error| invalid(&error))?;
        let reply = async {
            match administer(&entrance, AdminRequest::Backup(step)).await? {
                AdminReply::Backup(part) => Ok(part.into()),
                _ => Err(Status::internal("the node sent a reply of the wrong kind")),
            }
        };
        LargeReply::Remote.limit_grpc(&entrance, reply).await
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderReply>, Status> {
        let entrance = enter(&request, request.get_ref().cluster_id)?;
        let pb::TransferLeaderRequest { partition, node_id, .. } = request.into_inner();
        let to = (node_id != 0).then_some(NodeId(node_id));
        let request = AdminRequest::TransferLeader(PartitionId(partition), to);
        match administer(&entrance, request).await? {
            AdminReply::HandingOverTo(NodeId(node_id)) => Ok(Response::new(pb::TransferLeaderReply { node_id })),
            _ => Err(Status::internal("the node sent a reply of the wrong kind")),
        }
    }
}
