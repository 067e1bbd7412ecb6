//! Environments for a node: this machine, or the memory of one process.
//!
//! For any other environment, create an [`Env`] from its parts, as the simulation does.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rand::TryRng as _;
use rand::rngs::SysRng;
use tokio::runtime::Handle;

use crate::clock::SystemClock;
use crate::env::{Disk, Env, Network, TokioSpawn};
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
    /// # Errors
    /// If the system cannot provide random numbers.
    pub fn memory(network: &MemoryNetwork) -> io::Result<Self> {
        here(Arc::new(network.clone()), Arc::new(MemoryDisk::default()))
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
