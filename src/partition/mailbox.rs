//! The mailboxes of partitions, with a limit for each kind of event.
//!
//! The partitions of one [event loop](super::event_loop) share a queue, so that the loop waits only for this queue and
//! takes the events of all its partitions at once.
//!
//! Requests above the limits of the partition or the node are refused. Messages from peers above the limit are dropped;
//! Raft sends them again. At most one tick waits. Completions have no limit of their own, because Raft limits the
//! number of writes in progress. Sending never blocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Overloaded, PartitionError};
use crate::limits;
use crate::partition::event::{AdminCallback, AdminRefusal, Event, Reply};
use crate::partition::watches::WatchRequest;
use crate::raft::{Message, NodeHeartbeat};
use crate::types::{NodeId, PersistId};

/// The sending end of a mailbox. Cheap to clone.
#[derive(Clone)]
pub struct Mailbox {
    event_loop: usize,
    /// The position of the partition in its event loop.
    slot: usize,
    letters: mpsc::UnboundedSender<Letter>,
    counters: Arc<Counters>,
    node: Arc<NodeBudget>,
}

/// The total size of the waiting requests in all partitions of a node.
#[derive(Default)]
struct NodeBudget(AtomicUsize);

/// The number of waiting events of a partition, by kind.
#[derive(Default)]
struct Counters {
    requests: AtomicUsize,
    orders: AtomicUsize,
    messages: AtomicUsize,
}

/// What the node knows at a tick about disks and peers that do not work well.
#[derive(Clone, Default)]
pub struct Troubles {
    /// Whether any loop of the node has found that writes hang.
    pub writes_hang: bool,
    /// The nodes whose recent heartbeats have said that they are impaired.
    pub impaired: Vec<NodeId>,
    /// The nodes whose disks are much slower than the others.
    pub slow: Vec<NodeId>,
}

/// What an event loop receives.
pub enum Letter {
    /// An event for the partition at this position of the loop.
    Event(usize, Event),
    /// A tick of the clock, for all partitions of the loop.
    Tick(Troubles),
    /// A heartbeat of another node, for all partitions of the loop.
    Heartbeat(NodeId, Arc<NodeHeartbeat>),
    /// Durable writes: for each, the slot of its partition and its id. Also how long they took together.
    Persisted(Vec<(usize, PersistId)>, Duration),
}

/// The receiving end of all mailboxes of an event loop.
pub struct Inbox {
    letters: mpsc::UnboundedReceiver<Letter>,
    counters: Vec<Arc<Counters>>,
    sender: LoopSender,
}

/// The waiting letters for all partitions of a loop.
#[derive(Default)]
struct Waiting {
    tick: AtomicBool,
    heartbeats: AtomicUsize,
}

/// Sends the letters that concern several partitions of an event loop.
#[derive(Clone)]
pub struct LoopSender {
    letters: mpsc::UnboundedSender<Letter>,
    waiting: Arc<Waiting>,
}

/// The ends of all queues of a node.
pub struct Queues {
    /// The mailboxes, by partition.
    pub mailboxes: Vec<Mailbox>,
    /// The inbox of each event loop.
    pub inboxes: Vec<Inbox>,
    /// One for each event loop.
    pub senders: Vec<LoopSender>,
}

impl Queues {
    /// For a node with this number of partitions, including the system partition, in this number of event loops.
    #[must_use]
    pub fn new(partitions: usize, loops: usize) -> Self {
        let node = Arc::<NodeBudget>::default();
        let (senders, mut inboxes): (Vec<_>, Vec<_>) = (0..loops.clamp(1, partitions)).map(|_| queue()).unzip();
        let mailboxes = (0..partitions).map(|partition| {
            let at = event_loop_of(partition, senders.len());
            let counters = Arc::<Counters>::default();
            let slot = inboxes[at].counters.len();
            inboxes[at].counters.push(Arc::clone(&counters));
            Mailbox {
                event_loop: at,
                slot,
                letters: senders[at].letters.clone(),
                counters,
                node: Arc::clone(&node),
            }
        });
        Self {
            mailboxes: mailboxes.collect(),
            inboxes,
            senders,
        }
    }
}

/// The event loop of a partition. Consecutive partitions go to consecutive loops. But in a cluster of three, a node
/// leads every third partition: with six loops, these would all be in two of them. So each round begins at a
/// pseudorandom loop.
fn event_loop_of(partition: usize, loops: usize) -> usize {
    let round = (partition / loops) as u64;
    let first = if round == 0 { 0 } else { xxh3_64(&round.to_le_bytes()) };
    ((partition as u64 + first % loops as u64) % loops as u64) as usize
}

fn queue() -> (LoopSender, Inbox) {
    let (letters, receiver) = mpsc::unbounded_channel();
    let sender = LoopSender {
        letters,
        waiting: Arc::default(),
    };
    let inbox = Inbox {
        letters: receiver,
        counters: Vec::new(),
        sender: sender.clone(),
    };
    (sender, inbox)
}

impl LoopSender {
    /// Sends a node heartbeat, or drops it if too many are waiting.
    pub fn deliver(&self, from: NodeId, heartbeat: &Arc<NodeHeartbeat>) {
        if self.waiting.heartbeats.fetch_add(1, Ordering::Relaxed) < limits::PENDING_MESSAGES_MAX {
            drop(self.letters.send(Letter::Heartbeat(from, Arc::clone(heartbeat))));
        } else {
            self.waiting.heartbeats.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Reports durable writes.
    pub fn persisted(&self, writes: Vec<(usize, PersistId)>, took: Duration) {
        drop(self.letters.send(Letter::Persisted(writes, took)));
    }

    /// Sends a tick, unless one is already waiting.
    pub fn tick(&self, troubles: Troubles) {
        if !self.waiting.tick.swap(true, Ordering::Relaxed) {
            // An error means that the loop has ended.
            let _ = self.letters.send(Letter::Tick(troubles));
        }
    }
}

impl Mailbox {
    /// The number of the event loop that runs the partition.
    #[must_use]
    pub const fn event_loop(&self) -> usize {
        self.event_loop
    }

    /// The position of the partition in its event loop.
    pub(super) const fn slot(&self) -> usize {
        self.slot
    }

    /// The number of requests in progress.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.counters.requests.load(Ordering::Relaxed)
    }

    /// The number of waiting messages.
    #[must_use]
    pub fn messages(&self) -> usize {
        self.counters.messages.load(Ordering::Relaxed)
    }

    /// Sends a command.
    ///
    /// # Panics
    /// If the command is longer than [`limits::COMMAND_BYTES_MAX`]. Callers must check this before.
    pub fn propose(&self, command: Bytes, reply: Reply) {
        assert!(
            command.len() <= limits::COMMAND_BYTES_MAX,
            "a command of {} bytes",
            command.len()
        );
        if let Some(reply) = self.admit(command.len(), reply) {
            self.push(Event::Propose { command, reply });
        }
    }

    /// Sends a query.
    pub fn query(&self, query: Bytes, reply: Reply) {
        if let Some(reply) = self.admit(query.len(), reply) {
            self.push(Event::Query { query, reply });
        }
    }

    /// Watches for events.
    pub fn watch(&self, watch: WatchRequest, reply: Reply) {
        if let Some(reply) = self.admit(watch.prefix.len(), reply) {
            self.push(Event::Watch { watch, reply });
        }
    }

    /// Asks whether this replica leads.
    pub fn confirm(&self, reply: Reply) {
        if let Some(reply) = self.admit(0, reply) {
            self.push(Event::Confirm(reply));
        }
    }

    /// Requests a checkpoint.
    pub fn checkpoint(&self, reply: Reply) {
        if let Some(reply) = self.admit(0, reply) {
            self.push(Event::Checkpoint(reply));
        }
    }

    /// Sends the administration request that `event` creates.
    pub fn order<T: 'static>(&self, reply: AdminCallback<T>, event: impl FnOnce(AdminCallback<T>) -> Event) {
        let (counters, limit) = (Arc::clone(&self.counters), limits::ADMIN_REQUESTS_MAX);
        let is_admitted = counters.orders.fetch_add(1, Ordering::Relaxed) < limit;
        let leave = move || counters.orders.fetch_sub(1, Ordering::Relaxed);
        if is_admitted {
            return self.push(event(Box::new(move |result| {
                leave();
                reply(result);
            })));
        }
        leave();
        let what = "the waiting admin requests in the partition";
        reply(Err(AdminRefusal::Overloaded(Overloaded { what, limit })));
    }

    /// Sends a message of a peer, or drops it if too many are waiting.
    pub fn deliver(&self, message: Message) {
        if self.counters.messages.fetch_add(1, Ordering::Relaxed) < limits::PENDING_MESSAGES_MAX {
            self.push(Event::Message(message));
        } else {
            self.counters.messages.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Sends an event that has no limit of its own, like a completion.
    pub fn push(&self, event: Event) {
        // If the partition has stopped, the event is dropped, and a reply in it reports that the outcome is unknown.
        drop(self.letters.send(Letter::Event(self.slot, event)));
    }

    /// Counts a request of `bytes` until it gets a reply or only waits for a later entry, or refuses it.
    fn admit(&self, bytes: usize, reply: Reply) -> Option<Reply> {
        let (place, waiting, total) = Place::take(self, bytes + limits::REQUEST_COST_BYTES);
        let (what, limit) = if waiting > limits::PENDING_REQUESTS_MAX {
            ("the waiting requests in the partition", limits::PENDING_REQUESTS_MAX)
        } else if total > limits::NODE_REQUEST_BYTES_MAX {
            (
                "the bytes of waiting requests in the node",
                limits::NODE_REQUEST_BYTES_MAX,
            )
        } else {
            return Some(reply.at(place));
        };
        drop(place);
        reply.send(Err(PartitionError::Overloaded(Overloaded { what, limit })));
        None
    }
}

/// The place of a waiting request in the counters of its partition and its node. It is free when this is dropped.
pub struct Place {
    counters: Arc<Counters>,
    node: Arc<NodeBudget>,
    cost: usize,
}

impl Place {
    /// Takes a place. Also returns the number of requests in the partition and their cost in the node, with this one.
    fn take(mailbox: &Mailbox, cost: usize) -> (Self, usize, usize) {
        let place = Self {
            counters: Arc::clone(&mailbox.counters),
            node: Arc::clone(&mailbox.node),
            cost,
        };
        let waiting = place.counters.requests.fetch_add(1, Ordering::Relaxed) + 1;
        let total = place.node.0.fetch_add(cost, Ordering::Relaxed) + cost;
        (place, waiting, total)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.counters.requests.fetch_sub(1, Ordering::Relaxed);
        self.node.0.fetch_sub(self.cost, Ordering::Relaxed);
    }
}

impl Inbox {
    /// The number of partitions that this loop runs.
    #[must_use]
    pub const fn partitions(&self) -> usize {
        self.counters.len()
    }

    /// A sender to this inbox.
    #[must_use]
    pub fn sender(&self) -> LoopSender {
        self.sender.clone()
    }

    /// Waits for letters and takes all that are available, up to `count`.
    pub async fn take(&mut self, letters: &mut Vec<Letter>, count: usize) {
        self.letters.recv_many(letters, count).await;
        let waiting = &self.sender.waiting;
        for letter in letters.iter() {
            match letter {
                Letter::Tick(_) => waiting.tick.store(false, Ordering::Relaxed),
                Letter::Event(slot, Event::Message(_)) => {
                    self.counters[*slot].messages.fetch_sub(1, Ordering::Relaxed);
                }
                Letter::Heartbeat(..) => {
                    waiting.heartbeats.fetch_sub(1, Ordering::Relaxed);
                }
                Letter::Event(..) | Letter::Persisted(..) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::raft::Body;
    use crate::types::{NodeId, Term};

    fn one() -> (Mailbox, Inbox) {
        let mut queues = Queues::new(1, 1);
        (queues.mailboxes.remove(0), queues.inboxes.remove(0))
    }

    fn drain(inbox: &mut Inbox) -> usize {
        let mut count = 0;
        while inbox.letters.try_recv().is_ok() {
            count += 1;
        }
        count
    }

    #[test]
    fn requests_over_the_limit_are_refused_at_once_and_room_returns() {
        let (mailbox, mut inbox) = one();
        let (sender, receiver) = channel();
        let ask = || {
            let sender = sender.clone();
            mailbox.propose(Bytes::new(), Reply::new(move |result| sender.send(result).unwrap()));
        };
        (0..limits::PENDING_REQUESTS_MAX).for_each(|_| ask());
        assert!(receiver.try_recv().is_err(), "requests within the limit are accepted");
        ask();
        assert!(matches!(receiver.try_recv(), Ok(Err(PartitionError::Overloaded(_)))));
        assert_eq!(drain(&mut inbox), limits::PENDING_REQUESTS_MAX);
        assert!(
            receiver
                .try_iter()
                .all(|result| matches!(result, Err(PartitionError::Unknown(_))))
        );
        ask();
        assert_eq!(drain(&mut inbox), 1, "answered requests make room");
    }

    #[test]
    fn bytes_over_the_limit_of_the_node_are_refused_in_every_partition_and_room_returns() {
        let Queues {
            mailboxes, mut inboxes, ..
        } = Queues::new(3, 3);
        let (sender, receiver) = channel();
        let propose = |mailbox: &Mailbox| {
            let sender = sender.clone();
            let command = Bytes::from_static(&[0; limits::COMMAND_BYTES_MAX]);
            mailbox.propose(command, Reply::new(move |result| sender.send(result).unwrap()));
        };
        let fit = limits::NODE_REQUEST_BYTES_MAX / (limits::COMMAND_BYTES_MAX + limits::REQUEST_COST_BYTES);
        (0..fit).for_each(|at| propose(&mailboxes[at % 2]));
        assert!(receiver.try_recv().is_err(), "requests within the limit are accepted");
        propose(&mailboxes[2]);
        let limit = limits::NODE_REQUEST_BYTES_MAX;
        assert!(matches!(receiver.try_recv(), Ok(Err(PartitionError::Overloaded(full))) if full.limit == limit));
        assert_eq!(drain(&mut inboxes[0]) + drain(&mut inboxes[1]), fit);
        let _ = receiver.try_iter().count();
        propose(&mailboxes[2]);
        assert_eq!(drain(&mut inboxes[2]), 1, "answered requests make room");
    }

    #[test]
    fn admin_requests_over_the_limit_are_refused_at_once_and_room_returns() {
        let (mailbox, mut inbox) = one();
        let (sender, receiver) = channel();
        let ask = || {
            let sender = sender.clone();
            let reply = Box::new(move |result| sender.send(result).unwrap());
            mailbox.order(reply, |reply| Event::TransferLeader { to: None, reply });
        };
        (0..limits::ADMIN_REQUESTS_MAX).for_each(|_| ask());
        assert!(receiver.try_recv().is_err(), "requests within the limit are accepted");
        ask();
        assert!(matches!(receiver.try_recv(), Ok(Err(AdminRefusal::Overloaded(_)))));
        let Ok(Letter::Event(0, Event::TransferLeader { reply, .. })) = inbox.letters.try_recv() else {
            panic!("what was asked for first")
        };
        reply(Ok(NodeId(1)));
        assert_eq!(receiver.try_recv(), Ok(Ok(NodeId(1))));
        ask();
        assert!(receiver.try_recv().is_err(), "an answer makes room");
    }

    /// Symptom: on nodes with six cores, all leaders of a node ran in two of its event loops.
    #[test]
    fn the_leaders_of_a_node_use_all_event_loops_alike() {
        for (nodes, loops) in [3, 5, 7]
            .into_iter()
            .flat_map(|nodes| (2..=8).map(move |loops| (nodes, loops)))
        {
            for node in 0..nodes {
                let mut led = vec![0; loops];
                let partitions = (node..1024).step_by(nodes);
                partitions.for_each(|partition| led[event_loop_of(partition, loops)] += 1);
                let even = 1024 / nodes / loops;
                assert!(
                    led.iter().all(|count| *count < 2 * even),
                    "node {node} of {nodes} leads {led:?}"
                );
            }
        }
    }

    #[test]
    fn messages_over_the_limit_are_dropped() {
        let (mailbox, mut inbox) = one();
        let message = Message {
            from: NodeId(1),
            to: NodeId(2),
            term: Term(1),
            body: Body::TimeoutNow { stays: false },
        };
        (0..limits::PENDING_MESSAGES_MAX + 10).for_each(|_| mailbox.deliver(message.clone()));
        assert_eq!(drain(&mut inbox), limits::PENDING_MESSAGES_MAX);
    }

    #[test]
    fn ticks_that_wait_are_one_tick() {
        let mut queues = Queues::new(5, 2);
        (0..10).for_each(|_| queues.senders[1].tick(Troubles::default()));
        assert_eq!(queues.inboxes.iter_mut().map(drain).collect::<Vec<_>>(), [0, 1]);
    }
}
