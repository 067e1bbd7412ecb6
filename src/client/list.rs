//! Merges the lists of partitions into one list, ordered by name.
//!
//! The next item is known only when each partition has sent an item or has ended. So the first call asks all
//! partitions, and later calls ask at most the partition of the last item.

use std::collections::{BTreeMap, VecDeque};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{Client, ClientError};
use crate::lock::{ListRange, Listed, Outcome, Query, Request};
use crate::types::{PartitionId, Resource};

/// Every cluster has this partition.
const FIRST: PartitionId = PartitionId(0);
/// If a partition has no leader, the check for a restore may take a tenth of the timeout in addition.
const CHECK_TIMEOUT_DIVISOR: u32 = 10;

/// A list that is requested in parts while it is read. Each part is up to date when it is requested.
#[expect(missing_debug_implementations, reason = "it has nothing to show")]
pub struct List {
    client: Client,
    /// The partitions that must reply before the next item is known, and where they continue.
    to_ask: BTreeMap<PartitionId, ListRange>,
    /// The parts that have items, by the name of their first one. A partition that has ended is in neither map.
    ready: BTreeMap<(Resource, PartitionId), Part>,
    /// The number of partitions of the cluster, once it is known.
    partitions: Option<u32>,
    has_hidden: bool,
}

/// The items of one reply that the caller has not taken.
struct Part {
    items: VecDeque<Listed>,
    /// Continues after the last of them.
    range: ListRange,
    is_last: bool,
}

impl List {
    /// The list of all partitions. It has already asked the first one.
    pub(super) async fn of_cluster(client: &Client, range: ListRange) -> Result<Self, ClientError> {
        if client.cluster().await?.is_none() {
            // The client learns its cluster from the status, so the list cannot continue in an unrelated one.
            client.partitions().await?;
        }
        // The reply of a leader has the right number of partitions. A status may be from an old node after a restore.
        let mut list = Self::of_partitions(client, [(FIRST, range.clone())].into());
        list.fill().await?;
        let partitions = match list.partitions {
            Some(partitions) => partitions,
            // Earlier versions do not send the number.
            None => client.partitions().await?,
        };
        list.to_ask
            .extend((1..partitions).map(|number| (PartitionId(number), range.clone())));
        list.partitions = Some(partitions);
        Ok(list)
    }

    /// The list of some partitions. It sends no request until it is read.
    pub(super) fn of_partitions(client: &Client, ranges: BTreeMap<PartitionId, ListRange>) -> Self {
        Self {
            client: client.clone(),
            to_ask: ranges,
            ready: BTreeMap::new(),
            partitions: None,
            has_hidden: false,
        }
    }

    /// The next item; `None` at the end. If the call fails or is cancelled, the next one continues at the same place.
    ///
    /// # Errors
    /// [`ClientError`] if a partition does not reply within the timeout. Begin a new list after
    /// [`ClientError::PartitionsChanged`].
    pub async fn next(&mut self) -> Result<Option<Listed>, ClientError> {
        self.fill().await?;
        Ok(self.take())
    }

    /// As [`List::next`], but a list without a prefix leaves out the sessions.
    ///
    /// # Errors
    /// As [`List::next`].
    #[doc(hidden)]
    pub async fn next_shown(&mut self) -> Result<Option<Listed>, ClientError> {
        loop {
            self.fill().await?;
            match self.ready.iter_mut().next() {
                Some(((name, _), part)) if name.is_hidden_from(&part.range.prefix) => part.range.skip_sessions(),
                _ => return Ok(self.take()),
            }
            self.has_hidden = true;
            self.take();
        }
    }

    /// Whether [`List::next_shown`] has left out a session.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_hidden(&self) -> bool {
        self.has_hidden
    }

    /// Removes the first item. Call `fill` first.
    fn take(&mut self) -> Option<Listed> {
        let ((_, partition), mut part) = self.ready.pop_first()?;
        let item = part.items.pop_front();
        self.put(partition, part);
        item
    }

    fn put(&mut self, partition: PartitionId, part: Part) {
        if let Some(first) = part.items.front() {
            self.ready.insert((first.resource.clone(), partition), part);
        } else if !part.is_last {
            self.to_ask.insert(partition, part.range);
        }
    }

    /// Requests the next items of each partition that has none left.
    async fn fill(&mut self) -> Result<(), ClientError> {
        // This runs for each item, so avoid the allocations below.
        if self.to_ask.is_empty() {
            return Ok(());
        }
        let client = &self.client.clone();
        let (mut unasked, mut requests) = (self.to_ask.clone(), FuturesUnordered::new());
        while !self.to_ask.is_empty() {
            // Without a permit, still send one request: other lists may hold them all while they wait for a leader.
            while let permit = client.list_permits().try_acquire().ok()
                && (permit.is_some() || requests.is_empty())
                && let Some((partition, range)) = unasked.pop_first()
            {
                requests.push(async move {
                    let _permit = permit;
                    (partition, request(client, partition, range).await)
                });
            }
            let (partition, reply) = requests.next().await.expect("a partition was asked");
            if matches!(reply, Err(ClientError::NoLeader { .. })) && partition != FIRST {
                requests.clear();
                self.check_restore(self.to_ask[&partition].clone()).await?;
            }
            let (part, partitions) = reply?;
            self.check_partitions(partitions)?;
            self.to_ask.remove(&partition);
            self.put(partition, part);
        }
        Ok(())
    }

    /// A partition without a leader may have been removed by a restore. The first partition knows that.
    async fn check_restore(&mut self, range: ListRange) -> Result<(), ClientError> {
        let client = self.client.with_timeout(self.client.timeout() / CHECK_TIMEOUT_DIVISOR);
        match request(&client, FIRST, range).await {
            Ok((_, partitions)) => self.check_partitions(partitions),
            Err(_) => Ok(()),
        }
    }

    /// Compares the number of partitions in a reply with that in the first reply.
    fn check_partitions(&mut self, partitions: Option<u32>) -> Result<(), ClientError> {
        match partitions {
            Some(count) if *self.partitions.get_or_insert(count) != count => Err(ClientError::PartitionsChanged),
            _ => Ok(()),
        }
    }
}

/// Requests a part. Also returns the number of partitions, if the reply has it.
async fn request(
    client: &Client,
    partition: PartitionId,
    mut range: ListRange,
) -> Result<(Part, Option<u32>), ClientError> {
    let query = Query::List {
        partition,
        range: range.clone(),
    };
    match client.request(Request::Query(query)).await? {
        Outcome::Listed {
            items,
            partitions,
            is_last,
        } => {
            range.after = items.last().map(|last| (last.resource.clone(), last.number));
            let items = items.into();
            Ok((Part { items, range, is_last }, partitions))
        }
        outcome => Err(ClientError::unexpected(&outcome)),
    }
}
