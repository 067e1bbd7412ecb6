//! Environments for a node: this machine, or the memory of one process.
//!
//! For any other environment, create an [`Env`] from its parts, as the simulation does.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rand::TryRng as _;
use rand::rngs::SysRng;
use tokio::runtime::Handle;

use crate::clock::{BoxFuture, SystemClock};
use crate::env::{Disk, Env, Network, Spawn, TokioSpawn};
use crate::network::{GrpcNetwork, MemoryNetwork};
use crate::storage::MemoryDisk;
use crate::storage::file::FileDisk;

impl Env {
    /// An environment with the system clock, gRPC, the files in `data_dir`, tasks on the current tokio runtime, and a
    /// random seed. Does not access the disk or the network yet.
    ///
    /// # Errors
    /// If the system cannot provide random numbers.
    pub fn system(data_dir: &Path) -> io::Result<Self> {
        Self::system_with(GrpcNetwork::default(), data_dir)
    }

    /// The same with this network, to serve requests that other nodes forward: see [`GrpcNetwork::serve_forwarded`].
    ///
    /// # Errors
    /// As [`Env::system`].
    pub fn system_with(network: GrpcNetwork, data_dir: &Path) -> io::Result<Self> {
        here(Arc::new(network), Arc::new(FileDisk::new(data_dir)))
    }

    /// The same with a network and an empty disk in memory. Clones share the disk, so a stopped node can be started
    /// again in a clone.
    ///
    /// The node starts no threads. If you give it a disk or a storage that blocks, set `spawn` to [`TokioSpawn`].
    ///
    /// # Errors
    /// If the system cannot provide random numbers.
    pub fn memory(network: &MemoryNetwork) -> io::Result<Self> {
        Ok(Self {
            spawn: Arc::new(TasksOnly),
            ..here(Arc::new(network.clone()), Arc::new(MemoryDisk::default()))?
        })
    }
}

/// Runs the writers of a disk in memory as tasks, because they never block. A busy machine could delay the thread of a
/// writer while the node runs on. The node would then conclude that its disk hangs, and give up its leadership.
struct TasksOnly;

impl Spawn for TasksOnly {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        TokioSpawn.spawn(name, future);
    }

    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.spawn(name, future);
    }
}

/// The environment of this machine with this network and disk.
fn here(network: Arc<dyn Network>, disk: Arc<dyn Disk>) -> io::Result<Env> {
    Ok(Env {
        clock: Arc::new(SystemClock),
        network,
        disk,
        spawn: Arc::new(TokioSpawn),
        event_loops: Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers()),
        seed: SysRng.try_next_u64().map_err(io::Error::other)?,
    })
}
