//! The receiving side: checks the sender of each frame, and passes its messages on.
//!
//! A frame is refused if it comes from another cluster, is for another node, comes from a removed node, or comes from a
//! peer whose disk is not the expected one. If a disk has lost a vote or an acknowledgement, that vote could otherwise
//! be given twice. The disk and the incarnation of each peer are stored durably before its messages are passed on.
//! While one incarnation of a peer is connected, later ones are refused: two processes would be running on copies of
//! one disk. Messages may be reordered or duplicated; Raft handles both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;

use super::gate::Relation;
use super::skew::Skew;
use super::{Gate, MessageSink, OwnNode, Roster};
use crate::env::{FrameHandler, Refusal, RefusalReason};
use crate::hlc::{Hlc, SharedHybridClock, TooFarAhead};
use crate::limits;
use crate::storage::{Fact, PeerLife, Remember};
use crate::types::{ClusterId, NodeId, PastLife};
use crate::wire::frame::cluster_hash;
use crate::wire::{DecodeError, Frame, FrameHeader, decode_frame};

/// The interval at which the commit counter of a peer is stored, in milliseconds. Between two writes it is only in
/// memory.
const COMMITS_KEPT_EVERY: Duration = Duration::from_millis(1_000);

/// Checks frames and passes their messages on.
pub struct Inbound {
    own: OwnNode,
    roster: Arc<dyn Roster>,
    sink: Arc<dyn MessageSink>,
    remember: Remember,
    gate: Gate,
    hybrid: Arc<SharedHybridClock>,
    state: Arc<Mutex<State>>,
}

struct State {
    peers: BTreeMap<NodeId, Peer>,
    /// The latest refusal of each sender, to log each one once.
    refusals: BTreeMap<NodeId, Refusal>,
    /// The client addresses of senders in another cluster with the same name.
    foreign_callers: BTreeSet<String>,
}

/// The state of a peer.
#[derive(Default)]
struct Peer {
    /// The stored incarnation, which remains known after a restart of this node.
    durable: Option<PeerLife>,
    /// A later incarnation that is being written.
    pending: Option<PeerLife>,
    /// The commit counter of its disk in the latest incarnation.
    commits: u64,
    /// When the counter was last stored, on the monotonic clock.
    kept_at: Option<Duration>,
    /// The monotonic time of the last frame of the latest incarnation; `None` after its stream has ended.
    last_frame: Option<Duration>,
    /// The client address in its latest frame.
    address: Option<String>,
    /// The peer address in its latest frame.
    peer_address: String,
    skew: Skew,
}

impl Peer {
    /// Whether a frame of its latest incarnation has arrived a moment ago.
    fn is_alive(&self, now: Duration) -> bool {
        let is_recent = |at| now.saturating_sub(at) < Duration::from_millis(limits::PEER_ALIVE_MS);
        self.last_frame.is_some_and(is_recent)
    }
}

impl Inbound {
    /// Accepts frames of all nodes of the cluster except those that `roster` reports as removed, and passes their
    /// messages to `sink` while `gate` is open. `met` has the stored incarnations of the peers; `remember` stores new
    /// ones. `hybrid` observes the timestamps of the frames.
    ///
    /// The sender need not be a member yet, as far as this node knows: the log entry that adds it may not have arrived.
    #[must_use]
    pub fn new(
        own: OwnNode,
        met: impl IntoIterator<Item = (NodeId, PeerLife)>,
        roster: Arc<dyn Roster>,
        sink: Arc<dyn MessageSink>,
        (gate, remember): (Gate, Remember),
        hybrid: Arc<SharedHybridClock>,
    ) -> Self {
        let known = |(peer, life)| {
            let known = Peer {
                durable: Some(life),
                ..Peer::default()
            };
            (peer, known)
        };
        let state = State {
            peers: met.into_iter().map(known).collect(),
            refusals: BTreeMap::new(),
            foreign_callers: BTreeSet::new(),
        };
        Self {
            own,
            roster,
            sink,
            remember,
            gate,
            hybrid,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// The number of starts of this node.
    #[must_use]
    pub const fn starts(&self) -> u64 {
        self.own.node.incarnation.starts()
    }

    /// The stored incarnation of `peer`; `None` if it never contacted this node.
    #[must_use]
    pub fn life(&self, peer: NodeId) -> Option<PeerLife> {
        self.lock().peers.get(&peer)?.durable
    }

    /// The client addresses of the senders in another cluster with the same name.
    #[must_use]
    pub fn foreign_callers(&self) -> Vec<String> {
        self.lock().foreign_callers.iter().cloned().collect()
    }

    /// Whether `peer` has an open stream to this node.
    #[must_use]
    pub fn has_stream_from(&self, peer: NodeId) -> bool {
        let state = self.lock();
        state.peers.get(&peer).is_some_and(|known| known.last_frame.is_some())
    }

    /// The client address of `peer`, if it is known.
    #[must_use]
    pub fn address(&self, peer: NodeId) -> Option<String> {
        let state = self.lock();
        state.peers.get(&peer)?.address.clone()
    }

    /// The peers whose wall clock is too far ahead to be followed, with the difference in milliseconds.
    #[must_use]
    pub fn clocks_ahead(&self) -> Vec<(NodeId, u64)> {
        let ahead = |(&peer, known): (&NodeId, &Peer)| Some((peer, known.skew.ahead_ms()?));
        self.lock().peers.iter().filter_map(ahead).collect()
    }

    fn take(&self, bytes: &[u8]) -> Result<(), Refusal> {
        let unreadable = |error: DecodeError| self.refusal(NodeId(0), RefusalReason::Unreadable(error.to_string()));
        let frame = decode_frame(bytes).map_err(unreadable)?;
        let (peer, life) = (frame.header.from, life_of(&frame.header));
        // Only greetings are empty, so this does not slow down frames with messages.
        let is_first = frame.messages.is_empty() && !self.has_stream_from(peer);
        let acceptance = self.check(&frame.header).map_err(|reason| {
            let is_foreign = ![ClusterId::default(), self.gate.cluster()].contains(&frame.header.cluster_id);
            if is_foreign && reason != RefusalReason::OtherName {
                self.gate.note_caller(&frame.header, self.roster.is_alone());
                let callers = &mut self.lock().foreign_callers;
                if callers.len() < limits::FOREIGN_CALLERS_MAX {
                    callers.insert(frame.header.node.client_address.clone());
                }
            }
            let refusal = self.refusal(peer, reason);
            if refusal.is_about_disk() {
                self.gate.frames().note_refused(peer);
            }
            refusal
        })?;
        self.gate.frames().note(&frame.header, self.own.node.incarnation);
        if is_first {
            self.roster.greeted(peer);
        }
        match acceptance {
            Acceptance::Founder | Acceptance::Suspended => return Ok(()),
            Acceptance::Known if self.gate.is_open() => {
                for (partition, message) in frame.messages {
                    self.sink.deliver(partition, message);
                }
            }
            Acceptance::Awaited if self.gate.is_open() => {
                for (_, message) in &frame.messages {
                    self.sink.preview(message);
                }
            }
            Acceptance::New => self.remember(peer, life),
            Acceptance::Known | Acceptance::Awaited => {}
        }
        if self.is_to_be_kept(peer) {
            self.remember(peer, life);
        }
        self.roster.accepted(&frame.header);
        Ok(())
    }

    /// Whether the commit counter of a peer has changed, and must be stored again.
    fn is_to_be_kept(&self, peer: NodeId) -> bool {
        let mut state = self.lock();
        let Some(known) = state.peers.get_mut(&peer) else {
            return false;
        };
        let is_news = known.durable.is_some_and(|durable| known.commits > durable.commits);
        if !is_news || known.pending.is_some() {
            return false;
        }
        let now = self.hybrid.monotonic();
        let is_due = known.kept_at.is_none_or(|kept| now >= kept + COMMITS_KEPT_EVERY);
        if is_due {
            known.kept_at = Some(now);
        }
        is_due
    }

    fn check(&self, header: &FrameHeader) -> Result<Acceptance, RefusalReason> {
        match self.check_receiver(header).and_then(|()| self.gate.check(header)) {
            Ok(Relation::Founder) => return Ok(Acceptance::Founder),
            Ok(Relation::Member) => {}
            // The earlier cluster may know this address under another node id: a restored node is always node 1.
            Err(RefusalReason::OtherCluster | RefusalReason::OtherNode(_) | RefusalReason::SameId)
                if self.roster.succeeds(header.cluster_id) =>
            {
                return Err(RefusalReason::Recovered);
            }
            Err(RefusalReason::Founded { .. }) => {
                let id_used_at = self.lock().used_at(header, self.hybrid.monotonic());
                return Err(RefusalReason::Founded { id_used_at });
            }
            Err(reason) => return Err(reason),
        }
        if self.roster.was_removed(header.from) {
            return Err(RefusalReason::Removed);
        }
        self.check_sender_and_clock(header)
    }

    fn refusal(&self, sender: NodeId, reason: RefusalReason) -> Refusal {
        Refusal {
            by: self.own.id,
            cluster: self.gate.cluster(),
            client_address: self.own.node.client_address.clone(),
            sender,
            reason,
        }
    }

    fn remember(&self, peer: NodeId, life: PeerLife) {
        let state = Arc::clone(&self.state);
        let done = move || {
            let mut state = lock(&state);
            if let Some(known) = state.peers.get_mut(&peer) {
                known.durable = Some(life);
                known.pending.take_if(|met| met.is_same(&life));
            }
        };
        (self.remember)(Fact::Peer(peer, Some(life)), Box::new(done));
    }

    /// Checks the sender, and observes its clock. Messages are accepted even if the clock is too far ahead: Raft
    /// depends on terms and indexes, and leases on log time, so no guarantee depends on wall clocks.
    fn check_sender_and_clock(&self, header: &FrameHeader) -> Result<Acceptance, RefusalReason> {
        // Once this node has accepted an outdated disk, it refuses the latest one. The partitions of an only voter
        // would then be lost.
        let overrules = || header.overrules && !self.roster.may_be_only_voter(header.from);
        let mut state = self.lock();
        if !state.peers.contains_key(&header.from) {
            let forgotten = state.make_room(&*self.roster);
            forgotten.for_each(|peer| (self.remember)(Fact::Peer(peer, None), Box::new(|| ())));
            let durable = self.gate.founder(header.from);
            state.peers.insert(
                header.from,
                Peer {
                    durable,
                    ..Peer::default()
                },
            );
        }
        let acceptance = state.check_sender(header, overrules, self.hybrid.monotonic())?;
        state.note_clock(header.from, header.hlc, self.hybrid.observe(header.hlc));
        Ok(acceptance)
    }

    fn check_receiver(&self, header: &FrameHeader) -> Result<(), RefusalReason> {
        let OwnNode { cluster, id, .. } = &self.own;
        if header.cluster_name_hash != cluster_hash(cluster) {
            return Err(RefusalReason::OtherName);
        }
        if header.to != *id {
            return Err(RefusalReason::OtherNode(header.to));
        }
        if header.from == *id {
            return Err(RefusalReason::SameId);
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no code panics while it holds this lock")
}

fn life_of(header: &FrameHeader) -> PeerLife {
    PeerLife {
        storage_id: header.node.storage_id,
        incarnation: header.node.incarnation,
        commits: header.commits,
    }
}

impl State {
    fn note_clock(&mut self, peer: NodeId, hlc: Hlc, seen: Result<u64, TooFarAhead>) {
        let Some(known) = self.peers.get_mut(&peer) else {
            return;
        };
        if !known.skew.note(seen) {
            return;
        }
        match known.skew.ahead_ms() {
            Some(by_ms) => tracing::warn!(
                %peer, %hlc, by_ms, limit_ms = limits::HLC_AHEAD_MS_MAX,
                "the wall clock of a peer is too far ahead and is ignored: its clock or that of this node is wrong"
            ),
            None => tracing::info!(%peer, %hlc, "the wall clock of a peer is within the limit again"),
        }
    }
}

/// How the frames of an accepted sender are handled.
enum Acceptance {
    /// This node founds a cluster together with the sender, which sends only greetings.
    Founder,
    /// The incarnation of the sender is stored: its messages are passed on.
    Known,
    /// The incarnation is new and must be stored. Its messages are dropped until then; Raft sends them again.
    New,
    /// The incarnation is being written. Its messages are dropped too, but they still show what the sender leads.
    Awaited,
    /// Another member refuses the disk of the sender, which may be an old copy. So nothing is stored about this
    /// incarnation: otherwise this node would refuse the true disk when it returns.
    Suspended,
}

impl State {
    /// Removes peers until there is room for one more, and returns them: first nodes that were removed from the
    /// cluster, then others that are not members. Members are always kept.
    fn make_room(&mut self, roster: &dyn Roster) -> impl Iterator<Item = NodeId> + use<> {
        let mut forgotten = Vec::new();
        if self.peers.len() >= limits::PEERS_HEARD_MAX {
            forgotten.extend(self.peers.keys().copied().filter(|peer| roster.was_removed(*peer)));
            let non_members = self.peers.keys().copied().filter(|peer| !roster.is_member(*peer));
            forgotten.extend(non_members.take(usize::from(forgotten.is_empty())));
        }
        self.peers.retain(|peer, _| !forgotten.contains(peer));
        forgotten.into_iter()
    }

    /// Whether the last refusal of this sender was a different one.
    fn is_news(&mut self, refusal: &Refusal) -> bool {
        if self.refusals.len() >= limits::PEERS_HEARD_MAX && !self.refusals.contains_key(&refusal.sender) {
            self.refusals.clear();
        }
        self.refusals.insert(refusal.sender, refusal.clone()).as_ref() != Some(refusal)
    }

    /// The address of another running node with the id of this sender, whose disk is new. Both may have the same
    /// address in their settings.
    fn used_at(&self, header: &FrameHeader, now: Duration) -> Option<String> {
        let known = self.peers.get(&header.from)?;
        known.is_alive(now).then(|| known.peer_address.clone())
    }

    /// Compares the sender with the known peer, and records the time `now` of its frame.
    fn check_sender(
        &mut self,
        header: &FrameHeader,
        overrules: impl Fn() -> bool,
        now: Duration,
    ) -> Result<Acceptance, RefusalReason> {
        let (from, life) = (header.from, life_of(header));
        let known = self.peers.entry(from).or_default();
        let latest = known.pending.or(known.durable);
        if let Some(mut latest) = latest {
            latest.commits = latest.commits.max(known.commits);
            match compare(latest, life, &header.earlier) {
                Err(reason) if overrules() => {
                    tracing::warn!(peer = %from, ?reason, "the disk of a peer is accepted because the peer was started with --ignore-refusal");
                }
                result => result?,
            }
        }
        let is_same = latest.is_some_and(|latest| latest.is_same(&life));
        if !is_same && known.is_alive(now) {
            return Err(RefusalReason::DiskInUse);
        }
        if !is_same && header.is_suspended {
            return Ok(Acceptance::Suspended);
        }
        known.last_frame = Some(now);
        known.commits = if is_same {
            known.commits.max(life.commits)
        } else {
            life.commits
        };
        if known.address.as_ref() != Some(&header.node.client_address) {
            known.address = Some(header.node.client_address.clone());
        }
        if known.peer_address != header.node.peer_address {
            known.peer_address.clone_from(&header.node.peer_address);
        }
        if known.durable.is_some_and(|durable| durable.is_same(&life)) {
            Ok(Acceptance::Known)
        } else if known.pending.replace(life).is_some_and(|met| met.is_same(&life)) {
            Ok(Acceptance::Awaited)
        } else {
            Ok(Acceptance::New)
        }
    }
}

/// Checks that `now` is a valid incarnation of the peer that was last known as `latest`: the same one, or a later one
/// whose disk contains `latest` in its list of `earlier` incarnations.
fn compare(latest: PeerLife, now: PeerLife, earlier: &[PastLife]) -> Result<(), RefusalReason> {
    if now.is_same(&latest) {
        return Ok(());
    }
    if now.storage_id != latest.storage_id {
        let (known, found) = (latest.storage_id, now.storage_id);
        return Err(RefusalReason::OtherDisk { known, found });
    }
    let (before, starts) = (latest.incarnation.starts(), now.incarnation.starts());
    if starts > before && starts > 1 && earlier.is_empty() {
        return Err(RefusalReason::NoHistory);
    }
    let is_other = |life: &PastLife| life.incarnation != latest.incarnation;
    let is_shorter = |life: &PastLife| life.commits < latest.commits;
    // A founder's disk is known before any of its incarnations, and `latest` may be too old for the list. Then the
    // later incarnations must have at least the same commit counter.
    let is_listed = earlier.iter().any(|life| !is_other(life));
    let is_list_complete = earlier.first().is_none_or(|life| life.incarnation.starts() <= before) && before > 0;
    let mut since = earlier.iter().filter(|life| life.incarnation.starts() >= before);
    let is_forgotten = is_list_complete && !is_listed
        || since.any(|life| life.incarnation.starts() == before && is_other(life) || is_shorter(life));
    if starts <= before || is_forgotten {
        let (known, found) = (before, starts);
        return Err(RefusalReason::OldDisk { known, found });
    }
    Ok(())
}

impl FrameHandler for Inbound {
    fn receive(&self, frame: Bytes) -> Result<(), Refusal> {
        self.take(&frame).inspect_err(|refusal| {
            if self.lock().is_news(refusal) {
                match refusal.reason {
                    RefusalReason::NoHistory => tracing::debug!("{refusal}"),
                    // `Removed` is part of a planned removal. `DiskInUse` also happens at a restart after a power
                    // failure; if the process is really a second one, it reports that itself.
                    RefusalReason::Removed | RefusalReason::DiskInUse => tracing::info!("{refusal}"),
                    // Its cluster may be newer than the other one, which may still hold the same locks.
                    RefusalReason::OtherCluster if self.roster.is_alone() => tracing::error!(
                        "{refusal}. If the data directory of this node was lost, stop this node now: both clusters grant the same locks. Then delete the \
                         data directory, and add the node to the other cluster with `kapu serve --join`"
                    ),
                    _ => tracing::warn!("refused the messages of a node: {refusal}"),
                }
            }
        })
    }

    fn ended(&self, first: &Bytes) {
        let Ok(Frame { header, .. }) = decode_frame(first) else {
            return;
        };
        if let Some(known) = self.lock().peers.get_mut(&header.from) {
            let latest = known.pending.or(known.durable);
            if latest.is_some_and(|latest| latest.is_same(&life_of(&header))) {
                known.last_frame = None;
            }
        }
    }
}
