//! Reads old log entries for followers, on a thread beside the event loops, because reads may wait for the disk.
//!
//! A node has one such thread. Its queue needs no limit of its own: a partition has one [`Fetch`] for each follower.

use std::sync::Arc;

use tokio::sync::mpsc;

use crate::env::Env;
use crate::limits;
use crate::partition::actor::OnFailure;
use crate::partition::event::Event;
use crate::partition::failure::PanicWatch;
use crate::partition::mailbox::Mailbox;
use crate::raft::Fetch;
use crate::storage::LogStore;
use crate::types::PartitionId;

/// The queue of the thread. The thread ends when all clones are dropped.
#[derive(Clone)]
pub struct Fetcher(mpsc::UnboundedSender<(PartitionId, Fetch, Mailbox)>);

impl Fetcher {
    /// Starts the thread. It holds `log` only during a read, so the fetches in the queue do not delay a stop.
    #[must_use]
    pub fn start(env: &Env, log: &Arc<dyn LogStore>, on_failure: OnFailure) -> Self {
        let (queue, mut fetches) = mpsc::unbounded_channel::<(PartitionId, Fetch, Mailbox)>();
        let (disk, log) = (Arc::clone(&env.disk), Arc::downgrade(log));
        let run = async move {
            while let Some((partition, fetch, mailbox)) = fetches.recv().await {
                disk.pace().await;
                let Some(log) = log.upgrade() else { return };
                let _watch = PanicWatch(partition, Arc::clone(&on_failure));
                let read = log.read(partition, fetch.first, fetch.last, limits::APPEND_BYTES_MAX);
                let read = read.map_err(Box::new);
                mailbox.push(Event::Fetched { fetch, read });
            }
        };
        env.spawn.spawn_blocking("kapu-fetcher", Box::pin(run));
        Self(queue)
    }

    /// Starts a fetch. Its result arrives in `mailbox`.
    pub(super) fn fetch(&self, partition: PartitionId, fetch: Fetch, mailbox: &Mailbox) {
        // An error means that the thread has ended, because the node stops.
        drop(self.0.send((partition, fetch, mailbox.clone())));
    }
}
