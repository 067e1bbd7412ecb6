//! The end of a schedule: all faults are healed, and the cluster must come to rest.
//!
//! This checks liveness, which the safety checks do not cover. Time is counted in election timeouts.

use bytes::Bytes;
use kapu::raft::Raft;

use crate::schedules::Schedule;

/// Maximum number of election timeouts until a healed cluster is at rest.
const ELECTION_TIMES_TO_REST: u32 = 30;
/// For this many election timeouts, the leader must not change after that.
const ELECTION_TIMES_OF_PEACE: u32 = 8;

impl Schedule {
    /// Restores every link, starts every node, and releases every disk.
    pub fn heal(&mut self) {
        self.cluster.network.heal();
        for id in self.cluster.ids() {
            self.cluster.restart(id);
            self.cluster.replica_mut(id).disk.held = false;
            self.cluster.replica_mut(id).disk.holds_fetches = false;
            self.cluster.complete_writes(id, usize::MAX);
            self.complete_fetches(id);
            self.cluster.flush(id);
        }
    }

    /// Ticks all nodes, and delivers all messages and snapshots.
    fn quiet_tick(&mut self) {
        self.tick_all();
        for id in self.cluster.ids() {
            while !self.cluster.replica(id).incoming.is_empty() {
                self.cluster.install(id, 0, false);
                self.cluster.flush(id);
            }
        }
    }

    /// Ticks until the condition is true. Panics with `what` after the maximum time.
    pub fn tick_until(&mut self, what: &str, mut reached: impl FnMut(&mut Self) -> bool) {
        for _ in 0..ELECTION_TIMES_TO_REST * self.cluster.shape.election_ticks {
            self.quiet_tick();
            if reached(self) {
                return;
            }
        }
        panic!("in its time a healed cluster {what}; this one did not");
    }

    /// Whether all members know one leader, have applied its whole log, and no change is active. A removed node may
    /// have missed its removal.
    pub fn is_at_rest(&mut self) -> bool {
        let rafts = self
            .cluster
            .replicas
            .values()
            .filter_map(|replica| replica.raft.as_ref());
        let leaders = rafts.filter(|raft| raft.may_serve() && !raft.change_is_under_way());
        let Some(leader) = leaders.max_by_key(|raft| raft.term()) else {
            return false;
        };
        let last = leader.log().last();
        let settled = |raft: &Raft| {
            raft.leader() == Some(leader.id()) && raft.log().last() == last && raft.log().applied() == last.index
        };
        let mut members = leader.membership().members().keys();
        members.all(|node| self.cluster.raft(*node).is_some_and(settled))
    }

    /// Checks that removed nodes, which may start elections all the time, depose no leader.
    pub fn check_stability(&mut self) {
        let elections = self.cluster.checks.elections();
        for _ in 0..ELECTION_TIMES_OF_PEACE * self.cluster.shape.election_ticks {
            self.quiet_tick();
        }
        assert_eq!(
            self.cluster.checks.elections(),
            elections,
            "a healed cluster keeps its leader"
        );
    }

    /// Returns whether the leader accepted the entries. A leader that hands over does not, and there may be no leader
    /// for a moment.
    pub fn propose_and_read(&mut self, payloads: &[Bytes]) -> bool {
        let Some(leader) = self.any_leader() else { return false };
        let accepted = self.cluster.propose(leader, payloads.to_vec());
        if !matches!(accepted, Some(Ok(_))) {
            return false;
        }
        self.reads += 1;
        self.cluster.read(leader, self.reads);
        self.cluster.flush(leader);
        true
    }
}
