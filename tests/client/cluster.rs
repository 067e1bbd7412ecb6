//! A simulated cluster with correct locks, and with lost, delayed and misdirected requests.
//!
//! The real lock table decides at once; replication is not tested here. The clock of the cluster may run at another
//! rate than those of the clients.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use kapu::admin::AdminCaller;
use kapu::client::{CallOptions, Caller, OnForcedRelease};
use kapu::clock::{BoxFuture, Clock};
use kapu::env::{Spawn, rng};
use kapu::error::{CallError, Denied, LeaderHint, NotLeader, RequestError};
use kapu::lock::{Bookmark, Command, HoldId, Outcome, Query, Request, Table};
use kapu::machine::Ticket;
use kapu::status::{NodeInfo, NodeStatus, PartitionStatus};
use kapu::types::{
    ClusterId, FencingToken, Identity, Index, LogTime, NodeId, Owner, PartitionId, Resource, Revision, Term,
};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::oneshot;

use super::executor::World;

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Up,
    /// It refuses connections.
    Down,
    /// It accepts requests, but answers only when it is up again.
    Hung,
}

/// Faults of requests, in percent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The request has no effect, and the client gets no answer.
    pub request_lost: u32,
    /// The request takes effect, but the client gets no answer.
    pub reply_lost: u32,
    /// The node answers with an unknown outcome; half of these requests take effect.
    pub unknown: u32,
    /// The node redirects to a random node.
    pub misdirected: u32,
    /// Each node redirects to the next one.
    pub circle: bool,
    /// The client lacks the permission for each request.
    pub forbidden: bool,
}

pub struct State {
    pub health: Vec<Health>,
    /// By partition: the index of its leader, if it has one.
    pub leaders: Vec<Option<usize>>,
    pub faults: Faults,
    pub latency: Duration,
    /// As [`Caller::finds_leader`].
    pub finds_leader: bool,
    /// How much faster the cluster's time runs, in parts per thousand.
    pub fast_per_mille: u32,
    /// This node belongs to another cluster.
    pub foreign_node: Option<usize>,
    /// The nodes that the founding of the cluster waits for; empty if it is founded.
    pub waits_for: String,
    /// The cluster id that requests must name.
    asked_for: ClusterId,
    /// The members, and the revision of the cluster map that contains them.
    pub members: Vec<usize>,
    pub revision: u64,
    /// All attempts: the endpoint and the request.
    pub attempts: Vec<(String, Request)>,
    /// The number of requests for a status with all partitions.
    pub full_statuses: usize,
    /// The replies to the next watches that wait for events. Later ones get no events.
    pub watch_replies: VecDeque<Result<Outcome, RequestError>>,
    table: Table,
    /// The number of commands so far. It is the ticket of the last one.
    commands: u64,
    /// The outcomes of commands that have waited.
    answers: BTreeMap<Ticket, Outcome>,
    rng: StdRng,
    /// The client that learns of forced releases.
    pub listener: Option<Weak<dyn OnForcedRelease>>,
}

/// The cluster, and the caller for its clients. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    world: World,
    state: Arc<Mutex<State>>,
}

pub fn address(node: usize) -> String {
    format!("node-{node}:2070")
}

impl Cluster {
    /// Three healthy nodes. Node 0 leads all partitions.
    pub fn new(world: &World, partitions: usize, seed: u64) -> Self {
        let state = State {
            health: vec![Health::Up; 3],
            leaders: vec![Some(0); partitions],
            faults: Faults::default(),
            latency: Duration::from_millis(1),
            finds_leader: false,
            fast_per_mille: 0,
            foreign_node: None,
            waits_for: String::new(),
            asked_for: ClusterId::default(),
            members: vec![0, 1, 2],
            revision: 1,
            attempts: Vec::new(),
            full_statuses: 0,
            watch_replies: VecDeque::new(),
            table: Table::default(),
            commands: 0,
            answers: BTreeMap::new(),
            rng: rng(seed, "cluster"),
            listener: None,
        };
        let (world, state) = (world.clone(), Arc::new(Mutex::new(state)));
        Self { world, state }
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn time(&self, state: &State) -> LogTime {
        let time = self.world.now_with_suspend() * (1000 + state.fast_per_mille) / 1000;
        LogTime(u64::try_from(time.as_millis()).unwrap())
    }

    /// The current holder of `name`.
    pub fn holder(&self, name: &str) -> Option<(Owner, FencingToken)> {
        let resource = Resource::new(name).unwrap();
        match self.apply(&Request::Query(Query::Get { resource })) {
            Outcome::Got { holder, .. } => Some((holder.owner, holder.fencing_token)),
            _ => None,
        }
    }

    /// The renewals that the cluster has received: the number of locks in each request.
    pub fn renewals(&self) -> Vec<usize> {
        let count = |(_, request): &(String, Request)| match request {
            Request::Command(Command::KeepAlive { holds, .. }) => Some(holds.len()),
            Request::Command(Command::Extend { .. }) => Some(1),
            _ => None,
        };
        self.lock().attempts.iter().filter_map(count).collect()
    }

    /// The number of locks that are held now.
    pub fn held(&self) -> usize {
        let mut state = self.lock();
        let now = self.time(&state);
        state.table.advance(now);
        state.table.held()
    }

    /// Releases the lock `name`, like an operator.
    pub fn force_unlock(&self, name: &str) {
        let (owner, token) = self.holder(name).unwrap();
        let (resource, hold) = (Resource::new(name).unwrap(), HoldId::Token(token));
        self.apply(&Request::Command(Command::Unlock { resource, owner, hold }));
    }

    /// Applies a request without the simulated network. If it waits for a lock, this is its interim outcome.
    pub fn apply(&self, request: &Request) -> Outcome {
        let mut state = self.lock();
        let now = self.time(&state);
        state.apply(request, now).1
    }

    /// Handles a request that reached a node; `None` if no answer is sent. A request that waits for a lock is answered
    /// after three quarters of the timeout.
    async fn serve(self, node: usize, request: Request, timeout: Duration) -> Option<Result<Outcome, RequestError>> {
        let until = self.world.now() + timeout / 4 * 3;
        let latency = self.lock().latency;
        self.world.sleep(latency).await;
        if self.lock().happens(|faults| faults.request_lost) {
            return None;
        }
        while self.lock().health[node] == Health::Hung {
            self.world.sleep(Duration::from_millis(10)).await;
        }
        let (ticket, mut answer) = self.answer(node, &request);
        while matches!(answer, Ok(Outcome::Waiting { .. })) && self.world.now() < until {
            self.world.sleep(Duration::from_millis(1)).await;
            let mut state = self.lock();
            let now = self.time(&state);
            state.advance(now);
            answer = state.answers.remove(&ticket).map_or(answer, Ok);
        }
        if self.lock().happens(|faults| faults.reply_lost) || self.lock().health[node] == Health::Down {
            return None;
        }
        self.world.sleep(latency).await;
        Some(answer)
    }

    /// Applies a request that reached a node, if it leads. Returns its ticket and the reply.
    fn answer(&self, node: usize, request: &Request) -> (Ticket, Result<Outcome, RequestError>) {
        let mut ticket = Ticket::default();
        let answer = self.try_answer(node, request, &mut ticket);
        (ticket, answer)
    }

    fn try_answer(&self, node: usize, request: &Request, ticket: &mut Ticket) -> Result<Outcome, RequestError> {
        let mut state = self.lock();
        let other = state.cluster_of(node);
        if state.foreign_node == Some(node) && state.asked_for == ClusterId::default() {
            // In the other cluster, all locks are free.
            return Ok(Outcome::Locked {
                fencing_token: FencingToken(999),
                expires_in_ms: 30_000,
                slot: 0,
            });
        }
        if state.foreign_node == Some(node) {
            return Err(RequestError::OtherCluster(other));
        }
        if state.faults.forbidden {
            return Err(Denied::Forbidden("the identity lacks a permission".to_owned()).into());
        }
        if let Request::Command(Command::KeepAlive { holds, ttl_ms, .. }) = request {
            let now = self.time(&state);
            return state.keep_alive(node, holds, *ttl_ms, now);
        }
        state.refuse(node, request)?;
        if let Request::Watch(watch) = request {
            let (events, revision) = (Vec::new(), Revision::default());
            let next = Bookmark {
                cluster: other,
                revision,
            };
            let reply = watch.after.and_then(|_| state.watch_replies.pop_front());
            return reply.unwrap_or(Ok(Outcome::Watched { events, next }));
        }
        let unknown = state.happens(|faults| faults.unknown);
        let takes_effect = !unknown || state.rng.random_bool(0.5);
        let now = self.time(&state);
        if takes_effect {
            let (applied, outcome) = state.apply(request, now);
            *ticket = applied;
            if !unknown {
                return Ok(outcome);
            }
        }
        Err(RequestError::Unknown("leadership was lost"))
    }

    /// The list of nodes that every node returns.
    fn nodes(&self) -> Vec<NodeInfo> {
        let info = |node| NodeInfo {
            node: NodeId(node as u64 + 1),
            client_address: address(node),
            peer_address: String::new(),
            priority: 1,
            is_leaving: false,
            ..Default::default()
        };
        self.lock().members.iter().copied().map(info).collect()
    }

    fn node(endpoint: &str) -> Option<usize> {
        (0..100).find(|node| address(*node) == endpoint)
    }
}

impl State {
    /// Prolongs the holds in partitions that this node leads. If it leads none of them, it returns the first error.
    fn keep_alive(
        &mut self,
        node: usize,
        holds: &[(Resource, FencingToken)],
        ttl_ms: u64,
        now: LogTime,
    ) -> Result<Outcome, RequestError> {
        let (mut lost, mut wanted, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        let mut first_error = None;
        for (place, hold) in holds.iter().enumerate() {
            let holds = vec![hold.clone()];
            let request = Request::Command(Command::KeepAlive {
                holds,
                ttl_ms,
                by: Identity::default(),
            });
            match self.refuse(node, &request) {
                Err(error) => {
                    failed.push(place);
                    first_error.get_or_insert(error);
                }
                Ok(()) => match self.apply(&request, now).1 {
                    Outcome::KeptAlive {
                        lost: ended,
                        wanted: waiters,
                        ..
                    } if ended.is_empty() => {
                        wanted.extend(waiters.into_iter().map(|(_, waiters)| (place, waiters)));
                    }
                    _ => lost.push(place),
                },
            }
        }
        match first_error {
            Some(error) if failed.len() == holds.len() => Err(error),
            _ => Ok(Outcome::KeptAlive { lost, wanted, failed }),
        }
    }

    fn cluster_of(&self, node: usize) -> ClusterId {
        ClusterId(if self.foreign_node == Some(node) { 9 } else { 5 })
    }

    fn happens(&mut self, percent: impl Fn(&Faults) -> u32) -> bool {
        let percent = percent(&self.faults);
        self.rng.random_range(0..100) < percent
    }

    /// Refuses the request unless `node` leads the partition of `resource`.
    fn refuse(&mut self, node: usize, request: &Request) -> Result<(), RequestError> {
        let partitions = u32::try_from(self.leaders.len()).unwrap();
        let partition = request.partition(partitions);
        let leader = self.leaders[partition.0 as usize];
        let misdirected = self.happens(|faults| faults.misdirected);
        if leader == Some(node) && !misdirected && !self.faults.circle {
            return Ok(());
        }
        let named = match leader {
            _ if self.faults.circle => Some((node + 1) % self.health.len()),
            _ if misdirected => Some(self.rng.random_range(0..4)),
            leader => leader,
        };
        let leader = named.map(|node| LeaderHint {
            node: NodeId(node as u64 + 1),
            term: Term::default(),
            address: address(node),
        });
        Err(RequestError::NotLeader(NotLeader {
            partition: PartitionId(partition.0),
            partitions,
            leader,
        }))
    }

    fn advance(&mut self, now: LogTime) {
        self.table.advance(now);
        self.answers.extend(self.table.take_answers());
    }

    /// All partitions share one table. So with several of them, all locks of a list must fit into one reply.
    fn query(&self, now: LogTime, query: &Query) -> Outcome {
        let count = u32::try_from(self.leaders.len()).unwrap();
        let mut outcome = self.table.query(now, query);
        if let Outcome::Listed { items, partitions, .. } = &mut outcome {
            items.retain(|item| item.resource.partition(count) == query.partition(count));
            *partitions = Some(count);
        }
        outcome
    }

    fn apply(&mut self, request: &Request, now: LogTime) -> (Ticket, Outcome) {
        self.advance(now);
        self.commands += 1;
        let ticket = Ticket {
            index: Index(self.commands),
            number: 0,
        };
        let outcome = match request {
            Request::Query(query) => self.query(now, query),
            Request::Watch(_) => unreachable!("the table does not answer watches"),
            Request::Command(command) => {
                let outcome = self.table.apply(now, ticket, command);
                outcome.unwrap_or_else(|| match command {
                    Command::Lock(wanted) => self.table.waiting(now, wanted).unwrap(),
                    other => panic!("{other:?} does not wait"),
                })
            }
        };
        self.answers.extend(self.table.take_answers());
        (ticket, outcome)
    }
}

/// The partitions with their leaders.
fn partitions(leaders: &[Option<usize>]) -> Vec<PartitionStatus> {
    let status = |leader: &Option<usize>| PartitionStatus {
        leader: leader.map(|node| NodeId(node as u64 + 1)),
        ..PartitionStatus::default()
    };
    leaders.iter().map(status).collect()
}

impl AdminCaller for Cluster {
    fn status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        self.lock().full_statuses += 1;
        self.read_status(endpoint, timeout)
    }

    fn brief_status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let status = self.read_status(endpoint, timeout);
        let partitions = Vec::new();
        Box::pin(async move { status.await.map(|status| NodeStatus { partitions, ..status }) })
    }
}

impl Cluster {
    fn read_status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let (endpoint, cluster, timer) = (endpoint.to_owned(), self.clone(), self.world.sleep(timeout));
        Box::pin(async move {
            let node = Self::node(&endpoint).unwrap();
            // The members of another cluster are not those of this one.
            let is_foreign = cluster.lock().foreign_node == Some(node);
            let nodes = if is_foreign { Vec::new() } else { cluster.nodes() };
            let health = cluster.lock().health.get(node).copied().unwrap_or(Health::Down);
            let waits_for = cluster.lock().waits_for.clone();
            let cluster_id = match waits_for.is_empty() {
                true => cluster.lock().cluster_of(node),
                false => ClusterId::default(),
            };
            let map_revision = cluster.lock().revision;
            let reason = "it does not answer".to_owned();
            match health {
                Health::Up => Ok(NodeStatus {
                    cluster: "test".to_owned(),
                    cluster_id,
                    waits_for,
                    map_revision,
                    node_id: NodeId(node as u64 + 1),
                    client_address: endpoint,
                    nodes,
                    partitions: partitions(&cluster.lock().leaders),
                    clocks_ahead: Vec::new(),
                    ..NodeStatus::default()
                }),
                Health::Down => Err(CallError::Unreachable { endpoint, reason }),
                Health::Hung => {
                    timer.await;
                    Err(CallError::Lost { endpoint, reason })
                }
            }
        })
    }
}

impl Caller for Cluster {
    fn call(
        &self,
        endpoint: &str,
        options: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let (endpoint, cluster, timer) = (endpoint.to_owned(), self.clone(), self.world.sleep(timeout));
        self.lock().asked_for = options.cluster;
        self.lock().attempts.push((endpoint.clone(), request.clone()));
        let node =
            Self::node(&endpoint).filter(|node| self.lock().health.get(*node).is_some_and(|h| *h != Health::Down));
        let Some(node) = node else {
            let reason = "connection refused".to_owned();
            return Box::pin(async move { Err(CallError::Unreachable { endpoint, reason }) });
        };
        let (sender, answer) = oneshot::channel();
        // This runs as a separate task, because a request that was sent takes effect even if the client stops waiting.
        let serve = async move {
            if let Some(result) = cluster.serve(node, request, timeout).await {
                let _ = sender.send(result);
            }
        };
        self.world.spawn("node", Box::pin(serve));
        Box::pin(async move {
            let lost = |reason: &str| CallError::Lost {
                endpoint,
                reason: reason.to_owned(),
            };
            tokio::select! {
                biased;
                result = answer => result.map_err(|_| lost("the connection broke"))?.map_err(CallError::Request),
                () = timer => Err(lost("the time is over")),
            }
        })
    }

    fn finds_leader(&self) -> bool {
        self.lock().finds_leader
    }

    fn on_forced_release(&self, listener: Weak<dyn OnForcedRelease>) {
        self.lock().listener = Some(listener);
    }
}
