//! What other nodes have recently said about the partitions that they lead.
//!
//! A node needs this for a partition of which it has no replica. A claim is only a hint: a wrong one causes a refusal.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::Role;
use crate::status::NodeStatus;
use crate::types::{NodeId, PartitionId, Term};

/// The minimum interval between two status requests to a node, however many requests need a leader.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// How long a claim counts. A node that does not repeat it may hang, and requests to it would be lost.
const VALID_FOR: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Claims {
    by_partition: BTreeMap<PartitionId, Claim>,
    next_refresh: Duration,
}

struct Claim {
    node: NodeId,
    term: Term,
    until: Duration,
}

impl Claims {
    /// Whether the caller must request the status of the other nodes now.
    pub fn try_start_refresh(&mut self, now: Duration) -> bool {
        let is_due = now >= self.next_refresh;
        if is_due {
            self.next_refresh = now + REFRESH_INTERVAL;
        }
        is_due
    }

    /// Records the partitions that a node leads, unless another node has a valid claim with a later term.
    pub fn add(&mut self, status: &NodeStatus, now: Duration) {
        for replica in status.partitions.iter().filter(|replica| replica.role == Role::Leader) {
            if self
                .valid(replica.partition, now)
                .is_none_or(|claim| claim.term <= replica.term)
            {
                let (node, term, until) = (status.node_id, replica.term, now + VALID_FOR);
                self.by_partition.insert(replica.partition, Claim { node, term, until });
            }
        }
    }

    pub fn leader(&self, partition: PartitionId, now: Duration) -> Option<NodeId> {
        self.valid(partition, now).map(|claim| claim.node)
    }

    fn valid(&self, partition: PartitionId, now: Duration) -> Option<&Claim> {
        self.by_partition.get(&partition).filter(|claim| now < claim.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::PartitionStatus;

    #[test]
    fn the_leader_of_the_latest_term_counts_until_it_is_silent() {
        let mut claims = Claims::default();
        for (node, role, term) in [
            (1, Role::Leader, 4),
            (2, Role::Leader, 5),
            (1, Role::Leader, 4),
            (3, Role::Follower, 6),
        ] {
            let replica = PartitionStatus {
                role,
                term: Term(term),
                ..PartitionStatus::default()
            };
            let status = NodeStatus {
                node_id: NodeId(node),
                partitions: vec![replica],
                ..NodeStatus::default()
            };
            claims.add(&status, Duration::ZERO);
        }
        assert_eq!(claims.leader(PartitionId(0), VALID_FOR / 2), Some(NodeId(2)));
        assert_eq!(claims.leader(PartitionId(0), VALID_FOR), None);
        assert!(claims.try_start_refresh(VALID_FOR) && !claims.try_start_refresh(VALID_FOR));
    }
}
