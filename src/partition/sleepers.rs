//! The timers of the sleeping replicas of one event loop, and the node heartbeats that keep them asleep.
//!
//! A replica without work sleeps from the next tick on, and any event wakes it. One heartbeat to each node lists the
//! partitions that this loop leads, and those in which it follows that node. A peer counts as alive only for the
//! partitions and terms that it lists. So a node that has restarted, or has lost one leadership, cannot keep followers
//! from an election.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::limits;
use crate::partition::disk_work::WriteTimes;
use crate::partition::event::Event;
use crate::raft::sleep::{Contact, silent_ticks_max};
use crate::raft::{Leadership, NodeHeartbeat};
use crate::types::{NodeId, PartitionId, Term};

/// The number of node heartbeats in an election timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;

/// The state of a replica after its last turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// What it would say as the leader.
    pub own: Leadership,
    /// Whether it leads, and serves requests.
    pub serves: bool,
    /// Its leader, if that is another node.
    pub follows: Option<NodeId>,
    /// As [`crate::raft::Raft::has_state`].
    pub has_state: bool,
    /// As [`crate::raft::Raft::writes_hang`].
    pub writes_hang: bool,
    /// Whether its rows are saved.
    pub is_saved: bool,
}

/// What a sleeping replica waits for.
pub struct Sleep {
    /// It wakes if one of these peers fails or returns,
    pub contacts: Vec<Contact>,
    /// and at this monotonic time.
    pub until: Duration,
}

/// The node heartbeats of one event loop.
pub struct Heartbeats {
    /// Whether any replica of the loop has found that writes hang.
    pub writes_hang: bool,
    /// Whether a read for a follower hangs. The event loop sets this.
    pub read_hangs: bool,
    /// The writes since the last heartbeats. The event loop sets this, too.
    pub write_times: WriteTimes,
    /// For all nodes.
    pub led: Arc<[Leadership]>,
    /// For each leader.
    pub followed: BTreeMap<NodeId, Vec<(PartitionId, Term)>>,
}

/// The replicas of one event loop, by their positions in it.
pub struct Sleepers {
    replicas: Vec<Replica>,
    /// By partition: its position, if this loop runs it.
    slots: Vec<Option<usize>>,
    /// The number of ticks. It begins at a high value, so that earlier ticks have numbers, too.
    tick: u64,
    /// The nodes that have sent a heartbeat since the last check.
    heard: BTreeSet<NodeId>,
    /// No sleeping replica must wake before this time.
    first_alarm: Duration,
    /// The position at which the next check begins, so that all replicas get their turn.
    next_check: usize,
    election_ticks: u32,
    save_ticks: u32,
}

struct Replica {
    summary: Summary,
    /// `None` while it is awake.
    asleep_until: Option<Duration>,
    /// While it sleeps: its peers, each with the tick of its last confirmation, or `None` if it is down.
    peers: Vec<(NodeId, Option<u64>)>,
}

impl Replica {
    /// Records that a peer is still in the same term. Returns whether this replica was waiting for that.
    fn confirm(&mut self, peer: NodeId, term: Term, tick: u64) -> bool {
        let known = self
            .peers
            .iter_mut()
            .find(|(node, _)| *node == peer && term == self.summary.own.commit.term);
        known
            .and_then(|(_, last)| last.as_mut())
            .map(|last| *last = tick)
            .is_some()
    }
}

impl Sleepers {
    /// All replicas are awake at first. Their partitions are in ascending order.
    pub fn new(summaries: impl Iterator<Item = Summary>, election_ticks: u32, save_ticks: u32) -> Self {
        let (mut replicas, mut slots) = (Vec::new(), Vec::new());
        for summary in summaries {
            slots.resize(summary.own.partition.0 as usize, None);
            slots.push(Some(replicas.len()));
            replicas.push(Replica {
                summary,
                asleep_until: None,
                peers: Vec::new(),
            });
        }
        Self {
            replicas,
            slots,
            tick: u32::MAX.into(),
            heard: BTreeSet::new(),
            first_alarm: Duration::MAX,
            next_check: 0,
            election_ticks,
            save_ticks,
        }
    }

    /// Records the state of a replica.
    pub fn update(&mut self, slot: usize, summary: Summary) {
        self.replicas[slot].summary = summary;
    }

    /// Takes over the timers of a replica, from the next [`Sleepers::tick`] on.
    pub fn sleep(&mut self, slot: usize, sleep: &Sleep) {
        let replica = &mut self.replicas[slot];
        let peer = |contact: &Contact| {
            (
                contact.node,
                contact.silent_ticks.map(|ticks| self.tick - u64::from(ticks)),
            )
        };
        replica.peers.extend(sleep.contacts.iter().map(peer));
        replica.asleep_until = Some(sleep.until);
        self.first_alarm = self.first_alarm.min(sleep.until);
    }

    /// Gives a replica its timers back; `None` if it is awake.
    pub fn wake(&mut self, slot: usize) -> Option<impl Iterator<Item = Contact>> {
        let (replica, tick) = (&mut self.replicas[slot], self.tick);
        replica.asleep_until.take()?;
        Some(replica.peers.drain(..).map(move |(node, last)| Contact {
            node,
            silent_ticks: last.map(|last| u32::try_from(tick - last).unwrap_or(u32::MAX)),
        }))
    }

    /// Handles a heartbeat of another node. Returns events for the replicas that learn something new from it.
    pub fn receive(&mut self, from: NodeId, heartbeat: &NodeHeartbeat) -> Vec<(usize, Event)> {
        let slot_of = |partition: PartitionId| *self.slots.get(partition.0 as usize)?;
        self.heard.insert(from);
        for &(partition, term) in &heartbeat.followed {
            if let Some(slot) = slot_of(partition) {
                self.replicas[slot].confirm(from, term, self.tick);
            }
        }
        let event = |said: &Leadership| {
            let slot = slot_of(said.partition)?;
            let replica = &mut self.replicas[slot];
            let Summary { own, has_state, .. } = replica.summary;
            let is_known = said.commit.index <= own.commit.index && said.compact <= own.compact;
            let stays_asleep = !has_state || is_known && replica.confirm(from, said.commit.term, self.tick);
            (!stays_asleep).then(|| (slot, Event::NodeHeartbeat(from, *said)))
        };
        heartbeat.led.iter().filter_map(event).collect()
    }

    /// Handles a tick at the monotonic time `now`. Returns events for replicas, and the heartbeats if they are due.
    pub fn tick(&mut self, now: Duration, writes_hang: bool) -> (Vec<(usize, Event)>, Option<Heartbeats>) {
        self.tick += 1;
        let mut events = Vec::new();
        if now >= self.first_alarm {
            self.check_alarms(now, &mut events);
        }
        if self.tick.is_multiple_of(self.save_ticks.into()) {
            let unsaved = self
                .replicas
                .iter()
                .enumerate()
                .filter(|(_, replica)| !replica.summary.is_saved);
            events.extend(unsaved.map(|(slot, _)| (slot, Event::Save)));
        }
        if !self
            .tick
            .is_multiple_of(self.election_ticks.div_ceil(HEARTBEATS_PER_TIMEOUT).into())
        {
            return (events, None);
        }
        self.check_peers(&mut events);
        if writes_hang {
            self.wake_leaders(&mut events);
        }
        (events, Some(self.heartbeats()))
    }

    fn check_alarms(&mut self, now: Duration, events: &mut Vec<(usize, Event)>) {
        self.first_alarm = Duration::MAX;
        for (slot, replica) in self.replicas.iter().enumerate() {
            match replica.asleep_until {
                Some(until) if until <= now => events.push((slot, Event::Wake { checks_peers: false })),
                Some(until) => self.first_alarm = self.first_alarm.min(until),
                None => {}
            }
        }
    }

    /// Wakes a limited number of the replicas whose peers have failed or returned.
    fn check_peers(&mut self, events: &mut Vec<(usize, Event)>) {
        let heard = std::mem::take(&mut self.heard);
        let oldest = self.tick - u64::from(silent_ticks_max(self.election_ticks));
        let has_changed = |(node, last): &(NodeId, Option<u64>)| match last {
            Some(last) => *last <= oldest,
            None => heard.contains(node),
        };
        let slots = (self.next_check..self.replicas.len()).chain(0..self.next_check);
        for slot in slots
            .filter(|slot| self.replicas[*slot].peers.iter().any(has_changed))
            .take(limits::WAKES_MAX)
        {
            events.push((slot, Event::Wake { checks_peers: true }));
            self.next_check = slot + 1;
        }
    }

    /// Makes sleeping leaders write, so that they notice the hung disk, and step down before a request fails.
    fn wake_leaders(&self, events: &mut Vec<(usize, Event)>) {
        let replicas = self.replicas.iter().enumerate();
        let leaders = replicas.filter(|(_, replica)| replica.asleep_until.is_some() && replica.summary.serves);
        events.extend(
            leaders
                .take(limits::WAKES_MAX)
                .map(|(slot, _)| (slot, Event::WritesHang)),
        );
    }

    fn heartbeats(&self) -> Heartbeats {
        let (mut led, mut followed) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for Summary {
            own, serves, follows, ..
        } in self.replicas.iter().map(|replica| &replica.summary)
        {
            led.extend(serves.then_some(*own));
            if let Some(leader) = follows {
                followed
                    .entry(*leader)
                    .or_default()
                    .push((own.partition, own.commit.term));
            }
        }
        Heartbeats {
            writes_hang: self.replicas.iter().any(|replica| replica.summary.writes_hang),
            read_hangs: false,
            write_times: WriteTimes::default(),
            led: led.into(),
            followed,
        }
    }
}
