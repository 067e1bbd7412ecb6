//! Takes, changes and frees the locks of a lease.
//!
//! A lost attempt of a request may still arrive after the call has returned. So `lock` checks the lock again later, and
//! `proclaim` delays its reply.

use std::time::Duration;

use super::granted;
use crate::client::proxy::Proxy;
use crate::client::{ClientError, List};
use crate::limits;
use crate::lock::{Acquire, Command, HoldId, Holder, ListRange, Outcome, Request};
use crate::types::{FencingToken, Info, LeaseId, Resource};

impl Proxy {
    /// Waits in line until the lease holds the lock, and returns the token. `None` if the lease has ended. If this
    /// fails or is dropped, the lease leaves the line, and frees the lock unless another call has returned it.
    /// But a node that is cut off may not learn in time that its client has cancelled the call.
    pub async fn lock(&self, id: LeaseId, resource: Resource, info: Info) -> Result<Option<FencingToken>, ClientError> {
        let partition = resource.partition(self.partitions);
        if partition != self.home_partition(id) && !self.open_session(id, partition).await? {
            return Ok(None);
        }
        self.check_leader_if_crowded(&self.session_name(id, partition)).await?;
        let (owner, acquisition) = (self.lock_owner(id, partition), self.client.new_acquisition());
        // The lease of the session replaces the ttl.
        let wanted = Acquire::new(resource.clone(), owner.clone(), limits::TTL_MS_MAX, acquisition);
        let hold = HoldId::Acquisition(acquisition);
        let give_up = Command::Unlock {
            resource: resource.clone(),
            owner,
            hold,
        };
        let place = self.place(give_up, Duration::MAX)?;
        let (outcome, in_doubt) = self.wait_in_line(Acquire { info, ..wanted }, Duration::MAX).await?;
        let token = granted(&outcome)?.map(|(token, _)| token);
        match token {
            Some(token) if in_doubt => place.undo_late_request(resource, token),
            _ => place.forget(),
        }
        Ok(token)
    }

    /// Ends one hold of a lease, if it still exists. Returns false only if another owner holds the lock with `token`.
    pub async fn unlock(&self, id: LeaseId, resource: Resource, token: FencingToken) -> Result<bool, ClientError> {
        let unlock = |partition| Command::Unlock {
            owner: self.lock_owner(id, partition),
            resource: resource.clone(),
            hold: HoldId::Token(token),
        };
        let partition = resource.partition(self.partitions);
        if self.command(unlock(partition)).await? != Outcome::InvalidOwner {
            return Ok(true);
        }
        // That is also the outcome if the hold has ended, and the lock has a new holder.
        let Some(holder) = self.holder_with(&resource, token).await? else {
            return Ok(true);
        };
        // The owner names the partition at the time of the grant. A restore can move the lock to another partition.
        if let Some(old) = holder.owner.session_partition().filter(|old| *old != partition)
            && self.command(unlock(old)).await? != Outcome::InvalidOwner
        {
            return Ok(true);
        }
        Ok(holder.is_lost)
    }

    /// The holder of `resource` that has `token`.
    async fn holder_with(&self, resource: &Resource, token: FencingToken) -> Result<Option<Holder>, ClientError> {
        match self.client.holder_and_count(resource).await? {
            None => return Ok(None),
            Some((only, 1)) => return Ok((only.fencing_token == token).then_some(only)),
            Some(_) => {}
        }
        let range = ListRange {
            prefix: resource.as_str().to_owned(),
            ..ListRange::default()
        };
        let mut list = List::of_partitions(&self.client, [(resource.partition(self.partitions), range)].into());
        // Longer names with this prefix come last.
        while let Some(item) = list.next().await?.filter(|item| item.resource == *resource) {
            if item.holder.fencing_token == token {
                return Ok(Some(item.holder));
            }
        }
        Ok(None)
    }

    /// Replaces the information of one hold of a lease. Returns false if the hold has ended.
    ///
    /// A lost attempt could arrive late and overwrite the next value. So this waits until such an attempt has expired.
    pub async fn proclaim(
        &self,
        id: LeaseId,
        resource: Resource,
        token: FencingToken,
        info: Info,
    ) -> Result<bool, ClientError> {
        let request = Request::Command(self.set_info_command(id, resource, token, info));
        let expiry = self.expiry_of_attempts();
        let answer = self.client.perform(&request, self.client.timeout()).await?;
        let is_set = matches!(answer.outcome, Outcome::Extended { .. });
        if is_set && answer.in_doubt {
            self.sleep_until(expiry).await?;
        }
        Ok(is_set)
    }
}
