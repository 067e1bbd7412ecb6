//! Changes of the members, made by an operator one after the other.
//!
//! A change that does not complete in time stays active, and the next caller continues it. The register decides which
//! changes are allowed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kapu::map::MapNode;
use kapu::node::NodeHandle;
use kapu::status::{NodeInfo, NodeStatus};
use kapu::types::{FeatureLevel, NodeId, PartitionId, StorageId};

use super::register::{Register, Step};
use super::{Cluster, wait_until};
use crate::world::{true_ns, true_sleep};

/// How often the removal of the wrong node is checked before an approval counts as a failure.
const REMOVAL_CHECKS: u32 = 5;

impl Cluster {
    /// Accesses the operator's register.
    pub fn register<T>(&self, look: impl FnOnce(&mut Register) -> T) -> T {
        look(&mut self.0.register.lock().expect("no panic while it is locked"))
    }

    /// Continues the active change, if there is one, for at most `timeout`. Returns whether no change is active any
    /// more.
    pub async fn operate(&self, timeout: Duration) -> bool {
        let Some(step) = self.register(|register| register.under_way()) else {
            return true;
        };
        let is_done = match step {
            Step::Joins(node) | Step::JoinsByMistake(node) | Step::Moves(node) => self.settle(&[node], timeout).await,
            Step::JoinsTwo(one, two) => self.settle(&[one, two], timeout).await,
            Step::Leaves(node) => self.remove_after_lost(node, timeout).await,
        };
        if is_done {
            let words = format!("{step:?}");
            self.0.trace.describe(true_ns(), "members", 0, &words);
            tracing::info!(at_ms = true_ns() / 1_000_000, step = words, "members changed");
            self.register(Register::done);
            self.count_event(|events| events.changes += 1);
        }
        is_done
    }

    /// Why the last removal of a node was not complete in time.
    pub fn last_refusal(&self) -> String {
        self.0.last_refusal.lock().expect("no panic while it is locked").clone()
    }

    /// Changes the port on which the node listens for its peers, from its next start.
    pub fn relocate(&self, node: u64) {
        self.machine(node).peer_port.fetch_add(1, Ordering::Relaxed);
    }

    /// Changes the peer ports of all nodes, also in the configuration of the first nodes.
    pub fn relocate_all(&self) {
        for node in self.nodes() {
            self.relocate(node);
            let machine = self.machine(node);
            let port = machine.peer_port.load(Ordering::Relaxed);
            machine.configured_port.store(port, Ordering::Relaxed);
        }
    }

    /// Whether all members are first nodes, and none joined later.
    pub fn has_only_first_nodes(&self) -> bool {
        let first = self.0.options.nodes;
        self.register(|register| register.members().iter().all(|node| *node <= first))
    }

    /// Asks the leader of a partition to hand over to the best candidate.
    pub async fn transfer(&self, partition: u32) {
        // It is no failure if there is no leader or no candidate.
        let _ = self.operator().transfer_leader(PartitionId(partition), None).await;
    }

    /// Whether a removed node still runs although it can reach a member that would tell it about the removal.
    #[must_use]
    pub fn is_removed_but_runs(&self, node: u64) -> bool {
        let is_member = self.register(|register| register.members().contains(&node));
        // A node with a new disk belongs to no cluster yet: it waits for its founders, and was not removed.
        let has_cluster = self.status(node).is_some_and(|status| status.cluster_id.0 > 0);
        !is_member && has_cluster && self.can_reach_members(node)
    }

    /// Whether a node is a member, or has the current address of a running member in its log or configuration. No
    /// other node can ever contact the cluster.
    #[must_use]
    pub fn can_reach_members(&self, node: u64) -> bool {
        let members = self.register(|register| register.members().clone());
        // A member with a new disk knows of no removal.
        let knows = |peer: &u64| self.is_alive(*peer) && !self.is_lost(*peer) && self.knows_address(node, *peer);
        members.contains(&node) || members.iter().any(knows)
    }

    /// Whether a running node has only old addresses of the other members. If it moved now, it would need `--join`.
    #[must_use]
    pub fn has_only_old_addresses(&self, node: u64) -> bool {
        let others: Vec<_> = self.healthy().filter(|other| *other != node).collect();
        self.handle(node).is_some()
            && !others.is_empty()
            && !others.iter().any(|other| self.knows_address(node, *other))
    }

    fn knows_address(&self, node: u64, peer: u64) -> bool {
        let (peer, at) = (NodeId(peer), self.peer_address(peer).to_string());
        let known = self.status(node).map_or_else(Vec::new, |status| status.nodes);
        let is_there = |known: &NodeInfo| known.node == peer && known.peer_address == at;
        known.iter().any(is_there) || self.config(node).voters.get(&peer) == Some(&at)
    }

    /// Starts nodes, and waits until they are full members. If that takes long, lost members are the reason: a new node
    /// gets no vote while the others would need it. So the operator removes them.
    async fn settle(&self, nodes: &[u64], timeout: Duration) -> bool {
        nodes.iter().for_each(|node| self.start(*node));
        let are_settled = || nodes.iter().all(|node| self.is_full_member(*node));
        let mut is_settled = wait_until(timeout / 4, are_settled).await;
        if !is_settled {
            for lost in self.register(|register| register.lost_members()) {
                self.remove(lost, timeout / 4).await;
            }
            is_settled = wait_until(timeout / 2, are_settled).await;
        }
        self.note_removed(timeout / 4).await;
        is_settled
    }

    /// Updates the register after removals of lost members. A removal that has started continues by itself, also if the
    /// operator has stopped to wait for it.
    pub async fn note_removed(&self, timeout: Duration) {
        for lost in self.register(|register| register.lost_members()) {
            // In the cluster map of each member: whether the node is leaving; `None` if the map does not contain it.
            let states = || {
                let members = self.healthy().filter_map(|member| self.status(member));
                let state = |status: NodeStatus| {
                    status
                        .nodes
                        .iter()
                        .find(|known| known.node.0 == lost)
                        .map(|known| known.is_leaving)
                };
                members.map(state).collect::<Vec<_>>()
            };
            let is_removed = || states().iter().all(Option::is_none);
            let has_started = states().iter().any(|state| *state != Some(false));
            if has_started && wait_until(timeout, is_removed).await {
                self.register(|register| register.forget(lost));
            }
        }
    }

    /// Whether the cluster map of a running node contains `node`.
    #[must_use]
    pub fn is_admitted(&self, node: u64) -> bool {
        let knows = |status: NodeStatus| status.nodes.iter().any(|known| known.node.0 == node);
        self.nodes().any(|other| self.status(other).is_some_and(knows))
    }

    /// Whether a node is a full member, at its current address.
    fn is_full_member(&self, node: u64) -> bool {
        let at = self.peer_address(node).to_string();
        let has_place = |handle: NodeHandle| handle.own_address().1 == at && handle.is_settled();
        self.handle(node).is_some_and(has_place)
    }

    /// If a removal fails, removes the other lost members, as the command advises.
    async fn remove_after_lost(&self, node: u64, timeout: Duration) -> bool {
        if self.remove(node, timeout).await {
            return true;
        }
        // Two rounds, because the cluster may refuse to remove a lost member until it has noticed the loss.
        for _ in 0..2 {
            let mut lost = self.register(|register| register.lost_members());
            lost.retain(|other| *other != node);
            if lost.is_empty() {
                return false;
            }
            for lost in lost {
                self.remove(lost, timeout / 4).await;
            }
            self.note_removed(timeout / 4).await;
            if self.remove(node, timeout / 2).await {
                return true;
            }
        }
        false
    }

    async fn remove(&self, node: u64, timeout: Duration) -> bool {
        // The removal is refused while too many other members are off.
        let removed = self.operator().with_timeout(timeout).remove_node(NodeId(node)).await;
        if let Err(error) = &removed {
            let why = error.to_string();
            self.0.trace.describe(true_ns(), "not removed", node, &why);
            *self.0.last_refusal.lock().expect("no panic while it is locked") = why;
        } else {
            self.expect_no_vote(node, self.0.options.partitions);
        }
        removed.is_ok()
    }

    /// A new node is started with an id that it must not get: that of a member, of a removed node, or one that is far
    /// too high.
    pub async fn join_wrong_id(&self, choice: u64) {
        let last = self.register(|register| register.last_assigned());
        let id = match choice % 3 {
            0 => u64::MAX,
            _ => 1 + choice % last,
        };
        let node = MapNode {
            storage_id: StorageId(choice | 1),
            peer_address: "nowhere:1".to_owned(),
            level: FeatureLevel::CURRENT,
            ..MapNode::default()
        };
        match self.operator().admit(Some(NodeId(id)), node).await {
            Ok(_) => self.report_failure(id, "its id was assigned to another disk"),
            Err(error) if !error.is_retryable() => self.count_event(|events| events.wrong_ids_refused += 1),
            // No leader answered in time.
            Err(_) => {}
        }
    }

    /// The time after which a leader considers a silent node off.
    pub fn detection_time(&self) -> Duration {
        Duration::from_millis(3 * self.0.options.election_ms)
    }

    /// The nodes `dead` are off, or their disks hang, and the others are just a majority. The operator tries to remove
    /// `node`, one of the others, which would leave the cluster without a majority.
    pub async fn remove_wrong(&self, node: u64, dead: &[u64]) {
        let states = || {
            let syncs = |node: u64| self.disk_state(node).done().syncs;
            let state = |node: &u64| (self.can_store(*node), self.boot(*node), syncs(*node));
            dead.iter().map(state).collect::<Vec<_>>()
        };
        let before = states();
        for _ in 0..REMOVAL_CHECKS {
            match self.operator().check_removal(NodeId(node)).await {
                // A leader that was paused may still consider the other nodes alive.
                Ok(()) => true_sleep(self.detection_time()).await,
                Err(error) => {
                    let is_refused = !error.is_retryable();
                    return self.count_event(|events| events.removals_refused += u64::from(is_refused));
                }
            }
        }
        // Another fault may have started some of them in the meantime, or let their disks work for a while.
        let are_dead = before.iter().all(|(can_store, ..)| !can_store);
        if are_dead && states() == before {
            self.report_failure(
                node,
                format!("its removal was approved while {dead:?} can store nothing"),
            );
        }
    }

    /// Whether a node runs, and its disk does not hang.
    fn can_store(&self, node: u64) -> bool {
        self.is_alive(node) && !self.disk_state(node).faults().is_stalled
    }
}
