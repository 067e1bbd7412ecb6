//! The sending side: a queue for each peer, and a task that keeps a stream to it open.
//!
//! The sender connects, sends the waiting messages, and reconnects with increasing pauses when the stream breaks. It
//! detects a broken stream even if it has no messages to send: followers send messages to each other only in elections,
//! and the first vote request must not be lost. If a peer has several possible addresses, the sender tries them in
//! turn. Messages that wait while the peer is unreachable are dropped before the next attempt. Only changes of the
//! connection state are logged, not each attempt. If a peer refuses this node, the sender keeps retrying; [`Gate`]
//! handles the refusal.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::accepted::describe_unconfirmed;
use super::gate::{Announcement, Phase};
use super::queue::{PeerQueue, frame_length};
use super::{Gate, OwnNode};
use crate::env::{Env, FrameSink, NetworkError, Refusal, RefusalReason};
use crate::hlc::{Hlc, SharedHybridClock};
use crate::limits;
use crate::raft::Message;
use crate::types::{ClusterId, NodeId, PartitionId, PastLife};
use crate::wire::frame::{FrameId, cluster_hash};
use crate::wire::{FrameHeader, encode_frame};

/// The first pause between two connection attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// The longest pause between two attempts. A stream that was open for this time counts as stable.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The retry interval after a refusal because an earlier incarnation was active a moment ago.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// The interval between greetings of a node that is not open: its peers get no other frames from it.
const GREETING_EVERY: Duration = Duration::from_millis(200);
/// The interval between empty frames of an open node without messages. They show that it is alive, and contain its
/// commit counter.
const ALIVE_EVERY: Duration = Duration::from_millis(limits::PEER_SILENT_MS);

/// If a peer does not confirm the frames of an open stream for this time, an operator must look for the cause.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(5);

/// The connections to all peers. When this is dropped, the senders stop and waiting messages are lost.
pub struct Peers {
    env: Env,
    own: OwnNode,
    gate: Gate,
    hybrid: Arc<SharedHybridClock>,
    connections: Mutex<Arc<Connections>>,
}

type Connections = BTreeMap<NodeId, Arc<Connection>>;

/// The connection to one peer. Its sender stops when this is dropped.
struct Connection {
    addresses: Vec<String>,
    /// The address that the sender uses at the moment.
    current: watch::Receiver<String>,
    queue: Arc<PeerQueue>,
    /// Notifies the sender that the peer has contacted this node.
    contacted: Arc<Notify>,
    _running: DropGuard,
}

impl Peers {
    /// Without peers.
    #[must_use]
    pub fn new(env: &Env, own: &OwnNode, gate: &Gate, hybrid: &Arc<SharedHybridClock>) -> Self {
        Self {
            env: env.clone(),
            own: own.clone(),
            gate: gate.clone(),
            hybrid: Arc::clone(hybrid),
            connections: Mutex::default(),
        }
    }

    /// Sets the peers, which must not include this node. Each may have several addresses, the most likely first. If the
    /// addresses of a peer have not changed, its connection stays open.
    pub fn set(&self, addresses: &BTreeMap<NodeId, Vec<String>>) {
        let mut connections = self.lock();
        let connection = |(peer, addresses): (&NodeId, &Vec<String>)| {
            let kept = connections
                .get(peer)
                .filter(|connection| connection.addresses == *addresses)
                .cloned();
            (*peer, kept.unwrap_or_else(|| self.open(*peer, addresses)))
        };
        let next: Connections = addresses.iter().map(connection).collect();
        let is_kept = |peer, old| next.get(peer).is_some_and(|new| Arc::ptr_eq(new, old));
        for (peer, _) in connections.iter().filter(|(peer, old)| !is_kept(peer, old)) {
            self.gate.frames().set_unconfirmed(*peer, false);
        }
        *connections = Arc::new(next);
    }

    /// All peers.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.lock().keys().copied().collect()
    }

    /// The address at which this node is connected to `peer`, or tries to connect.
    #[must_use]
    pub fn address(&self, peer: NodeId) -> Option<String> {
        Some(self.lock().get(&peer)?.current.borrow().clone())
    }

    /// The size of the messages that wait for `peer`.
    #[must_use]
    pub fn queued_bytes(&self, peer: NodeId) -> usize {
        self.lock().get(&peer).map_or(0, |connection| connection.queue.bytes())
    }

    fn open(&self, peer: NodeId, addresses: &[String]) -> Arc<Connection> {
        let stop = CancellationToken::new();
        let running = stop.clone().drop_guard();
        let sender = Sender::new(&self.env, &self.own, peer, addresses, &self.gate, &self.hybrid);
        let (queue, contacted) = (Arc::clone(&sender.queue), Arc::clone(&sender.contacted));
        let current = sender.current.subscribe();
        let task = async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = sender.run() => {}
            }
        };
        self.env.spawn.spawn("peer", Box::pin(task));
        Arc::new(Connection {
            addresses: addresses.to_vec(),
            current,
            queue,
            contacted,
            _running: running,
        })
    }

    /// Lets a sender that waits for its next attempt connect immediately, because the peer has just contacted this
    /// node.
    pub fn wake(&self, peer: NodeId) {
        if let Some(connection) = self.lock().get(&peer) {
            connection.contacted.notify_one();
        }
    }

    /// Sends messages, each from a partition, with one lock and one wake-up for each peer. Never blocks; drops messages
    /// if the queue is full or the receiver is not a peer.
    pub fn send(&self, mut messages: Vec<(PartitionId, Message)>) {
        if !self.gate.is_open() {
            return;
        }
        let connections = Arc::clone(&self.lock());
        while let Some(peer) = messages.first().map(|(_, message)| message.to) {
            let to_peer = messages.extract_if(.., |(_, message)| message.to == peer);
            match connections.get(&peer) {
                Some(connection) => note_dropped(peer, connection.queue.push_all(to_peer)),
                None => to_peer.for_each(drop),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Connections>> {
        self.connections
            .lock()
            .expect("no code panics while it holds this lock")
    }
}

fn note_dropped(peer: NodeId, dropped: usize) {
    if dropped > 0 {
        tracing::debug!(%peer, dropped, "the queue to a peer is full; messages were dropped");
    }
}

/// The last known state of the connection to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Reach {
    Untried,
    Reachable,
    Unreachable,
    Refused(Refusal),
}

struct Sender {
    env: Env,
    header: FrameHeader,
    /// The earlier incarnations of this disk. Frames contain them until the peer has accepted the connection.
    earlier: Vec<PastLife>,
    /// The possible addresses of the peer, the current one first.
    addresses: VecDeque<String>,
    current: watch::Sender<String>,
    queue: Arc<PeerQueue>,
    contacted: Arc<Notify>,
    gate: Gate,
    announcements: watch::Receiver<Announcement>,
    hybrid: Arc<SharedHybridClock>,
    rng: StdRng,
    reach: Reach,
    backoff: Duration,
    /// Whether the peer has confirmed frames of the current stream, and so its address.
    is_stable: bool,
    /// Since when the peer refuses this node because another process uses the same disk.
    shared_since: Option<Duration>,
    /// The last refusal of this kind.
    shared_last: Duration,
}

impl Sender {
    fn new(
        env: &Env,
        own: &OwnNode,
        peer: NodeId,
        addresses: &[String],
        gate: &Gate,
        hybrid: &Arc<SharedHybridClock>,
    ) -> Self {
        let header = FrameHeader {
            cluster_name_hash: cluster_hash(&own.cluster),
            cluster_id: ClusterId::default(),
            greeting: None,
            from: own.id,
            to: peer,
            node: own.node.clone(),
            sequence: 0,
            earlier: Vec::new(),
            overrules: own.overrules,
            is_suspended: false,
            accepted: FrameId::default(),
            commits: 0,
            hlc: Hlc(0),
        };
        Self {
            env: env.clone(),
            header,
            earlier: own.earlier.clone(),
            addresses: addresses.iter().cloned().collect(),
            current: watch::Sender::new(addresses[0].clone()),
            queue: Arc::default(),
            contacted: Arc::default(),
            gate: gate.clone(),
            announcements: gate.announcements(),
            hybrid: Arc::clone(hybrid),
            rng: env.rng(&format!("dial from node {} to node {peer}", own.id)),
            reach: Reach::Untried,
            backoff: BACKOFF_MIN,
            is_stable: false,
            shared_since: None,
            shared_last: Duration::ZERO,
        }
    }

    /// Connects and sends in a loop.
    async fn run(mut self) {
        loop {
            self.queue.clear();
            self.is_stable = false;
            let error = match self.env.network.dial(self.address().to_owned()).await {
                Ok(sink) => self.send_until_broken(sink).await,
                Err(error) => error,
            };
            self.note_broken(error);
            self.gate.note_unanswered(self.header.to);
            // After such a refusal, keep the address: at the other addresses there may be copies of the peers, which
            // would accept this node.
            if !self.is_stable && self.shared_since.is_none() {
                self.addresses.rotate_left(1);
                self.current.send_replace(self.address().to_owned());
            }
            let pause = self.rng.random_range(self.backoff / 2..=self.backoff);
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
            tokio::select! {
                biased;
                () = self.contacted.notified() => self.backoff = BACKOFF_MIN,
                () = self.env.clock.sleep(pause) => {}
            }
        }
    }

    /// The current address of the peer.
    fn address(&self) -> &str {
        &self.addresses[0]
    }

    async fn send_until_broken(&mut self, mut sink: Box<dyn FrameSink>) -> NetworkError {
        let start = self.env.clock.now();
        self.header.earlier.clone_from(&self.earlier);
        let first = self.gate.frames().sent() + 1;
        // The first frame has no messages: it identifies this node, so that the peer stores its disk early.
        if let Err(error) = self.send_frame(&mut *sink, &[]).await {
            return error;
        }
        let mut taken = Vec::new();
        let mut last_sent = self.env.clock.now();
        // One timer serves many frames: it is set again only after it has ended.
        let mut timer = self.env.clock.sleep(self.idle_interval());
        loop {
            let sent = tokio::select! {
                biased;
                error = sink.ended() => Err(error),
                () = self.queue.take(&mut taken) => self.send_frames(&mut *sink, &taken).await,
                // The sender of announcements exists as long as the gate, of which this task has a clone.
                _ = self.announcements.changed() => self.send_frame(&mut *sink, &[]).await,
                () = &mut timer => {
                    let left = (last_sent + self.idle_interval()).saturating_sub(self.env.clock.now());
                    if !left.is_zero() {
                        timer = self.env.clock.sleep(left);
                        continue;
                    }
                    timer = self.env.clock.sleep(self.idle_interval());
                    self.send_frame(&mut *sink, &[]).await
                }
            };
            last_sent = self.env.clock.now();
            let was_refused = matches!(sent, Err(NetworkError::Refused { .. }));
            // An open stream proves nothing: the peer may hang, or another program may listen at this address.
            let is_confirmed = self.gate.frames().last_by(self.header.to) >= first;
            if !was_refused && is_confirmed {
                self.note_reachable();
            }
            if !was_refused && last_sent.saturating_sub(start) >= BACKOFF_MAX {
                self.backoff = BACKOFF_MIN;
                self.header.earlier.clear();
                self.gate.connected(self.header.to);
                if is_confirmed {
                    self.is_stable = true;
                    self.shared_since = None;
                    self.gate.accepted(self.header.to);
                }
                if is_confirmed || last_sent.saturating_sub(start) >= UNCONFIRMED_MAX {
                    self.note_unconfirmed(!is_confirmed);
                }
            }
            if let Err(error) = sent {
                return error;
            }
            taken.clear();
        }
    }

    /// After this time without a frame, an empty one must be sent.
    fn idle_interval(&self) -> Duration {
        match self.announcements.borrow().phase {
            Phase::Open => ALIVE_EVERY,
            _ => GREETING_EVERY,
        }
    }

    /// Sends `messages` in as few frames as possible.
    async fn send_frames(
        &mut self,
        sink: &mut dyn FrameSink,
        mut messages: &[(PartitionId, Message)],
    ) -> Result<(), NetworkError> {
        while !messages.is_empty() {
            let (now, later) = messages.split_at(frame_length(messages));
            self.send_frame(sink, now).await?;
            messages = later;
        }
        Ok(())
    }

    async fn send_frame(
        &mut self,
        sink: &mut dyn FrameSink,
        messages: &[(PartitionId, Message)],
    ) -> Result<(), NetworkError> {
        self.header.sequence = self.gate.frames().next();
        self.header.hlc = self.hybrid.now();
        self.header.commits = self.gate.commits();
        let Announcement {
            cluster,
            greeting,
            phase,
        } = self.announcements.borrow_and_update().clone();
        (self.header.cluster_id, self.header.greeting) = (cluster, greeting);
        self.header.is_suspended = phase == Phase::Suspended;
        self.header.accepted = self.gate.frames().last_from(self.header.to);
        sink.send(encode_frame(&self.header, messages)).await
    }

    /// Handles a stream that is open, but whose frames the peer does not confirm. Then the peer hangs, another program
    /// listens at its address, or it cannot connect to this node: an operator has moved this node, and forgot an
    /// address.
    fn note_unconfirmed(&self, is_unconfirmed: bool) {
        let peer = self.header.to;
        if self.gate.frames().set_unconfirmed(peer, is_unconfirmed) && is_unconfirmed {
            tracing::warn!(
                "this node {}",
                describe_unconfirmed(&[peer], &self.header.node.peer_address)
            );
        }
    }

    fn note_reachable(&mut self) {
        if self.reach != Reach::Reachable {
            self.reach = Reach::Reachable;
            tracing::info!("node {} at {} is connected", self.header.to, self.address());
        }
    }

    /// Handles a refusal because the peer had a connection to another process with this disk a moment ago. Usually that
    /// was the previous incarnation, and the next attempts succeed. Otherwise one of the two processes runs on a copy,
    /// and this one started later.
    fn wait_for_disk(&mut self, refusal: &Refusal) {
        self.backoff = ASK_AGAIN;
        let now = self.env.clock.now();
        // The clock of the peer may have stopped in between, and its view of the other process with it.
        let is_repeated = now.saturating_sub(self.shared_last) < Duration::from_millis(limits::PEER_ALIVE_MS / 2);
        self.shared_last = now;
        let since = *self
            .shared_since
            .insert(self.shared_since.filter(|_| is_repeated).unwrap_or(now));
        if now.saturating_sub(since) >= Duration::from_millis(limits::DISK_SHARED_MS_MAX) {
            self.gate.stop_as_copy(refusal);
        }
    }

    fn note_broken(&mut self, error: NetworkError) {
        let peer = self.header.to;
        self.gate.frames().set_unconfirmed(peer, false);
        match error {
            NetworkError::Refused { refusal, .. } if refusal.reason == RefusalReason::DiskInUse => {
                self.wait_for_disk(&refusal)
            }
            // The next connection begins with the missing information.
            NetworkError::Refused { refusal, .. } if refusal.reason == RefusalReason::NoHistory => {
                self.backoff = BACKOFF_MIN;
            }
            NetworkError::Refused { refusal, .. } => {
                self.shared_since = None;
                let reach = Reach::Refused(refusal.clone());
                if self.reach != reach {
                    self.reach = reach;
                    match refusal.reason {
                        // This is part of a planned removal, which the node reports when it stops.
                        RefusalReason::Removed => tracing::debug!("node {peer} refuses this node: {refusal}"),
                        _ => tracing::warn!("node {peer} refuses this node: {refusal}"),
                    }
                    self.gate.refused(&refusal);
                }
            }
            error if self.reach != Reach::Unreachable => {
                self.reach = Reach::Unreachable;
                match error {
                    NetworkError::Unreachable { address, reason } => {
                        tracing::warn!("node {peer} at {address} is not connected: {reason}");
                    }
                    error => tracing::warn!("node {peer} is not connected: {error}"),
                }
            }
            _ => {}
        }
    }
}
