//! The creation of a cluster by nodes with new disks, without a leader.
//!
//! Each new node sends a [`Greeting`] to all founders in its settings. It contains the expected founders, the number of
//! partitions, and the disk of the sender. After a node has received the greetings of all founders, it computes the
//! cluster id from their disks, and durably *pledges* itself to it. The node becomes a member and its partitions start
//! when all founders have reported a pledge to the same id, or when one founder reports that it is a member. So a
//! cluster exists only after all founders took part, and each of them knows the disks of all others from the start.
//!
//! A node may crash at any time. After a restart it is still new, pledged or a member, and continues from there. If a
//! founder loses its disk between pledge and membership, the founding cannot complete, because the others are pledged
//! to the lost disk. No request was acknowledged by then, so the operator can start all founders with empty disks.
//!
//! Founders that are excluded by `--found-without` are contacted too. If one of them belongs to a cluster, the others
//! have lost their disks, and no cluster is founded.
//!
//! A node that founds its cluster alone waits for a moment. If it is not new, but a member that has lost its disk, the
//! other members contact it meanwhile, and no second cluster is founded.
//!
//! This module does not send or write anything; [`super::Gate`] does.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits;
use crate::storage::{Founded, Origin, advice};
use crate::types::{ClusterId, NodeId, StorageId, list_nodes};
use crate::wire::frame::Greeting;

/// The state of the founding at one founder.
#[derive(Debug)]
pub struct Founding {
    own: NodeId,
    disk: StorageId,
    name: String,
    partitions: u32,
    /// All founders with their addresses, including this node. Empty for a node that is to be added to a running
    /// cluster.
    founders: BTreeMap<NodeId, String>,
    origin: Origin,
    received: BTreeMap<NodeId, Received>,
    /// The number of failed connections to each founder since its first message.
    failures: BTreeMap<NodeId, u32>,
    /// The excluded founders.
    absent: BTreeMap<NodeId, Absent>,
    /// Whether this node founds its cluster alone, and still waits for members that know it.
    is_waiting: bool,
}

/// An excluded founder.
#[derive(Clone, Debug)]
struct Absent {
    address: String,
    /// The number of attempts to contact it without an answer about its cluster.
    tries: u32,
    /// The cluster that it belongs to.
    cluster: Option<ClusterId>,
}

/// The last message of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// It does not belong to a cluster yet.
    New(StorageId, Greeting),
    /// It belongs to this cluster. The text is its client address.
    Member(ClusterId, String),
}

impl Founding {
    /// For node `own` with the disk `disk`, whose stored state is `origin`.
    #[must_use]
    pub const fn new(
        own: (NodeId, StorageId),
        name: String,
        partitions: u32,
        founders: BTreeMap<NodeId, String>,
        origin: Origin,
    ) -> Self {
        Self {
            own: own.0,
            disk: own.1,
            name,
            partitions,
            founders,
            origin,
            received: BTreeMap::new(),
            failures: BTreeMap::new(),
            absent: BTreeMap::new(),
            is_waiting: false,
        }
    }

    /// If this node founds its cluster alone, it does so only after [`Founding::end_wait`].
    #[must_use]
    pub fn waiting(mut self) -> Self {
        self.is_waiting = self.founds_alone();
        self
    }

    /// This node.
    #[must_use]
    pub const fn own(&self) -> NodeId {
        self.own
    }

    /// Ends the wait of a node that founds its cluster alone.
    pub const fn end_wait(&mut self) {
        self.is_waiting = false;
    }

    /// Whether this node founds its cluster alone, and has not done so yet.
    #[must_use]
    pub fn founds_alone(&self) -> bool {
        self.origin.cluster().is_none() && self.founders.keys().eq([&self.own])
    }

    /// Excludes the founders `absent`, unless one of them belongs to a cluster.
    #[must_use]
    pub fn without(mut self, absent: &BTreeMap<NodeId, String>) -> Self {
        let absent = absent.iter().map(|(node, address)| {
            let address = address.clone();
            let (tries, cluster) = (0, None);
            (
                *node,
                Absent {
                    address,
                    tries,
                    cluster,
                },
            )
        });
        self.absent = absent.collect();
        self
    }

    /// The stored state of this node.
    #[must_use]
    pub const fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Sets the state after `origin` has become durable.
    pub fn reach(&mut self, origin: Origin) {
        self.origin = origin;
    }

    /// Records a message of `peer`.
    pub fn receive(&mut self, peer: NodeId, received: Received) {
        if let Some(absent) = self.absent.get_mut(&peer) {
            absent.cluster = received.cluster().or(absent.cluster);
        }
        if self.founders.contains_key(&peer) || self.founders.is_empty() || self.founds_alone() {
            self.received.insert(peer, received);
        }
    }

    /// Records that `peer` was contacted, and did not answer about its cluster.
    pub fn note_unanswered(&mut self, peer: NodeId) {
        if let Some(absent) = self.absent.get_mut(&peer) {
            absent.tries += 1;
        }
        if self.received.contains_key(&peer) {
            *self.failures.entry(peer).or_default() += 1;
        }
    }

    /// Records that `peer` accepts the connection of this node.
    pub fn note_connected(&mut self, peer: NodeId) {
        self.failures.remove(&peer);
    }

    /// The greeting of this node; `None` after it has become a member.
    #[must_use]
    pub fn greeting(&self) -> Option<Greeting> {
        let pledge = match &self.origin {
            Origin::New => ClusterId::default(),
            Origin::Pledged(founded) => founded.cluster,
            Origin::Member(_) => return None,
        };
        Some(Greeting {
            founders: self.founders.keys().copied().collect(),
            partitions: self.partitions,
            pledge,
        })
    }

    /// The next state to make durable; `None` while this node waits for others, or after it has become a member.
    #[must_use]
    pub fn next(&self) -> Option<Origin> {
        match &self.origin {
            _ if self.is_waiting || self.late_for().is_some() => None,
            Origin::New if self.founders.is_empty() => {
                let clusters = self.received.values().find_map(Received::cluster);
                clusters.map(|cluster| Origin::Member(Founded::before(cluster)))
            }
            Origin::New => self.agreed().map(Origin::Pledged),
            Origin::Pledged(founded) => self.is_founded(founded).then(|| Origin::Member(founded.clone())),
            Origin::Member(_) => None,
        }
    }

    /// Whether this node is a member of `cluster`, or may become one.
    #[must_use]
    pub fn belongs_to(&self, cluster: ClusterId) -> bool {
        match &self.origin {
            Origin::New => self.founders.is_empty(),
            Origin::Pledged(founded) | Origin::Member(founded) => founded.cluster == cluster,
        }
    }

    /// The other founders.
    fn others(&self) -> impl Iterator<Item = (NodeId, Option<&Received>)> {
        let others = self.founders.keys().filter(|node| **node != self.own);
        others.map(|node| (*node, self.received.get(node)))
    }

    /// The cluster to pledge to, after all founders have sent greetings with the same expectations.
    fn agreed(&self) -> Option<Founded> {
        if !self.absent.values().all(Absent::is_gone) {
            return None;
        }
        let mut disks = BTreeMap::from([(self.own, self.disk)]);
        for (node, received) in self.others() {
            match received {
                Some(Received::New(disk, greeting)) if self.is_agreed(greeting) => {
                    disks.insert(node, *disk);
                }
                _ => return None,
            }
        }
        let is_enough = 2 * disks.len() > self.founders.len();
        let founded = Founded::by(&self.name, disks);
        let mut pledges = self.pledges();
        (is_enough && pledges.all(|pledge| pledge == founded.cluster)).then_some(founded)
    }

    fn is_agreed(&self, greeting: &Greeting) -> bool {
        self.founders.keys().eq(&greeting.founders) && self.partitions == greeting.partitions
    }

    /// The clusters that other founders are pledged to.
    fn pledges(&self) -> impl Iterator<Item = ClusterId> {
        let pledges = self.received.values().filter_map(|received| match received {
            Received::New(_, greeting) => Some(greeting.pledge),
            Received::Member(..) => None,
        });
        pledges.filter_map(ClusterId::known)
    }

    /// Whether all founders are pledged to `founded`, or one of them is already a member.
    fn is_founded(&self, founded: &Founded) -> bool {
        let mut others = founded.disks.iter().filter(|(node, _)| **node != self.own);
        let is_pledged = |(node, disk): (&NodeId, &StorageId)| {
            let received = self.received.get(node);
            received.is_some_and(
                |received| matches!(received, Received::New(found, greeting) if found == disk && greeting.pledge == founded.cluster),
            )
        };
        let mut clusters = self.received.values().filter_map(Received::cluster);
        clusters.any(|cluster| cluster == founded.cluster) || others.all(is_pledged)
    }

    /// The cluster that a majority of the other founders belongs to, and the client address of one of them. This disk
    /// is then too new to be one of its founders. If there are no other founders, one node that knows this one is
    /// enough.
    #[must_use]
    pub fn late_for(&self) -> Option<(ClusterId, &str)> {
        if matches!(self.origin, Origin::Member(_)) || self.founders.is_empty() {
            return None;
        }
        let members = || {
            self.received.values().filter_map(|received| match received {
                Received::Member(cluster, client) => Some((*cluster, client.as_str())),
                Received::New(..) => None,
            })
        };
        let others = self.founders.len() - 1;
        let is_majority = |cluster| 2 * members().filter(|(theirs, _)| *theirs == cluster).count() > others;
        let is_pledged = |cluster| matches!(&self.origin, Origin::Pledged(founded) if founded.cluster == cluster);
        members().find(|(cluster, _)| !is_pledged(*cluster) && is_majority(*cluster))
    }

    /// If this disk is too new for a cluster that expects this node: the reason to end, and what to do. `id_used_at` is
    /// the address of another running node with the same id. `called_as` is the id of the member that is expected at
    /// the address of this node.
    #[must_use]
    pub fn describe_late(&self, id_used_at: Option<&str>, called_as: Option<NodeId>) -> Option<String> {
        let (cluster, client) = self.late_for()?;
        let own = self.own;
        let words = match id_used_at {
            Some(address) => format!(
                "Node {own} is running at {address}, so do not remove it. To add another node, use `kapu serve --join {client}` without --node-id and \
                 --peers"
            ),
            None => advice::refused(called_as.unwrap_or(own), client),
        };
        Some(if self.founds_alone() {
            format!(
                "this data directory is new, but a node of cluster {cluster} expects a member at this address. {words}. To create another cluster \
                 instead, give it a name with --cluster"
            )
        } else {
            format!("this data directory is new, but the nodes of --peers already belong to cluster {cluster}. {words}")
        })
    }

    /// A text for users: the nodes that this node waits for, and why. Empty if there are none.
    #[must_use]
    pub fn waits_for(&self) -> String {
        let mut waits: Vec<String> = Vec::new();
        if self.is_waiting {
            waits.push("it first waits for a moment, in case other nodes know it".to_owned());
        }
        for (node, address) in self.founders.iter().filter(|(node, _)| **node != self.own) {
            let why = match self.received.get(node) {
                None => "has not contacted this node".to_owned(),
                Some(Received::Member(cluster, _)) => format!("already belongs to cluster {cluster}"),
                Some(Received::New(disk, greeting)) => match self.objection(*node, *disk, greeting) {
                    Some(why) => why,
                    None if self.failures.get(node) >= Some(&limits::ABSENT_TRIES_MIN) => {
                        "has contacted this node, but does not reply: check this address in --peers".to_owned()
                    }
                    None => continue,
                },
            };
            waits.push(format!("node {node} at {address} {why}"));
        }
        if matches!(self.origin, Origin::New) {
            waits.extend(self.absent.iter().filter_map(|(node, absent)| absent.objection(*node)));
        }
        waits.join("; ")
    }

    /// Why a founder that has sent a greeting cannot take part.
    fn objection(&self, node: NodeId, disk: StorageId, greeting: &Greeting) -> Option<String> {
        let founders: BTreeSet<_> = self.founders.keys().copied().collect();
        if greeting.founders != founders {
            return Some(format!(
                "expects the founders {}, but this node expects {}: start all nodes with the same --peers and --found-without",
                list_nodes(&greeting.founders),
                list_nodes(&founders)
            ));
        }
        if greeting.partitions != self.partitions {
            return Some(format!(
                "has {} partitions, but this node has {}: start all nodes with the same --partitions",
                greeting.partitions, self.partitions
            ));
        }
        let is_lost = match &self.origin {
            Origin::Pledged(founded) => {
                let pledges = [ClusterId::default(), founded.cluster];
                founded.disks.get(&node) != Some(&disk) || !pledges.contains(&greeting.pledge)
            }
            // After all founders have sent greetings, a pledge to a different cluster cannot change any more.
            _ => greeting.pledge != ClusterId::default() && self.others().all(|(_, received)| received.is_some()),
        };
        is_lost.then(|| {
            "is pledged to a different cluster, because a founder has lost its disk in the meantime. If this message stays for more than ten seconds, \
             stop all founders, delete their data directories and start them again; no locks are stored yet"
                .to_owned()
        })
    }
}

impl Absent {
    const fn is_gone(&self) -> bool {
        self.cluster.is_none() && self.tries >= limits::ABSENT_TRIES_MIN
    }

    /// Why the others must wait for this excluded founder.
    fn objection(&self, node: NodeId) -> Option<String> {
        let address = &self.address;
        match self.cluster {
            Some(cluster) => Some(format!(
                "node {node} at {address}, which --found-without excludes, belongs to cluster {cluster}, so no new cluster is founded: remove \
                 --found-without from the settings, and add this node to that cluster with `kapu serve --join`"
            )),
            None if !self.is_gone() => Some(format!(
                "waiting to find out whether node {node} at {address}, which --found-without excludes, belongs to a cluster"
            )),
            None => None,
        }
    }
}

impl Received {
    const fn cluster(&self) -> Option<ClusterId> {
        match self {
            Self::New(..) => None,
            Self::Member(cluster, _) => Some(*cluster),
        }
    }
}

#[cfg(test)]
mod tests;
