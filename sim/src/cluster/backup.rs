//! A backup must contain a state that a replica has had, and no older one than was applied when the backup began.

use std::time::Duration;

use kapu::lock::Table;
use kapu::types::PartitionId;

use super::Cluster;
use crate::evidence::Fact;
use crate::world::true_ns;

/// So short that a restart of a node makes the backup begin its partition again.
const TIMEOUT: Duration = Duration::from_millis(600);

impl Cluster {
    /// Copies and checks all partitions. A copy may fail.
    pub async fn back_up(&self) {
        let operator = self.operator().with_timeout(TIMEOUT);
        for partition in 0..self.0.options.partitions {
            let began_ns = true_ns();
            let Ok(parts) = operator.back_up_partition(PartitionId(partition), |_| ()).await else {
                continue;
            };
            let (mut table, mut rows) = (Table::default(), parts.iter().flat_map(|part| &part.rows));
            if let Err(error) = rows.try_for_each(|(key, value)| table.restore(key, value)) {
                self.report_failure(0, format!("the backup of partition {partition} is broken: {error}"));
            } else if !self.had_state(partition, (table.digest(), parts[0].log_time.0), began_ns) {
                self.report_failure(
                    0,
                    format!("the backup of partition {partition} has no state of its time"),
                );
            }
            self.count_event(|events| events.copies += 1);
        }
    }

    /// `state` is a digest and a log time.
    fn had_state(&self, partition: u32, state: (u64, u64), since_ns: u64) -> bool {
        let (mut required, mut found) = (0, None);
        for observation in self
            .recorder()
            .observations()
            .iter()
            .filter(|seen| seen.partition == partition)
        {
            if let Fact::Applied {
                index,
                digest,
                log_time,
                ..
            } = observation.fact
            {
                if observation.at_ns < since_ns {
                    required = required.max(index);
                }
                found = found.max(((digest, log_time) == state).then_some(index));
            }
        }
        found >= Some(required)
    }
}
