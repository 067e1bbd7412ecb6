//! Reports each holder of a lock, and each change of its information.
//!
//! Unlike [`crate::client::Observer`], it does not skip a change that is soon followed by another one, as long as the
//! nodes have the events, and after its watch has started.

use super::Proxy;
use crate::client::{Client, ClientError, Watch};
use crate::lock::{EventKind, Holder};
use crate::types::{FencingToken, Info, Owner, Resource};

/// How often a watch is started before a holder is reported without it.
const STARTS_MAX: usize = 4;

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
    /// `None` until it has started, and after events were lost.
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

    /// The holder in the next event, if it has one. Without a watch: the present holder.
    async fn look(&mut self) -> Result<Option<Observed>, ClientError> {
        let Some(watch) = &mut self.watch else {
            return self.start().await;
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

    /// Starts the watch, and returns the present holder. If the holder changes meanwhile, the first events may be older
    /// than that one, so the watch is started again. If the changes go on, that is left to the next call.
    async fn start(&mut self) -> Result<Option<Observed>, ClientError> {
        let (client, name) = (&self.proxy.client, self.resource.as_str());
        let mut holder = present_holder(client, name).await?;
        for _ in 0..STARTS_MAX {
            let only = Some(self.resource.clone());
            let watch = client.watch_partitions(name, self.proxy.partitions, only).await?;
            let before = std::mem::replace(&mut holder, present_holder(client, name).await?);
            if holder == before {
                self.watch = Some(watch);
                break;
            }
        }
        Ok(holder)
    }
}

async fn present_holder(client: &Client, name: &str) -> Result<Option<Observed>, ClientError> {
    let holder = client.holder(name).await?;
    Ok(holder.filter(|holder| !holder.is_lost).map(Observed::from))
}
