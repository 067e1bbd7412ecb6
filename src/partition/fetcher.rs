//! Reads old log entries for followers, on a thread beside the event loops, because reads may wait for the disk.
//!
//! A node has one such thread. Its queue needs no limit of its own: a partition has one [`Fetch`] for each follower.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::env::Env;
use crate::limits;
use crate::partition::actor::OnFailure;
use crate::partition::disk_work::DiskWork;
use crate::partition::event::Event;
use crate::partition::failure::PanicWatch;
use crate::partition::mailbox::Mailbox;
use crate::raft::Fetch;
use crate::storage::LogStore;
use crate::types::{Index, PartitionId};

/// A handle of the thread. The thread ends when all handles are dropped.
#[derive(Clone)]
pub struct Fetcher {
    queue: mpsc::UnboundedSender<(PartitionId, Fetch, Mailbox)>,
    reading: Arc<DiskWork>,
}

impl Fetcher {
    /// Starts the thread. It holds `log` only during a read, so the fetches in the queue do not delay a stop.
    #[must_use]
    pub fn start(env: &Env, log: &Arc<dyn LogStore>, on_failure: OnFailure) -> Self {
        let (queue, mut fetches) = mpsc::unbounded_channel::<(_, Fetch, Mailbox)>();
        let reading = DiskWork::new(&env.clock, limits::FETCH_TIME_MAX);
        let fetcher = Self {
            queue,
            reading: Arc::clone(&reading),
        };
        let (disk, log) = (Arc::clone(&env.disk), Arc::downgrade(log));
        let run = async move {
            let mut size = ReadSize::FIRST;
            while let Some((partition, fetch, mailbox)) = fetches.recv().await {
                reading.begin();
                disk.pace_read().await;
                let Some(log) = log.upgrade() else { return };
                let _watch = PanicWatch(partition, Arc::clone(&on_failure));
                let last = fetch.last.min(Index(fetch.first.0 + size.0 - 1));
                let read = log.read(partition, fetch.first, last, limits::APPEND_BYTES_MAX);
                let count = read.as_ref().map_or(0, Vec::len) as u64;
                size = size.after(count, reading.stalled_for());
                reading.end();
                let read = read.map_err(Box::new);
                mailbox.push(Event::Fetched { fetch, read });
            }
        };
        env.spawn.spawn_blocking("kapu-fetcher", Box::pin(run));
        fetcher
    }

    /// Starts a fetch. Its result arrives in `mailbox`.
    pub(super) fn fetch(&self, partition: PartitionId, fetch: Fetch, mailbox: &Mailbox) {
        // An error means that the thread has ended, because the node stops.
        drop(self.queue.send((partition, fetch, mailbox.clone())));
    }

    /// Whether one read takes too long. The time in the queue does not count: with many fetches, another leader would
    /// be no faster.
    pub(super) fn hangs(&self) -> bool {
        self.reading.hangs()
    }
}

/// The number of entries in one read. It is lower on a slow disk, so that it does not count as hung.
#[derive(Clone, Copy)]
struct ReadSize(u64);

impl ReadSize {
    const FIRST: Self = Self(8);

    /// The next size, after reading `count` entries took this time: twice as many after a fast read, and a quarter if
    /// it came close to the limit. A fast read of few entries says nothing about a longer one.
    fn after(self, count: u64, took: Duration) -> Self {
        if took < limits::FETCH_TIME_MAX / 5 {
            Self(self.0.max(2 * count).min(limits::FETCH_ENTRIES_MAX))
        } else if took > limits::FETCH_TIME_MAX / 2 {
            Self((count / 4).max(1))
        } else {
            self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: with 100 ms for each entry, two voters took turns as leader, and the follower never got an entry.
    /// Cause: each fetch counted as hung, and the leadership had moved when its result came.
    #[test]
    fn the_read_size_follows_the_speed_of_the_disk() {
        let mut size = ReadSize::FIRST;
        for (entry_ms, expected) in [(1, limits::FETCH_ENTRIES_MAX), (100, 16), (3000, 1), (100, 16)] {
            for _ in 0..10 {
                size = size.after(size.0, Duration::from_millis(entry_ms * size.0));
            }
            assert_eq!(size.0, expected, "{entry_ms} ms for each entry");
        }
        assert_eq!(size.after(1, Duration::ZERO).0, 16, "a short fetch changes nothing");
    }
}
