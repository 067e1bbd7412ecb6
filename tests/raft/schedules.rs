//! Random schedules with all kinds of faults, in any order.
//!
//! A schedule is drawn only from its number. All [checks](crate::checks) run after every event. Then all faults are
//! healed, and the cluster must come to rest: one leader, equal logs, and every accepted proposal applied on all
//! nodes.
//!
//! [The sweep](crate::sweep) selects the schedules, and can repeat one.

use bytes::Bytes;
use kapu::raft::{Raft, Role};
use kapu::types::{Index, NodeId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::Cluster;
use crate::disk::ReadAt;
use crate::replica::Shape;

/// Maximum number of events before everything is healed.
const EVENTS_MAX: usize = 600;
/// The sizes of clusters. Minorities of five nodes have the most variants.
const NODES: [u64; 6] = [1, 3, 3, 4, 5, 5];
/// Shares of large payloads. They differ between schedules, so that each tests another aspect.
const LARGE_SHARES: [f64; 3] = [0.0, 0.1, 0.9];
const DEPOSE_SHARES: [f64; 3] = [0.0, 0.01, 0.1];
const CHANGE_SHARES: [f64; 3] = [0.0, 0.02, 0.2];
const FORCED_COMPACTION_SHARES: [f64; 3] = [0.0, 0.5, 0.9];
const SNAPSHOT_SHARES: [f64; 3] = [0.01, 0.1, 0.5];
/// Maximum number of delivery rounds in one tick. More are an endless loop.
const ROUNDS_MAX: usize = 1_000;

pub struct Schedule {
    pub cluster: Cluster,
    pub rng: StdRng,
    /// Share of payloads that are so large that appends must be split.
    large_share: f64,
    /// Share of events that depose a leader in the middle of its work.
    depose_share: f64,
    /// Share of events that change members.
    pub change_share: f64,
    /// Share of compactions that ignore whether other nodes still need the entries.
    forced_compaction_share: f64,
    /// Share of events that deliver a snapshot, if one was offered.
    snapshot_share: f64,
    proposed: u64,
    pub reads: u64,
}

impl Schedule {
    pub fn new(number: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(number);
        let shape = Shape {
            nodes: NODES[rng.random_range(0..NODES.len())],
            heartbeat_ticks: 1,
            election_ticks: rng.random_range(3..6),
            seed: number,
        };
        Self {
            cluster: Cluster::new(shape),
            large_share: LARGE_SHARES[rng.random_range(0..LARGE_SHARES.len())],
            depose_share: DEPOSE_SHARES[rng.random_range(0..DEPOSE_SHARES.len())],
            change_share: CHANGE_SHARES[rng.random_range(0..CHANGE_SHARES.len())],
            forced_compaction_share: FORCED_COMPACTION_SHARES[rng.random_range(0..FORCED_COMPACTION_SHARES.len())],
            snapshot_share: SNAPSHOT_SHARES[rng.random_range(0..SNAPSHOT_SHARES.len())],
            rng,
            proposed: 0,
            reads: 0,
        }
    }

    pub fn run(&mut self) {
        for id in self.cluster.ids() {
            self.cluster.replica_mut(id).disk.holds_fetches = self.rng.random_bool(0.5);
        }
        for _ in 0..self.rng.random_range(50..EVENTS_MAX) {
            self.event();
        }
        self.heal();
        self.tick_until("elects a leader, and all learn what is committed", Self::is_at_rest);
        let confirmed = self.cluster.counts.reads_confirmed;
        let payloads: Vec<Bytes> = (0..3).map(|_| self.payload()).collect();
        self.tick_until("takes proposals and reads", |schedule| {
            schedule.propose_and_read(&payloads)
        });
        self.tick_until("applies what is proposed, everywhere", |schedule| {
            schedule.is_at_rest()
                && payloads
                    .iter()
                    .all(|payload| schedule.cluster.checks.has_committed(payload))
        });
        assert!(
            self.cluster.counts.reads_confirmed > confirmed,
            "the healed cluster confirms a read"
        );
        assert_eq!(self.cluster.reads.under_way(), 0, "every read comes back");
        self.check_stability();
    }

    /// One random event. Usually its output is processed at once, otherwise with the next event of the node.
    fn event(&mut self) {
        let id = self.any_node();
        if self.rng.random_bool(self.depose_share) {
            self.depose_leaders();
        }
        if self.rng.random_bool(self.change_share) {
            self.change();
        }
        if self.rng.random_bool(self.snapshot_share) {
            self.deliver_snapshot();
        }
        match self.rng.random_range(0..1000) {
            0..450 => self.deliver(),
            450..600 => self.cluster.tick(id),
            600..625 => self.tick_until_campaign(id),
            625..725 => self.complete_writes(id),
            725..805 => self.propose(),
            805..845 => self.read(),
            845..865 => self.lose(),
            865..885 => self.duplicate(),
            885..897 => self.crash(id),
            897..920 => self.cluster.restart(id),
            920..928 => self.cut(id),
            928..936 => self.isolate(id),
            936..948 => self.cluster.network.heal(),
            948..963 => self.hold_or_release(id),
            963..970 => self.transfer(),
            970..980 => self.compact(id),
            980..985 => self.complete_fetches(id),
            _ => self.tick_all(),
        }
        if self.rng.random_bool(0.8) {
            self.cluster.flush(id);
        }
    }

    pub fn any_node(&mut self) -> NodeId {
        let all = self.cluster.ids();
        all[self.rng.random_range(0..all.len())]
    }

    /// A position in the queue, more likely near its head.
    fn any_message(&mut self) -> usize {
        let under_way = self.cluster.network.len().max(1);
        self.rng
            .random_range(0..under_way)
            .min(self.rng.random_range(0..under_way))
    }

    fn deliver(&mut self) {
        let at = self.any_message();
        if let Some(message) = self.cluster.network.take(at) {
            let to = message.to;
            self.cluster.deliver(message);
            if self.rng.random_bool(0.8) {
                self.cluster.flush(to);
            }
        }
    }

    fn lose(&mut self) {
        let at = self.any_message();
        if let Some(message) = self.cluster.network.take(at) {
            self.cluster.lose(&message);
        }
    }

    fn duplicate(&mut self) {
        let at = self.any_message();
        self.cluster.counts.duplicated += usize::from(at < self.cluster.network.len());
        self.cluster.network.duplicate(at);
    }

    fn tick_until_campaign(&mut self, id: NodeId) {
        for _ in 0..2 * self.cluster.shape.election_ticks {
            self.cluster.tick(id);
            self.cluster.flush(id);
            if self.cluster.role(id) == Some(Role::PreCandidate) {
                return;
            }
        }
    }

    fn complete_writes(&mut self, id: NodeId) {
        let count = self.rng.random_range(1..4);
        self.cluster.complete_writes(id, count);
    }

    pub fn complete_fetches(&mut self, id: NodeId) {
        let at = [ReadAt::Start, ReadAt::End][self.rng.random_range(0..2)];
        self.cluster.complete_fetches(id, at);
    }

    pub fn any_leader(&mut self) -> Option<NodeId> {
        let all = self.cluster.ids().into_iter();
        let leaders: Vec<_> = all.filter(|id| self.cluster.role(*id) == Some(Role::Leader)).collect();
        (!leaders.is_empty()).then(|| leaders[self.rng.random_range(0..leaders.len())])
    }

    fn propose(&mut self) {
        let Some(id) = self.any_leader() else { return };
        let payloads = (0..self.rng.random_range(1..4)).map(|_| self.payload()).collect();
        self.cluster.propose(id, payloads);
        if self.rng.random_bool(0.8) {
            self.cluster.flush(id);
        }
    }

    /// A payload that is proposed only once.
    pub fn payload(&mut self) -> Bytes {
        self.proposed += 1;
        let mut payload = self.proposed.to_string().into_bytes();
        if self.rng.random_bool(self.large_share) {
            payload.resize(kapu::limits::ENTRY_BYTES_MAX, b'.');
        }
        payload.into()
    }

    fn read(&mut self) {
        if let Some(id) = self.any_leader() {
            self.reads += 1;
            self.cluster.read(id, self.reads);
        }
    }

    fn crash(&mut self, id: NodeId) {
        let reached = self
            .rng
            .random_range(0..=self.cluster.replica(id).disk.writes_under_way());
        let saved = Index(self.rng.random_range(0..=self.cluster.replica(id).applied.len() as u64));
        self.cluster.crash(id, reached, saved);
    }

    fn cut(&mut self, id: NodeId) {
        let other = self.any_node();
        self.cluster.network.cut(id, other);
        if self.rng.random_bool(0.5) {
            self.cluster.network.cut(other, id);
        }
    }

    fn isolate(&mut self, id: NodeId) {
        for other in self.cluster.ids() {
            self.cluster.network.cut(id, other);
            self.cluster.network.cut(other, id);
        }
    }

    /// Cuts off the leader several times while only few nodes have its last entries, and interrupts the following
    /// election at a random point. This produces the logs of figures 7 and 8 of the paper.
    fn depose_leaders(&mut self) {
        for _ in 0..self.rng.random_range(1..5) {
            let Some(leader) = self.any_leader() else { return };
            self.propose();
            self.deliver_some(5);
            self.isolate(leader);
            for other in self.cluster.ids().into_iter().filter(|other| *other != leader) {
                self.forget_leader(other);
            }
            let usurper = self.any_node();
            self.tick_until_campaign(usurper);
            self.deliver_some(80);
            self.cluster.network.heal();
        }
    }

    fn forget_leader(&mut self, id: NodeId) {
        for _ in 0..self.cluster.shape.election_ticks {
            self.cluster.tick(id);
            self.cluster.flush(id);
        }
    }

    fn deliver_some(&mut self, most: usize) {
        for _ in 0..self.rng.random_range(0..most) {
            self.deliver();
        }
    }

    fn hold_or_release(&mut self, id: NodeId) {
        let disk = &mut self.cluster.replica_mut(id).disk;
        disk.held = !disk.held;
    }

    /// Compacts a log up to what all running nodes have, or up to any applied entry.
    fn compact(&mut self, id: NodeId) {
        let applied = self.cluster.replica(id).applied.len() as u64;
        let is_forced = self.rng.random_bool(self.forced_compaction_share);
        let through = is_forced.then(|| Index(self.rng.random_range(0..=applied)));
        self.cluster.compact(id, through);
    }

    /// Delivers any offered snapshot. Sometimes the node crashes in the middle of the installation.
    fn deliver_snapshot(&mut self) {
        let mut waiting = self.cluster.ids();
        waiting.retain(|id| !self.cluster.replica(*id).incoming.is_empty());
        if waiting.is_empty() {
            return;
        }
        let id = waiting[self.rng.random_range(0..waiting.len())];
        let which = self.rng.random_range(0..self.cluster.replica(id).incoming.len());
        let crashes = self.rng.random_bool(0.2);
        self.cluster.install(id, which, crashes);
        if self.rng.random_bool(0.5) {
            self.cluster.flush(id);
        }
    }

    fn transfer(&mut self) {
        let Some(id) = self.any_leader() else { return };
        if self.rng.random_bool(0.5) {
            let to = self.any_node();
            self.cluster.event(id, |raft| raft.transfer_leader_to(to));
        } else {
            self.cluster.event(id, Raft::transfer_leader);
        }
        self.cluster.flush(id);
    }

    /// Ticks all nodes and delivers all messages, so that there are phases without faults.
    pub fn tick_all(&mut self) {
        for id in self.cluster.ids() {
            self.cluster.tick(id);
            self.cluster.flush(id);
        }
        for _ in 0..ROUNDS_MAX {
            let round = self.cluster.network.take_all(|_| true);
            if round.is_empty() {
                return;
            }
            for message in round {
                let to = message.to;
                self.cluster.deliver(message);
                self.cluster.flush(to);
            }
        }
        panic!("the cluster never comes to rest");
    }
}
