//! A log store in memory that calls a function of the test before each read, or before each write.

use std::sync::Arc;

use kapu::env::Env;
use kapu::node::NodeBuilder;
use kapu::raft::{Entry, Position};
use kapu::storage::{LogStore, LogWrite, Opened, Recovered, StorageError, memory};
use kapu::types::{Index, PartitionId};

use crate::bench_top::Cluster;

pub type BeforeRead = Box<dyn Fn() -> Result<(), StorageError> + Send + Sync>;
pub type BeforeWrite = Box<dyn Fn(&[LogWrite]) + Send + Sync>;

pub enum Hook {
    Read(BeforeRead),
    Write(BeforeWrite),
}

/// A node of `cluster` whose store has this hook.
pub fn builder(cluster: &Cluster, id: u64, world: Env, hook: Hook) -> NodeBuilder {
    cluster.builder_in(id, world.clone()).storage(move |identity, _| {
        let opened = memory::open(&world, identity);
        let log = Arc::new(Hooked(Arc::clone(&opened.log), hook));
        Ok(Opened { log, ..opened })
    })
}

struct Hooked(Arc<dyn LogStore>, Hook);

impl LogStore for Hooked {
    fn recover(&self, partition: PartitionId) -> Result<Recovered, StorageError> {
        self.0.recover(partition)
    }

    fn write(&self, writes: Vec<LogWrite>) {
        if let Hook::Write(before) = &self.1 {
            before(&writes);
        }
        self.0.write(writes);
    }

    fn read(&self, partition: PartitionId, first: Index, last: Index, max: usize) -> Result<Vec<Entry>, StorageError> {
        if let Hook::Read(before) = &self.1 {
            before()?;
        }
        self.0.read(partition, first, last, max)
    }

    fn compact(&self, partition: PartitionId, through: Position) {
        self.0.compact(partition, through);
    }
}
