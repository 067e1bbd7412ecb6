//! Records observations inside the cluster: the status of replicas, applied entries, and the messages of leaders.
//!
//! The recorder never changes the cluster. It gets the status of replicas from the observer interface of nodes, and
//! the messages of leaders by decoding the frames that leave a node. A status is recorded when it changes, and a
//! leader's message only once for each start of its node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kapu::partition::{Applied, Observer};
use kapu::raft::{Body, Message, Role};
use kapu::status::PartitionStatus;
use kapu::wire::decode_frame;
use xxhash_rust::xxh3::xxh3_64;

use crate::evidence::{Fact, Observation, Voters};
use crate::trace::{Trace, words};
use crate::world::disk::DiskState;
use crate::world::network::SentHook;
use crate::world::true_ns;

/// Records observations in the order of true time. Clones share them.
#[derive(Clone)]
pub struct Recorder {
    trace: Trace,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    observations: Vec<Observation>,
    replicas: BTreeMap<(u64, u32), Replica>,
    /// By node: the number of its current start, and the claims since then.
    claims: BTreeMap<u64, (u64, BTreeSet<Claim>)>,
    seen: Seen,
    /// By partition: the term and the voters of its latest leader.
    voters: BTreeMap<u32, (u64, Voters)>,
    /// The replicas that have deleted their state.
    vacated: BTreeSet<(u64, u32)>,
    /// By replica: how often it has asked for rows of a snapshot after the first ones.
    snapshot_continuations: BTreeMap<(u64, u32), u64>,
}

/// Counts of observations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Replicas that became leader.
    pub leader_changes: u64,
    /// Logs that became shorter.
    pub truncations: u64,
    /// Applied entries, on all replicas.
    pub applied: u64,
    /// Installed snapshots.
    pub snapshots: u64,
    /// Installed snapshots that replaced a longer, conflicting log.
    pub snapshots_over_longer_logs: u64,
    /// All messages except the heartbeats of nodes.
    pub partition_messages: u64,
    /// Replicas that have deleted their state.
    pub vacated: u64,
    /// Those of them that have got it back.
    pub returned: u64,
}

/// The latest status of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Replica {
    boot: u64,
    status: Fact,
}

/// A fact that only a leader may send: (partition, term in which it leads; index, term and payload of an entry, or
/// none for the leadership itself).
type Claim = (u32, u64, Option<(u64, u64, u64)>);

impl Recorder {
    /// An empty recorder.
    #[must_use]
    pub fn new(trace: Trace) -> Self {
        let state = Arc::default();
        Self { trace, state }
    }

    /// An observer for one process of a node.
    #[must_use]
    pub fn observer(&self, node: u64, boot: u64) -> Arc<dyn Observer> {
        let recorder = self.clone();
        Arc::new(ReplicaObserver { recorder, node, boot })
    }

    /// A hook for the frames that one process of a node with this disk sends.
    #[must_use]
    pub fn sent_hook(&self, node: u64, boot: u64, disk: DiskState) -> SentHook {
        let recorder = self.clone();
        Arc::new(move |frame: &Bytes| recorder.frame_sent(node, boot, &disk, frame))
    }

    /// All observations, in the order of true time.
    #[must_use]
    pub fn observations(&self) -> Vec<Observation> {
        self.lock().observations.clone()
    }

    /// The counts so far.
    #[must_use]
    pub fn seen(&self) -> Seen {
        self.lock().seen
    }

    /// The voters of a partition according to its latest leader.
    #[must_use]
    pub fn voters(&self, partition: u32) -> Voters {
        self.lock()
            .voters
            .get(&partition)
            .map(|(_, voters)| *voters)
            .unwrap_or_default()
    }

    /// How often a replica has asked for rows of a snapshot after the first ones.
    #[must_use]
    pub fn snapshot_continuations(&self, node: u64, partition: u32) -> u64 {
        let requests = &self.lock().snapshot_continuations;
        requests.get(&(node, partition)).copied().unwrap_or_default()
    }

    /// The digest of a replica's state when it had applied exactly `index`, if that was observed.
    #[must_use]
    pub fn digest(&self, node: u64, partition: u32, index: u64) -> Option<u64> {
        let state = self.lock();
        let mut latest_first = state.observations.iter().rev();
        latest_first.find_map(|seen| match seen.fact {
            Fact::Applied { index: at, digest, .. } if (seen.node, seen.partition, at) == (node, partition, index) => {
                Some(digest)
            }
            _ => None,
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn flushed(&self, node: u64, boot: u64, status: &PartitionStatus, applied: &[Applied]) {
        let mut state = self.lock();
        let at_ns = true_ns();
        let observe = |fact: Fact| Observation {
            at_ns,
            node,
            boot,
            partition: status.partition.0,
            fact,
        };
        for applied in applied {
            self.trace.note(at_ns, "applied", node, &applied.digest.to_le_bytes());
            state.seen.applied += 1;
            state.note_snapshot((node, status.partition.0), applied);
            let observation = observe(applied_fact(applied));
            state.observations.push(observation);
        }
        let fact = status_fact(status);
        if state.note_replica((node, status.partition.0), boot, &fact) {
            state.note_members(node, status);
            self.trace.note(at_ns, "replica", node, numbers(status).as_flattened());
            let observation = observe(fact);
            state.observations.push(observation);
        }
    }

    fn frame_sent(&self, node: u64, boot: u64, disk: &DiskState, frame: &Bytes) {
        let frame = decode_frame(frame).expect("a node reads its own frames");
        let mut state = self.lock();
        for (partition, message) in &frame.messages {
            for claim in claims(partition.0, message) {
                state.note_claim(node, boot, claim);
            }
            state.seen.partition_messages += u64::from(!matches!(message.body, Body::NodeHeartbeat(_)));
            if matches!(&message.body, Body::SnapshotRequest { after, .. } if !after.is_empty()) {
                *state.snapshot_continuations.entry((node, partition.0)).or_default() += 1;
            }
            if let Body::PreVote { .. } = message.body {
                let (term, syncs) = (message.term.0, disk.done().syncs);
                state.observations.push(Observation {
                    at_ns: true_ns(),
                    node,
                    boot,
                    partition: partition.0,
                    fact: Fact::Campaigned { term, syncs },
                });
            }
        }
    }
}

impl State {
    fn note_members(&mut self, node: u64, status: &PartitionStatus) {
        let latest = self.voters.entry(status.partition.0).or_default();
        if status.role == Role::Leader && status.term.0 >= latest.0 {
            *latest = (status.term.0, Voters::of(&status.membership));
        }
        match status.membership.is_vacated() {
            true => self.seen.vacated += u64::from(self.vacated.insert((node, status.partition.0))),
            false => self.seen.returned += u64::from(self.vacated.remove(&(node, status.partition.0))),
        }
    }

    fn note_snapshot(&mut self, replica: (u64, u32), applied: &Applied) {
        if !applied.is_snapshot {
            return;
        }
        let had = self.replicas.get(&replica).map(|replica| &replica.status);
        let is_longer = matches!(had, Some(Fact::Status { last, .. }) if *last >= applied.position.index.0);
        self.seen.snapshots += 1;
        self.seen.snapshots_over_longer_logs += u64::from(is_longer);
    }

    /// Stores the status of a replica, and returns whether it has changed.
    fn note_replica(&mut self, replica: (u64, u32), boot: u64, status: &Fact) -> bool {
        let next = Replica {
            boot,
            status: status.clone(),
        };
        let before = self.replicas.insert(replica, next.clone());
        let Some(before) = before else { return true };
        if let (
            Fact::Status { role, last, .. },
            Fact::Status {
                role: was, last: had, ..
            },
        ) = (status, &before.status)
        {
            self.seen.leader_changes += u64::from(*role == Role::Leader && *was != Role::Leader);
            self.seen.truncations += u64::from(boot == before.boot && last < had);
        }
        before != next
    }

    fn note_claim(&mut self, node: u64, boot: u64, claim: Claim) {
        let (life, known) = self.claims.entry(node).or_default();
        if *life != boot {
            *life = boot;
            known.clear();
        }
        if !known.insert(claim) {
            return;
        }
        let (partition, leads, entry) = claim;
        let fact = match entry {
            None => Fact::Led { term: leads },
            Some((index, term, payload)) => Fact::Sent {
                leads,
                index,
                term,
                payload,
            },
        };
        self.observations.push(Observation {
            at_ns: true_ns(),
            node,
            boot,
            partition,
            fact,
        });
    }
}

/// The facts in a message that only a leader may send: its leadership, and the entries of its log.
fn claims(partition: u32, message: &Message) -> Vec<Claim> {
    match &message.body {
        Body::Heartbeat { .. } => vec![(partition, message.term.0, None)],
        Body::NodeHeartbeat(said) => said
            .led
            .iter()
            .map(|led| (led.partition.0, led.commit.term.0, None))
            .collect(),
        Body::Append { entries, .. } => {
            let leads = message.term.0;
            let hash = |entry: &kapu::raft::Entry| (entry.index.0, entry.term.0, xxh3_64(&entry.payload));
            let entry = |entry| (partition, leads, Some(hash(entry)));
            let leadership = (partition, leads, None);
            std::iter::once(leadership).chain(entries.iter().map(entry)).collect()
        }
        _ => Vec::new(),
    }
}

fn applied_fact(applied: &Applied) -> Fact {
    Fact::Applied {
        index: applied.position.index.0,
        term: applied.position.term.0,
        log_time: applied.log_time.0,
        hlc: applied.hlc.map(|hlc| hlc.0),
        digest: applied.digest,
        is_snapshot: applied.is_snapshot,
    }
}

fn status_fact(status: &PartitionStatus) -> Fact {
    Fact::Status {
        role: status.role,
        term: status.term.0,
        leader: status.leader.map_or(0, |leader| leader.0),
        last: status.last.0,
        commit: status.commit.0,
        applied: status.applied.0,
        durable: status.durable.0,
        voters: Voters::of(&status.membership),
    }
}

/// A status as bytes, for the trace.
fn numbers(status: &PartitionStatus) -> [[u8; 8]; 8] {
    let leader = status.leader.map_or(0, |leader| leader.0);
    words([
        u64::from(status.partition.0),
        status.role as u64,
        status.term.0,
        leader,
        status.last.0,
        status.commit.0,
        status.applied.0,
        status.durable.0,
    ])
}

struct ReplicaObserver {
    recorder: Recorder,
    node: u64,
    boot: u64,
}

impl Observer for ReplicaObserver {
    fn flushed(&self, status: &PartitionStatus, applied: &[Applied]) {
        self.recorder.flushed(self.node, self.boot, status, applied);
    }
}
