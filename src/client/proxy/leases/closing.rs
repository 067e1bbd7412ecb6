//! Ends a lease in all its partitions. [`super`] explains the order of the steps.

use super::records::Home;
use std::sync::Arc;

use super::{LeaseId, Links, Session, try_send_each};
use crate::client::ClientError;
use crate::client::proxy::Proxy;
use crate::lock::{Command, HoldId};
use crate::types::PartitionId;

impl Proxy {
    /// Ends a lease with all its locks. Returns false if it does not exist.
    ///
    /// Reads the lease, then closes its sessions in a task that continues if the call is cancelled. The read is not in
    /// the task, because a delayed read could find a new lease with the same id.
    pub async fn revoke(&self, id: LeaseId) -> Result<bool, ClientError> {
        // After a recovery, the lease counts as missing, and its id stays in use. If this freed the id, the old links
        // would end the next lease with that id.
        let Some(lease) = self.lease(id).await? else {
            return Ok(false);
        };
        if let Some(permit) = self.revocation_permit() {
            let mut proxy = self.clone();
            // The task can outlive the connection, and the next connection has new permits.
            proxy.permits.lease_requests = Arc::clone(&self.permits.revocation_requests);
            let steps = async move { proxy.close_all(id, lease.home).await };
            self.run_to_end("revoke a lease", permit, steps).await?;
        } else {
            // A revocation frees locks and places, so no limit may refuse it.
            self.close_all(id, lease.home).await?;
        }
        Ok(true)
    }

    /// Closes the home session last, so that a retry still finds the others.
    pub(super) async fn close_all(&self, id: LeaseId, home: Session) -> Result<(), ClientError> {
        if self.partitions > 1 {
            let mark = Command::SetInfo {
                resource: self.session(id, home.partition),
                owner: id.session_owner(home.partition),
                fencing_token: home.token,
                info: Home::Closing.encode(),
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
        self.close(id, home.partition, HoldId::Token(home.token)).await
    }

    pub(super) async fn close_other(
        &self,
        id: LeaseId,
        home: Session,
        partition: PartitionId,
    ) -> Result<(), ClientError> {
        self.close(id, partition, HoldId::Acquisition(home.acquisition())).await
    }

    async fn close(&self, id: LeaseId, partition: PartitionId, hold: HoldId) -> Result<(), ClientError> {
        let (resource, owner) = (self.session(id, partition), id.session_owner(partition));
        self.command(Command::Unlock { resource, owner, hold }).await.map(drop)
    }
}
