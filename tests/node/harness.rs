//! A cluster in this process, with a state machine that stores all commands.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kapu::admin::Administrator;
use kapu::clock::{Clock as _, SystemClock};
use kapu::config::NodeConfig;
use kapu::env::Env;
use kapu::error::PartitionError;
use kapu::machine::{Answer, Outbox, RestoreError, Row, StateMachine, Ticket};
use kapu::node::{MemoryNetwork, Node, NodeBuilder, NodeHandle};
use kapu::status::PartitionStatus;
use kapu::types::{LogTime, NodeId, PartitionId};

pub const P: PartitionId = PartitionId(0);
/// A test that waits longer than this has failed.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A command that creates a row that is too large to be sent to a follower.
pub const TOO_LARGE: &[u8] = b"too large";

/// Stores every command in order, with one row for each.
#[derive(Default)]
pub struct Journal {
    commands: Vec<Bytes>,
    saved: usize,
}

impl StateMachine for Journal {
    /// Answers with the number of commands.
    fn apply(&mut self, _: LogTime, ticket: Ticket, command: &[u8], out: &mut Outbox) {
        self.commands.push(Bytes::copy_from_slice(command));
        out.answer(ticket, self.commands.len().to_string());
    }

    /// Returns the query, followed by all commands.
    fn query(&self, _: LogTime, query: &[u8]) -> Answer {
        let mut text = query.to_vec();
        self.commands.iter().for_each(|command| text.extend_from_slice(command));
        Answer::new(String::from_utf8(text).unwrap())
    }

    fn changes(&self) -> usize {
        self.commands.len() - self.saved
    }

    fn take_changes(&mut self) -> Vec<Row> {
        let row = |at: usize| Row {
            key: Bytes::copy_from_slice(&(at as u64).to_be_bytes()),
            value: Some(match &self.commands[at] {
                command if command == TOO_LARGE => vec![0; kapu::limits::ROW_VALUE_BYTES_MAX + 1].into(),
                command => command.clone(),
            }),
        };
        let rows = (self.saved..self.commands.len()).map(row).collect();
        self.saved = self.commands.len();
        rows
    }

    fn restore(&mut self, _: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        self.commands.push(Bytes::copy_from_slice(value));
        self.saved = self.commands.len();
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.commands.len() as u64
    }
}

/// Nodes by id, each with its environment.
#[derive(Default)]
pub struct Cluster {
    pub network: MemoryNetwork,
    voters: BTreeMap<NodeId, String>,
    worlds: Mutex<BTreeMap<u64, Env>>,
    nodes: BTreeMap<u64, Node>,
}

impl Cluster {
    /// The configuration of `voters` nodes. None of them has started.
    pub fn of(voters: u64) -> Self {
        Self {
            voters: (1..=voters).map(|id| (NodeId(id), address(id))).collect(),
            ..Self::default()
        }
    }

    /// A cluster with `voters` nodes, all started.
    pub async fn start(voters: u64) -> Self {
        let mut cluster = Self::of(voters);
        for id in 1..=voters {
            cluster.run(cluster.builder(id)).await;
        }
        cluster
    }

    /// A builder for a node. If the node ran before, it keeps its environment.
    pub fn builder(&self, id: u64) -> NodeBuilder {
        self.builder_in(id, self.world(id))
    }

    pub fn world(&self, id: u64) -> Env {
        let mut worlds = self.worlds.lock().unwrap();
        let world = worlds.entry(id).or_insert_with(|| Env::memory(&self.network).unwrap());
        world.clone()
    }

    pub fn builder_in(&self, id: u64, world: Env) -> NodeBuilder {
        let config = match self.voters.contains_key(&NodeId(id)) {
            true => NodeConfig::voter(NodeId(id), &self.voters),
            false => NodeConfig::newcomer(NodeId(id), &address(id)),
        };
        Node::builder(world, config, |_| Box::new(Journal::default()))
    }

    /// A builder for a new node with the id of an existing one.
    pub fn with_taken_id(&self, id: u64) -> NodeBuilder {
        let config = NodeConfig::newcomer(NodeId(id), "elsewhere:1");
        Node::builder(Env::memory(&self.network).unwrap(), config, |_| {
            Box::new(Journal::default())
        })
    }

    /// Starts a node.
    pub async fn run(&mut self, builder: NodeBuilder) -> NodeHandle {
        let node = builder.start().await.unwrap();
        let (NodeId(id), ..) = node.handle().own_address();
        let handle = node.handle();
        self.nodes.insert(id, node);
        handle
    }

    /// Adds a node to the cluster, starts it, and waits until it votes in all partitions.
    pub async fn join(&mut self, builder: NodeBuilder) -> NodeHandle {
        let node = builder.join(&self.administrator(), &drop).await.unwrap();
        let handle = node.handle();
        let (NodeId(id), ..) = handle.own_address();
        self.nodes.insert(id, node);
        handle.settled().await;
        handle
    }

    pub fn administrator(&self) -> Administrator {
        NodeHandle::administrator(self.handles())
    }

    pub fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    pub fn handle(&self, id: u64) -> NodeHandle {
        self.node(id).handle()
    }

    pub fn handles(&self) -> Vec<NodeHandle> {
        self.nodes.values().map(Node::handle).collect()
    }

    /// Stops a node. It can be started again.
    pub async fn stop(&mut self, id: u64) {
        self.nodes.remove(&id).unwrap().stop().await;
    }

    /// Waits until a node leads and accepts commands.
    pub async fn leader(&self) -> u64 {
        let (mut leader, deadline) = (*self.nodes.keys().next().unwrap(), Deadline::new());
        loop {
            deadline.check("no node knows that it leads");
            let NodeId(now) = self.handle(leader).wait_for_leader(P).await.unwrap();
            if now == leader {
                return leader;
            }
            leader = now;
        }
    }

    /// Two nodes: the leader, and a follower.
    pub async fn leader_and_follower(&self) -> (NodeHandle, NodeHandle) {
        let leader = self.leader().await;
        let follower = self.nodes.keys().find(|id| **id != leader).unwrap();
        (self.handle(leader), self.handle(*follower))
    }

    /// Replicates a command through the current leader.
    pub async fn replicate(&self, command: &str) -> String {
        self.at_leader(async |leader| leader.replicate(P, text(command)).await)
            .await
    }

    /// All commands, according to the leader.
    pub async fn journal(&self) -> String {
        self.at_leader(async |leader| leader.query(P, Bytes::new()).await).await
    }

    /// Repeats a request until it reaches the leader.
    async fn at_leader(&self, request: impl AsyncFn(NodeHandle) -> Result<String, PartitionError>) -> String {
        let deadline = Deadline::new();
        loop {
            deadline.check("the leader still changes");
            match request(self.handle(self.leader().await)).await {
                Err(PartitionError::NotLeader(_)) => {}
                result => return result.unwrap(),
            }
        }
    }

    pub async fn close(self) {
        for node in self.nodes.into_values() {
            node.close().await;
        }
    }
}

pub fn address(id: u64) -> String {
    format!("node-{id}:1")
}

pub fn text(words: &str) -> Bytes {
    Bytes::copy_from_slice(words.as_bytes())
}

pub fn status(handle: &NodeHandle) -> PartitionStatus {
    handle.status().partitions.remove(0)
}

/// Ends a loop that would otherwise never end.
struct Deadline(Duration);

impl Deadline {
    fn new() -> Self {
        Self(SystemClock.now() + DEADLINE)
    }

    fn check(&self, failure: &str) {
        assert!(SystemClock.now() < self.0, "{failure}");
    }
}

/// Waits until the condition is true. Panics after [`DEADLINE`].
pub async fn eventually(mut is_so: impl FnMut() -> bool) {
    let deadline = Deadline::new();
    while !is_so() {
        deadline.check("the condition is still false");
        SystemClock.sleep(Duration::from_millis(1)).await;
    }
}
