//! Finds the nodes whose disks are much slower than those of the others.
//!
//! A grant needs the disk of the leader, but not that of every follower. So a node with a slow disk should not lead.
//! Each node decides for itself, and says the result in its heartbeats. So all nodes agree, and do not pass a
//! leadership back and forth. Time is counted in *periods* of one election timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::limits::{
    BALANCE_TICKS, SLOW_DISK_END_FACTOR, SLOW_DISK_END_PERIODS, SLOW_DISK_FACTOR, SLOW_DISK_IDLE_PERIODS,
    SLOW_DISK_PERIODS, SLOW_DISK_WRITE_TIME_MIN,
};
use crate::partition::WriteTimes;
use crate::raft::DiskSpeed;
use crate::types::NodeId;

/// The speed of the disk of this node, and what the other members have last said about theirs.
#[derive(Default)]
pub struct SlowDisks {
    own: NodeId,
    peers: BTreeMap<NodeId, DiskSpeed>,
    /// The writes of the current period.
    writes: WriteTimes,
    /// The mean time of a write in the last periods that had writes, the newest first.
    means: [Duration; SLOW_DISK_PERIODS],
    /// The number of periods since the last one with writes.
    idle_periods: u32,
    /// The disk of this node counts as slow for this number of further periods.
    slow_periods: u32,
    /// Sleeping leaders must wake during this number of further ticks.
    wake_ticks: u32,
}

impl SlowDisks {
    pub fn new(own: NodeId) -> Self {
        Self { own, ..Self::default() }
    }

    pub fn set_members(&mut self, members: impl Iterator<Item = NodeId>) {
        let known = |node| (node, self.peers.get(&node).copied().unwrap_or_default());
        self.peers = members.filter(|node| *node != self.own).map(known).collect();
    }

    pub fn record_writes(&mut self, writes: WriteTimes) {
        self.writes.add(writes);
    }

    pub fn record_peer(&mut self, peer: NodeId, said: DiskSpeed) {
        let Some(known) = self.peers.get_mut(&peer) else { return };
        if std::mem::replace(known, said).is_slow != said.is_slow {
            self.wake_leaders();
        }
    }

    /// What this node says in its heartbeats. If all disks slow down, old times must not make a busy peer look slow.
    pub fn own(&self) -> DiskSpeed {
        let time = match self.idle_periods < SLOW_DISK_IDLE_PERIODS {
            true => self.median().max(self.means[0]),
            false => Duration::ZERO,
        };
        DiskSpeed {
            write_us: u32::try_from(time.as_micros()).unwrap_or(u32::MAX),
            is_slow: self.is_slow(),
        }
    }

    /// The nodes with slow disks, including this one.
    pub fn slow_nodes(&self) -> Vec<NodeId> {
        let peers = self.peers.iter().filter(|(_, speed)| speed.is_slow);
        let own = self.is_slow().then_some(self.own);
        peers.map(|(node, _)| *node).chain(own).collect()
    }

    /// Whether the slow nodes have changed recently.
    pub const fn must_wake_leaders(&self) -> bool {
        self.wake_ticks > 0
    }

    pub fn tick(&mut self, ends_period: bool) {
        self.wake_ticks = self.wake_ticks.saturating_sub(1);
        if ends_period {
            self.end_period();
        }
    }

    fn end_period(&mut self) {
        self.idle_periods = self.idle_periods.saturating_add(1);
        if let Some(mean) = std::mem::take(&mut self.writes).mean() {
            self.idle_periods = 0;
            self.means.rotate_right(1);
            // Zero means unknown.
            self.means[0] = mean.max(Duration::from_micros(1));
        }
        let was_slow = self.is_slow();
        self.slow_periods = if self.becomes_slow() || (was_slow && self.stays_slow()) {
            SLOW_DISK_END_PERIODS
        } else if self.peers.values().any(|peer| peer.is_slow) {
            // That peer may need this node as its successor.
            0
        } else {
            self.slow_periods.saturating_sub(1)
        };
        match (was_slow, self.is_slow()) {
            (false, true) => tracing::warn!(
                "the disk is much slower than those of most nodes: a write takes {} ms. Other nodes take over the \
                 partitions that this one leads. See \"A disk is slow\" in OPERATIONS.md",
                self.median().as_millis()
            ),
            (true, false) => {
                tracing::info!("the disk is no longer much slower than the others; this node may lead again")
            }
            _ => return,
        }
        self.wake_leaders();
    }

    const fn is_slow(&self) -> bool {
        self.slow_periods > 0
    }

    fn median(&self) -> Duration {
        let mut means = self.means;
        means.sort_unstable();
        means[SLOW_DISK_PERIODS / 2]
    }

    fn becomes_slow(&self) -> bool {
        // The minimum rises later than the times of the peers. So no node is slow if all slow down together.
        let time = self.means.into_iter().min().unwrap_or_default();
        let faster = self.peer_times().filter(|peer| *peer < time / SLOW_DISK_FACTOR);
        let with_this_node = self.peer_times().count() + 1;
        self.idle_periods < SLOW_DISK_IDLE_PERIODS
            && time >= SLOW_DISK_WRITE_TIME_MIN
            && 2 * faster.count() > with_this_node
    }

    fn stays_slow(&self) -> bool {
        let (time, fastest) = (SLOW_DISK_END_FACTOR * self.median(), self.peer_times().min());
        time >= SLOW_DISK_WRITE_TIME_MIN && fastest.is_none_or(|peer| peer < time / SLOW_DISK_FACTOR)
    }

    /// The times of the peers that have written recently.
    fn peer_times(&self) -> impl Iterator<Item = Duration> {
        let known = self.peers.values().filter(|peer| peer.write_us > 0);
        known.map(|peer| Duration::from_micros(peer.write_us.into()))
    }

    /// Each leader wakes twice: the first time, a busy event loop may not know the change yet.
    const fn wake_leaders(&mut self) {
        self.wake_ticks = 2 * BALANCE_TICKS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 0, whose peers have these write times.
    fn among(peers_ms: &[u32]) -> SlowDisks {
        let mut disks = SlowDisks::new(NodeId(0));
        disks.set_members((0..=peers_ms.len() as u64).map(NodeId));
        for (peer, ms) in (1..).zip(peers_ms) {
            let (write_us, is_slow) = (ms * 1000, false);
            disks.record_peer(NodeId(peer), DiskSpeed { write_us, is_slow });
        }
        disks
    }

    /// Writes once in each period, and returns whether the disk counts as slow after that.
    fn write(disks: &mut SlowDisks, ms: u64, periods: usize) -> bool {
        for _ in 0..periods {
            disks.record_writes(WriteTimes::one(Duration::from_millis(ms)));
            disks.tick(true);
        }
        disks.own().is_slow
    }

    #[test]
    fn a_disk_is_slow_only_if_a_majority_is_much_faster() {
        for (own_ms, peers_ms, is_slow) in [
            (20, &[1, 4][..], true),
            (19, &[1, 1], false),
            (100, &[1, 25], false),
            (100, &[1, 0], false),
            (100, &[1, 1, 0], true),
            (100, &[1], false),
            (100, &[], false),
            (100, &[1, 1, 100], false),
            (100, &[1, 1, 1, 100], true),
        ] {
            let found = write(&mut among(peers_ms), own_ms, SLOW_DISK_PERIODS);
            assert_eq!(found, is_slow, "{own_ms} ms among {peers_ms:?}");
        }
    }

    /// Symptom: all disks became slow, but only the busy nodes noticed that, and gave up their leaderships.
    #[test]
    fn a_node_reports_no_outdated_time() {
        let mut disks = among(&[1, 1]);
        write(&mut disks, 1, SLOW_DISK_PERIODS);
        (0..SLOW_DISK_IDLE_PERIODS).for_each(|_| disks.tick(true));
        assert_eq!(disks.own().write_us, 0);
        write(&mut disks, 40, 1);
        assert_eq!(disks.own().write_us, 40_000);
    }

    #[test]
    fn a_short_stall_does_not_count() {
        let mut disks = among(&[1, 1]);
        for _ in 0..3 {
            assert!(!write(&mut disks, 900, SLOW_DISK_PERIODS - 1));
            assert!(!write(&mut disks, 1, 1));
        }
    }

    #[test]
    fn a_slow_disk_must_be_clearly_faster_for_a_long_time() {
        let (mut disks, long) = (among(&[1, 1]), SLOW_DISK_END_PERIODS as usize);
        assert!(write(&mut disks, 20, SLOW_DISK_PERIODS));
        disks.record_peer(NodeId(1), DiskSpeed::default());
        (0..2 * long).for_each(|_| disks.tick(true));
        assert!(disks.own().is_slow, "idle time and the restart of a peer prove nothing");
        assert!(write(&mut disks, 10, 2 * long));
        assert!(write(&mut disks, 9, long));
        assert!(!write(&mut disks, 9, SLOW_DISK_PERIODS));
    }
}
