//! Reports each holder of a lock, and each change of its information.
//!
//! Unlike [`crate::client::Observer`], it reports new information of the same holder, and does not report a free lock.
//! It skips a holder only if events were lost.

use super::Proxy;
use crate::client::{Client, ClientError, Watch, WatchTarget};
use crate::lock::{EventKind, Holder};
use crate::types::{FencingToken, Info, Owner, Resource};

/// `start` waits for the first event this many times as long as it took to start the watch and read the holder.
const EVENT_WAIT_FACTOR: u32 = 4;

/// A holder without the times of its lease, so that two reads can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    /// The owner.
    pub owner: Owner,
    /// The token of its hold.
    pub token: FencingToken,
    /// What it tells about itself.
    pub info: Info,
}

impl From<Holder> for Observed {
    fn from(holder: Holder) -> Self {
        Self {
            owner: holder.owner,
            token: holder.fencing_token,
            info: holder.info,
        }
    }
}

/// The holders of one lock, from the present one on.
#[derive(Debug)]
pub struct Holders {
    proxy: Proxy,
    resource: Resource,
    /// `None` at first, and after events were lost.
    watch: Option<Watch>,
    has_lost_events: bool,
    last: Option<Observed>,
}

impl Proxy {
    /// Observes a lock.
    #[must_use]
    pub fn holders(&self, resource: Resource) -> Holders {
        Holders {
            proxy: self.clone(),
            resource,
            watch: None,
            has_lost_events: false,
            last: None,
        }
    }
}

impl Holders {
    /// Waits for the next holder, or for new information of the last one.
    ///
    /// # Errors
    /// [`ClientError`] if the partition does not reply within the timeout.
    pub async fn next(&mut self) -> Result<Observed, ClientError> {
        loop {
            if let Some(seen) = self.look().await?
                && self
                    .last
                    .as_ref()
                    .is_none_or(|last| last.token < seen.token || (last.token == seen.token && last.info != seen.info))
            {
                return Ok(self.last.insert(seen).clone());
            }
        }
    }

    /// The next holder in the events. Without a watch: starts one, and returns the present holder, if there is one.
    async fn look(&mut self) -> Result<Option<Observed>, ClientError> {
        let seen = match &mut self.watch {
            Some(watch) => next_holder(watch).await.map(Some),
            None => self.start().await,
        };
        if seen == Err(ClientError::Compacted) {
            (self.watch, self.has_lost_events) = (None, true);
            return Ok(None);
        }
        seen
    }

    /// Starts the watch, and returns the first holder to report.
    ///
    /// A holder that is read after the start may be newer than the first events. The observer would then go back to
    /// older values. So this reads before and after the start. If the two reads differ, it returns the first event. If
    /// no event arrives, the change came before the watch, and it starts again.
    async fn start(&mut self) -> Result<Option<Observed>, ClientError> {
        let (client, name) = (&self.proxy.client, self.resource.as_str());
        let mut before = observed_holder(client, name).await?;
        loop {
            let (began, target) = (client.now(), WatchTarget::Lock(self.resource.clone()));
            let mut watch = client.watch_partitions(target, self.proxy.partitions).await?;
            // A running observer must not fail because its partition has too many watchers.
            watch.is_established = self.has_lost_events;
            let mut holder = observed_holder(client, name).await?;
            if holder != before {
                // If the change came after the start of the watch, its event needs only one more round trip.
                tokio::select! {
                    biased;
                    first = next_holder(&mut watch) => holder = Some(first?),
                    () = client.env().clock.sleep(EVENT_WAIT_FACTOR * (client.now() - began)) => {
                        before = holder;
                        continue;
                    }
                }
            }
            self.watch = Some(watch);
            return Ok(holder);
        }
    }
}

async fn next_holder(watch: &mut Watch) -> Result<Observed, ClientError> {
    loop {
        let event = watch.next().await?;
        if matches!(event.kind, EventKind::Granted | EventKind::Updated) {
            return Ok(Observed {
                owner: event.owner,
                token: event.fencing_token,
                info: event.info,
            });
        }
    }
}

async fn observed_holder(client: &Client, name: &str) -> Result<Option<Observed>, ClientError> {
    Ok(client.active_holder(name).await?.map(Observed::from))
}
