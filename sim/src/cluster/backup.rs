//! A backup must contain a state that a replica has had, and no older one than was applied when the backup began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use kapu::admin::{AdminCaller, AdminReply, AdminRequest, BackupStep};
use kapu::clock::BoxFuture;
use kapu::error::{AdminError, CallError};
use kapu::lock::Table;
use kapu::status::NodeStatus;
use kapu::types::{ClusterId, PartitionId};

use super::Cluster;
use crate::evidence::Fact;
use crate::world::true_ns;

/// So short that a restart of a node makes the backup begin its partition again.
const TIMEOUT: Duration = Duration::from_millis(600);

/// Fails the second read of a backup, as if its node had closed the copy. Other faults rarely hit that short time.
struct Interrupted {
    links: Arc<dyn AdminCaller>,
    reads: AtomicU64,
}

impl AdminCaller for Interrupted {
    fn administer(
        &self,
        endpoint: &str,
        cluster: ClusterId,
        request: AdminRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        if matches!(request, AdminRequest::Backup(BackupStep::Read(_))) && self.reads.fetch_add(1, Relaxed) == 1 {
            return Box::pin(async { Err(AdminError::Refused("the copy is closed".to_owned())) });
        }
        self.links.administer(endpoint, cluster, request, timeout)
    }

    fn status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        self.links.status(endpoint, timeout)
    }
}

impl Cluster {
    /// Copies and checks all partitions. A copy may fail.
    pub async fn back_up(&self) {
        let operator = self.operator_through(|links| Arc::new(Interrupted { links, reads: 0.into() }));
        let operator = operator.with_timeout(TIMEOUT);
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
