//! Damage to the last writes before a power failure.
//!
//! It looks like an interrupted write, so a store may drop an acknowledged write without an error. The fault `rot`
//! spares these writes, because it cannot know whether they were acknowledged. At the end of a run, all writes are
//! acknowledged, so copies of one disk are damaged then. Each copy must be refused, or must have lost nothing.

use std::collections::{BTreeMap, BTreeSet};

use kapu::raft::{HardState, Position};
use kapu::storage::{Opened, Options, Origin, PeerLife, StorageError};
use kapu::types::{NodeId, PartitionId};

use super::Cluster;

/// What a node has told others, and must never forget.
#[derive(Debug, PartialEq)]
struct Promises {
    starts: u64,
    commits: u64,
    origin: Origin,
    peers: BTreeMap<NodeId, PeerLife>,
    doubts: BTreeSet<NodeId>,
    logs: Vec<(HardState, Position)>,
}

impl Promises {
    fn of(opened: Opened, partitions: u32) -> Result<Self, StorageError> {
        let log = |partition| opened.log.recover(partition).map(|it| (it.hard_state, it.log.last));
        Ok(Self {
            logs: PartitionId::all(partitions).map(log).collect::<Result<_, _>>()?,
            starts: opened.incarnation.starts(),
            commits: opened.last_commit.get(),
            origin: opened.origin,
            peers: opened.peers,
            doubts: opened.doubts,
        })
    }
}

impl Cluster {
    /// Flips a bit in the last writes to each file of a healthy node, one file at a time. The power must be off.
    pub fn check_last_writes(&self) {
        // Usually node 1, the only one that may use redb.
        let Some(node) = self.healthy().next() else { return };
        let (disk_state, options) = (self.disk_state(node), &self.0.options);
        // By now the rows have all entries, and would show their loss. Under load, they are seconds behind.
        let without_rows = Options {
            checks_marks: false,
            ..Options::default()
        };
        let read = |copy| Promises::of(self.open_copy(node, &copy, without_rows)?, options.partitions);
        // `Self::durable` reports a disk that cannot be read.
        let Ok(intact) = read(disk_state.durable_copy()) else {
            return;
        };
        for (file, copy) in disk_state.copies_with_last_write_flipped(options.seed) {
            match read(copy) {
                Ok(found) if found != intact => {
                    let what =
                        format!("damage to the last write of {file} goes unnoticed: {intact:?} became {found:?}");
                    self.report_failure(node, what);
                }
                Ok(_) => self.count_event(|events| events.flips_harmless += 1),
                Err(_) => self.count_event(|events| events.flips_refused += 1),
            }
        }
    }
}
