//! Shows the holds and the waiters of locks, and ends a hold by force. [`List`] reads and merges the partitions.

use tokio::sync::Semaphore;

use super::Client;
use crate::client::{ClientError, List};
use crate::lock::{Command, Holder, ListRange, Outcome, Query, Request};
use crate::types::{FencingToken, Identity, Resource};

impl Client {
    /// Lists the holders of all locks whose names begin with `prefix`.
    ///
    /// ```no_run
    /// # async fn example(client: kapu::Client) -> Result<(), kapu::ClientError> {
    /// let mut list = client.list("orders/").await?;
    /// while let Some(item) = list.next().await? {
    ///     println!("{} is held by {}", item.resource, item.holder.info);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError`] if there is no reply within the timeout.
    pub async fn list(&self, prefix: &str) -> Result<List, ClientError> {
        let prefix = prefix.to_owned();
        let range = ListRange {
            prefix,
            ..ListRange::default()
        };
        self.list_range(range).await
    }

    /// Lists those who wait for the locks whose names begin with `prefix`, in the order in which they get them.
    ///
    /// # Errors
    /// As [`Client::list`].
    pub async fn waiters(&self, prefix: &str) -> Result<List, ClientError> {
        let range = ListRange {
            waiters: true,
            prefix: prefix.to_owned(),
            after: None,
        };
        self.list_range(range).await
    }

    /// The holder of a lock, or the first of several. `None` if the lock is free. If the last holder has lost the lock
    /// and its lock delay is not over, this is that holder, with `is_lost`.
    ///
    /// # Errors
    /// [`ClientError`] if there is no reply within the timeout.
    pub async fn holder(&self, name: &str) -> Result<Option<Holder>, ClientError> {
        let found = self.holder_and_count(&Resource::new(name)?).await?;
        Ok(found.map(|(holder, _)| holder))
    }

    /// As [`Client::holder`], with the number of all holders.
    pub(crate) async fn holder_and_count(&self, resource: &Resource) -> Result<Option<(Holder, u64)>, ClientError> {
        let resource = resource.clone();
        match self.request(Request::Query(Query::Get { resource })).await? {
            Outcome::Got { holder, holders, .. } => Ok(Some((holder, holders))),
            Outcome::LockDoesNotExist => Ok(None),
            outcome => Err(ClientError::unexpected(&outcome)),
        }
    }

    /// As [`Client::holder`], but a holder that has lost the lock does not count.
    pub(crate) async fn active_holder(&self, name: &str) -> Result<Option<Holder>, ClientError> {
        Ok(self.holder(name).await?.filter(|holder| !holder.is_lost))
    }

    /// Ends a hold of another program, for example if that hangs. Returns false if there is no such hold any more: a
    /// later one has another token, and is not affected. The other program is told, but may work for a moment longer.
    /// If it has set a lock delay, the lock opens when that is over.
    ///
    /// ```no_run
    /// # async fn example(client: kapu::Client) -> Result<(), kapu::ClientError> {
    /// if let Some(holder) = client.holder("deploy").await? {
    ///     client.force_release("deploy", holder.fencing_token).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError`]. With [`ClientError::Unknown`], the hold may have ended.
    pub async fn force_release(&self, name: &str, fencing_token: FencingToken) -> Result<bool, ClientError> {
        match self.force(Resource::new(name)?, fencing_token, false).await? {
            Outcome::Unlocked => Ok(true),
            Outcome::LockDoesNotExist | Outcome::InvalidOwner => Ok(false),
            outcome => Err(ClientError::unexpected(&outcome)),
        }
    }

    /// The outcome of a forced release. `skips_delay` opens the lock at once, also if its owner has set a lock delay.
    #[doc(hidden)]
    pub async fn force(
        &self,
        resource: Resource,
        fencing_token: FencingToken,
        skips_delay: bool,
    ) -> Result<Outcome, ClientError> {
        let command = Command::ForceRelease {
            resource,
            fencing_token,
            skips_delay,
            by: Identity::default(),
        };
        self.free_named_hold(command).await
    }

    /// Lists the holds of the locks whose names begin with `range.prefix`, or their waiters, after `range.after`.
    ///
    /// # Errors
    /// [`ClientError`] if there is no reply within the timeout.
    #[doc(hidden)]
    pub async fn list_range(&self, range: ListRange) -> Result<List, ClientError> {
        List::of_cluster(self, range).await
    }

    /// See [`crate::limits::LIST_REQUESTS_MAX`].
    pub(in crate::client) fn list_permits(&self) -> &Semaphore {
        &self.core.list_permits
    }
}
