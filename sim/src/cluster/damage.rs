//! Damaged disks, and the required reaction of their nodes: report the damage, end, and stay off.
//!
//! A node with a wiped disk, or with the content of another disk, must refuse the disk itself or be refused by its
//! peers. A node with a corrupt disk must detect that before it sends anything. The operator restores the original
//! disk if there is one. A node whose disk was wiped or is corrupt stays off until it is replaced, and the others go
//! on without it.

use std::sync::Arc;

use kapu::node::NodeHandle;
use kapu::storage::{self, Fact, Opened, PeerLife};
use kapu::types::{Incarnation, NodeId, StorageId};
use redb::ReadableDatabase as _;
use redb::StorageBackend as _;
use tokio::sync::oneshot;

use super::Cluster;
use super::life::Cause;
use crate::world::disk::Image;

/// The kind of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Bits have flipped.
    Rotten,
    /// The disk is empty.
    Wiped,
    /// The disk has an older copy of its own content.
    RolledBack,
    /// The disk has a copy of another node's content.
    Swapped,
    /// The disk belongs to a node of another cluster with the same name.
    ForeignNode,
    /// The disk is fine, but one peer refuses it.
    FalselyRefused,
}

/// A damaged disk.
pub(super) struct Damaged {
    damage: Damage,
    /// The content that the operator will restore.
    original: Option<Image>,
}

/// Whether some of the flipped bits are in data that the node needs, so that it must not start. Compares two images of
/// the disk, without the code of the node.
fn is_flipped_in_use(before: &Image, after: &Image) -> bool {
    let mut databases = after.files().filter(|(name, _)| name.ends_with(".redb"));
    if databases.any(|(_, bytes)| open(bytes).is_none()) {
        return true;
    }
    let first = after.file(LOG).and_then(open).and_then(|log| first_blob(&log));
    let Some((before, after)) = before.file(BLOBS).zip(after.file(BLOBS)) else {
        return false;
    };
    let mut sectors = before.chunks_exact(SECTOR).zip(after.chunks_exact(SECTOR));
    sectors.any(|(before, after)| before != after && blob_of(before) >= first.unwrap_or(1))
}

/// Opens a file that was written by redb, unless it is corrupt.
fn open(bytes: &[u8]) -> Option<redb::Database> {
    let memory = redb::backends::InMemoryBackend::new();
    let filled = memory.set_len(bytes.len() as u64).and_then(|()| memory.write(0, bytes));
    filled.expect("memory has no I/O errors");
    let mut builder = redb::Database::builder();
    builder
        .set_check_integrity_on_open(true)
        .create_with_backend(memory)
        .ok()
}

/// The disk id that a false refusal expects.
const WRONG_DISK: StorageId = StorageId(1);
const LOG: &str = "log.redb";
const BLOBS: &str = "log.blobs";
const SECTOR: usize = 512;

/// The first blob that is still needed, if any was removed.
fn first_blob(log: &redb::Database) -> Option<u64> {
    const FIRST: redb::TableDefinition<(), (u64, u64, u64)> = redb::TableDefinition::new("first_blob");
    let first = log.begin_read().ok()?.open_table(FIRST).ok()?.get(()).ok()??;
    Some(first.value().0)
}

/// The number of the blob that a sector belongs to.
fn blob_of(sector: &[u8]) -> u64 {
    u64::from_le_bytes(sector[488..496].try_into().expect("eight bytes"))
}

/// Counters of reactions to damage and of changes of members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventCounts {
    /// Processes that ended because their disk is corrupt.
    pub corrupt: u64,
    /// Processes that ended because peers refused their disk.
    pub refused: u64,
    /// Processes that refused the disk of another node.
    pub mismatched: u64,
    /// Copies of a disk with a flipped bit in the last writes that were refused.
    pub flips_refused: u64,
    /// Such copies that have lost nothing.
    pub flips_harmless: u64,
    /// Faults that were skipped because the cluster could not tolerate them at that time, or because they had no
    /// effect.
    pub skipped: u64,
    /// Completed changes of members.
    pub changes: u64,
    /// Nodes that were drained completely.
    pub drained: u64,
    /// Clusters that began with older nodes, and reached the newest feature level.
    pub upgrades: u64,
    /// Partitions that a backup has copied completely.
    pub copies: u64,
    /// Lost nodes whose replicas were replaced without an operator.
    pub replaced: u64,
    /// Nodes that became voters without knowing it, and whose leader was lost then.
    pub leaders_lost_in_joins: u64,
    /// Processes that ended because their node was removed.
    pub removed: u64,
    /// New nodes that were refused because the operator gave a wrong id.
    pub wrong_ids_refused: u64,
    /// Removals that were refused because the remaining members had no majority.
    pub removals_refused: u64,
    /// Starts of nodes of another cluster.
    pub foreign_nodes: u64,
    /// Healthy nodes that are refused by one peer.
    pub falsely_refused: u64,
    /// Foundings that were repeated because a new disk was lost.
    pub foundings: u64,
}

impl Cluster {
    /// Crashes a node and flips bits on its disk. If none of them is in use, they are flipped back, and the fault
    /// counts as skipped.
    pub fn rot(&self, node: u64, choice: u64) {
        self.crash(node);
        let disk_state = &self.machine(node).disk_state;
        let before = disk_state.image();
        disk_state.rot(choice);
        if is_flipped_in_use(&before, &disk_state.image()) {
            self.damage(node, Damage::Rotten, None);
        } else {
            // The next blob may begin there, now or later. Then the node could not distinguish the flipped bits from
            // damage to that blob, and would refuse to start.
            disk_state.replace(before);
            self.skip_fault();
        }
    }

    /// Crashes a node and empties its disk.
    pub fn wipe(&self, node: u64) {
        self.crash(node);
        self.machine(node).disk_state.replace(Image::default());
        self.damage(node, Damage::Wiped, None);
    }

    /// Crashes a node and replaces the content of its disk until [`Self::restore_disk`].
    pub fn replace_disk(&self, node: u64, image: Image, damage: Damage) {
        self.crash(node);
        let disk_state = &self.machine(node).disk_state;
        let original = disk_state.image();
        disk_state.replace(image);
        self.damage(node, damage, Some(original));
    }

    /// Restores the original disk of a node, if it was replaced. A node that runs on the other disk crashes.
    pub fn restore_disk(&self, node: u64) {
        let machine = self.machine(node);
        let original = machine
            .lock_damage()
            .as_mut()
            .and_then(|damaged| damaged.original.take());
        if let Some(original) = original {
            self.crash(node);
            machine.disk_state.replace(original);
            *machine.lock_damage() = None;
        }
    }

    /// The nodes that must run at the end: all members except those whose disk or machine is lost.
    pub fn healthy(&self) -> impl Iterator<Item = u64> + use<> {
        let members = self.register(|register| register.members().clone());
        let lost: Vec<_> = self.nodes().filter(|node| self.is_lost(*node)).collect();
        members.into_iter().filter(move |node| !lost.contains(node))
    }

    /// Whether a node's disk or machine is lost for good.
    #[must_use]
    pub fn is_lost(&self, node: u64) -> bool {
        self.register(|register| register.is_lost(node))
    }

    /// Whether a node's disk is undamaged, and the cluster tolerates its loss at this time.
    #[must_use]
    pub fn can_lose(&self, node: u64) -> bool {
        self.machine(node).lock_damage().is_none()
            && self.is_fully_replicated()
            && self.register(|register| register.can_lose(node))
    }

    /// Whether a node runs on a disk other than the one with its votes and log.
    #[must_use]
    pub fn has_wrong_disk(&self, node: u64) -> bool {
        let damaged = self.machine(node).lock_damage();
        let is_own = |damaged: &Damaged| matches!(damaged.damage, Damage::Rotten | Damage::FalselyRefused);
        damaged.as_ref().is_some_and(|damaged| !is_own(damaged))
    }

    /// Whether a node of another cluster runs on this machine.
    #[must_use]
    pub fn is_foreign_node(&self, node: u64) -> bool {
        let damaged = self.machine(node).lock_damage();
        damaged
            .as_ref()
            .is_some_and(|damaged| damaged.damage == Damage::ForeignNode)
    }

    /// The number of the last durable group commit of a running node.
    #[must_use]
    pub fn commits(&self, node: u64) -> Option<u64> {
        self.handle(node).as_ref().map(NodeHandle::commits)
    }

    /// Whether all other members are running and have durably recorded that `node` made more than `commits` group
    /// commits during its start number `starts`.
    #[must_use]
    pub fn peers_know_later_commits(&self, node: u64, starts: u64, commits: u64) -> bool {
        // The copy may have one commit more than was counted.
        let is_beyond = |life: PeerLife| life.incarnation.starts() == starts && life.commits > commits + 1;
        let knows = |peer| {
            let handle = self.handle(peer);
            handle
                .and_then(|handle| handle.peer_life(NodeId(node)))
                .is_some_and(is_beyond)
        };
        let members = self.register(|register| register.members().clone());
        members.into_iter().filter(|peer| *peer != node).all(knows)
    }

    /// Records on the disk of `by`, whose node is off, a disk id for `node` that it does not have.
    pub async fn record_wrong_disk(&self, node: u64, by: u64) {
        let env = self.env(self.machine(by), 0);
        let opened = match storage::open(&env, &self.identity(by), Arc::new(|_| {})) {
            Ok(opened) => opened,
            // The disk may have been refused or damaged before.
            Err(_) => return self.skip_fault(),
        };
        // Other faults must count this loss while the record is being written.
        self.register(|register| register.begin_loss(node));
        let life = PeerLife {
            storage_id: WRONG_DISK,
            incarnation: Incarnation::new(1, 0),
            commits: 0,
        };
        let (done, kept) = oneshot::channel();
        let done = Box::new(move || done.send(()).unwrap_or_default());
        (opened.remember)(Fact::Peer(NodeId(node), Some(life)), done);
        let is_confirmed = kept.await.is_ok();
        let Opened { log, state, closed, .. } = opened;
        drop((log, state));
        closed.await;
        self.register(|register| register.end_loss(node));
        if is_confirmed || self.has_wrong_record(node, by) {
            self.count_event(|events| events.falsely_refused += 1);
            self.damage(node, Damage::FalselyRefused, None);
        }
    }

    /// Whether a write of the wrong disk id has survived although it failed. Cuts the power of `by` to decide that.
    fn has_wrong_record(&self, node: u64, by: u64) -> bool {
        self.crash(by);
        let life = self
            .open_durable(by)
            .ok()
            .and_then(|opened| opened.peers.get(&NodeId(node)).copied());
        life.is_some_and(|life| life.storage_id == WRONG_DISK)
    }

    /// Whether all other members are running and have durably recorded a start of `node` after start number `starts`.
    /// Then every member refuses a disk that has no later start than that, in every order of events.
    #[must_use]
    pub fn peers_know_later_start(&self, node: u64, starts: u64) -> bool {
        let knows = |peer| {
            let life = self.handle(peer).and_then(|handle| handle.peer_life(NodeId(node)));
            life.is_some_and(|life| life.incarnation.starts() > starts)
        };
        let members = self.register(|register| register.members().clone());
        members.into_iter().filter(|peer| *peer != node).all(knows)
    }

    /// How often a running node has started on its disk.
    #[must_use]
    pub fn starts(&self, node: u64) -> Option<u64> {
        self.handle(node).as_ref().map(NodeHandle::starts)
    }

    /// Counts a fault that was skipped.
    pub fn skip_fault(&self) {
        self.count_event(|events| events.skipped += 1);
    }

    /// Counts a leader that was lost while a node joined.
    pub fn count_lost_leader(&self) {
        self.count_event(|events| events.leaders_lost_in_joins += 1);
    }

    /// The counters so far.
    #[must_use]
    pub fn events(&self) -> EventCounts {
        *self.0.events.lock().expect("no panic while it is locked")
    }

    fn damage(&self, node: u64, damage: Damage, original: Option<Image>) {
        *self.machine(node).lock_damage() = Some(Damaged { damage, original });
        match damage {
            Damage::Rotten | Damage::Wiped | Damage::FalselyRefused => self.register(|register| register.lose(node)),
            Damage::RolledBack | Damage::Swapped | Damage::ForeignNode => {}
        }
    }

    pub(super) fn count_event(&self, change: impl FnOnce(&mut EventCounts)) {
        change(&mut self.0.events.lock().expect("no panic while it is locked"));
    }

    /// Whether the process was right to end for this cause.
    pub(super) fn is_expected_end(&self, node: u64, cause: Cause) -> bool {
        if cause == Cause::Removed && self.register(|register| register.is_removed(node) || register.is_lost(node)) {
            self.count_event(|events| events.removed += 1);
            return true;
        }
        let damage = self.machine(node).lock_damage().as_ref().map(|damaged| damaged.damage);
        match (damage, cause) {
            (Some(Damage::Rotten), Cause::Corrupt) => {
                self.count_event(|events| events.corrupt += 1);
                true
            }
            (Some(Damage::Wiped | Damage::RolledBack), Cause::Refused | Cause::Mismatch) => {
                self.count_event(|events| events.refused += 1);
                true
            }
            (Some(Damage::Swapped), Cause::Mismatch) => {
                self.count_event(|events| events.mismatched += 1);
                true
            }
            _ => false,
        }
    }

    /// Checks that a process may start on its disk, once it has opened it.
    pub(super) fn check_started(&self, node: u64) {
        let damage = self.machine(node).lock_damage().as_ref().map(|damaged| damaged.damage);
        let what = match damage {
            Some(Damage::Rotten) => "it started on a corrupt disk",
            Some(Damage::Swapped) => "it started on the disk of another node",
            Some(Damage::ForeignNode) => return self.count_event(|events| events.foreign_nodes += 1),
            _ => return,
        };
        self.report_failure(node, what);
    }
}
