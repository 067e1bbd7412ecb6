//! The environment of a node: the interfaces to its clock, network, disk and tasks, and a seed, in one struct.
//!
//! It is created only in `node::environment` (for this machine, or in memory) and in the simulation.

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rand::rngs::StdRng;

use super::{BoxFuture, Clock, Refusal, Spawn, rng};

/// The environment of a node.
#[derive(Clone)]
pub struct Env {
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// The connections to peers.
    pub network: Arc<dyn Network>,
    /// The files.
    pub disk: Arc<dyn Disk>,
    /// Starts tasks.
    pub spawn: Arc<dyn Spawn>,
    /// The number of event loops that run the partitions. Use the number of worker threads: more loops only add syncs
    /// and frames.
    pub event_loops: usize,
    /// The seed of all random numbers.
    pub seed: u64,
}

impl Env {
    /// A separate random number generator for each purpose, so that additional draws for one purpose do not change the
    /// others.
    #[must_use]
    pub fn rng(&self, purpose: &str) -> StdRng {
        rng(self.seed, purpose)
    }
}

/// The files of one data directory.
pub trait Disk: Send + Sync {
    /// Opens or creates the file `name`, with an exclusive lock. The name of a new file is durable when this returns,
    /// and no file is ever renamed. So a power failure can only lose writes and changes of the length.
    ///
    /// # Errors
    /// If it cannot be opened, or if another process has it open ([`io::ErrorKind::WouldBlock`]).
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;
    /// Awaited before each commit; twice if the commit stores facts. The simulation uses it for the time that the disk
    /// needs. In production it returns immediately.
    fn pace(&self) -> BoxFuture<'_, ()>;
    /// Like [`Disk::pace`], but awaited before each read of old entries for a follower.
    fn pace_read(&self) -> BoxFuture<'_, ()> {
        self.pace()
    }
    /// Awaited after each commit, before the completions are called. The simulation can delay it, like a sync that has
    /// written the data but does not return; in production it returns immediately.
    fn linger(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
    /// The location of the directory, for messages.
    fn location(&self) -> String;
    /// The directory, for libraries that open their files themselves; `None` if it is not in the file system.
    fn directory(&self) -> Option<&Path> {
        None
    }
}

/// An open file. Positions and lengths are in bytes. What was written is durable after the next sync, and may be
/// durable earlier, in any order.
#[expect(clippy::len_without_is_empty, reason = "no caller asks for it")]
pub trait DiskFile: Debug + Send + Sync {
    /// The length of the file.
    ///
    /// # Errors
    /// The error of the system, as for all these methods.
    fn len(&self) -> io::Result<u64>;
    /// Cuts the file, or extends it with zeros.
    ///
    /// # Errors
    /// As [`DiskFile::len`].
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Fills `out` from `offset` on.
    ///
    /// # Errors
    /// As [`DiskFile::len`], and if the file ends before.
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    /// Writes `data` at `offset`, and extends the file if necessary.
    ///
    /// # Errors
    /// As [`DiskFile::len`].
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// As [`DiskFile::len`]. The writes may be lost then, even if a later sync succeeds.
    fn sync_data(&self) -> io::Result<()>;
}

/// Sends frames between nodes. Frames may be lost, delayed, duplicated or reordered, but are never changed.
pub trait Network: Send + Sync {
    /// Opens a one-way stream of frames to the peer at `address`.
    fn dial(&self, address: String) -> BoxFuture<'static, Result<Box<dyn FrameSink>, NetworkError>>;
    /// Passes all frames that arrive at `address` to `handler`, until `stop` completes. Returns after the address is
    /// bound; the returned future serves the connections.
    fn listen(
        &self,
        address: String,
        handler: Arc<dyn FrameHandler>,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<BoxFuture<'static, ()>, NetworkError>>;
}

/// The sending end of a stream to one peer.
pub trait FrameSink: Send {
    /// Sends one encoded frame; waits while the stream is full.
    ///
    /// # Errors
    /// If the stream is broken, or the peer refuses the frames of this node. The sink cannot be used after that.
    fn send(&mut self, frame: Bytes) -> BoxFuture<'_, Result<(), NetworkError>>;
    /// Completes when the stream has ended, even if nothing is sent. On a network without streams, it never completes.
    fn ended(&mut self) -> BoxFuture<'_, NetworkError> {
        Box::pin(std::future::pending())
    }
}

/// The receiving end of all streams.
pub trait FrameHandler: Send + Sync {
    /// Processes one frame. Never blocks.
    ///
    /// # Errors
    /// [`Refusal`] if the frames of this sender are refused. It is sent to the sender, and the stream is closed.
    fn receive(&self, frame: Bytes) -> Result<(), Refusal>;
    /// Called when the stream that began with this frame has ended. Networks without streams do not call it.
    fn ended(&self, _first: &Bytes) {}
}

/// Why a frame could not be sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {reason}")]
    Listen {
        /// The address.
        address: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The peer is unreachable, or the stream is broken.
    #[error("peer at {address} is unreachable: {reason}")]
    Unreachable {
        /// The peer's address.
        address: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The peer refuses the frames of this node.
    #[error("peer at {address} refuses this node: {refusal}")]
    Refused {
        /// The peer's address.
        address: String,
        /// The refusal.
        refusal: Refusal,
    },
}
