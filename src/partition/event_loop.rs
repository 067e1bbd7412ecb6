//! The event loop of one worker thread, which runs a part of the partitions.
//!
//! In each iteration it passes all waiting events to their partitions, and starts one write to the log for all of them.
//! While the disk writes, they apply their committed entries, and a second write follows if a leader must advance log
//! time. Then it sends one frame to each peer. Therefore, the number of syncs, frames and wake-ups does not grow with
//! the number of partitions. The loop awaits only its queue and never blocks.

use std::sync::Arc;
use std::time::Duration;

use crate::config::NodeConfig;
use crate::partition::actor::{Actor, Shared, Turn};
use crate::partition::disk_work::WriteTimes;
use crate::partition::event::Event;
use crate::partition::failure::PanicWatch;
use crate::partition::mailbox::{Inbox, Letter, Troubles};
use crate::partition::sleepers::{Sleepers, Summary};
use crate::raft::{Message, Persist, Position};
use crate::storage::{Completion, LogWrite};
use crate::types::{PartitionId, PersistId};

/// The maximum number of events in one iteration.
const EVENTS_MAX: usize = 4096;

/// The effects of all partitions in one iteration. The loop executes them together.
#[derive(Default)]
pub(super) struct LoopEffects {
    /// The writes that are only known after entries were applied, such as a new stamp of log time.
    pub late_writes: LoopWrites,
    pub messages: Vec<(PartitionId, Message)>,
    /// The log entries up to these positions may be removed.
    pub compact: Vec<(PartitionId, Position)>,
}

/// The writes of several partitions, which the log store gets together.
#[derive(Default)]
pub(super) struct LoopWrites {
    writes: Vec<LogWrite>,
    /// For each write: the slot of its partition, and its id.
    ids: Vec<(usize, PersistId)>,
}

impl LoopWrites {
    /// Adds the writes of the partition in `slot`.
    pub fn add(&mut self, slot: usize, partition: PartitionId, writes: impl IntoIterator<Item = Persist>) {
        for persist in writes {
            self.ids.push((slot, persist.id));
            self.writes.push(LogWrite { partition, persist });
        }
    }
}

/// A running event loop.
pub struct EventLoop {
    inbox: Inbox,
    /// The partitions; `None` after they have stopped.
    actors: Vec<Option<Actor>>,
    /// The partitions with events in this iteration.
    ready: Vec<usize>,
    /// The turns between `begin_turns` and `end_turns`.
    turns: Vec<(usize, Turn)>,
    /// The partitions that get ticks.
    awake: Vec<usize>,
    sleepers: Sleepers,
    /// As of the last tick.
    troubles: Troubles,
    /// The writes since the last node heartbeats.
    write_times: WriteTimes,
    shared: Shared,
}

impl EventLoop {
    /// A loop that runs `actors`, in the order of their mailboxes.
    #[must_use]
    pub fn new(inbox: Inbox, actors: Vec<Actor>, shared: Shared, config: &NodeConfig) -> Self {
        assert_eq!(actors.len(), inbox.partitions(), "each mailbox has a partition");
        Self {
            inbox,
            awake: (0..actors.len()).collect(),
            sleepers: Sleepers::new(
                actors.iter().map(Actor::summary),
                config.election_ticks,
                config.keeping.save_ticks,
            ),
            actors: actors.into_iter().map(Some).collect(),
            ready: Vec::new(),
            turns: Vec::new(),
            troubles: Troubles::default(),
            write_times: WriteTimes::default(),
            shared,
        }
    }

    /// Runs until all partitions have stopped.
    pub async fn run(mut self) {
        let mut watch = PanicWatch(PartitionId(0), Arc::clone(&self.shared.on_failure));
        let mut letters = Vec::new();
        while self.actors.iter().any(Option::is_some) {
            self.inbox.take(&mut letters, EVENTS_MAX).await;
            letters.drain(..).for_each(|letter| self.dispatch(letter));
            self.begin_turns(&mut watch);
            self.end_turns(&mut watch);
        }
    }

    /// Lets the partitions process their events, and starts the write to the log.
    fn begin_turns(&mut self, watch: &mut PanicWatch) {
        // One reading for all partitions. It comes after the events, so no lease begins before its request.
        let now = self.shared.now();
        let mut writes = LoopWrites::default();
        for slot in self.ready.drain(..) {
            let Some(actor) = &mut self.actors[slot] else { continue };
            watch.0 = actor.partition();
            self.turns
                .push((slot, actor.begin_turn(now, &self.troubles, &mut writes)));
        }
        self.write(writes);
    }

    /// Lets the partitions apply their committed entries, and executes their other effects.
    fn end_turns(&mut self, watch: &mut PanicWatch) {
        let mut loop_effects = LoopEffects::default();
        for (slot, turn) in self.turns.drain(..) {
            let actor = self.actors[slot].as_mut().expect("a partition stops only here");
            watch.0 = actor.partition();
            if actor.end_turn(turn, &mut loop_effects).is_continue() {
                self.sleepers.update(slot, actor.summary());
            } else {
                self.sleepers.update(slot, Summary::default());
                self.actors[slot] = None;
            }
        }
        self.carry_out(loop_effects);
    }

    /// Passes a letter to its partition. If the partition has stopped, the letter is dropped.
    fn dispatch(&mut self, letter: Letter) {
        match letter {
            Letter::Event(slot, event) => self.push(slot, event),
            Letter::Persisted(writes, took) => {
                self.write_times.add(WriteTimes::one(took));
                for (slot, id) in writes {
                    self.push(slot, Event::Persisted(id));
                }
            }
            Letter::Tick(troubles) => {
                self.troubles = troubles;
                self.tick();
            }
            Letter::Heartbeat(from, heartbeat) => {
                for (slot, event) in self.sleepers.receive(from, &heartbeat) {
                    self.push(slot, event);
                }
            }
        }
    }

    /// Lets the partitions without work sleep, and passes a tick to the others.
    fn tick(&mut self) {
        let (writes_hang, fetch_hangs) = (self.troubles.writes_hang, self.shared.fetcher.hangs());
        for slot in std::mem::take(&mut self.awake) {
            let Some(actor) = &mut self.actors[slot] else { continue };
            if let Some(sleep) = actor.try_sleep() {
                self.sleepers.update(slot, actor.summary());
                self.sleepers.sleep(slot, &sleep);
            } else {
                self.awake.push(slot);
                self.push(slot, Event::Tick);
                if fetch_hangs {
                    self.push(slot, Event::FetchHangs);
                }
            }
        }
        let (events, heartbeats) = self.sleepers.tick(self.shared.clock.now_with_suspend(), writes_hang);
        events.into_iter().for_each(|(slot, event)| self.push(slot, event));
        if let Some(mut heartbeats) = heartbeats {
            heartbeats.read_hangs = fetch_hangs;
            heartbeats.write_times = std::mem::take(&mut self.write_times);
            self.shared.outbound.send_heartbeats(heartbeats);
        }
    }

    fn push(&mut self, slot: usize, event: Event) {
        if let Some(actor) = &mut self.actors[slot] {
            if let Some(contacts) = self.sleepers.wake(slot) {
                actor.wake(contacts);
                self.awake.push(slot);
            }
            if !actor.has_events() {
                self.ready.push(slot);
            }
            actor.push(event);
        }
    }

    /// Starts the writes. One letter reports them all.
    fn write(&self, LoopWrites { writes, ids }: LoopWrites) {
        if !writes.is_empty() {
            let sender = self.inbox.sender();
            let done = self.timed(move |took| sender.persisted(ids, took));
            self.shared.log.write(writes, done);
        }
    }

    /// Passes the time from now until the completion to `done`, and adds it to the metrics.
    fn timed(&self, done: impl FnOnce(Duration) + Send + 'static) -> Completion {
        let (clock, began) = (Arc::clone(&self.shared.clock), self.shared.clock.now());
        let metrics = self.shared.metrics.clone();
        if let Some(metrics) = &metrics {
            metrics.log_queue.inc();
        }
        Box::new(move || {
            let took = clock.now().saturating_sub(began);
            if let Some(metrics) = metrics {
                metrics.log_queue.dec();
                metrics.log_write.observe(took.as_secs_f64());
            }
            done(took);
        })
    }

    fn carry_out(&self, loop_effects: LoopEffects) {
        let LoopEffects {
            late_writes,
            messages,
            compact,
        } = loop_effects;
        self.write(late_writes);
        if !messages.is_empty() {
            self.shared.outbound.send(messages);
        }
        // Compact after the write: `late_writes` may contain the entries that are removed.
        for (partition, through) in compact {
            self.shared.log.compact(partition, through);
        }
    }
}
