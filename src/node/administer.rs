//! Administration requests at a node: admission, removal, and transfer of leadership.

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::admin::{AdminReply, AdminRequest, Admission, BackupCursor, BackupStep, RemovalStep};
use crate::config::{NodeConfig, is_local};
use crate::error::{AdminError, PartitionError};
use crate::map::{ClusterMap, MapCommand, MapNode, MapOutcome, MapRefusal};
use crate::network::Roster as _;
use crate::node::NodeHandle;
use crate::node::directory::Directory;
use crate::partition::{self, AdminRefusal, Event};
use crate::types::{NodeId, PartitionId, list_nodes};
use crate::wire::{decode_map_command, encode_map_command};

impl NodeHandle {
    /// Executes an administration request; only the leader of a partition can.
    ///
    /// # Errors
    /// [`AdminError`]. The request had no effect, except with [`AdminError::Unknown`], where this is not known.
    pub async fn administer(&self, request: AdminRequest) -> Result<AdminReply, AdminError> {
        match request {
            AdminRequest::Admit { id, node } => self.admit(id, node).await,
            AdminRequest::Remove(node, RemovalStep::Check(partition)) => self.check_removal(partition, node).await,
            AdminRequest::Remove(node, RemovalStep::Begin) => self.begin_removal(node).await,
            AdminRequest::Remove(node, RemovalStep::Watch) => self.watch_removal(node).await,
            AdminRequest::Remove(node, RemovalStep::Cancel) => self.command(MapCommand::Keep { id: node }).await,
            AdminRequest::Remove(node, RemovalStep::Drain) => self.drain(node).await,
            AdminRequest::Remove(node, RemovalStep::WatchDrain) => self.watch_drain(node).await,
            // If the request came through a port, `Entrance::administer` has answered it already.
            AdminRequest::Status(node) if node == self.id() => Ok(AdminReply::Status(Box::new(self.status()))),
            AdminRequest::Backup(BackupStep::Open(partition)) => {
                self.open_copy(partition).await.map(AdminReply::Backup)
            }
            AdminRequest::Backup(BackupStep::Read(cursor)) if cursor.node == self.id() => {
                self.read_copy(cursor).await.map(AdminReply::Backup)
            }
            AdminRequest::Status(node) | AdminRequest::Backup(BackupStep::Read(BackupCursor { node, .. })) => Err(
                AdminError::Unreachable(format!("node {} cannot reach node {node}", self.id())),
            ),
            AdminRequest::TransferLeader(partition, to) => self.transfer_leader(partition, to).await,
        }
    }

    async fn admit(&self, id: Option<NodeId>, node: MapNode) -> Result<AdminReply, AdminError> {
        let config = &self.0.config;
        if config.peer_listen.is_none() {
            return Err(AdminError::Refused(format!(
                "node {} at {} does not listen for peers; restart it with --peer-listen and an address that the new node can reach",
                config.node_id, config.client_address
            )));
        }
        if let Some(why) = local_address(config, &node) {
            return Err(AdminError::Refused(why));
        }
        match self.change_map(&MapCommand::Admit { id, node }).await? {
            MapOutcome::Admitted(node_id) => Ok(AdminReply::Admitted(Admission {
                node_id,
                cluster_id: self.0.roster.map().cluster,
                cluster: config.cluster.clone(),
                partitions: config.partitions,
            })),
            MapOutcome::Refused(refusal) => Err(refusal.into()),
            MapOutcome::Done => Err(AdminError::Unknown(
                "the cluster map returned an outcome of the wrong kind".to_owned(),
            )),
        }
    }

    async fn command(&self, command: MapCommand) -> Result<AdminReply, AdminError> {
        match self.change_map(&command).await? {
            MapOutcome::Refused(refusal) => Err(refusal.into()),
            MapOutcome::Done | MapOutcome::Admitted(_) => Ok(AdminReply::Done),
        }
    }

    async fn begin_removal(&self, node: NodeId) -> Result<AdminReply, AdminError> {
        let _alone = self.0.emptying.lock().await;
        let map = self.read_map().await?;
        check_live_nodes(&map, node, &self.0.directory)?;
        self.command(MapCommand::Remove { id: node }).await
    }

    async fn drain(&self, node: NodeId) -> Result<AdminReply, AdminError> {
        let _alone = self.0.emptying.lock().await;
        let map = self.read_map().await?;
        check_live_nodes(&map, node, &self.0.directory)?;
        self.command(MapCommand::Drain { id: node }).await?;
        Ok(AdminReply::Begun)
    }

    async fn check_removal(&self, partition: PartitionId, node: NodeId) -> Result<AdminReply, AdminError> {
        // Only the leader of the system partition knows that there is no such node: the map of any other node may be
        // old.
        if partition == self.0.mailboxes.system() {
            let map = self.read_map().await?;
            if map.is_founded() && !map.nodes.contains_key(&node) && !map.has_forgotten(node) {
                return Err(MapRefusal::NotMember(node).into());
            }
        }
        let checked = self.order(partition, |reply| Event::CheckRemoval { node, reply }).await;
        let name = |why: String| AdminError::Refused(format!("{} needs node {node}: {why}", self.name(partition)));
        match checked {
            Ok(()) => Ok(AdminReply::Removable {
                of: self.0.mailboxes.system().0 + 1,
            }),
            Err(AdminError::Refused(why)) => Err(name(why)),
            Err(error) => Err(error),
        }
    }

    fn name(&self, partition: PartitionId) -> String {
        if partition == self.0.mailboxes.system() {
            "the system partition".to_owned()
        } else {
            format!("partition {partition}")
        }
    }

    async fn watch_removal(&self, node: NodeId) -> Result<AdminReply, AdminError> {
        let map = self.read_map().await?;
        if map.leaving.contains_key(&node) {
            Ok(AdminReply::Begun)
        } else if map.nodes.contains_key(&node) {
            Err(AdminError::Refused(format!("the removal of node {node} was cancelled")))
        } else if map.has_forgotten(node) && !self.0.roster.was_removed(node) {
            // The system partition still has the node as a learner. Peers accept it until it is removed there too.
            Ok(AdminReply::Begun)
        } else {
            Ok(AdminReply::Done)
        }
    }

    async fn watch_drain(&self, node: NodeId) -> Result<AdminReply, AdminError> {
        let map = self.read_map().await?;
        if map.takes_replicas(node) {
            return Err(AdminError::Refused(format!(
                "node {node} is not being drained; the draining was cancelled or never began"
            )));
        }
        Ok(map
            .partitions_on(node)
            .next()
            .map_or(AdminReply::Done, |_| AdminReply::Begun))
    }

    async fn transfer_leader(&self, partition: PartitionId, to: Option<NodeId>) -> Result<AdminReply, AdminError> {
        let to = self
            .order(partition, |reply| Event::TransferLeader { to, reply })
            .await?;
        Ok(AdminReply::HandingOverTo(to))
    }

    async fn order<T: Send + 'static>(
        &self,
        partition: PartitionId,
        event: impl FnOnce(partition::AdminCallback<T>) -> Event,
    ) -> Result<T, AdminError> {
        let mailbox = self.0.mailboxes.get(partition);
        let mailbox = mailbox.ok_or(AdminError::NoPartition(partition, self.0.mailboxes.partitions()))?;
        let (sender, receiver) = oneshot::channel();
        mailbox.order(Box::new(move |result| drop(sender.send(result))), event);
        match receiver.await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(AdminRefusal::NotLeader(error))) => Err(self.0.locate(error).into()),
            Ok(Err(refusal)) if refusal.is_passing() => Err(AdminError::NotNow(refusal.to_string())),
            Ok(Err(refusal)) => Err(AdminError::Refused(refusal.to_string())),
            Err(_) => Err(AdminError::Unknown("the partition stopped".to_owned())),
        }
    }

    /// Changes the cluster map, if this node leads the system partition.
    ///
    /// The command is decoded here before it enters the log: a replica that cannot decode an entry stops, and stops
    /// again at each start.
    pub(super) async fn change_map(&self, command: &MapCommand) -> Result<MapOutcome, AdminError> {
        let command = encode_map_command(command);
        decode_map_command(&command).map_err(|error| AdminError::Refused(error.to_string()))?;
        let changed = self.request_system(|mailbox, reply| mailbox.propose(command, reply));
        Ok(changed.await?)
    }

    /// The current cluster map, if this node leads the system partition.
    async fn read_map(&self) -> Result<ClusterMap, PartitionError> {
        self.request_system(|mailbox, reply| mailbox.query(Bytes::new(), reply))
            .await
    }
}

/// Refuses to drain or remove a live `node` if other nodes are down, and the rest are too few for the replication. The
/// map cannot check this.
fn check_live_nodes(map: &ClusterMap, node: NodeId, directory: &Directory) -> Result<(), AdminError> {
    let missing = map.missing_targets(node, |id| directory.health(id));
    if missing.is_empty() || !map.takes_replicas(node) || !directory.is_live(node) {
        return Ok(());
    }
    if let Some(new) = missing.iter().find(|id| directory.is_new(**id)) {
        return Err(AdminError::NotNow(format!("node {new} has not sent a heartbeat yet")));
    }
    // The removal of the missing nodes would also complete the one that waits for them.
    let advice = match map.leaving.keys().next() {
        Some(leaving) => format!("Node {leaving} is being removed already; `kapu node keep {leaving}` cancels that"),
        None => "Start or repair the missing nodes, or remove them first".to_owned(),
    };
    Err(AdminError::Refused(format!(
        "fewer than {} working nodes would be left without node {node}: node {} is down or stopping, has a hung disk, or \
         cannot receive. {advice}",
        map.replication,
        list_nodes(&missing)
    )))
}

/// Why a node on another machine cannot be added: it, or the clients that it refers to this node, could not connect to
/// this node.
fn local_address(own: &NodeConfig, new: &MapNode) -> Option<String> {
    let addresses = [&own.peer_address, &own.client_address];
    let local = addresses.into_iter().find(|address| is_local(address))?;
    (!is_local(&new.peer_address)).then(|| {
        format!(
            "only the machine of node {0} can connect to {local}, but the new node is at {1}; restart node {0} with --listen and --peer-listen, and \
             addresses that other machines can reach. If it listens on a wildcard address, also give --advertise and --peer-advertise \
             (NodeConfig::client_address and NodeConfig::peer_address)",
            own.node_id, new.peer_address
        )
    })
}

impl From<MapRefusal> for AdminError {
    fn from(refusal: MapRefusal) -> Self {
        match refusal {
            MapRefusal::NotFounded => Self::NotNow(refusal.to_string()),
            refusal => Self::Refused(refusal.to_string()),
        }
    }
}

impl From<PartitionError> for AdminError {
    fn from(error: PartitionError) -> Self {
        match error {
            PartitionError::NotLeader(error) => error.into(),
            PartitionError::Overloaded(_) | PartitionError::Full(_) | PartitionError::Expired => {
                Self::NotNow(error.to_string())
            }
            PartitionError::Stopping => Self::Unreachable(error.to_string()),
            PartitionError::NoPartition(..) | PartitionError::LongCommand(_) => Self::Refused(error.to_string()),
            PartitionError::Unknown(_) | PartitionError::WrongType => Self::Unknown(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::ELECTION_TICKS;

    /// Checks the removal of `node`, when the members have been known for `ticks`.
    fn check(nodes: u64, node: u64, silent: &[u64], ticks: u32) -> Result<(), AdminError> {
        let map = ClusterMap {
            nodes: (1..=nodes).map(|id| (NodeId(id), MapNode::default())).collect(),
            replication: 3,
            ..ClusterMap::default()
        };
        let directory = Directory::new(&NodeConfig::newcomer(NodeId(1), "a:1"));
        directory.set_map(&map);
        (0..ticks).for_each(|_| directory.tick());
        for id in (1..=nodes).filter(|id| !silent.contains(id)) {
            directory.record(NodeId(id), &[], false);
        }
        check_live_nodes(&map, NodeId(node), &directory)
    }

    /// Symptom: one of four nodes was dead, and the operator removed a live one. The next failure stopped all locks.
    #[test]
    fn dead_nodes_are_no_room_for_replicas() {
        let check = |nodes, node, dead| check(nodes, node, dead, 2 * ELECTION_TICKS);
        assert!(matches!(check(4, 1, &[4]), Err(AdminError::Refused(_))));
        assert!(check(4, 4, &[4]).is_ok() && check(5, 1, &[4]).is_ok() && check(3, 1, &[]).is_ok());
    }

    /// Symptom: while one removal waited for a dead node, a second one was accepted. The locks were then on one disk.
    #[test]
    fn dead_nodes_also_prevent_a_removal_that_leaves_fewer_than_three() {
        assert!(matches!(
            check(3, 2, &[3], 2 * ELECTION_TICKS),
            Err(AdminError::Refused(_))
        ));
    }

    /// Symptom: `kapu node list` showed a new node as up to date, but a removal was refused because that node did not
    /// reply. Cause: it had got its entries before its first heartbeat was due.
    #[test]
    fn a_removal_waits_for_the_first_heartbeat_of_a_new_node() {
        assert!(check(4, 1, &[4], 1).is_err_and(|error| error.is_retryable()));
    }

    #[test]
    fn a_node_whose_own_addresses_are_local_adds_no_node_on_another_machine() {
        let own = |client: &str, peer: &str| NodeConfig {
            client_address: client.to_owned(),
            ..NodeConfig::voter(NodeId(1), &BTreeMap::from([(NodeId(1), peer.to_owned())]))
        };
        let new = |peer: &str| MapNode {
            peer_address: peer.to_owned(),
            ..MapNode::default()
        };
        let remote = new("10.0.0.2:2071");
        for (client, peer, named) in [
            ("0.0.0.0:2070", "10.0.0.1:2071", "0.0.0.0:2070"),
            ("127.0.0.1:2070", "10.0.0.1:2071", "127.0.0.1:2070"),
            ("10.0.0.1:2070", "127.0.0.1:2071", "127.0.0.1:2071"),
        ] {
            let why = local_address(&own(client, peer), &remote).unwrap();
            assert!(why.contains(named) && why.contains("--listen"), "{why}");
        }
        assert_eq!(local_address(&own("10.0.0.1:2070", "10.0.0.1:2071"), &remote), None);
        let neighbour = new("127.0.0.1:3071");
        assert_eq!(
            local_address(&own("127.0.0.1:2070", "127.0.0.1:2071"), &neighbour),
            None
        );
    }
}
