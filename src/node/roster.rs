//! The members of the cluster, as far as this node knows them.
//!
//! The information comes from the system partition, of which all nodes are members, and from what peers send. The
//! roster determines to which peers and addresses this node connects, which nodes are refused, and whether this node
//! was removed: it stops when all partitions have removed it. It does not decide about members; the cluster map does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::config::NodeConfig;
use crate::limits;
use crate::map::{ClusterMap, MapNode};
use crate::network::{Peers, Roster};
use crate::node::NodeFailure;
use crate::node::failure::FailureCell;
use crate::partition::Members;
use crate::raft::Member;
use crate::types::{ClusterId, NodeId};
use crate::wire::FrameHeader;

/// The members of the cluster.
pub struct NodeRoster {
    own: NodeId,
    /// The peer addresses in the settings.
    configured: BTreeMap<NodeId, String>,
    /// Nodes to connect to although no log contains them yet.
    others: BTreeMap<NodeId, String>,
    peers: Peers,
    failure: FailureCell,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` until the system partition is restored.
    system: Option<Members>,
    map: Arc<ClusterMap>,
    /// The map at the end of the log, when this node started. Frames may arrive before that log is applied.
    logged_map: ClusterMap,
    /// The last entry that each other node has sent about itself.
    reported: BTreeMap<NodeId, MapNode>,
    /// The addresses of silent members, as other nodes have passed them on.
    hints: BTreeMap<NodeId, String>,
    /// The node of the last result of [`NodeRoster::next_moved`].
    last_moved: NodeId,
    /// Whether the start has succeeded, so that other nodes may be contacted.
    is_connecting: bool,
}

impl NodeRoster {
    /// A roster for the node with these settings. It updates the connections of `peers`, and sets `failure` when the
    /// node was removed.
    #[must_use]
    pub fn new(config: &NodeConfig, logged_map: ClusterMap, peers: Peers, failure: FailureCell) -> Self {
        let state = State {
            logged_map,
            ..State::default()
        };
        let mut others = config.excluded.clone();
        others.extend(config.known_members.clone());
        Self {
            own: config.node_id,
            configured: config.voters.clone(),
            others,
            peers,
            failure,
            state: Mutex::new(state),
        }
    }

    /// The connections to the peers.
    #[must_use]
    pub const fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Sets the memberships of the system partition.
    pub fn set(&self, members: Members) {
        let mut state = self.lock();
        state.system = Some(members);
        self.note_change(&state);
    }

    /// Sets the cluster map, if it is newer.
    pub fn set_map(&self, map: &Arc<ClusterMap>) {
        let mut state = self.lock();
        if map.revision > state.map.revision {
            state.map = Arc::clone(map);
            state.reported.retain(|node, _| !map.has_forgotten(*node));
            state.hints.retain(|node, _| map.nodes.contains_key(node));
            self.note_change(&state);
        }
    }

    fn note_change(&self, state: &State) {
        if state.was_removed(self.own) {
            self.failure.set(NodeFailure::Removed);
        }
        self.update_connections(state);
    }

    /// The latest cluster map that this node has.
    #[must_use]
    pub fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.lock().map)
    }

    /// Connects to the peers, and from now on follows all changes. Other nodes then learn the address of this node.
    pub fn connect(&self) {
        let mut state = self.lock();
        state.is_connecting = true;
        self.update_connections(&state);
    }

    fn update_connections(&self, state: &State) {
        if !state.is_connecting {
            return;
        }
        let mut addresses = state.addresses(&self.configured, &self.others);
        addresses.remove(&self.own);
        self.peers.set(&addresses);
    }

    /// A live member that has sent another address than the one in the cluster map. Several of them take turns.
    ///
    /// Heartbeats pass it on. If that member and the leader of the system partition have both moved, each may know only
    /// the old address of the other, and the map would never get the new one.
    pub fn next_moved(&self, is_live: impl Fn(NodeId) -> bool) -> Option<(NodeId, String)> {
        let mut state = self.lock();
        let mut moved = state.reported.iter().filter(|(node, said)| {
            let known = state.map.nodes.get(node);
            known.is_some_and(|known| known.peer_address != said.peer_address) && is_live(**node)
        });
        let later = moved.clone().find(|(node, _)| **node > state.last_moved);
        let (node, address) = later
            .or_else(|| moved.next())
            .map(|(node, said)| (*node, said.peer_address.clone()))?;
        state.last_moved = node;
        Some((node, address))
    }

    /// Adds an address at which another node has found a member.
    pub fn add_hint(&self, node: NodeId, address: &str) {
        let mut state = self.lock();
        // The other node may not know yet of a removal.
        if state.was_removed(node) {
            return;
        }
        if state
            .hints
            .insert(node, address.to_owned())
            .is_none_or(|old| old != address)
        {
            self.update_connections(&state);
        }
    }

    /// As [`Peers::address`].
    #[must_use]
    pub fn peer_address(&self, node: NodeId) -> Option<String> {
        self.peers.address(node)
    }

    /// All members with their addresses, including this node.
    #[must_use]
    pub fn members(&self) -> BTreeMap<NodeId, Member> {
        let state = self.lock();
        let members = state.system_members().flat_map(|members| members.newest.members());
        members.map(|(node, member)| (*node, member.clone())).collect()
    }

    /// Whether the applied membership has `node` with this address and priority.
    #[must_use]
    pub fn is_current(&self, node: NodeId, address: &str, priority: u8) -> bool {
        let state = self.lock();
        let member = state
            .system
            .as_ref()
            .and_then(|members| members.applied.members().get(&node));
        member.is_some_and(|member| member.address == address && member.priority == priority)
    }

    /// Whether `node` has a vote in the system partition. A vote counts until the change that removes it is applied.
    #[must_use]
    pub fn may_vote(&self, node: NodeId) -> bool {
        let has_vote = |members: &Members| members.newest.has_vote(node) || members.applied.has_vote(node);
        self.lock().system_members().any(has_vote)
    }

    /// The voters of the system partition, as far as this node knows.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let members = self.members().into_iter();
        members
            .filter_map(|(node, member)| member.is_voter.then_some(node))
            .collect()
    }

    /// The last entry that each other node has sent about itself.
    #[must_use]
    pub fn reported(&self) -> BTreeMap<NodeId, MapNode> {
        self.lock().reported.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }
}

impl Roster for NodeRoster {
    fn was_removed(&self, node: NodeId) -> bool {
        self.lock().was_removed(node)
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.lock().is_member(node)
    }

    fn is_alone(&self) -> bool {
        self.members().keys().eq([&self.own])
    }

    fn may_be_only_voter(&self, node: NodeId) -> bool {
        self.lock()
            .newest_map()
            .placements
            .iter()
            .any(|placement| placement.may_be_only_voter(node))
    }

    fn succeeds(&self, cluster: ClusterId) -> bool {
        self.lock().succeeds(cluster)
    }

    fn greeted(&self, node: NodeId) {
        self.peers.wake(node);
    }

    fn accepted(&self, header: &FrameHeader) {
        let mut state = self.lock();
        // A node always sends the same entry during one incarnation.
        let known = state.reported.get(&header.from);
        let is_news = known.is_none_or(|known| known.incarnation != header.node.incarnation);
        if !is_news || header.node.peer_address.is_empty() {
            return;
        }
        state.make_room(header.from);
        state.hints.remove(&header.from);
        state.reported.insert(header.from, header.node.clone());
        self.update_connections(&state);
    }
}

impl State {
    fn newest_map(&self) -> &ClusterMap {
        std::cmp::max_by_key(&self.logged_map, &*self.map, |map| map.revision)
    }

    fn succeeds(&self, cluster: ClusterId) -> bool {
        self.newest_map().predecessors.contains(&cluster)
    }

    fn system_members(&self) -> impl Iterator<Item = &Members> {
        self.system.iter()
    }

    fn is_member(&self, node: NodeId) -> bool {
        let mut system = self.system_members();
        self.map.nodes.contains_key(&node) || system.any(|members| members.newest.members().contains_key(&node))
    }

    /// Removes nodes that are not members until there is room for `node`.
    fn make_room(&mut self, node: NodeId) {
        while !self.reported.contains_key(&node) && self.reported.len() >= limits::PEERS_HEARD_MAX {
            let non_member = self.reported.keys().copied().find(|known| !self.is_member(*known));
            self.reported
                .remove(&non_member.expect("a cluster has fewer members than that"));
        }
    }

    /// Whether the map has forgotten `node`, and the system partition no longer has it as a learner.
    fn was_removed(&self, node: NodeId) -> bool {
        let is_out = |members: &Members| {
            let mut both = [&members.newest, &members.applied].into_iter();
            !both.any(|members| members.members().contains_key(&node))
        };
        let system = self.system.as_ref();
        self.map.has_forgotten(node) && system.is_some_and(is_out)
    }

    /// The possible addresses of all nodes, the most likely first: those of members, and of nodes that have contacted
    /// this node but are not members yet. The address that a node has sent, and a hint, come before the one in a
    /// membership, which may be older. The address in the settings (`configured`) comes last. It helps if several nodes
    /// have moved and cannot find each other. `others` are included even if they are not members.
    fn addresses(
        &self,
        configured: &BTreeMap<NodeId, String>,
        others: &BTreeMap<NodeId, String>,
    ) -> BTreeMap<NodeId, Vec<String>> {
        let reported = self.reported.iter().filter(|(node, _)| !self.was_removed(**node));
        let reported = reported.map(|(node, said)| (node, &said.peer_address));
        let of_members = self.system_members().flat_map(|members| {
            let both = members.newest.members().iter().chain(members.applied.members());
            both.map(|(node, member)| (node, &member.address))
        });
        let mut all = BTreeMap::<NodeId, Vec<String>>::new();
        let others = others.iter().filter(|(node, _)| !self.was_removed(**node));
        let mapped = self.map.nodes.iter().map(|(node, known)| (node, &known.peer_address));
        for (node, address) in reported
            .chain(&self.hints)
            .chain(of_members)
            .chain(mapped)
            .chain(others)
        {
            let addresses = all.entry(*node).or_default();
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        for (node, addresses) in &mut all {
            let configured = configured
                .get(node)
                .filter(|configured| !addresses.contains(configured));
            addresses.extend(configured.cloned());
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: an old node called just after the start, and the log advised to delete the recovered data directory.
    #[test]
    fn a_recovered_node_knows_its_old_cluster_before_its_log_is_applied() {
        let mut state = State::default();
        state.logged_map.revision = 1;
        state.logged_map.predecessors.push(ClusterId(7));
        assert!(state.succeeds(ClusterId(7)));
        assert!(!state.succeeds(ClusterId(8)));
    }
}
