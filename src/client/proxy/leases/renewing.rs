//! Renews a lease in all its partitions. [`super`] explains the order of the steps.

use super::records::LeaseState;
use super::{Lease, Links, Session, try_send_each, valid_ttl};
use crate::client::ClientError;
use crate::client::proxy::Proxy;
use crate::lock::{Command, HoldId, Outcome};
use crate::types::{LeaseId, PartitionId};

enum Renewal {
    Done,
    HomeEnded,
    /// The home session may still exist, but the lease has lost locks.
    OtherEnded,
}

impl Proxy {
    /// Renews a lease with all its locks, and returns its ttl in milliseconds. `None` if it has ended.
    ///
    /// # Errors
    /// [`ClientError`] if a partition does not reply in time, or if a limit is reached.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<Option<u64>, ClientError> {
        match self.read_lease(id).await? {
            Some(lease) => self.renew(id, lease).await,
            None => Ok(None),
        }
    }

    /// Renews `lease`, but never a later lease with the same id. Closes its sessions if it is being revoked, or has
    /// lost one.
    pub(super) async fn renew(&self, id: LeaseId, lease: Lease) -> Result<Option<u64>, ClientError> {
        let Lease { home, state, .. } = lease;
        if let LeaseState::Open { ttl_ms } = state {
            match self.renew_all(id, home, ttl_ms).await? {
                Renewal::Done => return Ok(Some(ttl_ms)),
                Renewal::HomeEnded => return Ok(None),
                Renewal::OtherEnded => {}
            }
        }
        self.close_all(id, home).await.map(|()| None)
    }

    /// Renews the home session, then those with unready links, then those with ready links.
    async fn renew_all(&self, id: LeaseId, home: Session, ttl_ms: u64) -> Result<Renewal, ClientError> {
        let renew = |session: Session| self.renew_session(id, session.partition, HoldId::Token(session.token), ttl_ms);
        if !renew(home).await? {
            return Ok(Renewal::HomeEnded);
        }
        let (mut links, mut refusal) = (self.links(id, home).await?, None);
        if let Some(Links { unready, .. }) = links.take_if(|links| !links.unready.is_empty()) {
            let renew = |other| self.renew_unready(id, home, other, ttl_ms);
            match try_send_each(&self.permits.lease_requests, unready, renew).await {
                Ok(renewed) if renewed.contains(&false) => return Ok(Renewal::OtherEnded),
                Ok(_) => {}
                // The limit may last longer than the lease, whose locks must not end while its client tries again.
                Err(full @ ClientError::Full(_)) => refusal = Some(full),
                Err(error) => return Err(error),
            }
            // An unready link may be ready now, and its session may have ended. The renewal below must detect that.
            links = self.links(id, home).await?;
        }
        let Some(Links { ready, .. }) = links else {
            return Ok(Renewal::HomeEnded);
        };
        let renewed = try_send_each(&self.permits.lease_requests, ready, renew).await?;
        if renewed.contains(&false) {
            return Ok(Renewal::OtherEnded);
        }
        refusal.map_or(Ok(Renewal::Done), Err)
    }

    /// Renews the session of a link that is not ready, or creates it again. Returns false if the lease has ended.
    async fn renew_unready(
        &self,
        id: LeaseId,
        home: Session,
        partition: PartitionId,
        ttl_ms: u64,
    ) -> Result<bool, ClientError> {
        // Clients often cancel a keep-alive and then revoke the lease. So the renewal comes first: unlike a creation,
        // it cannot bring back a session that the revocation has closed.
        let hold = HoldId::Acquisition(home.acquisition());
        let exists = self.renew_session(id, partition, hold, ttl_ms).await?;
        if self.close_if_lease_ended(id, home, partition).await? {
            return Ok(false);
        }
        if exists {
            return Ok(true);
        }
        self.create_session(id, home, partition, ttl_ms).await?;
        Ok(!self.close_if_lease_ended(id, home, partition).await?)
    }

    /// Returns false if the session has ended.
    async fn renew_session(
        &self,
        id: LeaseId,
        partition: PartitionId,
        hold: HoldId,
        ttl_ms: u64,
    ) -> Result<bool, ClientError> {
        let extend = Command::Extend {
            resource: self.session_name(id, partition),
            owner: id.session_owner(partition),
            ttl_ms: valid_ttl(ttl_ms),
            hold,
            is_final: false,
        };
        Ok(matches!(self.command(extend).await?, Outcome::Extended { .. }))
    }
}
