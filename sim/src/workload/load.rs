//! The load of a run: how many clients, how many locks, and the habits of the clients. It is drawn from the seed.
//!
//! Identical clients would find only the bugs that their common habits reveal. So each client draws its own mix within
//! the options of the run: its acts and their weights, its preference for hot locks, its leases and its pauses.

use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

/// The shortest and the longest lease of a run, one of these: from shorter than an election to longer than most
/// faults. An abandoned lock with a long lease blocks its name for a large part of the run.
const TTL_MS: [(u64, u64); 5] = [(40, 400), (40, 3_000), (200, 2_000), (100, 8_000), (1_000, 20_000)];
/// The number of locks that most requests are for, one of these.
const HOT_NAMES: [u64; 4] = [1, 2, 3, 6];
/// The usual pause of the clients between two acts, one of these.
const THINK_MS: [u64; 4] = [5, 20, 60, 150];
/// A client's factor for this pause, one of these.
const THINK_TIMES: [u64; 4] = [1, 1, 3, 10];
/// The timeout of a client's operations, one of these.
const TIMEOUT_MS: [u64; 4] = [300, 1_000, 3_000, 10_000];
/// In this many of ten cases, a client never does a given act.
const LEFT_OUT: u32 = 3;

/// The number of watchers in a run, one of these.
const WATCHERS: [u64; 5] = [0, 0, 1, 1, 2];
/// The number of clients that receive all events in a run, one of these.
const SUBSCRIBERS: [u64; 3] = [0, 1, 1];
/// The share of the clients whose requests are forwarded in a run, one of these.
const FORWARDING_PERCENT: [u32; 4] = [0, 0, 30, 100];
/// The number of clients with leases of etcd in a run, one of these.
const LEASE_HOLDERS: [u64; 3] = [0, 0, 3];
/// How long shared locks stay closed after a loss, one of these.
const LOCK_DELAY_MS: [u32; 4] = [0, 0, 30, 500];
/// The number of clients that share locks in a run, one of these.
const SHARERS: [u64; 5] = [0, 2, 3, 5, 8];
/// The pause of a watcher after it has queried every node, one of these.
const WATCH_MS: [u64; 3] = [5, 20, 60];

/// The acts of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Act {
    /// Tries once; if it gets the lock, writes a few times and releases it.
    Try,
    /// The same, but waits for a held lock.
    Wait,
    /// Keeps a lock for several leases with renewals, and writes all the time.
    Keep,
    /// Locks, extends and unlocks without a guard, and repeats each request after an unknown outcome.
    Raw,
    /// Queries the holder of a lock.
    Look,
    /// Extends or unlocks a lock under an owner that does not hold it: a new one, or one that held it before.
    WrongOwner,
    /// Is paused until after the end of its lease, then sends a late write.
    PausePastLease,
    /// Is paused during an acquisition.
    PauseAcquire,
    /// Drops its guard without releasing it.
    DropGuard,
    /// Cancels an acquisition.
    Cancel,
    /// Crashes during an acquisition or while it holds the lock. Another client replaces it.
    Crash,
    /// Extends its lease just before it ends, and queries the holder at the same time.
    ExtendLate,
    /// Repeats the request for a lock that it holds with a shorter lease, and queries the holder when that lease would
    /// have ended.
    ShorterLease,
    /// Holds a lock without renewals until the lease ends, and writes until then.
    HoldToEnd,
    /// After each refusal, tries again as a new owner.
    RetryAsNewOwner,
    /// Drops its guard and locks again at once, under an owner name that other clients use too.
    Relock,
    /// Sends far more requests at once than it waits for.
    Flood,
}

/// All acts, each with its maximum weight.
const ACTS: [(Act, u32); 17] = [
    (Act::Try, 12),
    (Act::Wait, 12),
    (Act::Keep, 4),
    (Act::Raw, 10),
    (Act::Look, 8),
    (Act::WrongOwner, 4),
    (Act::PausePastLease, 6),
    (Act::PauseAcquire, 3),
    (Act::DropGuard, 4),
    (Act::Cancel, 3),
    (Act::Crash, 2),
    (Act::ExtendLate, 5),
    (Act::ShorterLease, 4),
    (Act::HoldToEnd, 5),
    (Act::RetryAsNewOwner, 6),
    (Act::Relock, 6),
    (Act::Flood, 1),
];

/// The load of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Number of concurrent clients.
    pub clients: u64,
    /// Number of locks that most requests are for.
    pub hot_names: u64,
    /// Number of locks that few requests are for.
    pub cold_names: u64,
    /// The shortest and the longest lease, in milliseconds.
    pub ttl_ms: (u64, u64),
    /// The usual pause of a client between two acts, in milliseconds.
    pub think_ms: u64,
    /// Number of watchers.
    #[serde(default)]
    pub watchers: u64,
    /// The pause of a watcher between two rounds, in milliseconds.
    #[serde(default)]
    pub watch_ms: u64,
    /// Whether the first watcher has a lock of its own with a long lease.
    #[serde(default)]
    pub watcher_has_lock: bool,
    /// Number of clients that share locks.
    #[serde(default)]
    pub sharers: u64,
    /// How long a shared lock stays closed after a loss, in milliseconds.
    #[serde(default)]
    pub lock_delay_ms: u32,
    /// Number of clients that receive the events of all locks.
    #[serde(default)]
    pub subscribers: u64,
    /// The share of the clients that let the nodes forward all their requests, in percent.
    #[serde(default)]
    pub forwarding_percent: u32,
    /// Number of clients that hold locks with leases of etcd.
    #[serde(default)]
    pub lease_holders: u64,
}

/// The habits of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mix {
    /// How often it uses a hot lock, in percent.
    pub hot_percent: u32,
    /// Its shortest and longest lease, in milliseconds.
    pub ttl_ms: (u64, u64),
    /// Its mean pause between two acts, in milliseconds.
    pub think_ms: u64,
    /// The timeout of its operations, in milliseconds.
    pub timeout_ms: u64,
    /// Its acts, each with its weight.
    pub acts: Vec<(Act, u32)>,
}

impl Load {
    /// Draws the load of a run.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let rng = &mut kapu::env::rng(seed, "load");
        let watch = &mut kapu::env::rng(seed, "watchers");
        Self {
            clients: rng.random_range(3..=16),
            hot_names: pick(rng, &HOT_NAMES),
            cold_names: rng.random_range(2..=24),
            ttl_ms: pick(rng, &TTL_MS),
            think_ms: pick(rng, &THINK_MS),
            watchers: pick(watch, &WATCHERS),
            watch_ms: pick(watch, &WATCH_MS),
            watcher_has_lock: watch.random_bool(0.5),
            sharers: pick(&mut kapu::env::rng(seed, "sharers"), &SHARERS),
            lock_delay_ms: pick(&mut kapu::env::rng(seed, "lock delay"), &LOCK_DELAY_MS),
            subscribers: pick(&mut kapu::env::rng(seed, "subscribers"), &SUBSCRIBERS),
            forwarding_percent: pick(&mut kapu::env::rng(seed, "forwarding"), &FORWARDING_PERCENT),
            lease_holders: pick(&mut kapu::env::rng(seed, "lease holders"), &LEASE_HOLDERS),
        }
    }

    /// Draws the habits of one client.
    pub fn draw_mix(&self, rng: &mut StdRng) -> Mix {
        let longest = draw_log(rng, self.ttl_ms);
        let ttl_ms = (draw_log(rng, (self.ttl_ms.0, longest)), longest);
        let drawn = ACTS.map(|(act, most)| (act, most * u32::from(rng.random_range(0..10) >= LEFT_OUT)));
        let mut acts: Vec<_> = drawn.into_iter().filter(|(_, most)| *most > 0).collect();
        for (_, weight) in &mut acts {
            *weight = rng.random_range(1..=*weight);
        }
        // Every client has at least one act.
        acts.push((Act::Try, 1));
        Mix {
            hot_percent: pick(rng, &[5, 50, 80, 95]),
            ttl_ms,
            think_ms: self.think_ms * pick(rng, &THINK_TIMES),
            timeout_ms: pick(rng, &TIMEOUT_MS),
            acts,
        }
    }

    /// The names of all locks, hot ones first.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let hot = (0..self.hot_names).map(|name| format!("hot-{name}"));
        hot.chain((0..self.cold_names).map(|name| format!("cold-{name}")))
    }

    /// Draws the name of a hot lock.
    pub fn hot_name(&self, rng: &mut StdRng) -> String {
        format!("hot-{}", rng.random_range(0..self.hot_names))
    }

    /// Draws the name of a lock: a hot one in `hot_percent` of a hundred cases.
    pub fn name(&self, hot_percent: u32, rng: &mut StdRng) -> String {
        if self.cold_names == 0 || rng.random_range(0..100) < hot_percent {
            self.hot_name(rng)
        } else {
            format!("cold-{}", rng.random_range(0..self.cold_names))
        }
    }
}

impl Mix {
    /// Draws the next act.
    pub fn act(&self, rng: &mut StdRng) -> Act {
        let total: u32 = self.acts.iter().map(|(_, weight)| weight).sum();
        let mut at = rng.random_range(0..total);
        for (act, weight) in &self.acts {
            match at.checked_sub(*weight) {
                Some(left) => at = left,
                None => return *act,
            }
        }
        unreachable!("the place is below the sum of the weights")
    }

    /// Draws a lease, in milliseconds.
    pub fn ttl(&self, rng: &mut StdRng) -> u64 {
        draw_log(rng, self.ttl_ms)
    }
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

/// Draws a number from the range, with each order of magnitude equally likely.
fn draw_log(rng: &mut StdRng, (min, max): (u64, u64)) -> u64 {
    let max = max.max(min);
    let octaves = (max / min).ilog2();
    let low = min << rng.random_range(0..=octaves);
    rng.random_range(low..=max.min(low * 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_draw_equal_loads_and_different_ones_do_not() {
        assert_eq!(Load::draw(7), Load::draw(7));
        let different: Vec<_> = (0..20).map(Load::draw).collect();
        assert!(different.iter().any(|load| *load != different[0]));
    }

    #[test]
    fn every_act_is_done_by_some_client_and_left_out_by_another() {
        let mut rng = kapu::env::rng(1, "test");
        let mixes: Vec<_> = (0..50).map(|seed| Load::draw(seed).draw_mix(&mut rng)).collect();
        for (act, _) in ACTS {
            let doing = mixes.iter().filter(|mix| mix.acts.iter().any(|(a, _)| *a == act));
            let doing = doing.count();
            assert!(doing > 10, "{act:?} is done by {doing} of 50 clients");
            assert!(act == Act::Try || doing < 50, "{act:?} is never left out");
        }
    }

    #[test]
    fn acts_are_drawn_by_weight() {
        let mut rng = kapu::env::rng(1, "test");
        let mut mix = Load::draw(1).draw_mix(&mut rng);
        mix.acts = vec![(Act::Look, 1), (Act::Wait, 9)];
        let looks = (0..10_000).filter(|_| mix.act(&mut rng) == Act::Look).count();
        assert!((800..1_200).contains(&looks), "{looks}");
    }

    #[test]
    fn leases_are_within_their_range_and_of_all_magnitudes() {
        let mut rng = kapu::env::rng(1, "test");
        let drawn: Vec<_> = (0..2_000).map(|_| draw_log(&mut rng, (40, 8_000))).collect();
        assert!(drawn.iter().all(|ttl| (40..=8_000).contains(ttl)));
        for range in [40..=80_u64, 160..=320, 640..=1_280, 4_000..=8_000] {
            let count = drawn.iter().filter(|ttl| range.contains(*ttl)).count();
            assert!(count > 100, "{range:?}: {count}");
        }
        assert_eq!(draw_log(&mut rng, (40, 40)), 40);
    }

    #[test]
    fn every_name_can_come() {
        let mut rng = kapu::env::rng(1, "test");
        let load = Load::draw(3);
        let mix = Mix {
            hot_percent: 50,
            ..load.draw_mix(&mut rng)
        };
        let come: std::collections::BTreeSet<_> = (0..5_000).map(|_| load.name(mix.hot_percent, &mut rng)).collect();
        assert_eq!(come, load.names().collect());
    }
}
