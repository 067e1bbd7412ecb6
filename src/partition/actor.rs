//! The actor of a partition, which executes the effects of the core.
//!
//! In each turn it passes all waiting events to the core, and flushes the core once; so requests are collected into
//! batches. The [event loop](super::event_loop) decides when it is its turn.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::clock::Clock;
use crate::env::Spawn;
use crate::events::{Feed, NodeEvent};
use crate::hlc::SharedHybridClock;
use crate::metrics::Metrics;
use crate::partition::core::{AppliedEntry, Core, Effects, Flush, Members};
use crate::partition::event::Event;
use crate::partition::event_loop::{LoopEffects, LoopWrites};
use crate::partition::failure::Failure;
use crate::partition::fetcher::Fetcher;
use crate::partition::log_clock::Now;
use crate::partition::mailbox::{Mailbox, Troubles};
use crate::partition::observer::Observer;
use crate::partition::sleepers::{Heartbeats, Sleep, Summary};
use crate::partition::snapshots::{SnapshotShared, SnapshotTasks};
use crate::raft::sleep::Contact;
use crate::raft::{Message, Role};
use crate::status::PartitionStatus;
use crate::storage::{InstallWrite, LogStore, StateMark, StateStore, StateWrite};
use crate::types::{Index, NodeId, PartitionId, Term};

/// Sends messages to peers. Never blocks; may drop messages.
pub trait Outbound: Send + Sync {
    /// Sends these messages, each from a partition.
    fn send(&self, messages: Vec<(PartitionId, Message)>);

    /// Sends a heartbeat to each node.
    fn send_heartbeats(&self, heartbeats: Heartbeats);
}

/// The objects that all partitions of a node share.
#[derive(Clone)]
pub struct Shared {
    /// The monotonic clock.
    pub clock: Arc<dyn Clock>,
    /// The hybrid clock, which is only for display and audit.
    pub hybrid: Arc<SharedHybridClock>,
    /// The log store.
    pub log: Arc<dyn LogStore>,
    /// Reads old entries from the log store.
    pub fetcher: Fetcher,
    /// The state store.
    pub state: Arc<dyn StateStore>,
    /// The connections to the peers.
    pub outbound: Arc<dyn Outbound>,
    /// The event feed of the node.
    pub feed: Feed,
    /// The observer, if there is one.
    pub observer: Option<Arc<dyn Observer>>,
    /// The metrics, if they are enabled.
    pub metrics: Option<Arc<Metrics>>,
    /// Spawns the tasks that run beside the actor.
    pub spawn: Arc<dyn Spawn>,
    /// The shared objects for snapshots.
    pub snapshots: SnapshotShared,
    /// Called after each change of the current memberships.
    pub on_members: OnMembers,
    /// Called when the node must stop.
    pub on_failure: OnFailure,
}

impl Shared {
    pub(super) fn now(&self) -> Now {
        Now {
            monotonic: self.clock.now_with_suspend(),
            hybrid: self.hybrid.now(),
        }
    }
}

/// Receives the reason why the node must stop.
pub type OnFailure = Arc<dyn Fn(Failure) + Send + Sync>;

/// Receives the current memberships of a partition.
pub type OnMembers = Arc<dyn Fn(PartitionId, Members) + Send + Sync>;

/// The latest status of a partition.
pub type StatusCell = Arc<Mutex<PartitionStatus>>;

/// A turn that has begun.
pub(super) struct Turn {
    flush: Flush,
    /// The partition stops after it.
    is_last: bool,
}

/// One running partition.
pub struct Actor {
    partition: PartitionId,
    core: Core,
    /// The events for the next turn.
    events: Vec<Event>,
    mailbox: Mailbox,
    shared: Shared,
    status: StatusCell,
    leader: watch::Sender<Option<NodeId>>,
    /// The last leader that was published, and its term.
    published_leader: Option<(NodeId, Term)>,
    snapshots: SnapshotTasks,
}

impl Actor {
    /// An actor around `core`, whose own events return through `mailbox`.
    #[must_use]
    pub fn new(partition: PartitionId, mut core: Core, mailbox: Mailbox, shared: Shared) -> Self {
        if shared.observer.is_some() {
            core.observe();
        }
        let status = Arc::new(Mutex::new(core.status()));
        Self {
            partition,
            core,
            events: Vec::new(),
            mailbox,
            shared,
            status,
            leader: watch::Sender::new(None),
            published_leader: None,
            snapshots: SnapshotTasks::default(),
        }
    }

    /// The memberships at the start.
    #[must_use]
    pub fn members(&self) -> Members {
        self.core.members()
    }

    /// The cell that always contains the latest status.
    #[must_use]
    pub fn status(&self) -> StatusCell {
        Arc::clone(&self.status)
    }

    /// The leader. It is this replica itself only while it serves requests.
    #[must_use]
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader.subscribe()
    }

    /// The partition.
    pub(super) const fn partition(&self) -> PartitionId {
        self.partition
    }

    /// As [`Core::summary`].
    pub(super) fn summary(&self) -> Summary {
        self.core.summary()
    }

    /// As [`Core::try_sleep`].
    pub(super) fn try_sleep(&mut self) -> Option<Sleep> {
        let sleep = self.events.is_empty().then(|| self.core.try_sleep())??;
        self.publish(false);
        Some(sleep)
    }

    /// As [`Core::wake`].
    pub(super) fn wake(&mut self, contacts: impl Iterator<Item = Contact>) {
        self.core.wake(contacts);
    }

    /// Adds an event for the next turn.
    pub fn push(&mut self, event: Event) {
        self.events.push(event);
    }

    /// Whether there are events for the next turn.
    #[must_use]
    pub const fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Processes the waiting events, and adds the write that they need to `writes`.
    pub(super) fn begin_turn(&mut self, now: Now, troubles: &Troubles, writes: &mut LoopWrites) -> Turn {
        let is_last = self.events.iter().any(|event| matches!(event, Event::Stop));
        self.core.set_subscribed(self.shared.feed.has_subscribers());
        self.core.set_impaired_and_slow(&troubles.impaired, &troubles.slow);
        self.events.drain(..).for_each(|event| self.core.handle(event));
        let (persist, flush) = self.core.begin_flush(now);
        writes.add(self.mailbox.slot(), self.partition, persist);
        Turn { flush, is_last }
    }

    /// Applies the committed entries, and leaves messages, late writes and compactions in `loop_effects`.
    /// Breaks if the partition stops.
    pub(super) fn end_turn(&mut self, turn: Turn, loop_effects: &mut LoopEffects) -> ControlFlow<()> {
        let effects = self.core.end_flush(turn.flush);
        match self.carry_out(effects, loop_effects) {
            ControlFlow::Continue(()) if !turn.is_last => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        }
    }

    /// Executes the effects of the core. Breaks if the partition must stop.
    fn carry_out(&mut self, effects: Effects, loop_effects: &mut LoopEffects) -> ControlFlow<()> {
        let Effects {
            late_writes,
            send,
            fetch,
            save,
            compact,
            snapshots,
            install,
            members,
            stamped,
            applied,
            entries,
            installed,
            role_changed,
            failure,
        } = effects;
        if let Some(observer) = &self.shared.observer {
            observer.flushed(&self.core.status(), &applied);
        }
        if let Some(failure) = failure {
            (self.shared.on_failure)(failure);
            return ControlFlow::Break(());
        }
        self.publish_events(entries, installed, members.as_ref());
        // This comes before the messages are sent, so that new members have a connection.
        if let Some(members) = members {
            (self.shared.on_members)(self.partition, members);
        }
        if let Some(stamped) = stamped {
            // Later hybrid timestamps of this node must be greater than those of its entries. `observe` refuses a time
            // that is too far ahead; the log then continues from its own last timestamp.
            let _ = self.shared.hybrid.observe(stamped);
        }
        let partition = self.partition;
        loop_effects
            .late_writes
            .add(self.mailbox.slot(), partition, late_writes);
        loop_effects
            .messages
            .extend(send.into_iter().map(|message| (partition, message)));
        loop_effects.compact.extend(compact.map(|through| (partition, through)));
        for fetch in fetch {
            self.shared.fetcher.fetch(partition, fetch, &self.mailbox);
        }
        if let Some((mark, rows)) = save {
            let (mailbox, saved) = (self.mailbox.clone(), mark.clone());
            let done = Box::new(move || mailbox.push(Event::StateSaved(saved)));
            self.shared.state.write(StateWrite {
                partition: self.partition,
                mark,
                rows,
                done,
            });
        }
        for step in snapshots {
            self.snapshots
                .carry_out(step, self.partition, &self.shared, &self.mailbox);
        }
        if let Some(mark) = install {
            self.install(mark);
        }

        self.publish(role_changed);
        ControlFlow::Continue(())
    }

    fn install(&self, mark: StateMark) {
        let mailbox = self.mailbox.clone();
        self.shared.state.install(InstallWrite {
            partition: self.partition,
            mark,
            done: Box::new(move || mailbox.push(Event::SnapshotInstalled)),
        });
    }

    /// Sends events to the subscribers, if there are any.
    fn publish_events(&self, entries: Vec<AppliedEntry>, installed: Option<Index>, members: Option<&Members>) {
        let (partition, feed) = (self.partition, &self.shared.feed);
        if !feed.has_subscribers() {
            return;
        }
        if let Some(through) = installed {
            feed.publish(NodeEvent::Restored {
                partition,
                through,
                is_snapshot: true,
            });
        }
        for entry in entries {
            let AppliedEntry {
                position,
                log_time,
                hlc,
                commands,
            } = entry;
            feed.publish(NodeEvent::Applied {
                partition,
                position,
                log_time,
                hlc,
                commands,
            });
        }
        if let Some(members) = members {
            feed.publish(NodeEvent::MembersChanged {
                partition,
                newest: Arc::clone(&members.newest),
                applied: Arc::clone(&members.applied),
            });
        }
    }

    /// Publishes the leader, if it has changed.
    fn publish_leader(&mut self, term: Term, role: Role) {
        let leader = self.core.leader();
        let now = leader.map(|leader| (leader, term));
        if self.published_leader == now {
            return;
        }
        self.published_leader = now;
        if let (Some(metrics), Some(_), Role::Leader) = (&self.shared.metrics, leader, role) {
            metrics.leader_changes.inc();
        }
        self.leader.send_replace(leader);
        if self.shared.feed.has_subscribers() {
            let partition = self.partition;
            self.shared.feed.publish(NodeEvent::LeaderChanged {
                partition,
                term,
                leader,
            });
        }
    }

    fn publish(&mut self, role_changed: bool) {
        let status = self.core.status();
        if role_changed {
            let leader = status.leader.map(|node| node.0);
            tracing::debug!(
                partition = self.partition.0,
                role = status.role.as_str(),
                term = status.term.0,
                leader,
                "role"
            );
        }
        self.publish_leader(status.term, status.role);
        *self.status.lock().unwrap_or_else(PoisonError::into_inner) = status;
    }
}
