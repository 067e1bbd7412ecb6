//! The administration calls: status, members and leaders of the cluster.

use std::sync::Arc;

use tonic::{Request, Response, Status, async_trait};

use super::failure::{admin_status_of, status_of};
use crate::admin::{AdminReply, AdminRequest};
use crate::api::Backend;
use crate::types::{ClusterId, NodeId, PartitionId};
use crate::wire::admin::{decode_admit, decode_removal, encode_admission};
use crate::wire::{DecodeError, encode_status, pb};
use pb::cluster_service_server::ClusterService;

pub(super) struct ClusterApi(pub Arc<dyn Backend>);

impl ClusterApi {
    /// Refuses a request for another cluster before it has any effect.
    fn check_cluster(&self, cluster_id: u64) -> Result<(), Status> {
        let taken = self.0.check_cluster(ClusterId(cluster_id));
        taken.map_err(|error| status_of(&error))
    }

    async fn administer(&self, request: AdminRequest) -> Result<AdminReply, Status> {
        let done = self.0.administer(request).await;
        done.map_err(|error| admin_status_of(&error))
    }
}

fn invalid(error: &DecodeError) -> Status {
    Status::invalid_argument(error.to_string())
}

#[async_trait]
impl ClusterService for ClusterApi {
    async fn status(&self, request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusReply>, Status> {
        let pb::StatusRequest { node_id, cluster_id } = request.into_inner();
        self.check_cluster(cluster_id)?;
        if node_id == 0 {
            return Ok(Response::new(encode_status(self.0.status())));
        }
        match self.administer(AdminRequest::Status(NodeId(node_id))).await? {
            AdminReply::Status(status) => Ok(Response::new(encode_status(*status))),
            _ => Err(Status::internal("the node sent a reply of the wrong kind")),
        }
    }

    async fn admit_node(&self, request: Request<pb::AdmitNodeRequest>) -> Result<Response<pb::AdmitNodeReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(request.cluster_id)?;
        let request = decode_admit(request).map_err(|error| invalid(&error))?;
        match self.administer(request).await? {
            AdminReply::Admitted(admission) => Ok(Response::new(encode_admission(admission))),
            _ => Err(Status::internal("the node sent a reply of the wrong kind")),
        }
    }

    async fn remove_node(
        &self,
        request: Request<pb::RemoveNodeRequest>,
    ) -> Result<Response<pb::RemoveNodeReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(request.cluster_id)?;
        let request = decode_removal(request).map_err(|error| invalid(&error))?;
        let reply = self.administer(request).await?;
        let done = reply != AdminReply::Begun;
        let partitions = match reply {
            AdminReply::Removable { of } => of,
            _ => 0,
        };
        Ok(Response::new(pb::RemoveNodeReply { done, partitions }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderReply>, Status> {
        let pb::TransferLeaderRequest {
            partition,
            node_id,
            cluster_id,
        } = request.into_inner();
        self.check_cluster(cluster_id)?;
        let to = (node_id != 0).then_some(NodeId(node_id));
        let request = AdminRequest::TransferLeader(PartitionId(partition), to);
        match self.administer(request).await? {
            AdminReply::HandingOverTo(NodeId(node_id)) => Ok(Response::new(pb::TransferLeaderReply { node_id })),
            _ => Err(Status::internal("the node sent a reply of the wrong kind")),
        }
    }
}
