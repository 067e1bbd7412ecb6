//! The state of a node in its cluster: founding, open or suspended. It is part of each frame.
//!
//! - *Founding*: the node belongs to no cluster yet. Its partitions do not run, and it exchanges only greetings.
//! - *Open*: its partitions run and exchange messages with their peers.
//! - *Suspended*: a member of its own cluster refuses its frames, because it knows this node with another disk, or with
//!   a later state of this disk. The disk may have lost a vote or an acknowledgement. So the node neither sends nor
//!   processes messages of partitions until that member accepts its frames again, also after a restart.
//!
//! The node stores a refusal and stops if it comes from a majority of the voters, or just after it has founded alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use super::accepted::AcceptedFrames;
use super::founding::{Founding, Received};
use crate::env::{Refusal, RefusalReason};
use crate::storage::{Fact, LastCommit, Origin, PeerLife, Remember, advice};
use crate::types::{ClusterId, Incarnation, NodeId, list_nodes};
use crate::wire::FrameHeader;
use crate::wire::frame::Greeting;

/// The state of a node in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// It exchanges greetings with other founders.
    #[default]
    Founding,
    /// It takes part in its partitions.
    Open,
    /// It checks whether the peers that refuse it still do.
    Suspended,
}

/// The information about the cluster in each frame of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// The cluster that the node belongs to; zero if none.
    pub cluster: ClusterId,
    /// The greeting, while the node belongs to none.
    pub greeting: Option<Greeting>,
    /// The state of the node.
    pub phase: Phase,
}

/// The relation of a sender to this node, if its frames are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// Both nodes found a cluster together, or the sender reports that it is founded.
    Founder,
    /// A node of the same cluster, or one that is to be added to it.
    Member,
}

/// Why the cluster stops a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The node was removed from the cluster.
    Removed,
    /// Its disk is refused permanently. The text contains the reason and what to do.
    Refused(String),
}

/// Called when the cluster stops this node; possibly more than once.
pub type EndHandler = Arc<dyn Fn(End) + Send + Sync>;

/// The state of one node, shared by its senders, its receiver and its partitions.
#[derive(Clone)]
pub struct Gate(Arc<Inner>);

struct Inner {
    own: NodeId,
    remember: Remember,
    on_end: EndHandler,
    last_commit: Arc<LastCommit>,
    said: watch::Sender<Announcement>,
    /// Read for each message; cheaper than `said`.
    is_open: AtomicBool,
    state: Mutex<State>,
    frames: AcceptedFrames,
}

struct State {
    founding: Founding,
    /// Whether the next step of the founding is being written.
    is_writing: bool,
    /// The peer address of another running node with the id of this one, according to a node of its cluster.
    id_used_at: Option<String>,
    /// The id of the member that another node expects at the address of this one.
    called_as: Option<NodeId>,
    /// Whether this node has founded its cluster alone a short time ago.
    is_recently_founded: bool,
    /// The last logged text of [`Founding::waits_for`].
    waits_for: String,
    /// `None` until the partitions are restored.
    voters: Option<BTreeSet<NodeId>>,
    /// The members that refuse this disk.
    refused_by: BTreeMap<NodeId, Refusal>,
    /// The members that refuse this disk, including those from earlier incarnations of this node.
    doubts: BTreeSet<NodeId>,
}

impl Gate {
    /// The gate of the node in `founding`. `doubts` are the members that refused its disk in earlier incarnations.
    #[must_use]
    pub fn new(
        founding: Founding,
        (remember, last_commit): (Remember, Arc<LastCommit>),
        doubts: BTreeSet<NodeId>,
        on_end: EndHandler,
    ) -> Self {
        let own = founding.own();
        let state = State {
            founding,
            is_writing: false,
            id_used_at: None,
            called_as: None,
            is_recently_founded: false,
            waits_for: String::new(),
            voters: None,
            refused_by: BTreeMap::new(),
            doubts,
        };
        let gate = Self(Arc::new(Inner {
            own,
            remember,
            on_end,
            last_commit,
            said: watch::Sender::default(),
            is_open: AtomicBool::new(false),
            state: Mutex::new(state),
            frames: AcceptedFrames::default(),
        }));
        let doubts = gate.lock().doubts.clone();
        if !doubts.is_empty() {
            tracing::warn!("this node is {}", suspension(&doubts));
        }
        // Peers may get a frame before the next step of the founding is durable.
        gate.publish();
        gate.advance();
        gate
    }

    /// Whether partitions may exchange messages with their peers.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.is_open.load(Ordering::Relaxed)
    }

    /// The current information about the cluster, with notifications of changes.
    #[must_use]
    pub fn announcements(&self) -> watch::Receiver<Announcement> {
        self.0.said.subscribe()
    }

    /// The number of the last group commit that is durable on this node.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.0.last_commit.get()
    }

    /// The cluster that the node belongs to or is pledged to found; `None` before that.
    #[must_use]
    pub fn promised(&self) -> Option<ClusterId> {
        let said = self.0.said.borrow();
        let pledge = said.greeting.as_ref().map_or(said.cluster, |greeting| greeting.pledge);
        pledge.known()
    }

    /// The cluster that the node belongs to; zero if none.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.0.said.borrow().cluster
    }

    /// The disk of a peer that founded the cluster together with this node.
    #[must_use]
    pub fn founder(&self, peer: NodeId) -> Option<PeerLife> {
        let state = self.lock();
        let Origin::Member(founded) = state.founding.origin() else {
            return None;
        };
        let life = |storage_id| PeerLife {
            storage_id,
            incarnation: Incarnation::default(),
            commits: 0,
        };
        founded.disks.get(&peer).copied().map(life)
    }

    /// Sets the voters of the system partition, as far as this node knows them.
    pub fn set_voters(&self, voters: BTreeSet<NodeId>) {
        let mut state = self.lock();
        state.voters = Some(voters);
        // Some refusals may have arrived before.
        let last = state.refused_by.values().next_back().cloned();
        let refusal = last.filter(|_| state.is_retired());
        drop(state);
        if let Some(refusal) = refusal {
            self.retire(&refusal);
        }
    }

    /// Compares the cluster of a sender with that of this node, and records the information in the header.
    ///
    /// # Errors
    /// The reason if its frames are refused.
    pub fn check(&self, header: &FrameHeader) -> Result<Relation, RefusalReason> {
        let own = self.cluster();
        let is_member = own != ClusterId::default();
        match &header.greeting {
            None if is_member => {
                let is_same = header.cluster_id == own;
                is_same.then_some(Relation::Member).ok_or(RefusalReason::OtherCluster)
            }
            // The sender is a founder that does not know yet that all are pledged, or a node that is to be added.
            Some(greeting) if is_member => {
                let is_welcome = greeting.pledge == own || greeting.founders.is_empty();
                is_welcome
                    .then_some(Relation::Member)
                    .ok_or(RefusalReason::Founded { id_used_at: None })
            }
            Some(greeting) => {
                self.record(header.from, Received::New(header.node.storage_id, greeting.clone()));
                Ok(Relation::Founder)
            }
            // The sender may be a node that knows this address from an earlier time. Only a reply from the address of a
            // founder counts for that founder.
            None if !self.lock().founding.belongs_to(header.cluster_id) => Err(RefusalReason::NoCluster),
            None => {
                let received = Received::Member(header.cluster_id, header.node.client_address.clone());
                self.record(header.from, received);
                Ok(Relation::Founder)
            }
        }
    }

    /// Ends the wait of a node that founds its cluster alone.
    pub fn end_wait(&self) {
        self.lock().founding.end_wait();
        self.advance();
    }

    /// Ends the time in which a cluster that this node has founded alone can be wrong.
    pub fn end_recent_founding(&self) {
        self.lock().is_recently_founded = false;
    }

    /// Handles a frame of a member of another cluster with the same name, which regards this node as a member too. If
    /// this node is about to found a cluster alone, or has done so a short time ago, it was that member, and has lost
    /// its disk. `is_alone` says whether no other node has joined its cluster.
    pub fn note_caller(&self, header: &FrameHeader, is_alone: bool) {
        let mut state = self.lock();
        let (cluster, client) = (header.cluster_id, &header.node.client_address);
        if state.founding.founds_alone() {
            state.called_as = Some(header.to);
            drop(state);
            self.record(header.from, Received::Member(cluster, client.clone()));
        } else if is_alone && std::mem::take(&mut state.is_recently_founded) {
            drop(state);
            let words = advice::refused(header.to, client);
            self.store_refusal_and_end(format!(
                "this node has founded a cluster, but node {} of cluster {cluster} expects a member at this address: the data directory was lost, and both \
                 clusters grant the same locks. {words}. The refusal is a mistake only if this is meant to be another cluster",
                header.from
            ));
        }
    }

    /// A text for users: the missing founders, or the members that refuse this disk. Empty if the node takes part in
    /// its cluster.
    #[must_use]
    pub fn waits_for(&self) -> String {
        let state = self.lock();
        if state.is_writing {
            "it waits for a write to its disk; if that lasts, see \"A disk hangs\" in OPERATIONS.md".to_owned()
        } else if state.founding.origin().cluster().is_none() {
            state.founding.waits_for()
        } else if state.doubts.is_empty() {
            String::new()
        } else {
            format!("it is {}", suspension(&state.doubts))
        }
    }

    /// Records that a peer did not answer a greeting.
    pub fn note_unanswered(&self, peer: NodeId) {
        if self.cluster() == ClusterId::default() {
            self.lock().founding.note_unanswered(peer);
            self.advance();
        }
    }

    /// Handles a refusal: a peer accepts no frames of this node.
    pub fn refused(&self, refusal: &Refusal) {
        let cluster = self.cluster();
        if cluster == ClusterId::default() {
            if let RefusalReason::Founded { id_used_at } = &refusal.reason {
                if id_used_at.is_some() {
                    self.lock().id_used_at.clone_from(id_used_at);
                }
                let received = Received::Member(refusal.cluster, refusal.client_address.clone());
                self.record(refusal.by, received);
            }
        } else if refusal.cluster != cluster {
            // A different cluster uses the address of the peer, so its refusal does not matter.
        } else if refusal.reason == RefusalReason::Removed {
            // It is written before the storage closes. A crash until then loses only a warning of `kapu recover`.
            (self.0.remember)(Fact::Removed, Box::new(|| ()));
            (self.0.on_end)(End::Removed);
        } else if refusal.is_about_disk() {
            self.suspend(refusal);
        }
    }

    /// Stops this node because a peer is still connected to another process with the same disk, which was there first.
    /// Nothing is recorded: the peer may be wrong, and then the next start succeeds.
    pub fn stop_as_copy(&self, refusal: &Refusal) {
        if refusal.cluster == self.cluster() {
            let why = format!(
                "{refusal}. If this data directory is a copy, do not use it, and do not remove the node from the cluster. To add another node, use an empty \
                 data directory and `kapu serve --join {}`",
                refusal.client_address
            );
            (self.0.on_end)(End::Refused(why));
        }
    }

    /// The latest accepted frames between this node and its peers.
    #[must_use]
    pub fn frames(&self) -> &AcceptedFrames {
        &self.0.frames
    }

    /// Handles a connection that has not been refused for some time.
    pub fn connected(&self, peer: NodeId) {
        if !self.is_open() {
            self.note_unanswered(peer);
            self.lock().founding.note_connected(peer);
        }
    }

    /// Handles a connection on which a peer accepts the frames of this node: it does not refuse this disk any more.
    pub fn accepted(&self, peer: NodeId) {
        if self.is_open() {
            return;
        }
        let mut state = self.lock();
        if state.doubts.remove(&peer) {
            state.refused_by.remove(&peer);
            let (doubts, is_last) = (state.doubts.clone(), state.doubts.is_empty());
            drop(state);
            (self.0.remember)(Fact::Doubted(doubts), Box::new(|| ()));
            if !is_last {
                return;
            }
            tracing::info!(%peer, "the last peer that refused this disk accepts it again; this node continues");
            self.publish();
        }
    }

    fn suspend(&self, refusal: &Refusal) {
        let mut state = self.lock();
        let is_first = state.refused_by.is_empty();
        state.refused_by.insert(refusal.by, refusal.clone());
        let is_news = state.doubts.insert(refusal.by);
        let (doubts, is_retired) = (state.doubts.clone(), state.is_retired());
        drop(state);
        if is_news {
            (self.0.remember)(Fact::Doubted(doubts), Box::new(|| ()));
        }
        self.publish();
        if is_retired {
            self.retire(refusal);
        } else if is_first {
            let words = advice::refused(self.0.own, &refusal.client_address);
            tracing::error!(
                %refusal,
                "this node is suspended until that peer accepts its data directory again. If the data directory was lost or replaced: {words}"
            );
        }
    }

    /// Stops this node. `refusal` is one of those of the majority.
    fn retire(&self, refusal: &Refusal) {
        let advice = advice::refused_or_copied(self.0.own, &refusal.client_address);
        let why = "a majority of the voters refuses this data directory";
        self.store_refusal_and_end(format!("{refusal}; {why}. {advice}"));
    }

    /// Docker and Kubernetes restart a node whatever its exit code is. So the reason is stored.
    fn store_refusal_and_end(&self, words: String) {
        (self.0.remember)(Fact::Refused(words.clone()), Box::new(|| ()));
        (self.0.on_end)(End::Refused(words));
    }

    fn record(&self, peer: NodeId, received: Received) {
        self.lock().founding.receive(peer, received);
        self.advance();
    }

    /// Writes the next step of the founding, if there is one, and announces it to the peers after it is durable.
    fn advance(&self) {
        let mut state = self.lock();
        let next = state.founding.next().filter(|_| !state.is_writing);
        if let Some(origin) = next {
            state.is_writing = true;
            drop(state);
            let (gate, fact) = (self.clone(), Fact::Origin(origin.clone()));
            let done = move || {
                let mut state = gate.lock();
                state.is_writing = false;
                // A node that an existing cluster adds does not know the disks of the founders.
                if let Origin::Member(founded) = &origin
                    && !founded.disks.is_empty()
                {
                    tracing::warn!(
                        "founded the new cluster {}, which holds no locks; if these nodes belonged to a cluster before, their data directories were lost",
                        founded.cluster
                    );
                }
                state.is_recently_founded = state.founding.founds_alone() && matches!(origin, Origin::Member(_));
                state.founding.reach(origin);
                drop(state);
                gate.advance();
            };
            return (self.0.remember)(fact, Box::new(done));
        }
        let waits_for = state.founding.waits_for();
        let is_news = !state.is_writing && state.waits_for != waits_for;
        if is_news {
            state.waits_for.clone_from(&waits_for);
        }
        let (late, is_founded) = (
            state
                .founding
                .describe_late(state.id_used_at.as_deref(), state.called_as),
            state.founding.origin().cluster().is_some(),
        );
        drop(state);
        self.publish();
        if let Some(why) = late {
            (self.0.on_end)(End::Refused(why));
        } else if is_news && !is_founded && !waits_for.is_empty() {
            tracing::info!("the cluster is not founded yet: {waits_for}");
        }
    }

    /// Publishes changes of the state.
    fn publish(&self) {
        let state = self.lock();
        let greeting = state.founding.greeting();
        let phase = match &greeting {
            Some(_) => Phase::Founding,
            None if state.doubts.is_empty() => Phase::Open,
            None => Phase::Suspended,
        };
        let said = Announcement {
            cluster: state.founding.origin().cluster().unwrap_or_default(),
            greeting,
            phase,
        };
        self.0.is_open.store(phase == Phase::Open, Ordering::Relaxed);
        self.0.said.send_if_modified(|before| {
            let is_news = *before != said;
            if is_news && before.cluster != said.cluster {
                tracing::info!(cluster = %said.cluster, "this node belongs to a cluster");
            }
            *before = said;
            is_news
        });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn suspension(doubts: &BTreeSet<NodeId>) -> String {
    format!(
        "suspended until its data directory is accepted again by node {}; if those nodes are lost for good, start this one once with \
         --ignore-refusal",
        list_nodes(doubts)
    )
}

impl State {
    /// Whether a majority of the voters refuses this disk. If no partition has voters, the node has no log that could
    /// be lost, and two refusals are enough.
    fn is_retired(&self) -> bool {
        let Some(voters) = &self.voters else { return false };
        if voters.is_empty() {
            return self.refused_by.len() > 1;
        }
        let refusing = self.refused_by.keys().filter(|peer| voters.contains(peer));
        2 * refusing.count() > voters.len()
    }
}
