//! The status of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::clock::millis;
use crate::config::NodeConfig;
use crate::error::NotLeader;
use crate::map::ClusterMap;
use crate::network::describe_unconfirmed;
use crate::node::NodeHandle;
use crate::node::handle::Inner;
use crate::raft::{Membership, Role};
use crate::status::{Findings, NodeInfo, NodeStatus, PartitionStatus};
use crate::storage::PeerLife;
use crate::types::{ClusterId, NodeId, PartitionId, Term, list_nodes};

impl NodeHandle {
    /// The settings of this node.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.0.config
    }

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

    /// The client addresses of nodes that have called this one from another cluster with the same name.
    #[must_use]
    pub fn foreign_callers(&self) -> Vec<String> {
        self.0.inbound.foreign_callers()
    }

    /// The leader of a partition, if this node knows one. It needs no replica for that.
    #[must_use]
    pub fn leader(&self, partition: PartitionId) -> Option<NodeId> {
        self.0.leader(partition)
    }

    /// The latest term of a partition that this node knows. It needs no replica for that.
    #[must_use]
    pub fn term(&self, partition: PartitionId) -> Term {
        self.0.term(partition)
    }

    /// A refusal that names the leader of a partition, if that is known. It is for other nodes: it has no client
    /// address, and may name this node.
    pub(crate) fn not_leader_for_peer(&self, partition: PartitionId) -> NotLeader {
        NotLeader {
            leader: self.0.leader_hint(partition),
            ..NotLeader::without_leader(partition, self.partitions())
        }
    }

    /// Waits until this node learns of a new leader that is not `old`. That may never happen.
    pub async fn wait_for_other_leader(&self, partition: PartitionId, old: NodeId) {
        let before = self.leader(partition);
        if self
            .await_leader(partition, |leader| leader != old && Some(leader) != before)
            .await
            .is_none()
        {
            std::future::pending().await
        }
    }

    /// Waits for a wanted leader; `None` if the partition has stopped or does not exist.
    pub(super) async fn await_leader(
        &self,
        partition: PartitionId,
        is_wanted: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let mut own = self.0.partitions.get(partition.0 as usize)?.leader.clone();
        let mut others = self.0.directory.new_leaders(partition)?;
        loop {
            if let Some(leader) = self.leader(partition).filter(|leader| is_wanted(*leader)) {
                return Some(leader);
            }
            tokio::select! {
                biased;
                changed = own.changed() => changed.ok()?,
                changed = others.changed() => changed.ok()?,
            }
        }
    }

    /// Whether the node has begun to stop, or has failed.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.directory.has_begun_to_stop() || self.0.failure.is_closed()
    }

    /// This node's id, peer address and priority.
    #[must_use]
    pub fn own_address(&self) -> (NodeId, String, u8) {
        let config = &self.0.config;
        (config.node_id, config.peer_address.clone(), config.priority)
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
        (0..self.partitions())
            .map(|partition| self.leader(PartitionId(partition)))
            .collect()
    }

    /// The missing voters of each partition with keys that has no majority without this node. They are down, are
    /// stopping, have a hung disk, or have not connected yet. Partitions with one or two voters always need each of
    /// them, and do not count.
    #[must_use]
    pub fn partitions_that_need_this_node(&self) -> Vec<Vec<NodeId>> {
        let (own, Inner { directory, inbound, .. }) = (self.id(), &*self.0);
        // `is_live` alone is too slow here. It stays true for two election timeouts after a node has stopped, and it is
        // false until the first heartbeat of a new node.
        let is_available = |node| inbound.has_stream_from(node) && directory.may_be_live(node);
        let missing_in = |members: &Membership| {
            let missing = Vec::from_iter(members.voters().filter(|node| *node != own && !is_available(*node)));
            let needs_this_node = members.has_vote(own)
                && members.reached(|node| node != own)
                && !members.reached(|node| node != own && !missing.contains(&node));
            needs_this_node.then_some(missing)
        };
        let replicas = self.status().partitions;
        replicas
            .iter()
            .filter_map(|replica| missing_in(&replica.membership))
            .collect()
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
            none if none.is_empty() && self.0.directory.own_disk_hangs() => {
                "its disk does not complete writes or reads; see \"A disk hangs\" in OPERATIONS.md".to_owned()
            }
            none if none.is_empty() && !silent.is_empty() => {
                format!("it {}", describe_unconfirmed(&silent, &config.peer_address))
            }
            none if none.is_empty() && self.0.state_writes.hangs() => {
                "its disk does not complete the writes to the state store, so its Raft log grows; see \"A disk hangs\" in OPERATIONS.md".to_owned()
            }
            reason => reason,
        }
    }

    fn nodes(&self, map: &ClusterMap) -> Vec<NodeInfo> {
        let info = |node, peer_address, priority| {
            let own = (node == self.id()).then(|| self.0.config.client_address.clone());
            // After a restart, a node that is down is known only from the cluster map.
            let known = map.nodes.get(&node).cloned().unwrap_or_default();
            let info = NodeInfo {
                node,
                client_address: own
                    .or_else(|| self.client_address(node))
                    .unwrap_or(known.client_address),
                peer_address,
                priority,
                is_leaving: map.leaving.contains_key(&node),
                is_draining: map.draining.contains(&node),
                zone: known.zone,
                level: known.level,
                is_unheard: node != self.id() && !self.0.directory.hears(node),
                ..NodeInfo::default()
            };
            (node, info)
        };
        let mapped = map
            .nodes
            .iter()
            .map(|(node, known)| info(*node, known.peer_address.clone(), known.priority));
        let members = self
            .0
            .roster
            .members()
            .into_iter()
            .map(|(node, member)| info(node, member.address, member.priority));
        let mut nodes: BTreeMap<_, _> = mapped.chain(members).collect();
        for node in map
            .placements
            .iter()
            .flat_map(|placement| placement.incoming.iter().chain(&placement.outgoing))
        {
            nodes.entry(*node).and_modify(|info| info.moves += 1);
        }
        for (report, placement) in self
            .0
            .directory
            .reports()
            .into_iter()
            .zip(&map.placements)
            .take(self.partitions() as usize)
        {
            if let Some(report) = report {
                nodes.entry(report.leader).and_modify(|info| info.load += report.load);
            }
            for node in placement.voters.iter().chain(&placement.outgoing) {
                nodes.entry(*node).and_modify(|info| {
                    info.replicas += 1;
                    info.leaderless += u32::from(report.is_none());
                });
            }
        }
        nodes.into_values().collect()
    }

    /// The current status of the node.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        let partitions = self.0.partitions.iter().map(|view| match view.status() {
            // An only voter stays the leader of its partition, but serves nothing.
            status if status.role == Role::Leader && self.0.is_suspended() => PartitionStatus {
                role: Role::Follower,
                leader: None,
                followers: Arc::default(),
                ..status
            },
            status if status.has_state() => PartitionStatus {
                is_catching_up: self.lags(&status),
                ..status
            },
            PartitionStatus { partition, .. } => PartitionStatus {
                partition,
                leader: self.leader(partition),
                ..PartitionStatus::default()
            },
        });
        let mut partitions: Vec<_> = partitions.collect();
        NodeStatus {
            system: partitions.pop(),
            partitions,
            ..self.brief_status()
        }
    }

    /// As [`PartitionStatus::is_catching_up`]. After a start, a follower lags until its leader has said what is
    /// committed.
    fn lags(&self, replica: &PartitionStatus) -> bool {
        let lacks_entries = match self.0.directory.due_entry(replica.partition) {
            Some(due) => replica.last < due,
            None => self.leader(replica.partition).is_some_and(|leader| leader != self.id()),
        };
        lacks_entries && replica.membership.has_vote(self.id())
    }

    /// Why the node is not ready. `None` if it belongs to a cluster, is not suspended, knows a leader of each partition
    /// that it stores, and knows at least one leader. If it leads nothing, one of its peers must be live. None of its
    /// replicas may lag, and a new node must vote, because Kubernetes stops the next node when this one is ready.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        if self.0.gate.cluster() == ClusterId::default() {
            return Some(format!("this node belongs to no cluster yet: {}", self.waits_for()));
        }
        if self.0.is_suspended() {
            return Some(format!("this node serves nothing: {}", self.waits_for()));
        }
        let leaders = self.leaders();
        let knows_none = leaders.iter().all(Option::is_none);
        let mut all = leaders.iter().zip(&self.0.partitions);
        let missing = all.position(|(leader, view)| leader.is_none() && (knows_none || view.status().has_state()));
        let Some(partition) = missing else {
            return self.not_ready_with_leaders(&leaders).map(str::to_owned);
        };
        let reason = match knows_none {
            true => "this node knows no leader of any partition".to_owned(),
            false => format!("this node knows no leader of partition {partition}"),
        };
        let map = self.map();
        let others = map.nodes.keys().filter(|node| **node != self.id());
        let silent = Vec::from_iter(others.filter(|node| !self.0.directory.hears(**node)));
        Some(match silent.is_empty() {
            true => reason,
            false => format!("{reason}, and gets no heartbeats from node {}", list_nodes(silent)),
        })
    }

    /// The reasons that remain if the node knows all leaders.
    fn not_ready_with_leaders(&self, leaders: &[Option<NodeId>]) -> Option<&'static str> {
        if self.is_cut_off(leaders) {
            Some(
                "this node has no usable peer: its messages do not arrive, or all other nodes are stopping or have \
                 hung disks; see `kapu status`",
            )
        } else if self.is_joining() {
            Some("this node is new, and partitions with too few voters still wait for it; see `kapu status --check`")
        } else {
            let lags = self.0.partitions.iter().any(|view| self.lags(&view.status()));
            lags.then_some("this node must still catch up; see `kapu status`")
        }
    }

    /// Whether this node leads nothing and has no usable peer. A peer that gets no heartbeats from this node reports
    /// itself as impaired, so this also detects a node that can receive but not send.
    fn is_cut_off(&self, leaders: &[Option<NodeId>]) -> bool {
        let is_usable_peer = |node: &NodeId| *node != self.id() && self.0.directory.may_be_live(*node);
        let is_usable_leader = |leader: &NodeId| *leader == self.id() || is_usable_peer(leader);
        !leaders.iter().flatten().any(is_usable_leader) && !self.map().nodes.keys().any(is_usable_peer)
    }

    /// The status without the partitions.
    #[must_use]
    pub fn brief_status(&self) -> NodeStatus {
        let Inner {
            config,
            gate,
            inbound,
            roster,
            ..
        } = &*self.0;
        let map = roster.map();
        // Inside of the struct, the mutex would stay locked until its end, and each heartbeat would wait.
        let disk_is_slow = self.0.directory.slow_disks().own().is_slow;
        NodeStatus {
            cluster: config.cluster.clone(),
            cluster_id: gate.cluster(),
            predecessors: map.predecessors.clone(),
            waits_for: self.waits_for(),
            findings: Findings::default(),
            map_revision: map.revision,
            level: map.level,
            node_id: config.node_id,
            log_engine: self.0.log_engine.to_owned(),
            disk_is_slow,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            client_address: config.client_address.clone(),
            nodes: self.nodes(&map),
            replication: u32::try_from(map.replication).expect("at most REPLICATION_MAX"),
            system: None,
            partitions: Vec::new(),
            clocks_ahead: inbound.clocks_ahead(),
            state_bytes_max: config.state_bytes_max as u64,
            election_timeout_ms: millis(config.election_timeout()),
            snapshot_bytes: self.0.snapshots.received_bytes(),
        }
    }
}
