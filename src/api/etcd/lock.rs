//! The service `v3lockpb.Lock`.

use tonic::{Request, Response, Status, async_trait};

use super::key::{Key, decode_name};
use super::pb::v3lockpb::lock_server::Lock;
use super::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use super::{Etcd, EtcdApi, Reply, count_waiter, lease_not_found, status_of};
use crate::client::ClientError;
use crate::types::{Info, LeaseId};

/// The lease may still wait for the lock, so the client must not repeat the call with it.
const STOPPING_USE_NEW_LEASE: &str =
    "this node is stopping; revoke the lease if the call had one, and call another node with a new lease";

/// The ttl of the lease that a call without one gets, as in etcd.
const TTL_MS_DEFAULT: u64 = 60_000;

impl Etcd {
    /// Waits until the lease holds the lock.
    pub(super) async fn take(&self, name: &[u8], lease: i64, info: Info) -> Result<Key, Status> {
        let (proxy, resource) = (&self.proxy, decode_name(name)?);
        // The proxy would create a lease, and give up a place, also for a request that is denied.
        self.entrance
            .authorize_using(&resource)
            .map_err(|denied| status_of(denied.into()))?;
        let lease = match lease {
            0 => {
                // In the partition of the lock, the lease depends on no other leader, and needs no second session.
                let partition = resource.partition(self.entrance.partitions());
                let lease = proxy.create_lease(TTL_MS_DEFAULT, |home| home == partition).await;
                lease.map_err(status_of)?
            }
            id => LeaseId(id.cast_unsigned()),
        };
        // A stop gives up the place. Otherwise the lease could get the lock, and keep it, although the call has failed.
        let token = tokio::select! {
            biased;
            token = proxy.lock(lease, resource.clone(), info) => token,
            () = self.entrance.stopped() => Err(ClientError::Unknown { last: STOPPING_USE_NEW_LEASE.to_owned() }),
        };
        let token = token.map_err(status_of)?.ok_or_else(lease_not_found)?;
        Ok(Key { resource, lease, token })
    }

    /// As in etcd, this also succeeds if the hold has ended already.
    pub(super) async fn release(&self, key: &[u8]) -> Result<(), Status> {
        let Key { resource, lease, token } = Key::decode(key)?;
        match self.proxy.unlock(lease, resource, token).await.map_err(status_of)? {
            true => Ok(()),
            false => Err(Status::permission_denied(
                "the lock is still held: this hold belongs to another identity, or was taken with another protocol. Release it there, or use `kapu force-release`",
            )),
        }
    }
}

#[async_trait]
impl Lock for EtcdApi {
    async fn lock(&self, request: Request<LockRequest>) -> Reply<LockResponse> {
        let etcd = Etcd::of(&request);
        let _waiter = count_waiter(&request)?;
        let LockRequest { name, lease } = request.into_inner();
        let key = etcd.take(&name, lease, Info::default()).await?;
        Ok(Response::new(LockResponse {
            header: etcd.header(Some(key.token)),
            key: key.encode(),
        }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Reply<UnlockResponse> {
        let etcd = Etcd::of(&request);
        etcd.release(&request.get_ref().key).await?;
        Ok(Response::new(UnlockResponse {
            header: etcd.header(None),
        }))
    }
}
