//! What the metrics of a node need in addition to its status.

use std::sync::Arc;

use crate::metrics::Metrics;
use crate::node::NodeHandle;
use crate::partition::Mailbox;
use crate::types::NodeId;

impl NodeHandle {
    /// What the node has counted, unless that is disabled.
    #[doc(hidden)]
    #[must_use]
    pub fn metrics(&self) -> Option<Arc<Metrics>> {
        self.0.metrics.clone()
    }

    /// Whether a member sends and receives heartbeats, and its disk works.
    #[must_use]
    pub fn is_live(&self, member: NodeId) -> bool {
        self.0.directory.is_live(member)
    }

    /// Whether a write or a read of this node hangs.
    #[must_use]
    pub fn disk_hangs(&self) -> bool {
        self.0.directory.own_disk_hangs() || self.0.state_writes.hangs()
    }

    /// The recent requests per second in each partition, as the leaders report them.
    #[must_use]
    pub fn loads(&self) -> Vec<u64> {
        let reports = self.0.directory.reports().into_iter();
        reports.map(|report| report.map_or(0, |report| report.load)).collect()
    }

    /// The requests in progress in all partitions, without those that wait for a later entry.
    #[must_use]
    pub fn queued_requests(&self) -> usize {
        self.0.mailboxes.all().iter().map(Mailbox::requests).sum()
    }

    /// The messages of peers that wait for their partitions.
    #[must_use]
    pub fn queued_messages(&self) -> usize {
        self.0.mailboxes.all().iter().map(Mailbox::messages).sum()
    }

    /// The size of the messages that wait to be sent to `peer`.
    #[must_use]
    pub fn queued_bytes(&self, peer: NodeId) -> usize {
        self.0.roster.peers().queued_bytes(peer)
    }
}
