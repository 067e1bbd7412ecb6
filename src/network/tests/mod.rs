//! Tests of senders and receivers over a network in memory, with scripted connections and a stopped clock.
//!
//! This file has the test doubles; the tests are in the other files of the folder.

mod copies;
mod receiving;
mod sending;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::*;
use crate::clock::SystemClock;
use crate::env::{
    BoxFuture, Clock, Disk, DiskFile, Env, FrameHandler, FrameSink, Network, NetworkError, Refusal, RefusalReason,
    TokioSpawn,
};
use crate::hlc::{Hlc, SharedHybridClock};
use crate::limits;
use crate::network::gate::End;
use crate::raft::{Body, Entry, Position};
use crate::storage::{Founded, Origin, Remember};
use crate::types::{FeatureLevel, Incarnation, Index, StorageId, Term};
use crate::wire::frame::FrameId;
use crate::wire::{Frame, decode_frame};

type Script = Vec<Result<TestSink, NetworkError>>;

/// Each connection attempt gets the next result of the script, and waits forever if there is none.
struct Scripted {
    script: Mutex<VecDeque<Result<TestSink, NetworkError>>>,
    dialed: mpsc::UnboundedSender<String>,
}

impl Network for Scripted {
    fn dial(&self, address: String) -> BoxFuture<'static, Result<Box<dyn FrameSink>, NetworkError>> {
        let answer = self.script.lock().unwrap().pop_front();
        // The send fails if the test does not use the receiver.
        let _ = self.dialed.send(address);
        Box::pin(async {
            match answer {
                Some(answer) => answer.map(|sink| Box::new(sink) as Box<dyn FrameSink>),
                None => std::future::pending().await,
            }
        })
    }

    fn listen(
        &self,
        _: String,
        _: Arc<dyn FrameHandler>,
        _: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<BoxFuture<'static, ()>, NetworkError>> {
        unreachable!("these tests hand frames over themselves")
    }
}

/// Passes frames to the test when it is ready for them. The first frame of a stream, which only identifies the sender,
/// is checked here.
struct TestSink {
    frames: mpsc::Sender<Frame>,
    error: NetworkError,
    introduced: bool,
}

impl FrameSink for TestSink {
    fn send(&mut self, frame: Bytes) -> BoxFuture<'_, Result<(), NetworkError>> {
        assert!(frame.len() <= limits::FRAME_BYTES_MAX);
        let frame = decode_frame(&frame).unwrap();
        let was_introduced = std::mem::replace(&mut self.introduced, true);
        assert!(
            was_introduced || frame.messages.is_empty(),
            "a stream begins with an introduction"
        );
        // A frame without messages only shows that the node is alive.
        if frame.messages.is_empty() {
            return Box::pin(std::future::ready(Ok(())));
        }
        Box::pin(async { self.frames.send(frame).await.map_err(|_| self.error.clone()) })
    }

    fn ended(&mut self) -> BoxFuture<'_, NetworkError> {
        Box::pin(async {
            self.frames.closed().await;
            self.error.clone()
        })
    }
}

/// A clock that stands still at this number of seconds; each sleep completes immediately.
#[derive(Default)]
struct NoTime(AtomicU64);

impl Clock for NoTime {
    fn now(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::Relaxed))
    }

    fn now_with_suspend(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> Duration {
        Duration::from_secs(1000)
    }

    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::task::yield_now())
    }
}

struct NoDisk;

impl Disk for NoDisk {
    fn open(&self, _: &str) -> io::Result<Box<dyn DiskFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn pace(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn location(&self) -> String {
        String::new()
    }
}

fn unreachable() -> NetworkError {
    NetworkError::Unreachable {
        address: "two".to_owned(),
        reason: "no listener".to_owned(),
    }
}

fn refused(reason: RefusalReason) -> NetworkError {
    let refusal = Refusal {
        by: NodeId(2),
        cluster: CLUSTER,
        client_address: String::new(),
        sender: NodeId(1),
        reason,
    };
    let address = "two".to_owned();
    NetworkError::Refused { address, refusal }
}

const fn past(incarnation: Incarnation, commits: u64) -> PastLife {
    PastLife { incarnation, commits }
}

fn own(node: u64) -> OwnNode {
    OwnNode {
        cluster: "test".to_owned(),
        id: NodeId(node),
        node: MapNode {
            storage_id: StorageId(100 + node),
            incarnation: Incarnation::new(3, 7),
            client_address: format!("client-{node}:2070"),
            peer_address: format!("peer-{node}:2071"),
            priority: 1,
            level: FeatureLevel::CURRENT,
            ..Default::default()
        },
        earlier: vec![past(Incarnation::new(1, 5), 10), past(Incarnation::new(2, 6), 20)],
        overrules: false,
    }
}

/// The cluster of these tests.
const CLUSTER: ClusterId = ClusterId(1);

/// The gate of a member, and a receiver for the reason why its peers stop it.
fn gate(node: u64, remember: &Remember) -> (Gate, mpsc::UnboundedReceiver<End>) {
    let own = (NodeId(node), own(node).node.storage_id);
    let origin = Origin::Member(Founded::before(CLUSTER));
    gate_of(
        Founding::new(own, "test".to_owned(), 1, BTreeMap::new(), origin),
        remember,
    )
}

fn gate_of(founding: Founding, remember: &Remember) -> (Gate, mpsc::UnboundedReceiver<End>) {
    let (ends, ended) = mpsc::unbounded_channel();
    let on_end = move |end| drop(ends.send(end));
    let gate = Gate::new(
        founding,
        (Arc::clone(remember), Arc::default()),
        BTreeSet::new(),
        Arc::new(on_end),
    );
    (gate, ended)
}

/// Symptom: a frame had neither a cluster nor a greeting. Cause: a node contacted its peers while the first step of its
/// founding was being written.
#[test]
fn a_founder_has_a_greeting_before_its_first_step_is_durable() {
    let founders = BTreeMap::from([(NodeId(1), "a:1".to_owned())]);
    let own = (NodeId(1), own(1).node.storage_id);
    let founding = Founding::new(own, "test".to_owned(), 1, founders, Origin::New);
    let (gate, _ended) = gate_of(founding, &(Arc::new(|_, _| ()) as Remember));
    assert!(gate.announcements().borrow().greeting.is_some());
    assert!(gate.waits_for().contains("a write to its disk"));
}

/// Stores facts immediately.
fn at_once() -> Remember {
    Arc::new(|_, done| done())
}

fn message(to: u64, round: u64) -> Message {
    Message {
        from: NodeId(1),
        to: NodeId(to),
        term: Term(1),
        body: Body::HeartbeatResponse { round },
    }
}

fn append(bytes: usize) -> Message {
    let entry = Entry {
        index: Index(1),
        term: Term(1),
        payload: vec![1; bytes].into(),
    };
    let body = Body::Append {
        prev: Position::default(),
        entries: vec![entry],
        commit: Index(0),
        round: 0,
    };
    Message { body, ..message(2, 0) }
}

/// These messages of one partition.
fn of(partition: u32, messages: Vec<Message>) -> Vec<(PartitionId, Message)> {
    messages
        .into_iter()
        .map(|message| (PartitionId(partition), message))
        .collect()
}

fn env(clock: Arc<dyn Clock>, network: Arc<dyn Network>) -> Env {
    Env {
        clock,
        network,
        disk: Arc::new(NoDisk),
        spawn: Arc::new(TokioSpawn),
        event_loops: 1,
        seed: 1,
    }
}

fn hybrid(clock: &Arc<dyn Clock>) -> Arc<SharedHybridClock> {
    Arc::new(SharedHybridClock::new(Arc::clone(clock)))
}

/// A sender from node 1 to node 2 with this script, and a receiver for the reason why it is stopped.
fn start(script: Script) -> (Peers, mpsc::UnboundedReceiver<End>) {
    let (peers, _, told, _) = start_at(&["two"], Arc::<NoTime>::default(), script);
    (peers, told)
}

/// The same with several addresses, the gate, and a receiver for the addresses that were dialed.
fn start_at(
    addresses: &[&str],
    clock: Arc<dyn Clock>,
    script: Script,
) -> (
    Peers,
    Gate,
    mpsc::UnboundedReceiver<End>,
    mpsc::UnboundedReceiver<String>,
) {
    let (dialed, dials) = mpsc::unbounded_channel();
    let script = Mutex::new(script.into());
    let env = env(clock, Arc::new(Scripted { script, dialed }));
    let (gate, told) = gate(1, &at_once());
    let addresses = addresses.iter().map(ToString::to_string).collect();
    let peers = Peers::new(&env, &own(1), &gate, &hybrid(&env.clock));
    peers.set(&BTreeMap::from([(NodeId(2), addresses)]));
    (peers, gate, told, dials)
}

fn sink(room: usize, error: NetworkError) -> (TestSink, mpsc::Receiver<Frame>) {
    let (frames, received) = mpsc::channel(room);
    let introduced = false;
    let sink = TestSink {
        frames,
        error,
        introduced,
    };
    (sink, received)
}

fn rounds(frame: &Frame) -> Vec<u64> {
    let round = |(_, message): &(PartitionId, Message)| match message.body {
        Body::HeartbeatResponse { round } => round,
        _ => panic!("only these are sent"),
    };
    frame.messages.iter().map(round).collect()
}
