//! What the heartbeats of all nodes say: who leads each partition, with what load, and which nodes are silent.
//!
//! Each node has all of it, so it can forward any request, and plan placements as soon as it leads the system
//! partition. These are only hints: a wrong leader refuses a request. Time is counted in ticks, so a node that was
//! paused does not conclude that the others are lost.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use crate::clock::millis;
use crate::config::NodeConfig;
use crate::limits;
use crate::map::{ClusterMap, Health, Report};
use crate::node::slow_disks::SlowDisks;
use crate::raft::Leadership;
use crate::types::{Index, NodeId, PartitionId, Term};

/// The load of a partition is a moving average over about this number of election timeouts.
const LOAD_PERIODS: u64 = 8;

pub struct Directory {
    own: NodeId,
    state: Mutex<State>,
    slow_disks: Mutex<SlowDisks>,
    /// Unlike the rest, this is no hint. It is here because the heartbeats of this node say it.
    has_begun_to_stop: AtomicBool,
    /// By partition, so that a new leader wakes only the requests for that partition.
    new_leaders: Vec<watch::Sender<()>>,
    election_ticks: u64,
    tick: Duration,
    replace_after: Duration,
}

struct State {
    tick: u64,
    /// By partition.
    claims: Vec<Claim>,
    members: BTreeMap<NodeId, Member>,
    /// Before this tick, the writes to the log of this node count as hung.
    writes_hang_until: u64,
}

#[derive(Clone, Copy, Default)]
struct Member {
    /// The ticks since its last heartbeat that counts.
    silent_ticks: u32,
    /// Its heartbeats do not count before this tick, because one of its event loops has said that it is impaired.
    /// Zero after a heartbeat that counts.
    impaired_until: u64,
    /// The tick of its last heartbeat of any kind, or at which it became known.
    heard_at: u64,
    /// Before this tick, its first heartbeat may still be on its way.
    new_until: u64,
}

#[derive(Clone, Copy, Default)]
struct Claim {
    leader: NodeId,
    said: Leadership,
    /// From this tick on, the claim does not count: the leader may hang, and requests to it would be lost.
    until: u64,
    /// The requests of the last [`LOAD_PERIODS`], approximately.
    requests: u64,
    /// The entry that a voter must have by now; `None` before the first claim.
    due: Option<Index>,
    /// The next value of `due`, after [`limits::LAG_TICKS`].
    next_due: Index,
}

impl Directory {
    pub fn new(config: &NodeConfig) -> Self {
        let state = State {
            tick: 0,
            claims: vec![Claim::default(); config.partitions as usize + 1],
            members: BTreeMap::new(),
            writes_hang_until: 0,
        };
        Self {
            own: config.node_id,
            state: state.into(),
            slow_disks: SlowDisks::new(config.node_id).into(),
            has_begun_to_stop: false.into(),
            new_leaders: (0..=config.partitions).map(|_| watch::Sender::new(())).collect(),
            election_ticks: config.election_ticks.into(),
            tick: config.tick,
            replace_after: config.replace_after,
        }
    }

    /// Follows the members of `map`. A new one is silent until its first heartbeat.
    pub fn set_map(&self, map: &ClusterMap) {
        self.slow_disks().set_members(map.nodes.keys().copied());
        let mut state = self.lock();
        let new = Member {
            silent_ticks: u32::try_from(self.silence_ticks()).unwrap_or_default(),
            impaired_until: 0,
            heard_at: state.tick,
            new_until: state.tick + self.silence_ticks(),
        };
        let member = |node: &NodeId| (*node, state.members.get(node).copied().unwrap_or(new));
        state.members = map.nodes.keys().map(member).collect();
    }

    pub fn tick(&self) {
        let mut state = self.lock();
        state.tick += 1;
        for member in state.members.values_mut() {
            member.silent_ticks = member.silent_ticks.saturating_add(1);
        }
        let ends_period = state.tick.is_multiple_of(self.election_ticks);
        if ends_period {
            state
                .claims
                .iter_mut()
                .for_each(|claim| claim.requests -= claim.requests.div_ceil(LOAD_PERIODS));
        }
        if state.tick.is_multiple_of(limits::LAG_TICKS) {
            for claim in state.claims.iter_mut().filter(|claim| claim.due.is_some()) {
                (claim.due, claim.next_due) = (Some(claim.next_due), claim.said.commit.index);
            }
        }
        drop(state);
        self.slow_disks().tick(ends_period);
    }

    pub fn slow_disks(&self) -> MutexGuard<'_, SlowDisks> {
        self.slow_disks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that this node stops. It still accepts requests until it has handed over its partitions.
    pub fn record_stop(&self) {
        self.has_begun_to_stop.store(true, Ordering::Relaxed);
    }

    pub fn has_begun_to_stop(&self) -> bool {
        self.has_begun_to_stop.load(Ordering::Relaxed)
    }

    /// Records a heartbeat. For one of this node, `is_impaired` must say only whether the disk hangs.
    pub fn record(&self, from: NodeId, led: &[Leadership], is_impaired: bool) {
        let mut state = self.lock();
        let tick = state.tick;
        if let Some(member) = state.members.get_mut(&from) {
            member.heard_at = tick;
            if is_impaired {
                if from == self.own && tick >= member.impaired_until {
                    tracing::warn!(
                        "the disk does not complete writes or reads; other nodes take over, if they can. See \"A disk hangs\" in OPERATIONS.md"
                    );
                }
                member.impaired_until = tick + self.election_ticks;
            } else if tick >= member.impaired_until {
                if from == self.own && member.impaired_until > 0 {
                    tracing::info!("the disk works again");
                }
                (member.silent_ticks, member.impaired_until) = (0, 0);
            }
        }
        drop(state);
        self.record_leaderships(from, led);
    }

    /// Records only what a node leads. This does not count as its heartbeat.
    pub fn record_leaderships(&self, from: NodeId, led: &[Leadership]) {
        let mut state = self.lock();
        let tick = state.tick;
        for &said in led {
            let claim = state.claims.get_mut(said.partition.0 as usize);
            let Some(claim) = claim.filter(|claim| claim.said.commit <= said.commit) else {
                continue;
            };
            if claim.said.commit.term == said.commit.term && tick < claim.until {
                claim.requests += said.requests.saturating_sub(claim.said.requests).min(u32::MAX.into());
            } else {
                self.new_leaders[said.partition.0 as usize].send_replace(());
            }
            // After a start or a long silence, the committed entries may be old.
            if claim.due.is_none() || tick >= claim.until + limits::LAG_TICKS {
                (claim.due, claim.next_due) = (Some(said.commit.index), said.commit.index);
            }
            (claim.leader, claim.said, claim.until) = (from, said, tick + self.election_ticks);
        }
    }

    /// The leader of a partition, with its term.
    pub fn leader(&self, partition: PartitionId) -> Option<(NodeId, Term)> {
        let state = self.lock();
        let claim = state.claims.get(partition.0 as usize)?;
        (state.tick < claim.until).then_some((claim.leader, claim.said.commit.term))
    }

    /// The last entry of a partition that was committed at least [`limits::LAG_TICKS`] ago, or while this node heard no
    /// leader. `None` if it has heard none since its start.
    pub fn due_entry(&self, partition: PartitionId) -> Option<Index> {
        self.lock().claims.get(partition.0 as usize)?.due
    }

    /// The numbers of some partitions that this node leads. Each has its turn once in [`limits::BALANCE_TICKS`].
    pub fn own_leaders_in_turn(&self) -> Vec<usize> {
        let (state, period) = (self.lock(), u64::from(limits::BALANCE_TICKS));
        let claims = state.claims.iter().enumerate();
        claims
            .filter(|(number, _)| *number as u64 % period == state.tick % period)
            .filter(|(_, claim)| claim.leader == self.own && state.tick < claim.until)
            .map(|(number, _)| number)
            .collect()
    }

    /// Notifies when the partition has a new leader. `None` if the partition does not exist.
    pub fn new_leaders(&self, partition: PartitionId) -> Option<watch::Receiver<()>> {
        self.new_leaders.get(partition.0 as usize).map(watch::Sender::subscribe)
    }

    /// By partition: its leader, if it has one, and what that has reported.
    pub fn reports(&self) -> Vec<Option<Report>> {
        let (state, period_ms) = (
            self.lock(),
            LOAD_PERIODS * self.election_ticks * millis(self.tick).max(1),
        );
        let report = |claim: &Claim| Report {
            leader: claim.leader,
            placed: claim.said.placed,
            load: claim.requests * 1000 / period_ms,
        };
        state
            .claims
            .iter()
            .map(|claim| (state.tick < claim.until).then(|| report(claim)))
            .collect()
    }

    pub fn health(&self, node: NodeId) -> Health {
        let silent_ticks = self.lock().members.get(&node).map(|member| member.silent_ticks);
        match silent_ticks {
            Some(ticks) if u64::from(ticks) < self.silence_ticks() => Health::Live,
            Some(ticks) if self.tick * ticks >= self.replace_after => Health::Lost,
            Some(ticks) if ticks < limits::IMPAIRED_MOVE_TICKS_MAX && self.hears(node) => Health::Impaired,
            _ => Health::Silent,
        }
    }

    pub fn is_live(&self, node: NodeId) -> bool {
        self.health(node) == Health::Live
    }

    /// Like [`Directory::is_live`], but also true for a new member, and for a node that is not a member yet.
    pub fn may_be_live(&self, node: NodeId) -> bool {
        let is_member = self.lock().members.contains_key(&node);
        !is_member || self.is_new(node) || self.is_live(node)
    }

    /// Whether heartbeats of `node` arrive. Impaired ones count too: otherwise two nodes that have once missed each
    /// other would stay impaired. True for a node that is not a member yet.
    pub fn hears(&self, node: NodeId) -> bool {
        let state = self.lock();
        let member = state.members.get(&node);
        member.is_none_or(|member| state.tick < member.heard_at + self.silence_ticks())
    }

    /// The nodes whose recent heartbeats have said that they are impaired: they are stopping, have a hung disk, or get
    /// no heartbeats from this node.
    pub fn impaired(&self) -> Vec<NodeId> {
        let state = self.lock();
        let impaired = state
            .members
            .iter()
            .filter(|(_, member)| state.tick < member.impaired_until);
        impaired.map(|(node, _)| *node).collect()
    }

    /// Whether an event loop of this node has recently reported a hung disk.
    pub fn own_disk_hangs(&self) -> bool {
        let state = self.lock();
        let member = state.members.get(&self.own);
        member.is_some_and(|member| state.tick < member.impaired_until)
    }

    /// Records that an event loop of this node has found a hung write to the log.
    pub fn record_hung_write(&self) {
        let mut state = self.lock();
        state.writes_hang_until = state.tick + self.election_ticks;
    }

    /// Whether that has happened recently. Unlike [`Directory::own_disk_hangs`], this ignores hung reads.
    pub fn own_writes_hang(&self) -> bool {
        let state = self.lock();
        state.tick < state.writes_hang_until
    }

    /// Whether this node has known a member for such a short time that its silence says nothing.
    pub fn is_new(&self, node: NodeId) -> bool {
        let state = self.lock();
        let member = state.members.get(&node);
        member.is_some_and(|member| state.tick < member.new_until)
    }

    /// A node is silent after this number of ticks without a heartbeat.
    const fn silence_ticks(&self) -> u64 {
        limits::SILENT_AFTER_TIMEOUTS * self.election_ticks
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ELECTION_TICKS;

    fn said(term: u64, requests: u64) -> [Leadership; 1] {
        let mut said = Leadership {
            requests,
            ..Leadership::default()
        };
        said.commit.term = Term(term);
        [said]
    }

    #[test]
    fn the_leader_of_the_latest_term_counts_until_it_is_silent() {
        let directory = Directory::new(&NodeConfig::newcomer(NodeId(3), "a:1"));
        for (node, term) in [(1, 4), (2, 5), (1, 4)] {
            directory.record(NodeId(node), &said(term, 0), false);
        }
        assert_eq!(directory.leader(PartitionId(0)), Some((NodeId(2), Term(5))));
        (0..ELECTION_TICKS).for_each(|_| directory.tick());
        assert_eq!(directory.leader(PartitionId(0)), None);
    }

    #[test]
    fn an_entry_is_due_after_some_time_or_at_once_after_a_silence() {
        let directory = Directory::new(&NodeConfig::newcomer(NodeId(3), "a:1"));
        let due_after = |ticks: u64, commit| {
            (0..ticks).for_each(|_| directory.tick());
            let mut said = said(1, 0);
            said[0].commit.index = Index(commit);
            directory.record(NodeId(1), &said, false);
            directory.due_entry(PartitionId(0)).unwrap().0
        };
        assert_eq!(directory.due_entry(PartitionId(0)), None);
        assert_eq!(due_after(0, 1000), 1000);
        for tick in 1..5 * limits::LAG_TICKS {
            let age = 1000 + tick - due_after(1, 1000 + tick);
            assert!(
                (limits::LAG_TICKS.min(tick)..=2 * limits::LAG_TICKS).contains(&age),
                "{age}"
            );
        }
        assert_eq!(due_after(2 * limits::LAG_TICKS, 9000), 9000);
    }

    /// Symptom: each move of a leader woke 64,000 requests for another partition, and stopped the node for 0.5 s.
    #[test]
    fn a_new_leader_wakes_only_those_who_wait_for_its_partition() {
        let directory = Directory::new(&NodeConfig::newcomer(NodeId(3), "a:1"));
        let waiting = [0, 1].map(|partition| directory.new_leaders(PartitionId(partition)).unwrap());
        directory.record(NodeId(1), &said(1, 0), false);
        assert_eq!(waiting.map(|news| news.has_changed().unwrap()), [true, false]);
    }

    #[test]
    fn a_node_whose_disk_hangs_is_impaired_and_then_counts_as_silent() {
        let (directory, node) = (Directory::new(&NodeConfig::newcomer(NodeId(3), "a:1")), NodeId(1));
        directory.set_map(&ClusterMap {
            nodes: [(node, Default::default())].into(),
            ..ClusterMap::default()
        });
        for (disk_hangs, ticks, health) in [
            (true, 3 * ELECTION_TICKS, Health::Impaired),
            (true, limits::IMPAIRED_MOVE_TICKS_MAX, Health::Silent),
            (false, 3 * ELECTION_TICKS, Health::Live),
        ] {
            for _ in 0..ticks {
                directory.tick();
                directory.record(node, &[], false);
                directory.record(node, &[], disk_hangs);
            }
            assert_eq!(directory.health(node), health);
            assert!(directory.hears(node));
        }
        (0..2 * ELECTION_TICKS).for_each(|_| directory.tick());
        assert!(!directory.hears(node));
        assert_eq!(directory.health(node), Health::Silent);
    }

    #[test]
    fn the_load_is_in_requests_per_second_and_survives_a_change_of_leader() {
        let directory = Directory::new(&NodeConfig::newcomer(NodeId(3), "a:1"));
        for tick in 0..1019 {
            directory.tick();
            directory.record(NodeId(1), &said(1, 20 * tick), false);
        }
        directory.record(NodeId(2), &said(2, 1 << 30), false);
        let load = directory.reports()[0].unwrap().load;
        assert!((950..=1050).contains(&load), "{load}");
    }
}
