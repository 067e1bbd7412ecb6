//! Which endpoint gets the request for a lock.
//!
//! The client learns the leaders from the replies of nodes that do not lead: these contain the number of partitions and
//! the last known leader. It learns the members from status replies. Otherwise it tries the endpoints in turn. If it
//! cannot reach a leader, but another node can, that node forwards its requests. This module does no I/O and reads no
//! clock, and the number of endpoints and partitions that it keeps is bounded.

use super::endpoint::Endpoint;
use crate::error::{CallError, Denied, LeaderHint, RequestError};
use crate::limits;
use crate::lock::Request;
use crate::status::NodeStatus;
use crate::types::{PartitionId, Resource};

/// An endpoint and its state.
struct Known {
    endpoint: Endpoint,
    /// The last attempt there failed without a reply.
    suspect: bool,
    /// The endpoint was configured by the user. It is never removed.
    given: bool,
    /// The newest list of members does not contain it.
    replaced: bool,
    /// It has replied before. The outcomes of expected routes are not recorded, so a leader may get this only with its
    /// next status.
    has_replied: bool,
    /// Higher than that of all endpoints that have failed earlier. [`Router::answered`] sets it to zero.
    last_failure: u64,
}

impl Known {
    fn new(endpoint: Endpoint, given: bool) -> Self {
        Self {
            endpoint,
            suspect: false,
            given,
            replaced: false,
            has_replied: false,
            last_failure: 0,
        }
    }

    const fn note_reply(&mut self) {
        (self.suspect, self.has_replied) = (false, true);
    }
}

/// Where to send a request.
#[derive(Debug)]
pub struct Route {
    /// The endpoint.
    pub endpoint: Endpoint,
    /// An outcome from this endpoint changes no route, so the call of [`Router::answered`] can be skipped.
    pub expected: bool,
    /// The leader, if this client cannot reach it. The endpoint must then forward the request.
    pub unreachable_leader: Option<Endpoint>,
}

/// The leader of a partition.
#[derive(Clone)]
struct Leader {
    endpoint: Endpoint,
    /// The node that forwards requests to it, if it does not reply to this client.
    through: Option<Endpoint>,
}

/// What a client knows about the endpoints and leaders of a cluster.
///
/// - A newer list of members replaces the older one, and endpoints that are not in it are removed. Only the configured
///   endpoints stay, as a last resort. So the time to find a leader does not grow with the age of the client.
/// - A suspect endpoint gets requests in its turn, but a hint sends requests there only after it has replied again:
///   followers name a leader that hangs until the next one is elected. Until then, the node that gave the hint gets
///   them, and forwards them.
pub struct Router {
    known: Vec<Known>,
    /// The revision of the cluster map that the list of members comes from.
    revision: u64,
    /// Whether it also has endpoints from [`Router::add_members`].
    has_unconfirmed: bool,
    /// The first endpoint to try when the leader is not known.
    start: usize,
    /// The number of attempts that found no way to a leader since the last outcome. It decides whose turn it is.
    failures: usize,
    /// The leader of each partition. Empty until the number of partitions is known.
    leaders: Vec<Option<Leader>>,
}

impl Router {
    /// A router for the given endpoints, at least one. No leader is known yet.
    pub fn new(endpoints: Vec<Endpoint>) -> Self {
        assert!(!endpoints.is_empty(), "a client has at least one endpoint");
        let known = endpoints.into_iter().map(|endpoint| Known::new(endpoint, true));
        Self {
            known: known.collect(),
            revision: 0,
            has_unconfirmed: false,
            start: 0,
            failures: 0,
            leaders: Vec::new(),
        }
    }

    /// All endpoints, from the one at which requests begin. But those that did not reply last time come later, and
    /// those that are not members any more come last.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let mut known: Vec<_> = self.known.iter().collect();
        known.rotate_left(self.start);
        known.sort_by_key(|known| (known.replaced, known.suspect));
        known.into_iter().map(|known| known.endpoint.clone()).collect()
    }

    /// Whether this failure counts when the client decides that its credentials are wrong. It does not count at an
    /// address that was learned and never reached: behind a load balancer, nodes may be blocked, or have another CA.
    pub fn tests_credentials(&self, endpoint: &Endpoint, error: &CallError) -> bool {
        let known = self.place(endpoint).map(|at| &self.known[at]);
        matches!(error, CallError::Request(_)) || known.is_some_and(|known| known.given || known.has_replied)
    }

    /// Whether a new connection to `endpoint` may help after `error`. If it is a load balancer, the old one stays with
    /// one node, also if that node is cut off from its peers, or belongs to another cluster.
    pub fn should_reconnect(&self, endpoint: &Endpoint, error: &CallError) -> bool {
        let is_useless_node = match error {
            CallError::Request(RequestError::NotLeader(refusal)) => refusal.leader.is_none(),
            error => matches!(error, CallError::Request(RequestError::OtherCluster(_))),
        };
        let is_member = |known: &Known| self.revision > 0 && !known.replaced;
        let may_be_balancer = |known: &Known| known.given && !is_member(known);
        is_useless_node && self.place(endpoint).is_some_and(|at| may_be_balancer(&self.known[at]))
    }

    /// Requests without a known leader begin at the earliest endpoint in the list that has replied.
    pub fn start_at_first(&mut self, has_replied: impl Fn(&Endpoint) -> bool) {
        let first = self.known.iter().position(|known| has_replied(&known.endpoint));
        self.start = first.unwrap_or(self.start);
    }

    /// Where to send `request`: to the leader if it is known, else to the endpoint after `tried`.
    pub fn route(&self, request: &Request, tried: Option<&Endpoint>) -> Route {
        if let Some(Leader { endpoint, through }) = self.leader(request) {
            return Route {
                endpoint: through.as_ref().unwrap_or(endpoint).clone(),
                expected: true,
                unreachable_leader: through.as_ref().map(|_| endpoint.clone()),
            };
        }
        let from = tried
            .and_then(|tried| self.place(tried))
            .map_or(self.start, |at| at + 1);
        let at = self.next_from(from);
        let known = &self.known[at];
        Route {
            endpoint: known.endpoint.clone(),
            expected: !known.suspect && self.leaders.is_empty() && at == self.start,
            unreachable_leader: None,
        }
    }

    /// The first endpoint from `from` on, in circular order. Endpoints that are not members any more are skipped while
    /// a member may reply. If none does, members and others take turns, so that many dead addresses cannot hide a
    /// member that has restarted. Within each group, it is the one whose last failure is the oldest.
    fn next_from(&self, from: usize) -> usize {
        let count = self.known.len();
        let around = (from..from + count).map(|at| at % count);
        let (others, members): (Vec<_>, Vec<_>) = around.partition(|at| self.known[*at].replaced);
        let may_answer = members.iter().any(|at| !self.known[*at].suspect);
        if others.is_empty() || may_answer {
            return members[0];
        }
        let is_turn_of_members = !members.is_empty() && self.failures % 2 == 1;
        let group = if is_turn_of_members { members } else { others };
        let failed_earliest = group.into_iter().min_by_key(|at| (self.known[*at].last_failure, *at));
        failed_earliest.expect("neither group is empty")
    }

    /// Records that `endpoint` returned an outcome, so it leads the partition of `request`, or has forwarded it.
    pub fn answered(&mut self, request: &Request, endpoint: &Endpoint) {
        let Some(at) = self.place(endpoint) else { return };
        self.known[at].note_reply();
        (self.failures, self.known[at].last_failure) = (0, 0);
        if self.leaders.is_empty() {
            self.start = at;
        }
        let is_forwarded = |leader: &Leader| leader.through.as_ref() == Some(endpoint);
        if !self.leader(request).is_some_and(is_forwarded) {
            self.set_leader(
                request,
                Some(Leader {
                    endpoint: endpoint.clone(),
                    through: None,
                }),
            );
        }
    }

    /// Whether any requests go to their leader through another node.
    pub fn has_forwarded_routes(&self) -> bool {
        self.leaders.iter().flatten().any(|leader| leader.through.is_some())
    }

    /// Records the status of the node at `endpoint`. Requests for that node need not be forwarded any more, and neither
    /// do those for a leader that it knows to be replaced.
    pub fn record_status(&mut self, endpoint: &Endpoint, status: &NodeStatus) {
        let Some(at) = self.place(endpoint) else { return };
        self.known[at].note_reply();
        for replica in &status.partitions {
            let Some(known) = self.leaders.get_mut(replica.partition.0 as usize) else {
                continue;
            };
            let info = status.nodes.iter().find(|info| Some(info.node) == replica.leader);
            let present = info.and_then(|info| Endpoint::parse(&info.client_address).ok());
            known.take_if(|leader| match &leader.through {
                Some(through) if through == endpoint => present.as_ref() != Some(&leader.endpoint),
                Some(_) => leader.endpoint == *endpoint,
                None => false,
            });
        }
    }

    /// The nodes that a firewall may block. There are none unless `endpoint` may be a load balancer, because it is not
    /// among the `members` in its own status. There are also none once a learned node has replied.
    pub fn maybe_blocked<'a>(&self, endpoint: &Endpoint, members: impl Iterator<Item = &'a str>) -> Vec<Endpoint> {
        let is_member = members.flat_map(Endpoint::parse).any(|member| member == *endpoint);
        let learned = self.known.iter().filter(|known| !known.given);
        if is_member || learned.clone().any(|known| known.has_replied) {
            return Vec::new();
        }
        let untried = learned.filter(|known| !known.suspect);
        untried.map(|known| known.endpoint.clone()).collect()
    }

    /// Records that none of these `nodes` has replied. Configured endpoints that are not among the `members` then take
    /// turns with them, because the timeouts of all nodes in a row could use up a lease.
    pub fn mark_blocked<'a>(&mut self, nodes: &[Endpoint], members: impl Iterator<Item = &'a str>) {
        nodes.iter().for_each(|node| self.suspect(node));
        self.failures = 0;
        let members: Vec<_> = members.flat_map(Endpoint::parse).collect();
        for known in self.known.iter_mut().filter(|known| known.given) {
            known.replaced = !members.contains(&known.endpoint);
        }
    }

    /// Records a failed attempt. Returns whether the reply names a leader, so that the next attempt can be made at
    /// once.
    pub fn record_failure(&mut self, request: &Request, route: &Route, error: &CallError) -> bool {
        if route.unreachable_leader.is_some() && matches!(error, CallError::Request(RequestError::NotLeader(_))) {
            // This node cannot forward the request, so the others get their turns.
            self.set_leader(request, None);
            self.count_failure(&route.endpoint);
            return false;
        }
        self.failed(request, &route.endpoint, error)
    }

    fn failed(&mut self, request: &Request, endpoint: &Endpoint, error: &CallError) -> bool {
        match error {
            CallError::Unreachable { .. }
            | CallError::Tls { .. }
            | CallError::Lost { .. }
            | CallError::Request(
                RequestError::Stopping
                | RequestError::OtherCluster(_)
                | RequestError::Denied(Denied::Unauthenticated(_)),
            ) => {
                self.suspect(endpoint);
                false
            }
            CallError::Request(RequestError::NotLeader(error)) => {
                self.resize(error.partitions);
                self.redirected(request, endpoint, error.leader.as_ref())
            }
            // The node may have lost its leadership during the request.
            CallError::Request(RequestError::Unknown(_)) => {
                self.set_leader(request, None);
                false
            }
            // The node still leads as far as the client knows, so another node would not help.
            CallError::QueueFull { .. }
            | CallError::Request(
                RequestError::Overloaded(_)
                | RequestError::Expired
                | RequestError::Full(_)
                | RequestError::Denied(Denied::Forbidden(_))
                | RequestError::InvalidInput(_),
            ) => false,
        }
    }

    /// Updates the members from the cluster map of `revision`, as a leader has listed them. A list older than the
    /// current one is ignored, and so are invalid addresses: nodes may not know each other's addresses yet.
    pub fn update_members<'a>(&mut self, revision: u64, addresses: impl Iterator<Item = &'a str>) {
        let members: Vec<_> = addresses.filter_map(|address| Endpoint::parse(address).ok()).collect();
        if revision < self.revision || members.is_empty() {
            return;
        }
        if revision > self.revision || self.has_unconfirmed {
            self.revision = revision;
            self.has_unconfirmed = false;
            self.forget_others(&members);
        }
        for endpoint in members {
            self.learn(endpoint);
        }
    }

    /// Adds members that a node without a leader has listed. Its list may be outdated, so it replaces nothing, and
    /// lasts only until the next [`Router::update_members`].
    pub fn add_members<'a>(&mut self, addresses: impl Iterator<Item = &'a str>) {
        for endpoint in addresses.filter_map(|address| Endpoint::parse(address).ok()) {
            if self.place(&endpoint).is_none() {
                self.has_unconfirmed = true;
                self.learn(endpoint);
            }
        }
    }

    /// Removes the endpoints that are not in `members`, except for the configured ones.
    fn forget_others(&mut self, members: &[Endpoint]) {
        let start = self.known[self.start].endpoint.clone();
        for known in &mut self.known {
            known.replaced = !members.contains(&known.endpoint);
        }
        let gone = |known: &mut Known| known.replaced && !known.given;
        let forgotten: Vec<_> = self.known.extract_if(.., gone).map(|known| known.endpoint).collect();
        forgotten.iter().for_each(|endpoint| self.forget_leader(endpoint));
        self.start = self.place(&start).unwrap_or_default();
    }

    /// Follows the leader hint in a reply of `endpoint`. If the leader does not reply to this client, `endpoint` gets
    /// the next requests for it.
    fn redirected(&mut self, request: &Request, endpoint: &Endpoint, hint: Option<&LeaderHint>) -> bool {
        if let Some(at) = self.place(endpoint) {
            self.known[at].note_reply();
        }
        let named = hint.and_then(|hint| Endpoint::parse(&hint.address).ok());
        let leader = named.and_then(|named| {
            let at = self.learn(named.clone())?;
            // If all nodes advertise 127.0.0.1, the hint names the node that sent it. That node must forward.
            let through = (self.known[at].suspect || named == *endpoint).then(|| endpoint.clone());
            Some(Leader {
                endpoint: named,
                through,
            })
        });
        let redirected = leader.is_some();
        if !redirected {
            self.count_failure(endpoint);
        }
        self.set_leader(request, leader);
        redirected
    }

    /// Marks an endpoint that does not reply as suspect, and removes it as a leader.
    fn suspect(&mut self, endpoint: &Endpoint) {
        let Some(at) = self.place(endpoint) else { return };
        if !self.known[at].suspect {
            self.forget_leader(endpoint);
        }
        self.known[at].suspect = true;
        self.count_failure(endpoint);
        if self.start == at {
            self.start = self.next_from(at + 1);
        }
    }

    fn count_failure(&mut self, endpoint: &Endpoint) {
        self.failures += 1;
        let latest = self.known.iter().map(|known| known.last_failure).max();
        if let Some(at) = self.place(endpoint) {
            self.known[at].last_failure = latest.unwrap_or_default() + 1;
        }
    }

    /// Sets the number of partitions; a number out of range is ignored.
    fn resize(&mut self, partitions: u32) {
        let count = usize::try_from(partitions).unwrap_or(usize::MAX);
        if (1..=limits::PARTITIONS_MAX).contains(&partitions) && count != self.leaders.len() {
            self.leaders = vec![None; count];
        }
    }

    /// The index of `endpoint`, which is added if it is new. If the list is full, the oldest endpoint that was not
    /// configured is removed.
    fn learn(&mut self, endpoint: Endpoint) -> Option<usize> {
        if let Some(at) = self.place(&endpoint) {
            self.known[at].replaced = false;
            return Some(at);
        }
        if self.known.len() == limits::CLIENT_ENDPOINTS_MAX {
            let oldest = self.known.iter().position(|known| !known.given)?;
            let forgotten = self.known.remove(oldest).endpoint;
            self.forget_leader(&forgotten);
            if self.start > oldest {
                self.start -= 1;
            }
        }
        self.known.push(Known::new(endpoint, false));
        Some(self.known.len() - 1)
    }

    fn forget_leader(&mut self, endpoint: &Endpoint) {
        self.leaders
            .iter_mut()
            .filter(|leader| {
                let is_used =
                    |leader: &Leader| leader.endpoint == *endpoint || leader.through.as_ref() == Some(endpoint);
                leader.as_ref().is_some_and(is_used)
            })
            .for_each(|leader| *leader = None);
    }

    /// The leader of the partition of `resource`, if it is known.
    pub fn leader_of(&self, resource: &Resource) -> Option<&Endpoint> {
        let leader = self.leaders.get(self.partition_of(resource)?)?.as_ref()?;
        Some(&leader.endpoint)
    }

    /// The partition of `resource`, if the number of partitions is known.
    pub fn partition_of(&self, resource: &Resource) -> Option<usize> {
        self.index(|partitions| resource.partition(partitions))
    }

    fn leader(&self, request: &Request) -> Option<&Leader> {
        self.leaders.get(self.partition(request)?)?.as_ref()
    }

    /// Sets the leader, and the node that forwards requests to it.
    fn set_leader(&mut self, request: &Request, leader: Option<Leader>) {
        // A node that belongs to no cluster yet may have named another number of partitions.
        if let Some(known) = self
            .partition(request)
            .and_then(|partition| self.leaders.get_mut(partition))
        {
            *known = leader;
        }
    }

    fn partition(&self, request: &Request) -> Option<usize> {
        self.index(|partitions| request.partition(partitions))
    }

    /// The index in `leaders`; `None` if the number of partitions is not known yet.
    fn index(&self, partition: impl FnOnce(u32) -> PartitionId) -> Option<usize> {
        let partitions = u32::try_from(self.leaders.len()).expect("at most PARTITIONS_MAX");
        (partitions > 0).then(|| partition(partitions).0 as usize)
    }

    fn place(&self, endpoint: &Endpoint) -> Option<usize> {
        self.known.iter().position(|known| known.endpoint == *endpoint)
    }
}

#[cfg(test)]
mod tests;
