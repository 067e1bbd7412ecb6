//! The calls `Maintenance.Status` and `Cluster.MemberList`. Some clients make them before they use a connection.

use tonic::{Request, Response, async_trait};

use super::pb::etcdserverpb as pb;
use super::{Etcd, EtcdApi, Reply};
use crate::status::NodeInfo;

/// Clients compare the first numbers with the version of etcd that they need.
const VERSION: &str = concat!("3.4.0+kapu-", env!("CARGO_PKG_VERSION"));

#[async_trait]
impl pb::maintenance_server::Maintenance for EtcdApi {
    async fn status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusResponse> {
        let etcd = Etcd::of(&request);
        let status = etcd.entrance.status();
        // Locks also work while the system partition has no leader.
        let mut partitions = status.system.iter().chain(&status.partitions);
        let leader = partitions.find_map(|partition| partition.leader);
        Ok(Response::new(pb::StatusResponse {
            header: etcd.header(None),
            version: VERSION.to_owned(),
            leader: leader.unwrap_or_default().0,
            errors: Vec::from_iter(etcd.entrance.not_ready()),
        }))
    }
}

#[async_trait]
impl pb::cluster_server::Cluster for EtcdApi {
    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Reply<pb::MemberListResponse> {
        let etcd = Etcd::of(&request);
        let urls = |address: &str| Vec::from_iter((!address.is_empty()).then(|| etcd.entrance.url_of(address)));
        let member = |info: NodeInfo| pb::Member {
            id: info.node.0,
            name: format!("node-{}", info.node),
            peer_ur_ls: urls(&info.peer_address),
            client_ur_ls: urls(&info.client_address),
        };
        Ok(Response::new(pb::MemberListResponse {
            header: etcd.header(None),
            members: etcd.entrance.brief_status().nodes.into_iter().map(member).collect(),
        }))
    }
}
