//! The effect of each command on the cluster map.

use std::sync::Arc;

use super::{ClusterMap, MapCommand, MapNode, MapOutcome, MapRefusal, Placement, TooOld};
use crate::config::REPLICATION_DEFAULT;
use crate::limits;
use crate::types::{ClusterId, FeatureLevel, NodeId, PartitionId, StorageId};

/// Whether the map has changed, or the reason for a refusal.
type Step = Result<bool, MapRefusal>;

impl ClusterMap {
    /// Applies one command.
    pub fn apply(&mut self, command: &MapCommand) -> MapOutcome {
        let done = match command {
            MapCommand::Found { .. } => Ok(self.found(command)),
            _ if !self.is_founded() => Err(MapRefusal::NotFounded),
            MapCommand::Admit { id, node } => return self.admit(*id, node),
            MapCommand::Update { id, node } => self.update(*id, node),
            MapCommand::Remove { id } => self.remove(*id),
            MapCommand::Drain { id } => self.drain(*id),
            MapCommand::Place {
                revision,
                moved,
                voters,
            } => Ok(*revision == self.revision && self.place(moved, voters)),
            MapCommand::Keep { id } => self.keep(*id),
            MapCommand::Forget { id, since } => Ok(self.forget(*id, *since)),
            MapCommand::Recover { id, cluster } => self.recover(*id, *cluster),
            MapCommand::Raise { level } => Ok(self.raise(*level)),
        };
        match done {
            Ok(is_changed) => {
                self.revision += u64::from(is_changed);
                MapOutcome::Done
            }
            Err(refusal) => MapOutcome::Refused(refusal),
        }
    }

    fn found(&mut self, command: &MapCommand) -> bool {
        let MapCommand::Found {
            cluster,
            partitions,
            nodes,
        } = command
        else {
            return false;
        };
        if self.is_founded() {
            return false;
        }
        let founders: Vec<_> = nodes.keys().copied().collect();
        let first = |partition| Arc::new(Placement::first(&founders, partition, *partitions));
        *self = Self {
            cluster: *cluster,
            predecessors: Vec::new(),
            revision: 0,
            level: FeatureLevel::default(),
            partitions: *partitions,
            nodes: nodes.clone(),
            given: nodes.keys().copied().collect(),
            replication: REPLICATION_DEFAULT,
            placements: PartitionId::all(*partitions).map(first).collect(),
            ..Self::default()
        };
        self.level = self.lowest_level();
        true
    }

    fn admit(&mut self, wanted: Option<NodeId>, node: &MapNode) -> MapOutcome {
        match self.node_of(node.storage_id) {
            Some(id) if wanted.is_some_and(|wanted| wanted != id) => MapOutcome::Refused(MapRefusal::DiskInUse(id)),
            Some(id) if self.leaving.contains_key(&id) => MapOutcome::Refused(MapRefusal::Leaving(id)),
            Some(id) => {
                self.relocate(id, node);
                MapOutcome::Admitted(id)
            }
            None => match self.choose_id(wanted).and_then(|id| self.add(id, node)) {
                Ok(id) => MapOutcome::Admitted(id),
                Err(refusal) => MapOutcome::Refused(refusal),
            },
        }
    }

    /// Updates the addresses of a node that was admitted before, for example after a typing error.
    fn relocate(&mut self, id: NodeId, now: &MapNode) {
        let is_new =
            |known: &&mut MapNode| known.client_address != now.client_address || known.peer_address != now.peer_address;
        if let Some(known) = self.nodes.get_mut(&id).filter(is_new) {
            known.client_address.clone_from(&now.client_address);
            known.peer_address.clone_from(&now.peer_address);
            self.renew_placements(id);
            self.revision += 1;
        }
    }

    fn node_of(&self, storage_id: StorageId) -> Option<NodeId> {
        let mut nodes = self.nodes.iter();
        let (id, _) = nodes.find(|(_, node)| storage_id.0 > 0 && node.storage_id == storage_id)?;
        Some(*id)
    }

    /// The id of a new node.
    fn choose_id(&self, wanted: Option<NodeId>) -> Result<NodeId, MapRefusal> {
        let highest = self.given.highest();
        match wanted {
            None => Ok(NodeId(highest.0.saturating_add(1))),
            Some(id) if self.nodes.contains_key(&id) => Err(MapRefusal::IdInUse(id)),
            Some(id) if self.given.contains(id) => Err(MapRefusal::IdRemoved(id)),
            Some(id) if id.0 > highest.0.saturating_add(limits::NODE_ID_AHEAD_MAX) => {
                Err(MapRefusal::IdTooHigh { id, highest })
            }
            Some(id) => Ok(id),
        }
    }

    fn add(&mut self, id: NodeId, node: &MapNode) -> Result<NodeId, MapRefusal> {
        let mut nodes = self.nodes.iter();
        if let Some((&id, _)) = nodes.find(|(_, other)| other.peer_address == node.peer_address) {
            let address = node.peer_address.clone();
            return Err(MapRefusal::AddressInUse { id, address });
        }
        if self.nodes.len() >= limits::NODES_MAX {
            return Err(MapRefusal::Full);
        }
        if node.level.max(FeatureLevel::LOWEST) < self.level {
            return Err(MapRefusal::TooOld(TooOld {
                node: node.level,
                cluster: self.level,
            }));
        }
        self.nodes.insert(id, node.clone());
        self.given.insert(id);
        self.renew_placements(id);
        self.agree_on_replication();
        self.revision += 1;
        Ok(id)
    }

    /// Two nodes may have the same address for some time, if they have swapped their addresses: each node reports its
    /// own.
    fn update(&mut self, id: NodeId, now: &MapNode) -> Step {
        let refusal = self.missing(id);
        let known = self.nodes.get_mut(&id).ok_or(refusal)?;
        // A restart without the setting keeps the zone.
        let zone = if now.zone.is_empty() { &known.zone } else { &now.zone }.clone();
        let now = &MapNode { zone, ..now.clone() };
        let is_same_disk = known.storage_id == now.storage_id || known.storage_id == StorageId(0);
        // A message from an earlier incarnation may be processed late.
        if !is_same_disk || now.incarnation < known.incarnation || known == now {
            return Ok(false);
        }
        let needs_new_membership = known.peer_address != now.peer_address || known.priority != now.priority;
        known.clone_from(now);
        if needs_new_membership {
            self.renew_placements(id);
        }
        self.agree_on_replication();
        Ok(true)
    }

    /// It takes most nodes to raise the replication, and all to lower it. So one wrong setting changes nothing.
    fn agree_on_replication(&mut self) {
        let mut wanted: Vec<_> = self
            .nodes
            .values()
            .map(|node| node.replication.unwrap_or(self.replication))
            .collect();
        wanted.sort_unstable();
        let last = wanted.len() - 1;
        self.replication = self.replication.clamp(wanted[last / 2], wanted[last]);
    }

    /// Whether the other nodes can take all replicas.
    fn has_room_without(&self, id: NodeId) -> bool {
        self.nodes
            .keys()
            .filter(|node| **node != id && self.takes_replicas(**node))
            .count()
            >= self.replication
    }

    fn drain(&mut self, id: NodeId) -> Step {
        if !self.nodes.contains_key(&id) {
            return Err(self.missing(id));
        }
        if !self.has_room_without(id) {
            return Err(MapRefusal::NoRoom(id, self.replication));
        }
        Ok(self.draining.insert(id))
    }

    fn remove(&mut self, id: NodeId) -> Step {
        if self.leaving.contains_key(&id) || self.has_forgotten(id) {
            return Ok(false);
        }
        if !self.nodes.contains_key(&id) {
            return Err(MapRefusal::NotMember(id));
        }
        if self.leaving.len() + 1 == self.nodes.len() {
            return Err(MapRefusal::LastNode(id));
        }
        if let Some(&drained) = self.draining.iter().find(|node| self.stays(**node))
            && self.takes_replicas(id)
            && !self.has_room_without(id)
        {
            return Err(MapRefusal::NeedsDrained { id, drained });
        }
        self.leaving.insert(id, self.revision + 1);
        Ok(true)
    }

    fn keep(&mut self, id: NodeId) -> Step {
        if !self.nodes.contains_key(&id) {
            return Err(self.missing(id));
        }
        Ok(self.leaving.remove(&id).is_some() | self.draining.remove(&id))
    }

    fn forget(&mut self, id: NodeId, since: u64) -> bool {
        // Leaders of earlier versions propose this while the node still votes in the system partition.
        let system = self.system();
        let mut voters = self.placement(system).voters.clone();
        voters.retain(|voter| *voter != id);
        if self.leaving.get(&id) != Some(&since) || self.has_keys_on(id) || voters.is_empty() {
            return false;
        }
        self.leaving.remove(&id);
        self.nodes.remove(&id);
        self.draining.remove(&id);
        self.set_voters(system, &voters);
        self.renew_placements(id);
        self.agree_on_replication();
        true
    }

    fn recover(&mut self, id: NodeId, cluster: ClusterId) -> Step {
        if self.cluster == cluster {
            return Ok(false);
        }
        if !self.nodes.contains_key(&id) {
            return Err(self.missing(id));
        }
        self.predecessors
            .insert(0, std::mem::replace(&mut self.cluster, cluster));
        self.predecessors.truncate(limits::PREDECESSORS_MAX);
        self.nodes.retain(|node, _| *node == id);
        self.leaving.clear();
        self.draining.clear();
        // Clients ignore a map that is older than theirs.
        self.revision += limits::REVISIONS_SKIPPED;
        self.placements.fill(Arc::new(Placement {
            voters: vec![id],
            revision: self.revision + 1,
            ..Placement::default()
        }));
        Ok(true)
    }

    fn raise(&mut self, level: FeatureLevel) -> bool {
        if level <= self.level || level > self.lowest_level() {
            return false;
        }
        self.level = level;
        true
    }

    fn missing(&self, id: NodeId) -> MapRefusal {
        if self.given.contains(id) {
            MapRefusal::Removed(id)
        } else {
            MapRefusal::NotMember(id)
        }
    }
}
