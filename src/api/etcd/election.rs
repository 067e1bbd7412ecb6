//! The service `v3electionpb.Election`: the leader holds a lock, and its value is the information of the hold.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tonic::{Request, Response, Status, async_trait};

use super::key::{Key, decode_name, info_of, value_of};
use super::pb::mvccpb::KeyValue;
use super::pb::v3electionpb as pb;
use super::{Etcd, EtcdApi, Reply, count_waiter, status_of};
use crate::api::entrance::Replies;
use crate::client::proxy::Observed;
use crate::types::{LeaseId, Resource};

impl Etcd {
    /// Describes a holder. Its lease is zero if it uses another protocol.
    fn leader_response(&self, resource: Resource, Observed { owner, token, info }: Observed) -> pb::LeaderResponse {
        let lease = owner.session().and_then(LeaseId::of_session).unwrap_or(LeaseId(0));
        let kv = KeyValue {
            key: Key { resource, lease, token }.encode(),
            create_revision: token.0.cast_signed(),
            mod_revision: token.0.cast_signed(),
            version: 1,
            value: value_of(&info),
            lease: lease.0.cast_signed(),
        };
        pb::LeaderResponse {
            header: self.header(Some(token)),
            kv: Some(kv),
        }
    }
}

#[async_trait]
impl pb::election_server::Election for EtcdApi {
    async fn campaign(&self, request: Request<pb::CampaignRequest>) -> Reply<pb::CampaignResponse> {
        let etcd = Etcd::of(&request);
        let _waiter = count_waiter(&request)?;
        let pb::CampaignRequest { name, lease, value } = request.into_inner();
        let key = etcd.take(&name, lease, info_of(&value)?).await?;
        let leader = pb::LeaderKey {
            name,
            key: key.encode(),
            rev: key.token.0.cast_signed(),
            lease: key.lease.0.cast_signed(),
        };
        Ok(Response::new(pb::CampaignResponse {
            header: etcd.header(Some(key.token)),
            leader: Some(leader),
        }))
    }

    async fn proclaim(&self, request: Request<pb::ProclaimRequest>) -> Reply<pb::ProclaimResponse> {
        let etcd = Etcd::of(&request);
        let pb::ProclaimRequest { leader, value } = request.into_inner();
        let key = Key::decode(&leader.unwrap_or_default().key)?;
        let is_set = etcd
            .proxy
            .proclaim(key.lease, key.resource, key.token, info_of(&value)?);
        if !is_set.await.map_err(status_of)? {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(Response::new(pb::ProclaimResponse {
            header: etcd.header(Some(key.token)),
        }))
    }

    async fn leader(&self, request: Request<pb::LeaderRequest>) -> Reply<pb::LeaderResponse> {
        let etcd = Etcd::of(&request);
        let resource = decode_name(&request.get_ref().name)?;
        let holder = etcd.proxy.client().active_holder(resource.as_str()).await;
        let holder = holder.map_err(status_of)?;
        let holder = holder.ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(etcd.leader_response(resource, holder.into())))
    }

    type ObserveStream = Replies<pb::LeaderResponse>;

    async fn observe(&self, request: Request<pb::LeaderRequest>) -> Reply<Self::ObserveStream> {
        let etcd = Etcd::of(&request);
        let (entrance, resource) = (etcd.entrance.clone(), decode_name(&request.get_ref().name)?);
        let first = (etcd.proxy.holders(resource.clone()), count_waiter(&request)?);
        let leaders = stream::try_unfold(first, move |(mut holders, waiter)| {
            let (etcd, resource) = (etcd.clone(), resource.clone());
            async move {
                let holder = holders.next().await.map_err(status_of)?;
                Ok(Some((etcd.leader_response(resource, holder), (holders, waiter))))
            }
        });
        let mut leaders = entrance.until_stop(leaders);
        // As in etcd, the headers come with the first leader. `eetcd` fails if they come alone.
        let first = leaders.try_next().await?;
        Ok(Response::new(stream::iter(first.map(Ok)).chain(leaders).boxed()))
    }

    async fn resign(&self, request: Request<pb::ResignRequest>) -> Reply<pb::ResignResponse> {
        let etcd = Etcd::of(&request);
        etcd.release(&request.into_inner().leader.unwrap_or_default().key)
            .await?;
        Ok(Response::new(pb::ResignResponse {
            header: etcd.header(None),
        }))
    }
}
