//! Stores in memory that call a function of the test before each call of one kind.

use std::sync::Arc;

use kapu::env::Env;
use kapu::node::NodeBuilder;
use kapu::raft::{Entry, Position};
use kapu::storage::{
    InstallWrite, Loaded, LogStore, LogWrite, Opened, Recovered, StageWrite, StateSnapshot, StateStore, StateWrite,
    StorageError, VisitRow, memory,
};
use kapu::types::{Index, PartitionId};

use crate::bench_top::Cluster;

pub type BeforeRead = Box<dyn Fn() -> Result<(), StorageError> + Send + Sync>;
pub type BeforeWrite = Box<dyn Fn(&[LogWrite]) + Send + Sync>;

pub enum Hook {
    /// Of the log.
    Read(BeforeRead),
    /// To the log.
    Write(BeforeWrite),
    /// Of the state.
    Snapshot(Box<dyn Fn() + Send + Sync>),
}

/// A node of `cluster` whose store has this hook.
pub fn builder(cluster: &Cluster, id: u64, world: Env, hook: Hook) -> NodeBuilder {
    cluster.builder_in(id, world.clone()).storage(move |identity, _| {
        let opened = memory::open(&world, identity);
        let hooked = Arc::new(Hooked {
            log: opened.log,
            state: opened.state,
            hook,
        });
        Ok(Opened {
            log: Arc::clone(&hooked) as _,
            state: hooked,
            ..opened
        })
    })
}

struct Hooked {
    log: Arc<dyn LogStore>,
    state: Arc<dyn StateStore>,
    hook: Hook,
}

impl LogStore for Hooked {
    fn recover(&self, partition: PartitionId) -> Result<Recovered, StorageError> {
        self.log.recover(partition)
    }

    fn write(&self, writes: Vec<LogWrite>) {
        if let Hook::Write(before) = &self.hook {
            before(&writes);
        }
        self.log.write(writes);
    }

    fn read(&self, partition: PartitionId, first: Index, last: Index, max: usize) -> Result<Vec<Entry>, StorageError> {
        if let Hook::Read(before) = &self.hook {
            before()?;
        }
        self.log.read(partition, first, last, max)
    }

    fn compact(&self, partition: PartitionId, through: Position) {
        self.log.compact(partition, through);
    }
}

impl StateStore for Hooked {
    fn load(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Loaded, StorageError> {
        self.state.load(partition, row)
    }

    fn write(&self, write: StateWrite) {
        self.state.write(write);
    }

    fn snapshot(&self, partition: PartitionId) -> Result<Box<dyn StateSnapshot>, StorageError> {
        if let Hook::Snapshot(before) = &self.hook {
            before();
        }
        self.state.snapshot(partition)
    }

    fn stage(&self, write: StageWrite) {
        self.state.stage(write);
    }

    fn staged(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Option<Position>, StorageError> {
        self.state.staged(partition, row)
    }

    fn install(&self, write: InstallWrite) {
        self.state.install(write);
    }
}
