//! What a node counts and times while it works.
//!
//! `api/metrics` names and describes all metrics, and adds those that it reads at each scrape. No decision depends on a
//! metric.

mod disk;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use crate::types::PartitionId;
pub use disk::TimedDisk;

const BUCKETS_SECONDS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// The metrics of one node.
#[derive(Debug)]
pub struct Metrics {
    pub(crate) grants: Counter,
    pub(crate) expiries: Counter,
    pub(crate) forced_releases: Counter,
    pub(crate) leader_changes: Counter,
    pub(crate) hand_over: Histogram,
    pub(crate) commit: Histogram,
    pub(crate) log_write: Histogram,
    pub(crate) log_queue: Gauge,
    pub(crate) disk_sync: Family<[(&'static str, String); 1], Histogram>,
    pub(crate) disk_written: Counter,
    tables: Mutex<BTreeMap<PartitionId, TableSize>>,
}

/// The size of one lock table. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct TableSize {
    pub holds: Gauge,
    pub waiters: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            grants: Counter::default(),
            expiries: Counter::default(),
            forced_releases: Counter::default(),
            leader_changes: Counter::default(),
            hand_over: durations(),
            commit: durations(),
            log_write: durations(),
            log_queue: Gauge::default(),
            disk_sync: Family::new_with_constructor(durations),
            disk_written: Counter::default(),
            tables: Mutex::default(),
        }
    }
}

impl Metrics {
    pub(crate) fn table(&self, partition: PartitionId) -> TableSize {
        let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        tables.entry(partition).or_default().clone()
    }
}

/// An empty histogram of seconds.
pub(crate) fn durations() -> Histogram {
    Histogram::new(BUCKETS_SECONDS)
}

/// The time between two readings of a clock.
pub(crate) const fn seconds(began: Duration, now: Duration) -> f64 {
    now.saturating_sub(began).as_secs_f64()
}
