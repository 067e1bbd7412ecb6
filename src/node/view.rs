//! The status of a node.

use std::sync::{Arc, PoisonError};

use crate::map::ClusterMap;
use crate::network::describe_unconfirmed;
use crate::node::NodeHandle;
use crate::node::handle::Inner;
use crate::raft::Member;
use crate::status::{NodeInfo, NodeStatus, SecurityStatus};
use crate::storage::PeerLife;
use crate::types::{NodeId, PartitionId};

impl NodeHandle {
    /// This node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.config.node_id
    }

    /// The address at which this node connects to `peer`; `None` if it is not known.
    #[must_use]
    pub fn peer_address(&self, peer: NodeId) -> Option<String> {
        self.0.roster.peer_address(peer)
    }

    /// The address at which `peer` serves clients; `None` if it is not known.
    #[must_use]
    pub fn client_address(&self, peer: NodeId) -> Option<String> {
        self.0.inbound.address(peer)
    }

    /// The leader of a partition, if the replica of this node knows one.
    #[must_use]
    pub fn leader(&self, partition: PartitionId) -> Option<NodeId> {
        *self.0.partitions.get(partition.0 as usize)?.leader.borrow()
    }

    /// Waits until the replica of this node learns of a new leader that is not `old`. That may never happen.
    pub async fn wait_for_other_leader(&self, partition: PartitionId, old: NodeId) {
        if let Some(view) = self.0.partitions.get(partition.0 as usize) {
            let (mut leader, before) = (view.leader.clone(), self.leader(partition));
            let is_new = |leader: &Option<NodeId>| ![None, before, Some(old)].contains(leader);
            if leader.wait_for(is_new).await.is_ok() {
                return;
            }
        }
        std::future::pending().await
    }

    /// Whether the node has stopped to accept requests.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.failure.is_closed()
    }

    /// This node's id, peer address and priority.
    #[must_use]
    pub fn own_address(&self) -> (NodeId, String, u8) {
        let config = &self.0.config;
        (config.node_id, config.peer_address.clone(), config.priority)
    }

    /// The partitions in which this node is not yet a voter with its current address and priority.
    #[must_use]
    pub fn unsettled(&self) -> Vec<PartitionId> {
        let (node, address, priority) = self.own_address();
        self.0.roster.unsettled(node, &address, priority)
    }

    /// The number of starts of the node on its data directory.
    #[must_use]
    pub fn starts(&self) -> u64 {
        self.0.inbound.starts()
    }

    /// The last incarnation of `peer` that contacted this node, as stored on the disk; `None` if there was none.
    #[must_use]
    pub fn peer_life(&self, peer: NodeId) -> Option<PeerLife> {
        self.0.inbound.life(peer)
    }

    /// The leader of each partition with keys, as far as this node knows.
    #[must_use]
    pub fn leaders(&self) -> Vec<Option<NodeId>> {
        let partitions = self.0.partitions.iter().take(self.partitions() as usize);
        partitions.map(|view| *view.leader.borrow()).collect()
    }

    /// The latest cluster map that this node has.
    #[must_use]
    pub fn map(&self) -> Arc<ClusterMap> {
        self.0.roster.map()
    }

    /// Why the node does not take part in its cluster, or not completely. A text for users.
    fn waits_for(&self) -> String {
        let Inner { config, gate, .. } = &*self.0;
        let silent = gate.frames().unconfirmed();
        match gate.waits_for() {
            none if none.is_empty() && !silent.is_empty() => {
                format!("it {}", describe_unconfirmed(&silent, &config.peer_address))
            }
            reason => reason,
        }
    }

    /// The current status of the node.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        let Inner {
            config,
            gate,
            inbound,
            roster,
            partitions,
            ..
        } = &*self.0;
        let map = roster.map();
        let info = |(node, member): (NodeId, Member)| {
            let own = (node == config.node_id).then(|| config.client_address.clone());
            // After a restart, a node that is down is known only from the cluster map.
            let mapped = || Some(map.nodes.get(&node)?.client_address.clone());
            let client_address = own.or_else(|| inbound.address(node)).or_else(mapped);
            let Member { address, priority, .. } = member;
            NodeInfo {
                node,
                client_address: client_address.unwrap_or_default(),
                peer_address: address,
                priority,
                is_leaving: map.leaving.contains_key(&node),
            }
        };
        let mut partitions: Vec<_> = partitions
            .iter()
            .map(|view| view.status.lock().unwrap_or_else(PoisonError::into_inner).clone())
            .collect();
        NodeStatus {
            cluster: config.cluster.clone(),
            cluster_id: gate.cluster(),
            predecessors: map.predecessors.clone(),
            waits_for: self.waits_for(),
            security: SecurityStatus::default(),
            map_revision: map.revision,
            level: map.level,
            node_id: config.node_id,
            client_address: config.client_address.clone(),
            nodes: roster.members().into_iter().map(info).collect(),
            system: partitions.pop(),
            partitions,
            clocks_ahead: inbound.clocks_ahead(),
            state_bytes_max: config.state_bytes_max as u64,
        }
    }
}
