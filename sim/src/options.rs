//! The options of a run. They are drawn from the seed before the run starts, printed first, and stored in the plan.
//!
//! Each seed enables its own subset of faults and workloads, with its own intensities (swarm testing): some bugs
//! appear only if most other faults are absent. Each option has its own random stream, so that a new option does not
//! change the others.

use std::collections::BTreeMap;

use kapu::env::rng;
use kapu::types::PartitionId;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};

use crate::faults::Kind;
use crate::workload::Load;

/// Two clocks differ by at most twice this rate. Clients allow for 1 %.
const DRIFT_PPM_MAX: i64 = 4_900;

/// The interval between faults that depose a leader, one of these.
const DEPOSE_EVERY_MS: [Option<u64>; 5] = [None, None, Some(1_500), Some(3_000), Some(6_000)];

/// How many locks a node may hold, one of these. There are more lock names than that.
const LOCKS_MAX: [Option<usize>; 5] = [None, None, None, Some(3), Some(8)];

/// The interval between changes of members, one of these.
const MEMBERS_EVERY_MS: [Option<u64>; 5] = [None, None, Some(1_500), Some(3_000), Some(6_000)];
/// Duration of each sync in a cluster with slow disks, in milliseconds.
const SLOW_SYNCS_MS: (u64, u64) = (400, 2_000);
/// One of this many clusters has slow disks.
const SLOW_DISKS_EVERY: u32 = 12;
/// One of this many clusters has a node with the log engine `redb`, which is slow to simulate.
const REDB_EVERY: u32 = 8;
/// Number of spare machines for nodes that join later, one of these.
const SPARES: [u64; 4] = [1, 2, 3, 4];

/// All options of a run. The faults themselves are in the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The seed.
    pub seed: u64,
    /// Number of nodes at the start.
    pub nodes: u64,
    /// Number of spare machines for nodes that join later.
    #[serde(default)]
    pub spares: u64,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of replicas of a partition.
    #[serde(default = "all_replicas")]
    pub replication: usize,
    /// Number of zones, which the nodes get in turn; zero for none.
    #[serde(default)]
    pub zones: u64,
    /// After this time, the replicas of a silent node are replaced; none for never.
    #[serde(default)]
    pub replace_after_ms: Option<u64>,
    /// The load.
    pub load: Load,
    /// Shortest election timeout.
    pub election_ms: u64,
    /// Duration of the phase with faults.
    pub faulty_ms: u64,
    /// Maximum time until the cluster is healthy after all faults have ended.
    pub healing_ms_max: u64,
    /// Maximum difference between the rate of a clock and true time, in parts per million.
    pub drift_ppm_max: i64,
    /// Maximum initial error of wall clocks, in either direction, in milliseconds.
    #[serde(default)]
    pub wall_error_ms_max: i64,
    /// Mean time between two faults, in milliseconds.
    pub fault_every_ms: u64,
    /// The enabled kinds of faults, with their weights.
    pub faults: BTreeMap<Kind, u32>,
    /// Logs are very short, so a node that is slightly behind needs a snapshot, and may have entries beyond that
    /// snapshot.
    #[serde(default)]
    pub short_logs: bool,
    /// Number of faults while the cluster is founded.
    #[serde(default)]
    pub founding_faults: u32,
    /// Mean time between two faults that depose a leader, in milliseconds; none without such faults.
    #[serde(default)]
    pub depose_every_ms: Option<u64>,
    /// How many locks the first node may hold; each further node may hold a tenth more. None without a limit.
    #[serde(default)]
    pub locks_max: Option<usize>,
    /// Mean time between two changes of members, in milliseconds; none without changes.
    #[serde(default)]
    pub members_every_ms: Option<u64>,
    /// Shortest and longest duration of every sync, in milliseconds, during the whole run; none for fast disks.
    #[serde(default)]
    pub slow_syncs_ms: Option<(u64, u64)>,
    /// For each founder, the number of its first starts with the oldest feature level.
    #[serde(default)]
    pub old_starts: Vec<u64>,
    /// The first node uses the log engine `redb`. The others always use the default one.
    #[serde(default)]
    pub has_redb: bool,
}

impl Options {
    /// Number of replicated partitions: the partitions of the locks, and one for the cluster map.
    #[must_use]
    pub const fn replicated(&self) -> u32 {
        PartitionId::system(self.partitions).0 + 1
    }

    /// The options of a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let from = |purpose| rng(seed, &format!("option {purpose}"));
        let nodes = pick(&mut from("nodes"), &[1, 3, 3, 3, 3, 5, 5, 6]);
        let members_every_ms = pick(&mut from("members"), &MEMBERS_EVERY_MS);
        let spares = pick(&mut from("spares"), &SPARES);
        let options = Self {
            seed,
            nodes,
            spares: members_every_ms.map_or(0, |_| spares),
            partitions: pick(&mut from("partitions"), &[1, 1, 2, 3, 4, 8]),
            load: Load::draw(seed),
            replication: pick(&mut from("replication"), &[1, 3, 3, 3, 3, 3, 5, 5]),
            zones: pick(&mut from("zones"), &[0, 0, 2, 3]),
            replace_after_ms: pick(&mut from("replacement"), &[None, Some(4_000), Some(4_000)]),
            election_ms: pick(&mut from("election"), &[200, 400, 400, 1_000]),
            faulty_ms: from("length").random_range(20_000..=40_000),
            healing_ms_max: 30_000,
            drift_ppm_max: pick(&mut from("drift"), &[0, 100, 1_000, DRIFT_PPM_MAX]),
            wall_error_ms_max: pick(&mut from("wall error"), &[0, 0, 20, 400, 2_000, 3_600_000]),
            fault_every_ms: pick(&mut from("fault pace"), &[400, 1_000, 2_000, 4_000]),
            faults: draw_faults(&mut from("faults"), nodes),
            depose_every_ms: pick(&mut from("coups"), &DEPOSE_EVERY_MS).filter(|_| nodes > 1),
            members_every_ms,
            locks_max: pick(&mut from("locks"), &LOCKS_MAX),
            founding_faults: pick(&mut from("founding"), &[0, 0, 2, 5, 10]),
            short_logs: pick(&mut from("keeping"), &[true, false, false]),
            slow_syncs_ms: None,
            old_starts: draw_old_starts(&mut from("versions"), nodes),
            has_redb: from("engine").random_ratio(1, REDB_EVERY),
        };
        match from("slow disks").random_ratio(1, SLOW_DISKS_EVERY) {
            true => options.with_slow_disks(),
            false => options,
        }
    }

    /// The same options with slow disks. The cluster must still elect leaders and answer clients. An election takes
    /// seconds, so only restarts and clock drift are enabled.
    #[must_use]
    pub fn with_slow_disks(self) -> Self {
        let faults = [(Kind::Restart, 1), (Kind::Drift, 1)];
        Self {
            slow_syncs_ms: Some(SLOW_SYNCS_MS),
            spares: 0,
            // With two slow syncs for each commit, requests would exceed the timeout of the clients.
            has_redb: false,
            // A move needs many syncs.
            nodes: self.nodes.min(5),
            replication: all_replicas(),
            members_every_ms: None,
            depose_every_ms: None,
            founding_faults: 0,
            fault_every_ms: 10_000,
            faults: faults.into(),
            healing_ms_max: 90_000,
            ..self
        }
    }

    /// Number of machines for nodes, including spare ones.
    #[must_use]
    pub const fn machines(&self) -> u64 {
        self.nodes + self.spares
    }

    /// The zone of a node.
    #[must_use]
    pub fn zone(&self, node: u64) -> String {
        node.checked_rem(self.zones)
            .map(|zone| zone.to_string())
            .unwrap_or_default()
    }

    /// One line of text for each option.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let json = serde_json::to_value(self).expect("options are plain data");
        let object = json.as_object().expect("a struct");
        let line = |(name, value): (&String, &serde_json::Value)| format!("{name:>16}  {value}");
        object.iter().map(line).collect()
    }
}

const fn all_replicas() -> usize {
    kapu::limits::REPLICATION_MAX
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("the list is not empty")
}

fn draw_old_starts(rng: &mut StdRng, nodes: u64) -> Vec<u64> {
    let nodes = pick(rng, &[0, nodes]);
    (0..nodes).map(|_| pick(rng, &[0, 1, 1, 2])).collect()
}

/// Draws a subset of the kinds that are possible, with their weights. Sometimes it is empty.
fn draw_faults(rng: &mut StdRng, nodes: u64) -> BTreeMap<Kind, u32> {
    let share = pick(rng, &[0.0, 0.2, 0.4, 0.6, 0.8, 1.0, 0.5, 0.3]);
    let mut faults = BTreeMap::new();
    for kind in Kind::ALL.into_iter().filter(|kind| kind.schedule().is_optional()) {
        let (wanted, weight) = (rng.random_bool(share), rng.random_range(1..=8));
        if wanted && (nodes > 1 || !kind.schedule().needs_peers()) {
            faults.insert(kind, weight);
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_draws_the_same() {
        assert_eq!(Options::draw(42), Options::draw(42));
        assert_ne!(Options::draw(42), Options::draw(43));
    }

    #[test]
    fn seeds_differ_in_every_option() {
        let drawn: Vec<_> = (0..200).map(Options::draw).collect();
        let nodes: std::collections::BTreeSet<_> = drawn.iter().map(|options| options.nodes).collect();
        assert_eq!(nodes.into_iter().collect::<Vec<_>>(), [1, 3, 5, 6]);
        for kind in Kind::ALL.into_iter().filter(|kind| kind.schedule().is_optional()) {
            let with = drawn
                .iter()
                .filter(|options| options.slow_syncs_ms.is_none() && options.faults.contains_key(&kind))
                .count();
            assert!((40..160).contains(&with), "{kind:?} is on in {with} of 200 seeds");
        }
        assert!(
            drawn.iter().any(|options| options.faults.is_empty()),
            "some seeds have no faults"
        );
    }

    #[test]
    fn drift_is_within_the_allowance_of_clients() {
        // The worst case: a lease on the faster clock must last longer than 99 % of it on the slower clock.
        let (fast, slow) = (1_000_000 + DRIFT_PPM_MAX, 1_000_000 - DRIFT_PPM_MAX);
        assert!(1_000_000 * slow >= 990_000 * fast);
    }
}
