//! The start of the partitions: restores their states from the disk, and runs the event loops.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::config::{Keeping, NodeConfig};
use crate::env::Env;
use crate::events::{Feed, NodeEvent};
use crate::limits;
use crate::map::Placement;
use crate::node::NodeFailure;
use crate::node::failure::FailureCell;
use crate::node::handle::PartitionView;
use crate::node::roster::NodeRoster;
use crate::partition::mailbox::Inbox;
use crate::partition::room::StateBytes;
use crate::partition::{Actor, Core, EventLoop, Mailbox, Shared};
use crate::raft::{self, EntryReader, Membership, Position, Raft};
use crate::storage::{self, LogStore, StorageError};
use crate::types::{Index, NodeId, PartitionId};

/// The parameters for the start of the partitions.
pub(super) struct ActorStart<'a> {
    pub env: &'a Env,
    pub config: &'a NodeConfig,
    pub shared: &'a Shared,
    pub failure: &'a FailureCell,
    /// The founders; none if this node has joined later.
    pub initial: &'a Membership,
}

/// The state of each partition, and receivers that complete when the event loops have ended.
type Started = (Vec<PartitionView>, Vec<oneshot::Receiver<()>>);

impl ActorStart<'_> {
    /// Restores all partitions, adds the members of the cluster to `roster`, and starts an event loop for each inbox.
    pub fn all(
        &self,
        mailboxes: &[Mailbox],
        inboxes: Vec<Inbox>,
        roster: &NodeRoster,
    ) -> Result<Started, StorageError> {
        let mut views = Vec::new();
        let mut actors: Vec<_> = inboxes.iter().map(|_| Vec::new()).collect();
        let limits = [self.config.state_bytes_max, limits::STATE_EVENTS_BYTES_MAX].map(StateBytes::new);
        for (partition, mailbox) in (0..).map(PartitionId).zip(mailboxes) {
            let event_loop = mailbox.event_loop();
            let actor = self.restore(partition, &limits, mailbox)?;
            if partition == PartitionId::system(self.config.partitions) {
                roster.set(actor.members());
            }
            views.push(PartitionView {
                status: actor.status(),
                leader: actor.leader(),
            });
            actors[event_loop].push(actor);
        }
        let loops = inboxes.into_iter().zip(actors);
        let loops =
            loops.map(|(inbox, actors)| self.spawn(EventLoop::new(inbox, actors, self.shared.clone(), self.config)));
        Ok((views, loops.collect()))
    }

    /// The objects that the actor of `partition` shares with the others. The system partition has no event feed,
    /// because only the node itself uses it.
    fn shared(&self, partition: PartitionId) -> Shared {
        let mut shared = self.shared.clone();
        if partition == PartitionId::system(self.config.partitions) {
            shared.feed = Feed::default();
        }
        shared
    }

    /// Restores a partition from the disk. The limits are those of all partitions, for their states and their events.
    fn restore(
        &self,
        partition: PartitionId,
        [states, events]: &[StateBytes; 2],
        mailbox: &Mailbox,
    ) -> Result<Actor, StorageError> {
        let mut machine = (self.shared.snapshots.new_machine)(partition);
        let mut restore = |key: &[u8], value: &[u8]| machine.restore(key, value).map_err(|error| error.to_string());
        let loaded = self.shared.state.load(partition, &mut restore)?;
        let storage::Recovered { hard_state, log } = self.shared.log.recover(partition)?;
        // `storage::open` has already checked this, but a custom storage has not.
        let (log, mark) = (storage::fit_log(partition, (log, "the log"), &loaded)?, loaded.mark);
        let config = raft::Config {
            id: self.config.node_id,
            heartbeat_ticks: self.config.heartbeat_ticks,
            election_ticks: self.config.election_ticks,
            terms_skipped_max: limits::TERMS_SKIPPED_MAX,
        };
        let rng = self
            .env
            .rng(&format!("raft of partition {partition} on node {}", config.id));
        let reader = Reader {
            partition,
            log: Arc::clone(&self.shared.log),
            failure: self.failure.clone(),
        };
        let membership = if mark.applied == Position::default() {
            self.first_members(partition)
        } else {
            mark.membership.clone()
        };
        let shared = self.shared(partition);
        publish_restored(&shared.feed, partition, mark.applied.index);
        let raft = Raft::new(
            config,
            hard_state,
            log,
            mark.applied.index,
            membership,
            Box::new(reader),
            rng,
        );
        let core = Core::new(partition, raft, machine, mark)
            .with_partitions(self.config.partitions)
            .with_keeping(self.keeping())
            .with_watches(events, self.config.watchers_max)
            .with_limit(states);
        Ok(Actor::new(partition, core, mailbox.clone(), shared))
    }

    fn first_members(&self, partition: PartitionId) -> Membership {
        first_members(self.initial, self.config.node_id, partition, self.config.partitions)
    }

    fn keeping(&self) -> Keeping {
        let (keeping, share) = (
            self.config.keeping,
            limits::UNCOMPACTED_ENTRIES_MAX / u64::from(self.config.partitions),
        );
        Keeping {
            compact_entries: keeping.compact_entries.min(share),
            ..keeping
        }
    }

    fn spawn(&self, partitions: EventLoop) -> oneshot::Receiver<()> {
        let (done, ended) = oneshot::channel();
        let run = async move {
            partitions.run().await;
            // The receiver is gone if the node was dropped without a stop.
            let _ = done.send(());
        };
        self.env.spawn.spawn("partitions", Box::pin(run));
        ended
    }
}

/// The membership of a partition on the node `own` before its first log entry; empty if it begins on other nodes.
pub(super) fn first_members(founders: &Membership, own: NodeId, partition: PartitionId, partitions: u32) -> Membership {
    let voters = Placement::first(&Vec::from_iter(founders.voters()), partition, partitions).voters;
    let is_system = partition == PartitionId::system(partitions);
    match is_system || voters.contains(&own) {
        true => founders.with_voters(&voters, is_system),
        false => Membership::default(),
    }
}

fn publish_restored(feed: &Feed, partition: PartitionId, through: Index) {
    if through > Index(0) && feed.has_subscribers() {
        feed.publish(NodeEvent::Restored {
            partition,
            through,
            is_snapshot: false,
        });
    }
}

/// Reads the entries that a partition applies after a restart.
struct Reader {
    partition: PartitionId,
    log: Arc<dyn LogStore>,
    failure: FailureCell,
}

impl EntryReader for Reader {
    fn read(&self, first: Index, last: Index, bytes_max: usize) -> Vec<raft::Entry> {
        self.log
            .read(self.partition, first, last, bytes_max)
            .unwrap_or_else(|error| {
                self.failure.set(NodeFailure::Storage(error));
                Vec::new()
            })
    }
}
