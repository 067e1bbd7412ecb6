//! Tools for faults of links.

use std::time::Duration;

use super::Injector;
use crate::world::links::Place;
use crate::world::true_sleep;

/// Maximum number of clients in a run, including replacements for crashed ones.
pub const CLIENTS_MAX: u64 = 64;

/// A link in one direction: from, to.
pub type Way = (Place, Place);

/// The link from one node to another.
#[must_use]
pub const fn between_nodes(from: u64, to: u64) -> Way {
    (Place::Node(from), Place::Node(to))
}

impl Injector {
    /// The links between nodes that `is_chosen` selects by their ends.
    pub fn ways(&self, is_chosen: impl Fn(u64, u64) -> bool) -> Vec<Way> {
        let nodes = || self.cluster.nodes();
        let pairs = nodes().flat_map(|a| nodes().map(move |b| (a, b)));
        let chosen = pairs.filter(|(a, b)| a != b && is_chosen(*a, *b));
        chosen.map(|(a, b)| between_nodes(a, b)).collect()
    }

    /// Both directions of every link between a node and its peers, and between the node and every other client. The
    /// remaining clients still reach it, so that an old leader receives requests.
    #[must_use]
    pub fn around(&self, node: u64) -> Vec<Way> {
        let peers = self.cluster.nodes().filter(|other| *other != node).map(Place::Node);
        let clients = (0..CLIENTS_MAX).step_by(2).map(Place::Client);
        let own = Place::Node(node);
        peers
            .chain(clients)
            .flat_map(|other| [(own, other), (other, own)])
            .collect()
    }

    /// The links from all peers to a node.
    #[must_use]
    pub fn from_peers(&self, node: u64) -> Vec<Way> {
        self.ways(|_, to| to == node)
    }

    /// The links from every other client to a node.
    #[must_use]
    pub fn from_clients(&self, node: u64) -> Vec<Way> {
        let clients = (1..CLIENTS_MAX).step_by(2).map(Place::Client);
        clients.map(|client| (client, Place::Node(node))).collect()
    }

    /// Cuts these links for a while.
    pub async fn cut(&self, ways: Vec<Way>, span: Duration) {
        self.cut_during(ways, true_sleep(span)).await;
    }

    /// Cuts these links until `work` is done.
    pub async fn cut_during(&self, ways: Vec<Way>, work: impl Future<Output = ()>) {
        let links = self.cluster.links();
        ways.iter().for_each(|(from, to)| links.cut(*from, *to));
        work.await;
        ways.iter().for_each(|(from, to)| links.restore(*from, *to));
    }

    /// Delays datagrams on these links for a while.
    pub async fn delay(&self, ways: Vec<Way>, by: Duration, span: Duration) {
        self.delay_during(ways, by, true_sleep(span)).await;
    }

    /// Delays datagrams on these links until `work` is done.
    pub async fn delay_during(&self, ways: Vec<Way>, by: Duration, work: impl Future<Output = ()>) {
        let links = self.cluster.links();
        ways.iter().for_each(|(from, to)| links.delay(*from, *to, by));
        work.await;
        ways.iter().for_each(|(from, to)| links.undelay(*from, *to, by));
    }
}
