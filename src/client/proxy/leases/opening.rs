//! Opens the session of a lease in another partition than its home. [`super`] explains the order of the steps.

use tokio::sync::oneshot;

use super::records::{LeaseState, decode_link, encode_link};
use super::{Lease, Session, granted, valid_ttl};
use crate::client::ClientError;
use crate::client::proxy::{Proxy, stopped};
use crate::limits;
use crate::lock::{Acquire, Command, Outcome};
use crate::types::{AcquisitionId, FencingToken, LeaseId, PartitionId, Resource};

/// The ttl of a session that has no link yet. A revocation cannot find such a session, so it must expire soon. Until
/// then, it blocks a new lease with the same id.
const UNLINKED_TTL_MS: u64 = 1_000;

impl Proxy {
    /// Makes sure that the lease has a session with a ready link in `partition`. Returns false if the lease has ended.
    pub(super) async fn open_session(&self, id: LeaseId, partition: PartitionId) -> Result<bool, ClientError> {
        let link = Resource::new(&format!(
            "{}{partition}",
            self.session_name(id, self.home_partition(id)).links_prefix()
        ))?;
        if self.linked_token(&link).await?.is_some() {
            return Ok(true);
        }
        let Some(Lease { home, .. }) = self.read_lease(id).await? else {
            return Ok(false);
        };
        // The session is created before its link. A link to a full partition would make each keep-alive fail.
        self.create_session(id, home, partition, UNLINKED_TTL_MS).await?;
        // The other steps must not end with their caller. They could leave a session that no revocation finds, or a
        // link whose session the next keep-alive must create. So they run in a task, which counts as a waiter. Both
        // partitions have just replied, so few of these tasks wait for a leader.
        let permit = self.task_permit()?;
        let (proxy, (sender, receiver)) = (self.clone(), oneshot::channel());
        let task = async move {
            let result = proxy.link_session(id, home, partition, link).await;
            drop(permit);
            // The send fails if the caller has gone.
            let _ = sender.send(result);
        };
        self.client.env().spawn.spawn("open a session", Box::pin(task));
        receiver.await.map_err(|_| stopped())?
    }

    /// Concurrent calls send the same requests, so each of them can complete the work of another one.
    async fn link_session(
        &self,
        id: LeaseId,
        home: Session,
        partition: PartitionId,
        link: Resource,
    ) -> Result<bool, ClientError> {
        let wanted = Acquire::new(
            link.clone(),
            self.lock_owner(id, home.partition),
            limits::TTL_MS_MAX,
            AcquisitionId::default(),
        );
        let Some((link_token, left_ms)) = granted(&self.command(Command::Lock(wanted)).await?)? else {
            self.close_other(id, home, partition).await?;
            return Ok(false);
        };
        let session = self.create_session(id, home, partition, left_ms).await?;
        if self.close_if_lease_ended(id, home, partition).await? {
            return Ok(false);
        }
        match self.linked_token(&link).await? {
            // If the link names another session, that one has ended, and the lease with it.
            Some(token) => Ok(token == session.token),
            None => {
                let make_ready = self.set_info_command(id, link, link_token, encode_link(session.token));
                Ok(matches!(self.command(make_ready).await?, Outcome::Extended { .. }))
            }
        }
    }

    /// Creates the session of a lease in another partition than its home, or renews the one that exists.
    pub(super) async fn create_session(
        &self,
        id: LeaseId,
        home: Session,
        partition: PartitionId,
        ttl_ms: u64,
    ) -> Result<Session, ClientError> {
        let (ttl_ms, acquisition) = (valid_ttl(ttl_ms), home.acquisition());
        let wanted = Acquire::new(
            self.session_name(id, partition),
            id.session_owner(partition),
            ttl_ms,
            acquisition,
        );
        match granted(&self.command(Command::Lock(wanted)).await?)? {
            Some((token, _)) => Ok(Session { partition, token }),
            None => Err(ClientError::NotNow(format!(
                "an earlier lease with the id {id} has not ended in all partitions yet"
            ))),
        }
    }

    /// Closes the session in `partition` and returns true, if the lease has ended or is being revoked. The revocation
    /// may have missed the link, or may have passed this partition already.
    pub(super) async fn close_if_lease_ended(
        &self,
        id: LeaseId,
        home: Session,
        partition: PartitionId,
    ) -> Result<bool, ClientError> {
        let is_open = |now: Lease| now.state != LeaseState::Closing;
        if self.read_same_lease(id, home.token).await?.is_some_and(is_open) {
            return Ok(false);
        }
        self.close_other(id, home, partition).await.map(|()| true)
    }

    /// The token of the session of a link, if that is ready.
    async fn linked_token(&self, link: &Resource) -> Result<Option<FencingToken>, ClientError> {
        let holder = self.client.holder(link.as_str()).await?;
        Ok(holder.and_then(|holder| decode_link(&holder.info)))
    }
}
