//! The metrics of one lock table. Only the leader counts events, so that the sum over all nodes is right.

use std::sync::Arc;

use crate::lock::Table;
use crate::machine::AppliedAs;
use crate::metrics::{Metrics, TableSize};
use crate::types::PartitionId;

pub struct TableMetrics {
    metrics: Arc<Metrics>,
    size: TableSize,
}

impl TableMetrics {
    pub fn new(metrics: Arc<Metrics>, partition: PartitionId) -> Self {
        let size = metrics.table(partition);
        Self { metrics, size }
    }

    pub fn record_size(&self, table: &Table) {
        self.size.holds.set(table.held() as i64);
        self.size.waiters.set(table.waiter_count() as i64);
    }

    pub fn record_entry(&self, table: &mut Table, by: AppliedAs) {
        self.record_size(table);
        let (metrics, counts) = (&self.metrics, table.take_counts());
        if let AppliedAs::Leader { commit_time } = by {
            let seconds = commit_time.as_secs_f64();
            metrics.commit.observe(seconds);
            metrics.grants.inc_by(counts.grants);
            metrics.expiries.inc_by(counts.expiries);
            metrics.forced_releases.inc_by(counts.forced_releases);
            // The entry that frees a lock also grants it to the next waiter.
            (0..counts.hand_overs).for_each(|_| metrics.hand_over.observe(seconds));
        }
    }
}
