//! A node whose network and disk take time, and charge their work to its core.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use kapu::env::{BoxFuture, Env, FrameHandler, FrameSink, Network, NetworkError, Refusal, Spawn as _};
use kapu::node::{MemoryNetwork, Node, NodeConfig};
use kapu::storage::memory::{self, MemoryLog};
use kapu::storage::{Completion, Entry, LogStore, LogWrite, MemoryDisk, Opened, Position, Recovered, StorageError};
use kapu::types::{FencingToken, Index, PartitionId};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use rand::RngExt as _;
use tokio::sync::mpsc;

use super::core::{Core, Queue, Work};
use crate::world::clock::SimClock;
use crate::world::true_sleep;

/// One way between two machines of a data centre.
pub const LATENCY: Duration = Duration::from_micros(100);
/// One write with its sync, as in STORAGE.md.
const SYNC: Duration = Duration::from_micros(150);
/// The number of the field `Frame.messages`.
const MESSAGES_FIELD: u32 = 8;

pub struct Machine {
    pub node: Node,
    pub core: Arc<Core>,
}

impl Machine {
    pub async fn start(config: NodeConfig, network: &MemoryNetwork, seed: u64) -> Result<Self, String> {
        let core = Core::start();
        let env = Env {
            clock: Arc::new(SimClock::new(Duration::ZERO, 0)),
            network: Arc::new(Charged(network.clone(), Arc::clone(&core))),
            disk: Arc::new(MemoryDisk::default()),
            spawn: Arc::clone(&core) as _,
            event_loops: 1,
            seed: kapu::env::rng(seed, &config.peer_address).random(),
        };
        let log = Arc::new(Log::start(&core));
        let builder = kapu::service::builder(env.clone(), config, FencingToken(1));
        let node = builder
            .storage(move |identity, _| {
                Ok(Opened {
                    log,
                    ..memory::open(&env, identity)
                })
            })
            .start();
        Ok(Self {
            node: node.await.map_err(|error| error.to_string())?,
            core,
        })
    }
}

fn charge_frame(core: &Core, mut frame: &[u8]) {
    core.charge(Work::Frame, 1);
    core.charge(Work::Byte, frame.len());
    let mut messages = 0;
    while frame.has_remaining() {
        let (number, kind) = decode_key(&mut frame).expect("a node has encoded it");
        skip_field(kind, number, &mut frame, DecodeContext::default()).expect("a node has encoded it");
        messages += usize::from(number == MESSAGES_FIELD);
    }
    core.charge(Work::Message, messages);
}

/// A network or a stream whose frames cost time.
struct Charged<T>(T, Arc<Core>);

impl Network for Charged<MemoryNetwork> {
    fn dial(&self, address: String) -> BoxFuture<'static, Result<Box<dyn FrameSink>, NetworkError>> {
        let (sink, core) = (self.0.dial(address), Arc::clone(&self.1));
        Box::pin(async move { Ok(Box::new(Charged(sink.await?, core)) as _) })
    }

    fn listen(
        &self,
        address: String,
        handler: Arc<dyn FrameHandler>,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<BoxFuture<'static, ()>, NetworkError>> {
        let frames = self.1.queue(LATENCY, move |core, frame: Bytes| {
            charge_frame(core, &frame);
            // Frames are refused only during the founding, and are then sent again.
            drop(handler.receive(frame));
        });
        self.0.listen(address, Arc::new(frames), stop)
    }
}

impl FrameSink for Charged<Box<dyn FrameSink>> {
    fn send(&mut self, frame: Bytes) -> BoxFuture<'_, Result<(), NetworkError>> {
        charge_frame(&self.1, &frame);
        self.0.send(frame)
    }
}

impl FrameHandler for Queue<Bytes> {
    fn receive(&self, frame: Bytes) -> Result<(), Refusal> {
        self.send(frame);
        Ok(())
    }
}

/// A log in memory that completes its writes in group commits.
struct Log {
    entries: MemoryLog,
    waiting: mpsc::UnboundedSender<Completion>,
}

impl Log {
    fn start(core: &Arc<Core>) -> Self {
        let (charged, (waiting, mut completions)) = (Arc::clone(core), mpsc::unbounded_channel::<Completion>());
        let commit = async move {
            let mut group = Vec::new();
            while completions.recv_many(&mut group, usize::MAX).await > 0 {
                charged.charge(Work::Commit, 1);
                true_sleep(SYNC).await;
                group.drain(..).for_each(|done| done());
            }
        };
        core.spawn("committer", Box::pin(commit));
        Self {
            entries: MemoryLog::default(),
            waiting,
        }
    }
}

impl LogStore for Log {
    fn recover(&self, partition: PartitionId) -> Result<Recovered, StorageError> {
        self.entries.recover(partition)
    }

    fn write(&self, writes: Vec<LogWrite>, done: Completion) {
        self.entries.write(writes, Box::new(|| ()));
        drop(self.waiting.send(done));
    }

    fn read(
        &self,
        partition: PartitionId,
        first: Index,
        last: Index,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        self.entries.read(partition, first, last, bytes_max)
    }

    fn compact(&self, partition: PartitionId, through: Position) {
        self.entries.compact(partition, through);
    }
}
