//! Reports each holder of a lock, and each change of its information.
//!
//! Unlike [`crate::client::Observer`], it does not skip a change that is soon followed by another one, as long as the
//! nodes have the events.

use super::Proxy;
use crate::client::{ClientError, Watch};
use crate::lock::{EventKind, Holder};
use crate::types::{FencingToken, Info, Owner, Resource};

/// The part of a holder that does not change with time.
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

    /// The holder in the next event, if it has one. Without a watch: starts one, and returns the present holder.
    async fn look(&mut self) -> Result<Option<Observed>, ClientError> {
        let Some(watch) = &mut self.watch else {
            let (client, name) = (&self.proxy.client, self.resource.as_str());
            let only = Some(self.resource.clone());
            let watch = client.watch_partitions(name, self.proxy.partitions, only).await?;
            let holder = client.holder(name).await?.filter(|holder| !holder.is_lost);
            self.watch = Some(watch);
            return Ok(holder.map(Observed::from));
        };
        match watch.next().await {
            Ok(event) => {
                let is_news =
                    event.resource == self.resource && matches!(event.kind, EventKind::Granted | EventKind::Updated);
                Ok(is_news.then_some(Observed {
                    owner: event.owner,
                    token: event.fencing_token,
                    info: event.info,
                }))
            }
            Err(ClientError::Compacted) => {
                self.watch = None;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
