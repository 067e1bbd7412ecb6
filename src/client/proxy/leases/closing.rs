//! Ends a lease in all its partitions. [`super`] explains the order of the steps.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use super::records::LeaseState;
use super::{Links, Session, try_send_each};
use crate::client::ClientError;
use crate::client::proxy::Proxy;
use crate::lock::{Command, HoldId};
use crate::types::{LeaseId, PartitionId};

/// Continues a revocation in a task if its call is cancelled.
struct Revocation<'a> {
    proxy: &'a Proxy,
    id: LeaseId,
    home: Session,
    /// Without it, the revocation ends with its call.
    permit: Option<OwnedSemaphorePermit>,
}

impl Revocation<'_> {
    /// The call has a result, so its client knows whether to repeat it.
    fn forget(mut self) {
        self.permit = None;
    }
}

impl Drop for Revocation<'_> {
    fn drop(&mut self) {
        let Some(permit) = self.permit.take() else { return };
        let (mut proxy, id, home) = (self.proxy.clone(), self.id, self.home);
        // The task can outlive the connection, and the next connection has new permits.
        proxy.permits.lease_requests = Arc::clone(&proxy.permits.cancelled_revocation_requests);
        let task = async move {
            if let Err(error) = proxy.close_all(id, home).await {
                tracing::warn!(
                    lease = %id,
                    identity = proxy.identity.as_str(),
                    %error,
                    "a client of etcd has cancelled its `LeaseRevoke`, and this node cannot finish it. Some locks may stay held until the lease expires. To free them earlier, run `etcdctl lease revoke` as this identity when all partitions have a leader, or use `kapu force-release`"
                );
            }
            drop(permit);
        };
        self.proxy.client.env().spawn.spawn("revoke a lease", Box::pin(task));
    }
}

impl Proxy {
    /// Ends a lease with all its locks. Returns false if it does not exist.
    ///
    /// Reads the lease, then closes its sessions. If the call is cancelled after the read, a task closes them. That
    /// task does not repeat the read, because it could find a new lease with the same id.
    pub async fn revoke(&self, id: LeaseId) -> Result<bool, ClientError> {
        // After a recovery, the lease counts as missing, and its id stays in use. If this freed the id, the old links
        // would end the next lease with that id.
        let Some(lease) = self.read_lease(id).await? else {
            return Ok(false);
        };
        let revocation = Revocation {
            proxy: self,
            id,
            home: lease.home,
            // At the limit, this is `None`: the revocation still runs, but ends if its call is cancelled.
            permit: self.revocation_permit(),
        };
        let result = self.close_all(id, lease.home).await;
        revocation.forget();
        result.map(|()| true)
    }

    /// Closes the home session last, so that a retry still finds the others.
    pub(super) async fn close_all(&self, id: LeaseId, home: Session) -> Result<(), ClientError> {
        if self.partitions > 1 {
            let mark = Command::SetInfo {
                resource: self.session_name(id, home.partition),
                owner: id.session_owner(home.partition),
                fencing_token: home.token,
                info: LeaseState::Closing.encode(),
            };
            self.command(mark).await?;
        }
        let Links { ready, unready } = self.links(id, home).await?.unwrap_or_default();
        let mut others = unready;
        others.extend(ready.iter().map(|session| session.partition));
        try_send_each(&self.permits.lease_requests, others, |other| {
            self.close_other(id, home, other)
        })
        .await?;
        self.close_session(id, home.partition, HoldId::Token(home.token)).await
    }

    pub(super) async fn close_other(
        &self,
        id: LeaseId,
        home: Session,
        partition: PartitionId,
    ) -> Result<(), ClientError> {
        self.close_session(id, partition, HoldId::Acquisition(home.acquisition()))
            .await
    }

    async fn close_session(&self, id: LeaseId, partition: PartitionId, hold: HoldId) -> Result<(), ClientError> {
        let (resource, owner) = (self.session_name(id, partition), id.session_owner(partition));
        self.command(Command::Unlock { resource, owner, hold }).await.map(drop)
    }
}
