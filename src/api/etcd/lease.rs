//! The service `etcdserverpb.Lease`. Its times are in seconds.

use tonic::{Request, Response, Status, Streaming, async_trait};

use super::keep_alives::answer_keep_alives;
use super::key::Key;
use super::pb::etcdserverpb as pb;
use super::{Etcd, EtcdApi, Reply, lease_not_found, status_of};
use crate::api::entrance::Replies;
use crate::api::large_replies::LargeReply;
use crate::limits::{self, ETCD_LIST_ITEMS_MAX};
use crate::types::LeaseId;

/// A shorter ttl is raised to this one, as in etcd.
const TTL_SECONDS_MIN: i64 = 2;

const fn seconds(ms: u64) -> i64 {
    (ms / 1000).cast_signed()
}

fn check_count<T>(items: Vec<T>) -> Result<Vec<T>, Status> {
    match items.len() {
        ..=ETCD_LIST_ITEMS_MAX => Ok(items),
        _ => Err(Status::resource_exhausted(format!(
            "the list has more than {ETCD_LIST_ITEMS_MAX} items; use `kapu list` for locks, and `kapu list .session/` for leases"
        ))),
    }
}

impl Etcd {
    /// A ttl of zero says that the lease has ended.
    async fn renew(self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let ttl_ms = self.proxy.keep_alive(LeaseId(id.cast_unsigned())).await;
        // The error ends a stream that may have many leases.
        let with_id = |status: Status| Status::new(status.code(), format!("lease {id:x}: {}", status.message()));
        let ttl_ms = ttl_ms.map_err(status_of).map_err(with_id)?;
        let (header, ttl) = (self.header(None), ttl_ms.map_or(0, seconds));
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }

    async fn time_to_live(&self, id: i64, with_keys: bool) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let (proxy, lease) = (&self.proxy, LeaseId(id.cast_unsigned()));
        let found = proxy.time_to_live(lease).await.map_err(status_of)?;
        let holds = match found.filter(|_| with_keys) {
            Some(found) => proxy
                .holds(lease, &found, ETCD_LIST_ITEMS_MAX)
                .await
                .map_err(status_of)?,
            None => Vec::new(),
        };
        let key = |(resource, token)| Key { resource, lease, token }.encode();
        Ok(pb::LeaseTimeToLiveResponse {
            header: self.header(None),
            id,
            ttl: found.map_or(-1, |found| seconds(found.expires_in_ms)),
            granted_ttl: found.map_or(0, |found| seconds(found.ttl_ms)),
            keys: check_count(holds)?.into_iter().map(key).collect(),
        })
    }

    async fn leases(&self) -> Result<pb::LeaseLeasesResponse, Status> {
        let leases = self.proxy.list_leases(ETCD_LIST_ITEMS_MAX).await.map_err(status_of)?;
        let status = |LeaseId(id)| pb::LeaseStatus { id: id.cast_signed() };
        Ok(pb::LeaseLeasesResponse {
            header: self.header(None),
            leases: check_count(leases)?.into_iter().map(status).collect(),
        })
    }
}

#[async_trait]
impl pb::lease_server::Lease for EtcdApi {
    async fn lease_grant(&self, request: Request<pb::LeaseGrantRequest>) -> Reply<pb::LeaseGrantResponse> {
        let etcd = Etcd::of(&request);
        let (ttl, ttl_max) = (request.get_ref().ttl.max(TTL_SECONDS_MIN), seconds(limits::TTL_MS_MAX));
        if ttl > ttl_max {
            return Err(Status::out_of_range(format!(
                "the TTL is {ttl} s; kapu allows at most {ttl_max} s"
            )));
        }
        let (proxy, ttl_ms) = (&etcd.proxy, ttl.cast_unsigned() * 1000);
        let id = match request.get_ref().id {
            0 => {
                let id = proxy
                    .create_lease(ttl_ms, |home| etcd.entrance.knows_leader(home))
                    .await;
                id.map_err(status_of)?.0.cast_signed()
            }
            id => {
                let is_new = proxy.create_lease_with_id(LeaseId(id.cast_unsigned()), ttl_ms).await;
                if !is_new.map_err(status_of)? {
                    return Err(Status::failed_precondition("etcdserver: lease already exists"));
                }
                id
            }
        };
        let header = etcd.header(None);
        Ok(Response::new(pb::LeaseGrantResponse { header, id, ttl }))
    }

    async fn lease_revoke(&self, request: Request<pb::LeaseRevokeRequest>) -> Reply<pb::LeaseRevokeResponse> {
        let etcd = Etcd::of(&request);
        let (id, header) = (LeaseId(request.get_ref().id.cast_unsigned()), etcd.header(None));
        match etcd.proxy.revoke(id).await.map_err(status_of)? {
            true => Ok(Response::new(pb::LeaseRevokeResponse { header })),
            false => Err(lease_not_found()),
        }
    }

    type LeaseKeepAliveStream = Replies<pb::LeaseKeepAliveResponse>;

    async fn lease_keep_alive(
        &self,
        requests: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Reply<Self::LeaseKeepAliveStream> {
        let etcd = Etcd::of(&requests);
        let entrance = etcd.entrance.clone();
        let renew = move |request: pb::LeaseKeepAliveRequest| etcd.clone().renew(request.id);
        let (connection, slow) = (entrance.connection.clone(), entrance.slow_keep_alives());
        let renewals = answer_keep_alives(entrance.stream_task(), connection, slow, requests.into_inner(), renew);
        Ok(Response::new(entrance.until_stop(renewals)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Reply<pb::LeaseTimeToLiveResponse> {
        let etcd = Etcd::of(&request);
        let pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        match keys {
            true => {
                LargeReply::Remote
                    .limit_grpc(&etcd.entrance, etcd.time_to_live(id, keys))
                    .await
            }
            false => etcd.time_to_live(id, keys).await.map(Response::new),
        }
    }

    async fn lease_leases(&self, request: Request<pb::LeaseLeasesRequest>) -> Reply<pb::LeaseLeasesResponse> {
        let etcd = Etcd::of(&request);
        LargeReply::Remote.limit_grpc(&etcd.entrance, etcd.leases()).await
    }
}
