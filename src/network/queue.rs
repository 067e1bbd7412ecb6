//! The queue of messages for one peer: filled by partitions, emptied by the sender of the peer.
//!
//! The queue is bounded. Adding messages never blocks, except for a short mutex. Messages above the limit are dropped:
//! Raft sends them again, and waiting for one slow peer would stop the whole node.

use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;

use crate::limits;
use crate::raft::Message;
use crate::types::PartitionId;
use crate::wire::frame::{HEADER_BYTES_MAX, message_bytes_max};

/// The maximum size of one message, so that it fits into a frame.
const MESSAGE_BYTES_MAX: usize = limits::FRAME_BYTES_MAX - HEADER_BYTES_MAX;

/// A bounded queue with one receiver.
#[derive(Default)]
pub(super) struct PeerQueue {
    waiting: Mutex<Waiting>,
    arrived: Notify,
}

#[derive(Default)]
struct Waiting {
    messages: Vec<(PartitionId, Message)>,
    bytes: usize,
}

impl PeerQueue {
    /// Adds messages with one lock and one wake-up. Returns the number of dropped messages.
    pub fn push_all(&self, messages: impl IntoIterator<Item = (PartitionId, Message)>) -> usize {
        let mut waiting = self.lock();
        let dropped = messages
            .into_iter()
            .map(|(partition, message)| usize::from(!waiting.push(partition, message)))
            .sum();
        drop(waiting);
        self.arrived.notify_one();
        dropped
    }

    /// Waits for messages, and moves all of them to `taken`, which must be empty.
    pub async fn take(&self, taken: &mut Vec<(PartitionId, Message)>) {
        assert!(taken.is_empty(), "the messages of the last call have been sent");
        loop {
            {
                let mut waiting = self.lock();
                std::mem::swap(&mut waiting.messages, taken);
                waiting.bytes = 0;
            }
            if !taken.is_empty() {
                return;
            }
            self.arrived.notified().await;
        }
    }

    pub fn bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Drops all messages, because they are outdated.
    pub fn clear(&self) {
        *self.lock() = Waiting::default();
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no code panics while it holds this lock")
    }
}

impl Waiting {
    fn push(&mut self, partition: PartitionId, message: Message) -> bool {
        let bytes = message_bytes_max(&message);
        let fits = bytes <= MESSAGE_BYTES_MAX
            && self.messages.len() < limits::PEER_QUEUE_MESSAGES_MAX
            && self.bytes + bytes <= limits::PEER_QUEUE_BYTES_MAX;
        if fits {
            self.bytes += bytes;
            self.messages.push((partition, message));
        }
        fits
    }
}

/// The number of `messages` that fit into one frame: at least one.
pub(super) fn frame_length(messages: &[(PartitionId, Message)]) -> usize {
    let mut room = MESSAGE_BYTES_MAX;
    let fits = |(_, message): &&(PartitionId, Message)| {
        let left = room.checked_sub(message_bytes_max(message));
        room = left.unwrap_or_default();
        left.is_some()
    };
    let length = messages
        .iter()
        .take(limits::FRAME_MESSAGES_MAX)
        .take_while(fits)
        .count();
    length.max(1)
}
