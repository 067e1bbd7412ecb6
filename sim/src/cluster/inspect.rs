//! The state at the end of a run: the content of each disk, and whether the replicas agree.
//!
//! Disks are read with kapu's own storage code, from a copy that has only the durable data, as after a power failure
//! that lost all unsynced writes.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use kapu::env::Env;
use kapu::raft::{Membership, Role};
use kapu::status::NodeStatus;
use kapu::storage;
use kapu::types::{NodeId, PartitionId};

use super::Cluster;
use crate::evidence::{DurableReplica, Voters};
use crate::world::clock::SimClock;
use crate::world::disk::DiskState;
use crate::world::spawn::panic_message;

impl Cluster {
    /// The durable state of every partition on every disk. If a disk cannot be read and was not damaged, that is a
    /// failure of its node.
    #[must_use]
    pub fn durable(&self) -> Vec<DurableReplica> {
        let mut replicas = Vec::new();
        for node in self.nodes().filter(|node| self.boot(*node) > 0) {
            if self.is_lost(node) {
                replicas.extend(self.lost_disk(node));
                continue;
            }
            match self.read_disk(node) {
                Ok(read) => replicas.extend(read),
                Err(error) => self.report_failure(node, format!("its disk cannot be read: {error}")),
            }
        }
        replicas
    }

    fn lost_disk(&self, node: u64) -> impl Iterator<Item = DurableReplica> + use<> {
        (0..self.0.options.replicated()).map(move |partition| DurableReplica {
            node,
            partition,
            spoiled: true,
            ..DurableReplica::default()
        })
    }

    /// Opens a copy of the durable content of a disk.
    pub(super) fn open_durable(&self, node: u64) -> Result<storage::Opened, storage::StorageError> {
        self.open_copy(node, &self.disk_state(node).durable_copy(), storage::Options::default())
    }

    /// Opens a copy of the disk of `node`. A panic is a failure of that node: it must not end the run without a report.
    pub(super) fn open_copy(
        &self,
        node: u64,
        copy: &DiskState,
        options: storage::Options,
    ) -> Result<storage::Opened, storage::StorageError> {
        let machine = self.machine(node);
        let env = Env {
            clock: Arc::new(SimClock::new(std::time::Duration::ZERO, 0)),
            network: Arc::new(machine.network.clone()),
            disk: Arc::new(copy.boot()),
            spawn: Arc::new(self.0.spawn.clone()),
            event_loops: 1,
            seed: 0,
        };
        let open = || storage::open_with(&env, &self.identity(node), Arc::new(|_| {}), options);
        catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|panic| {
            let (file, reason) = ("the data directory".to_owned(), panic_message(&*panic));
            self.report_failure(node, format!("kapu panics when it opens a copy of this disk: {reason}"));
            Err(storage::StorageError::Io { file, reason })
        })
    }

    fn read_disk(&self, node: u64) -> Result<Vec<DurableReplica>, storage::StorageError> {
        let opened = self.open_durable(node)?;
        let replica = |partition: u32| {
            let recovered = opened.log.recover(PartitionId(partition))?;
            let runs = std::iter::once(&recovered.log.base).chain(&recovered.log.term_runs);
            Ok(DurableReplica {
                node,
                partition,
                term: recovered.hard_state.term.0,
                last: recovered.log.last.index.0,
                runs: runs.map(|run| (run.index.0, run.term.0)).collect(),
                ..DurableReplica::default()
            })
        };
        (0..self.identity(node).logs()).map(replica).collect()
    }

    /// The identity that a node expects on its disk.
    pub(super) fn identity(&self, node: u64) -> storage::Identity {
        let config = self.config(node);
        storage::Identity {
            cluster: config.cluster,
            node_id: NodeId(node),
            partitions: config.partitions,
            membership: Membership::of_voters(config.voters),
        }
    }

    /// The leader of each partition whose members all follow it, except lost ones.
    #[must_use]
    pub fn leaders(&self) -> Vec<PartitionLeader> {
        let statuses = self.statuses();
        let partitions = 0..self.0.options.replicated();
        partitions
            .filter_map(|partition| self.partition_leader(&statuses, partition))
            .collect()
    }

    fn statuses(&self) -> Statuses {
        self.nodes()
            .filter_map(|node| Some((node, self.status(node)?)))
            .collect()
    }

    fn partition_leader(&self, statuses: &Statuses, partition: u32) -> Option<PartitionLeader> {
        let replica = |node: u64| statuses.get(&node)?.replica(PartitionId(partition));
        let mut leading = self
            .healthy()
            .filter(|node| replica(*node).is_some_and(|replica| replica.role == Role::Leader));
        let leader = leading.next()?;
        let own = replica(leader)?;
        let members: Vec<_> = own.membership.members().keys().map(|node| node.0).collect();
        let follows = |node: &u64| {
            replica(*node).is_some_and(|other| (other.term, other.leader) == (own.term, Some(NodeId(leader))))
        };
        let is_alone = leading.next().is_none();
        let all_follow = members.iter().filter(|node| !self.is_lost(**node)).all(follows);
        (is_alone && all_follow).then(|| PartitionLeader {
            partition,
            leader,
            members,
            voters: Voters::of(&own.membership),
        })
    }

    /// (node, partition, applied, digest) of every running replica, if the digest at its applied index was recorded.
    #[must_use]
    pub fn digests(&self) -> Vec<(u64, u32, u64, u64)> {
        let mut digests = Vec::new();
        for node in self.nodes() {
            for replica in self.status(node).iter().flat_map(NodeStatus::replicas) {
                let (partition, applied) = (replica.partition.0, replica.applied.0);
                let digest = self.0.recorder.digest(node, partition, applied);
                digests.extend(digest.map(|digest| (node, partition, applied, digest)));
            }
        }
        digests
    }

    /// Whether every partition has a leader, and all its members, except lost ones, have applied the same and their
    /// whole log.
    #[must_use]
    pub fn all_applied(&self) -> bool {
        let statuses = self.statuses();
        let all_applied = |leader: PartitionLeader| {
            let members = leader.members.iter().filter(|node| !self.is_lost(**node));
            let ends = members.map(|node| {
                let replica = statuses.get(node)?.replica(PartitionId(leader.partition))?;
                Some((replica.applied, replica.last))
            });
            let ends: Vec<_> = ends.collect();
            ends.iter()
                .all(|end| end.is_some_and(|(applied, last)| applied == last) && *end == ends[0])
        };
        let mut partitions = 0..self.0.options.replicated();
        partitions.all(|partition| self.partition_leader(&statuses, partition).is_some_and(all_applied))
    }
}

/// The status of each running node.
type Statuses = BTreeMap<u64, NodeStatus>;

/// The leader of a partition, with its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionLeader {
    /// The partition.
    pub partition: u32,
    /// The leader's node.
    pub leader: u64,
    /// All members, according to the leader.
    pub members: Vec<u64>,
    /// The voters, according to the leader.
    pub voters: Voters,
}
