//! Stores in memory that call a function of the test before each call of one kind.

use std::sync::Arc;

use bytes::Bytes;
use kapu::env::Env;
use kapu::node::NodeBuilder;
use kapu::raft::{Entry, Position};
use kapu::storage::{
    Completion, InstallWrite, Loaded, LogStore, LogWrite, Opened, Recovered, StageWrite, StateMark, StateSnapshot,
    StateStore, StateWrite, StorageError, VisitRow, memory,
};
use kapu::types::{Index, PartitionId};

use crate::harness::Cluster;

pub type BeforeRead = Box<dyn Fn() -> Result<(), StorageError> + Send + Sync>;
pub type BeforeWrite = Box<dyn Fn(&[LogWrite]) + Send + Sync>;

pub enum Hook {
    /// Of the log.
    Read(BeforeRead),
    /// To the log.
    Write(BeforeWrite),
    /// When a view of the state is opened, and when it is dropped.
    View(Arc<dyn Fn() + Send + Sync>),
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

    fn write(&self, writes: Vec<LogWrite>, done: Completion) {
        if let Hook::Write(before) = &self.hook {
            before(&writes);
        }
        self.log.write(writes, done);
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
        let Hook::View(call) = &self.hook else {
            return self.state.snapshot(partition);
        };
        call();
        Ok(Box::new(HookedView(self.state.snapshot(partition)?, Arc::clone(call))))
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

struct HookedView(Box<dyn StateSnapshot>, Arc<dyn Fn() + Send + Sync>);

impl StateSnapshot for HookedView {
    fn mark(&self) -> &StateMark {
        self.0.mark()
    }

    fn rows(&self, after: Option<&[u8]>, bytes_max: usize) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        self.0.rows(after, bytes_max)
    }
}

impl Drop for HookedView {
    fn drop(&mut self) {
        self.1();
    }
}
