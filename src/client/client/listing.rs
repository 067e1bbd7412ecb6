//! Shows the holds and the waiters of locks, and ends a hold by force.

use std::collections::VecDeque;

use super::Client;
use crate::client::ClientError;
use crate::lock::{Command, Holder, ListRange, Listed, Outcome, Query, Request};
use crate::types::{FencingToken, Identity, PartitionId, Resource};

/// If a partition has no leader, the check for a restore may take a tenth of the timeout in addition.
const CHECK_TIMEOUT_DIVISOR: u32 = 10;

/// The items of one partition that the cluster has sent and the caller has not taken.
struct Part {
    partition: PartitionId,
    range: ListRange,
    items: VecDeque<Listed>,
    is_complete: bool,
}

/// A list that is requested in parts while it is read. Each part is up to date when it is requested.
#[expect(missing_debug_implementations, reason = "it has nothing to show")]
pub struct List {
    client: Client,
    parts: Vec<Part>,
    /// The number of partitions of the cluster, once it is known.
    partitions: Option<u32>,
    has_hidden: bool,
}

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
        let resource = Resource::new(name)?;
        match self.request(Request::Query(Query::Get { resource })).await? {
            Outcome::Got { holder, .. } => Ok(Some(holder)),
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
        let answer = self.perform(&Request::Command(command), self.timeout()).await?;
        Ok(answer.into_freed())
    }

    /// Lists the holds of the locks whose names begin with `range.prefix`, or their waiters, after `range.after`.
    ///
    /// # Errors
    /// [`ClientError`] if there is no reply within the timeout.
    #[doc(hidden)]
    pub async fn list_range(&self, range: ListRange) -> Result<List, ClientError> {
        if self.cluster().await?.is_none() {
            // The client learns its cluster from the status, so the list cannot continue in an unrelated one.
            self.partitions().await?;
        }
        // The reply of a leader has the right number of partitions. A status may be from an old node after a restore.
        let mut list = self.list_partition(range.clone(), PartitionId(0));
        list.fill().await?;
        let partitions = match list.partitions {
            Some(partitions) => partitions,
            // Earlier versions do not send the number.
            None => self.partitions().await?,
        };
        let others = (1..partitions).map(|number| Part::new(range.clone(), PartitionId(number)));
        list.parts.extend(others);
        list.partitions = Some(partitions);
        Ok(list)
    }

    /// The list of one partition. It sends no request until it is read.
    pub(in crate::client) fn list_partition(&self, range: ListRange, partition: PartitionId) -> List {
        List {
            client: self.clone(),
            parts: vec![Part::new(range, partition)],
            partitions: None,
            has_hidden: false,
        }
    }
}

impl List {
    /// The next item; `None` at the end.
    ///
    /// # Errors
    /// [`ClientError`] if a partition does not reply within the timeout. Begin a new list after
    /// [`ClientError::PartitionsChanged`].
    pub async fn next(&mut self) -> Result<Option<Listed>, ClientError> {
        self.fill().await?;
        let first = self.parts.iter_mut().filter(|part| !part.items.is_empty());
        let first = first.min_by(|a, b| a.items[0].resource.cmp(&b.items[0].resource));
        Ok(first.and_then(|part| part.items.pop_front()))
    }

    /// As [`List::next`], but a list without a prefix leaves out the sessions.
    ///
    /// # Errors
    /// As [`List::next`].
    #[doc(hidden)]
    pub async fn next_shown(&mut self) -> Result<Option<Listed>, ClientError> {
        while let Some(item) = self.next().await? {
            if !item.resource.is_hidden_from(&self.parts[0].range.prefix) {
                return Ok(Some(item));
            }
            self.has_hidden = true;
            // The items are ordered, so all partitions have returned the names before the sessions.
            self.parts.iter_mut().for_each(|part| part.range.skip_sessions());
        }
        Ok(None)
    }

    /// Whether [`List::next_shown`] has left out a session.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_hidden(&self) -> bool {
        self.has_hidden
    }

    /// Requests the next items of each partition that has none left.
    async fn fill(&mut self) -> Result<(), ClientError> {
        for part in &mut self.parts {
            if part.is_complete || !part.items.is_empty() {
                continue;
            }
            let reply = part.request(&self.client, &mut self.partitions).await;
            if matches!(reply, Err(ClientError::NoLeader { .. })) && part.partition != PartitionId(0) {
                // A restore may have removed the partition. The first one always exists.
                let first = Part::new(part.range.clone(), PartitionId(0));
                let client = self.client.with_timeout(self.client.timeout() / CHECK_TIMEOUT_DIVISOR);
                if first.request(&client, &mut self.partitions).await == Err(ClientError::PartitionsChanged) {
                    return Err(ClientError::PartitionsChanged);
                }
            }
            let items = reply?;
            match items.last() {
                Some(last) => part.range.after = Some((last.resource.clone(), last.number)),
                None => part.is_complete = true,
            }
            part.items = items.into();
        }
        Ok(())
    }
}

impl Part {
    const fn new(range: ListRange, partition: PartitionId) -> Self {
        Self {
            partition,
            range,
            items: VecDeque::new(),
            is_complete: false,
        }
    }

    /// Requests the next items. Compares the number of partitions in the reply with `known`, or sets that.
    async fn request(&self, client: &Client, known: &mut Option<u32>) -> Result<Vec<Listed>, ClientError> {
        let query = Query::List {
            partition: self.partition,
            range: self.range.clone(),
        };
        match client.request(Request::Query(query)).await? {
            Outcome::Listed { items, partitions } => match partitions {
                Some(count) if *known.get_or_insert(count) != count => Err(ClientError::PartitionsChanged),
                _ => Ok(items),
            },
            outcome => Err(ClientError::unexpected(&outcome)),
        }
    }
}
