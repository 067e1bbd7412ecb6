//! Which cluster a client uses: the one that more than half of its endpoints belong to.
//!
//! An address may be reassigned to a machine of another cluster while it is still in a client's list. That cluster
//! could then grant a lock that is held in the client's own cluster. So a client with several endpoints first requests
//! the status of all of them, and then sends the cluster id with each request.
//!
//! While the nodes of a cluster restart, a stale address may be the only one that replies. So an endpoint that does not
//! reply counts for a cluster only if a node of that cluster lists it as the address of a member. If one cluster was
//! recovered from another, the endpoints of both count for the recovered one, because the nodes of the old one should
//! not run any more. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::endpoint::Endpoint;
use crate::status::NodeStatus;
use crate::types::{ClusterId, PartitionId};

/// Why the cluster of the endpoints, or its number of partitions, is not known yet.
#[derive(Clone)]
pub enum Reasons {
    /// Too few nodes of one cluster reply, and at least one of them reports a partition without a leader.
    NoLeader(String),
    /// Any other reason.
    Other(String),
}

impl Default for Reasons {
    fn default() -> Self {
        Self::Other("no reply within the timeout".to_owned())
    }
}

/// A partition without a leader, according to a node of a cluster.
pub fn without_leader(status: &NodeStatus) -> Option<PartitionId> {
    if status.cluster_id == ClusterId::default() {
        // Its partitions wait for the founding.
        return None;
    }
    let mut partitions = status.partitions.iter();
    let replica = partitions.find(|replica| replica.leader.is_none())?;
    Some(replica.partition)
}

/// The status replies of a client's endpoints so far.
pub struct ClusterChoice<'a> {
    /// A name or an id, if the user has set the cluster.
    configured: Option<&'a str>,
    endpoints: &'a [Endpoint],
    votes: BTreeMap<ClusterId, Votes>,
    /// If a node belongs to no cluster yet: the nodes that it waits for.
    founding: Option<String>,
}

/// The endpoints that belong to one cluster.
#[derive(Default)]
struct Votes {
    /// The name of the cluster.
    name: String,
    is_configured: bool,
    /// The clusters that it was recovered from.
    predecessors: Vec<ClusterId>,
    endpoints: Vec<String>,
    /// The client addresses of its members.
    members: BTreeSet<String>,
}

impl<'a> ClusterChoice<'a> {
    /// No replies yet; status requests were sent to `endpoints`.
    pub const fn new(configured: Option<&'a str>, endpoints: &'a [Endpoint]) -> Self {
        let votes = BTreeMap::new();
        Self {
            configured,
            endpoints,
            votes,
            founding: None,
        }
    }

    /// Counts the status of the node at `endpoint`. A node that belongs to no cluster yet does not count.
    pub fn add(&mut self, endpoint: &str, status: &NodeStatus) {
        if status.cluster_id == ClusterId::default() {
            self.founding = status
                .trouble()
                .map(|waits| format!("{endpoint} waits: {waits}"))
                .or(self.founding.take());
            return;
        }
        let is_configured = self.is_configured(status);
        let votes = self.votes.entry(status.cluster_id).or_default();
        votes.name.clone_from(&status.cluster);
        votes.is_configured |= is_configured;
        if votes.predecessors.len() < status.predecessors.len() {
            votes.predecessors.clone_from(&status.predecessors);
        }
        votes.endpoints.push(endpoint.to_owned());
        votes
            .members
            .extend(status.nodes.iter().map(|node| node.client_address.clone()));
    }

    /// The cluster that more than half of all endpoints belong to. The client need not wait for the other endpoints
    /// then.
    pub fn majority(&self) -> Option<ClusterId> {
        let (cluster, count) = self.leading()?;
        (count * 2 > self.endpoints.len()).then_some(cluster)
    }

    /// The cluster to use, after all endpoints have replied or failed. `None` if the endpoints must be asked again,
    /// because those that did not reply could change the result. If the user has set the id of the cluster, one
    /// endpoint of it is enough. A name may belong to several clusters, so it only excludes the clusters with other
    /// names.
    ///
    /// # Errors
    /// [`ClusterChoice::explain`], if all endpoints have replied, so a retry cannot change the result.
    pub fn decide(&self) -> Result<Option<ClusterId>, String> {
        match self.leading() {
            Some((cluster, _)) if self.is_id_configured() => Ok(Some(cluster)),
            Some((cluster, count)) if (count + self.silent_members(cluster)) * 2 > self.candidates() => {
                Ok(Some(cluster))
            }
            _ if self.silent().next().is_some() => Ok(None),
            _ => Err(self.explain()),
        }
    }

    /// The endpoints that have not replied, or belong to no cluster.
    fn silent(&self) -> impl Iterator<Item = &Endpoint> {
        let has_replied = |endpoint: &str| {
            self.votes
                .values()
                .any(|votes| votes.endpoints.iter().any(|at| at == endpoint))
        };
        self.endpoints
            .iter()
            .filter(move |endpoint| !has_replied(endpoint.as_str()))
    }

    /// The number of silent endpoints that are addresses of members of `cluster`.
    fn silent_members(&self, cluster: ClusterId) -> usize {
        let members = &self.votes[&cluster].members;
        self.silent()
            .filter(|endpoint| members.contains(endpoint.as_str()))
            .count()
    }

    /// The number of endpoints that may belong to the client's cluster: those of clusters with another name do not.
    fn candidates(&self) -> usize {
        let excluded = self.votes.values().filter(|votes| !votes.is_configured);
        self.endpoints.len() - excluded.map(|votes| votes.endpoints.len()).sum::<usize>()
    }

    fn is_id_configured(&self) -> bool {
        self.configured
            .is_some_and(|configured| configured.parse::<ClusterId>().is_ok())
    }

    /// The cluster with the most endpoints, and their number. `None` if two clusters have equally many. If a cluster
    /// was recovered from another one, it also gets the endpoints of that one, which is no candidate itself. Sufficient
    /// for display; not for changes.
    pub fn leading(&self) -> Option<(ClusterId, usize)> {
        let is_last = |id: &ClusterId| !self.votes.values().any(|votes| votes.predecessors.contains(id));
        let candidates = self
            .votes
            .iter()
            .filter(|(id, votes)| votes.is_configured && is_last(id));
        let counts: Vec<_> = candidates.map(|(id, votes)| (*id, self.count(votes))).collect();
        let most = counts.iter().map(|(_, count)| *count).max()?;
        let mut first = counts.into_iter().filter(|(_, count)| *count == most);
        first.next().filter(|_| first.next().is_none())
    }

    /// The number of endpoints that belong to a cluster or to one of its predecessors.
    fn count(&self, votes: &Votes) -> usize {
        let earlier = votes.predecessors.iter().filter_map(|id| self.votes.get(id));
        earlier.chain([votes]).map(|votes| votes.endpoints.len()).sum()
    }

    /// Whether all endpoints that have replied belong to the same cluster.
    pub fn is_one_cluster(&self) -> bool {
        self.votes.len() == 1
    }

    /// A text for users: how many endpoints belong to each cluster, and what to do.
    pub fn explain(&self) -> String {
        let count = |(id, votes): (&ClusterId, &Votes)| {
            let (count, endpoints) = (votes.endpoints.len(), votes.endpoints.join(", "));
            let (total, name) = (self.endpoints.len(), &votes.name);
            format!("{count} of {total} endpoints answered with cluster {name} ({id}): {endpoints}")
        };
        let counts: Vec<_> = self.votes.iter().map(count).collect();
        let counts = match (&self.founding, counts.is_empty()) {
            (Some(founding), true) => return format!("the cluster is being founded; {founding}"),
            (None, true) => format!("0 of {} endpoints answered with a cluster", self.endpoints.len()),
            (Some(founding), false) => format!("{}; {founding}", counts.join("; ")),
            (None, false) => counts.join("; "),
        };
        let found = self.votes.values().filter(|votes| votes.is_configured).count();
        match self.configured {
            Some(configured) if found == 1 => format!(
                "{counts}. The other endpoints may belong to another cluster called {configured}. Correct the list of endpoints{}, or give the id of the cluster",
                self.current_endpoints()
            ),
            Some(configured) if found > 1 => {
                format!("several clusters are called {configured}; give the id of one: {counts}")
            }
            Some(configured) => format!(
                "no endpoint belongs to cluster {configured}: {counts}. Correct or remove --cluster or KAPU_CLUSTER, or correct the endpoints"
            ),
            None => format!(
                "{counts}. A client uses the cluster that more than half of its endpoints belong to. Correct the list of endpoints{}, or choose a cluster by \
                 its id with --cluster or KAPU_CLUSTER",
                self.current_endpoints()
            ),
        }
    }

    /// A text for users: where the nodes of the cluster run now, if only one cluster has answered.
    fn current_endpoints(&self) -> String {
        let mut clusters = self.votes.values();
        match (clusters.next(), clusters.next()) {
            (Some(only), None) if !only.members.is_empty() => {
                let members: Vec<_> = only.members.iter().map(String::as_str).collect();
                format!(" (the nodes of cluster {} are at {})", only.name, members.join(","))
            }
            _ => String::new(),
        }
    }

    fn is_configured(&self, status: &NodeStatus) -> bool {
        let Some(configured) = self.configured else { return true };
        let id = configured.parse().ok();
        let is_named = |id| id == status.cluster_id || status.predecessors.contains(&id);
        configured == status.cluster || id.is_some_and(is_named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{NodeInfo, PartitionStatus};
    use crate::types::NodeId;

    fn endpoints(count: usize) -> Vec<Endpoint> {
        let all = ["a:1", "b:1", "c:1", "d:1"].map(|text| Endpoint::parse(text).unwrap());
        all[..count].to_vec()
    }

    fn status(cluster: u64, name: &str) -> NodeStatus {
        NodeStatus {
            cluster: name.to_owned(),
            cluster_id: ClusterId(cluster),
            predecessors: vec![ClusterId(cluster + 100)],
            ..NodeStatus::default()
        }
    }

    /// Symptom: after a recovery, a client with the old endpoints reported several clusters, although only one ran.
    #[test]
    fn several_clusters_are_reported_only_if_several_have_replied() {
        let endpoints = endpoints(3);
        let mut choice = ClusterChoice::new(Some("kapu"), &endpoints);
        choice.add("a:1", &status(7, "kapu"));
        assert!(choice.explain().starts_with("1 of 3 endpoints answered"));
        choice.add("b:1", &status(8, "kapu"));
        assert!(choice.explain().starts_with("several clusters"));
    }

    #[test]
    fn most_endpoints_decide_and_a_majority_at_once() {
        let endpoints = endpoints(3);
        let mut choice = ClusterChoice::new(None, &endpoints);
        assert_eq!(choice.decide(), Ok(None));
        choice.add("a:1", &status(7, "old"));
        choice.add("b:1", &status(2, "new"));
        assert_eq!((choice.majority(), choice.decide()), (None, Ok(None)));
        choice.add("c:1", &status(2, "new"));
        assert_eq!(choice.majority(), Some(ClusterId(2)));
        assert_eq!(choice.decide(), Ok(Some(ClusterId(2))));
    }

    /// Symptom: a held lock was granted again, by another cluster at a stale address.
    /// Cause: while the nodes of the client's cluster restarted, the stale address was the only endpoint that replied.
    #[test]
    fn endpoints_that_do_not_answer_are_not_outvoted() {
        let endpoints = endpoints(3);
        let mut choice = ClusterChoice::new(None, &endpoints);
        choice.add("a:1", &status(7, "other"));
        assert_eq!(choice.decide(), Ok(None));
        let why = choice.explain();
        assert!(
            why.contains("1 of 3 endpoints answered with cluster other (0000000000000007): a:1"),
            "{why}"
        );
        assert!(why.contains("--cluster or KAPU_CLUSTER"), "{why}");
    }

    /// Symptom: of two endpoints, one belonged to another cluster. While the own node restarted, the client got a lock
    /// there that was held.
    /// Cause: half of the endpoints was enough.
    #[test]
    fn a_silent_endpoint_counts_for_the_cluster_that_lists_it_as_a_member() {
        let of_members = |members: [&str; 2]| NodeStatus {
            nodes: members.map(member).to_vec(),
            ..status(2, "own")
        };
        for (members, expected) in [(["a:1", "b:1"], Some(ClusterId(2))), (["a:1", "x:1"], None)] {
            let endpoints = endpoints(2);
            let mut choice = ClusterChoice::new(None, &endpoints);
            choice.add("a:1", &of_members(members));
            assert_eq!((choice.majority(), choice.decide()), (None, Ok(expected)));
            let place = format!("the nodes of cluster own are at {}", members.join(","));
            assert!(choice.explain().contains(&place), "{}", choice.explain());
        }
    }

    fn member(client_address: &str) -> NodeInfo {
        NodeInfo {
            node: NodeId(1),
            client_address: client_address.to_owned(),
            peer_address: String::new(),
            priority: 1,
            is_leaving: false,
            ..Default::default()
        }
    }

    #[test]
    fn conflicting_replies_of_all_endpoints_are_an_error() {
        let endpoints = endpoints(2);
        let mut choice = ClusterChoice::new(None, &endpoints);
        choice.add("a:1", &status(7, "old"));
        choice.add("b:1", &status(2, "new"));
        let error = choice.decide().unwrap_err();
        assert!(error.contains("new (0000000000000002): b:1; 1 of 2"), "{error}");
    }

    /// Symptom: after `kapu recover`, most nodes of the old cluster were started again, and clients used the old
    /// cluster.
    /// Cause: the majority of endpoints decided, without regard to which cluster was recovered from the other.
    #[test]
    fn the_successor_of_a_cluster_is_used_however_few_endpoints_belong_to_it() {
        for configured in [None, Some("kapu"), Some("0000000000000007")] {
            let endpoints = endpoints(4);
            let mut choice = ClusterChoice::new(configured, &endpoints);
            choice.add("a:1", &status(7, "kapu"));
            choice.add("b:1", &status(7, "kapu"));
            choice.add("c:1", &status(7, "kapu"));
            assert_eq!(choice.majority(), Some(ClusterId(7)));
            let recovered = NodeStatus {
                predecessors: vec![ClusterId(6), ClusterId(7)],
                ..status(2, "kapu")
            };
            choice.add("d:1", &recovered);
            assert_eq!(choice.majority(), Some(ClusterId(2)));
            assert_eq!(choice.decide(), Ok(Some(ClusterId(2))));
        }
    }

    #[test]
    fn a_node_without_a_cluster_has_no_vote() {
        let endpoints = endpoints(1);
        let mut choice = ClusterChoice::new(None, &endpoints);
        choice.add("a:1", &NodeStatus::default());
        assert_eq!(choice.decide(), Ok(None));
        let founder = NodeStatus {
            waits_for: "node 3 at c:1 does not answer".to_owned(),
            ..NodeStatus::default()
        };
        choice.add("a:1", &founder);
        let why = "the cluster is being founded; a:1 waits: node 3 at c:1 does not answer";
        assert_eq!(choice.explain(), why);
    }

    /// Symptom: after `kapu recover`, two wiped nodes waited for each other, and clients blamed a missing leader.
    #[test]
    fn nodes_that_wait_for_their_founding_are_named_beside_a_cluster() {
        let endpoints = endpoints(3);
        let mut choice = ClusterChoice::new(None, &endpoints);
        choice.add("a:1", &status(2, "kapu"));
        let founder = NodeStatus {
            waits_for: "node 1 belongs to a cluster".to_owned(),
            partitions: vec![PartitionStatus::default()],
            ..NodeStatus::default()
        };
        assert_eq!(without_leader(&founder), None);
        choice.add("b:1", &founder);
        let why = choice.explain();
        assert!(why.contains("b:1 waits: node 1 belongs to a cluster"), "{why}");
    }

    #[test]
    fn one_endpoint_is_enough_if_the_id_of_the_cluster_is_configured() {
        for configured in ["0000000000000002", "0000000000000066"] {
            let endpoints = endpoints(4);
            let mut choice = ClusterChoice::new(Some(configured), &endpoints);
            choice.add("a:1", &status(7, "old"));
            choice.add("b:1", &status(7, "old"));
            assert_eq!((choice.majority(), choice.decide()), (None, Ok(None)));
            assert!(choice.explain().contains("no endpoint belongs to cluster"));
            choice.add("c:1", &status(2, "new"));
            assert_eq!(choice.decide(), Ok(Some(ClusterId(2))), "{configured}");
        }
    }

    /// Several clusters may have the same name; `kapu` is the default.
    #[test]
    fn a_configured_name_only_excludes_clusters_with_other_names() {
        let endpoints = endpoints(4);
        let mut choice = ClusterChoice::new(Some("new"), &endpoints);
        choice.add("a:1", &status(7, "old"));
        choice.add("b:1", &status(2, "new"));
        assert_eq!(choice.decide(), Ok(None), "one of three");
        choice.add("c:1", &status(7, "old"));
        assert_eq!(choice.decide(), Ok(None), "one of two");
        choice.add("d:1", &status(7, "old"));
        assert_eq!(choice.decide(), Ok(Some(ClusterId(2))));
    }
}
