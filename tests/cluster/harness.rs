//! A cluster of `kapu serve` processes on free ports. Its nodes can be killed, stopped, restarted, added and removed.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use kapu::cli::view::{ClusterView, look};
use kapu::client::Client;
use kapu::status::NodeStatus;
use kapu::types::{NodeId, Resource};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{Process, kapu, limited, run, small_disk, stderr, until};

/// Number of partitions of the clusters in these tests.
pub const PARTITIONS: u32 = 4;
/// Timeout for the status of one node. With the most partitions, a debug build needs 0.6 s on an idle machine.
const ASK: Duration = Duration::from_secs(2);
/// Timeout for a change of members.
pub const CHANGE: &str = "60s";

/// An unused loopback address. Its port is below the range that the system uses for clients, so it stays free while a
/// node restarts.
pub fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = u16::try_from(std::process::id() % 100 * 100).expect("below 10,000");
    loop {
        let port = 20_000 + (first + NEXT.fetch_add(1, Ordering::Relaxed)) % 12_000;
        let address = format!("127.0.0.1:{port}");
        if TcpListener::bind(&address).is_ok() {
            return address;
        }
    }
}

/// One node, running or not.
struct Node {
    id: u64,
    listen: String,
    peer_listen: String,
    /// How the node joins the cluster: its initial peers, or the endpoints for `--join`.
    origin: [String; 2],
    process: Option<Process>,
}

impl Node {
    fn new(id: u64) -> Self {
        Self {
            id,
            listen: free_address(),
            peer_listen: free_address(),
            origin: Default::default(),
            process: None,
        }
    }
}

/// A cluster of real processes. Running processes are killed when it is dropped.
pub struct Cluster {
    nodes: Vec<Node>,
    partitions: u32,
    /// Further flags of all nodes.
    pub flags: Vec<&'static str>,
    directory: TempDir,
}

impl Cluster {
    /// Starts `count` nodes and waits until every partition has a leader.
    pub async fn start(count: u64) -> Self {
        Self::start_with(count, PARTITIONS).await
    }

    /// The same with another number of partitions.
    pub async fn start_with(count: u64, partitions: u32) -> Self {
        let mut cluster = Self::planned(count, partitions);
        cluster.start_all();
        cluster.ready().await;
        cluster
    }

    /// Configures `count` nodes with the addresses of each other, without starting them.
    pub fn planned(count: u64, partitions: u32) -> Self {
        let mut cluster = Self {
            nodes: (1..=count).map(Node::new).collect(),
            partitions,
            flags: Vec::new(),
            directory: tempfile::tempdir().expect("a temporary directory"),
        };
        cluster.introduce_all();
        cluster
    }

    /// Sets the peer address of a stopped node in the configuration of all nodes.
    pub fn place(&mut self, id: NodeId, address: &str) {
        address.clone_into(&mut self.node_mut(id).peer_listen);
        self.introduce_all();
    }

    /// Deletes the data of a stopped node.
    pub fn wipe(&self, id: NodeId) {
        std::fs::remove_dir_all(self.data_dir(id)).expect("no process uses the directory");
    }

    /// Updates the configuration of every node with the addresses of all nodes.
    fn introduce_all(&mut self) {
        let peer = |node: &Node| format!("{}={}", node.id, node.peer_listen);
        let peers: Vec<_> = self.nodes.iter().map(peer).collect();
        for node in &mut self.nodes {
            node.origin = ["--peers".to_owned(), peers.join(",")];
        }
    }

    /// Gives every node new client and peer addresses, also in the configuration. All nodes must be stopped.
    pub fn relocate_all(&mut self) {
        for node in &mut self.nodes {
            let Node {
                listen, peer_listen, ..
            } = Node::new(node.id);
            (node.listen, node.peer_listen) = (listen, peer_listen);
        }
        self.introduce_all();
    }

    /// Starts a new node that joins through node `through`, and returns its id. It is a voter once
    /// [`Cluster::settled`] returns.
    pub fn add(&mut self, id: u64, through: NodeId) -> NodeId {
        let mut node = Node::new(id);
        node.origin = ["--join".to_owned(), self.endpoint(through).to_owned()];
        self.nodes.push(node);
        self.start_node(NodeId(id));
        NodeId(id)
    }

    /// Starts a node at new addresses, with its existing data if there is any. It joins through `endpoints`.
    pub fn start_joining(&mut self, id: NodeId, endpoints: &str) {
        let mut node = Node::new(id.0);
        node.origin = ["--join".to_owned(), endpoints.to_owned()];
        self.nodes.retain(|node| node.id != id.0);
        self.nodes.push(node);
        self.start_node(id);
    }

    /// Replaces the stopped cluster by one from a backup, with node 1 at its old addresses. It is not started yet.
    pub async fn restore(&mut self, file: &Path, partitions: u32) {
        self.ids().into_iter().for_each(|id| self.wipe(id));
        self.nodes.truncate(1);
        self.partitions = partitions;
        self.introduce_all();
        let mut restore = self.at(&["restore", "--pause", "1ms", "--partitions", &partitions.to_string()]);
        let output = run(restore.arg(file).arg("--data-dir").arg(self.data_dir(NodeId(1)))).await;
        assert!(output.status.success(), "{}", stderr(&output));
    }

    /// Waits until every disk knows where clients reach the nodes. The founding is one of the `changes` of the cluster
    /// map, and so are each admission and the first report of each node.
    pub async fn acquainted(&self, changes: u64) {
        until("every disk knows where clients reach the nodes", async || {
            let statuses = self.client().await.administrator().status().await;
            let knows_all = |(_, status): &(_, Result<NodeStatus, _>)| {
                status.as_ref().is_ok_and(|status| status.map_revision >= changes)
            };
            statuses.iter().all(knows_all).then_some(())
        })
        .await;
    }

    /// Waits until `kapu node list` shows that a node has got replicas, and has caught up.
    pub async fn settled(&mut self, id: NodeId) {
        let what = format!("node {id} has replicas and lacks nothing");
        until(&what, async || {
            self.check_running();
            self.is_settled(id).await.then_some(())
        })
        .await;
    }

    async fn is_settled(&self, id: NodeId) -> bool {
        let row = self.row_if_up_to_date(id).await;
        row.is_some_and(|row| row["voter"] != 0 && row["moves"] == 0)
    }

    /// Waits until `kapu node list` shows that a node has caught up in every partition, whether it votes or not.
    pub async fn up_to_date(&self, id: NodeId) {
        until(&format!("node {id} lacks nothing"), async || {
            self.row_if_up_to_date(id).await
        })
        .await;
    }

    /// The row of a node in `kapu node list`, if the node has caught up.
    async fn row_if_up_to_date(&self, id: NodeId) -> Option<Value> {
        let nodes = self.listed_nodes().await;
        let row = nodes.into_iter().find(|row| row["node"] == id.0)?;
        (row["up_to_date"] == true).then_some(row)
    }

    /// The rows of `kapu node list`.
    pub async fn listed_nodes(&self) -> Vec<Value> {
        let output = self.run_kapu(&["node", "list", "--output", "json"]).await;
        let list: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        list["nodes"].as_array().cloned().unwrap_or_default()
    }

    /// Removes a node, and checks that it reports that and exits with code 0.
    pub async fn remove(&mut self, id: NodeId) {
        let output = self
            .run_kapu(&["node", "remove", &id.to_string(), "--timeout", CHANGE])
            .await;
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        if self.node(id).process.is_some() {
            assert_eq!(self.exit(id).await, Some(0), "{}", self.log(id));
            assert!(
                self.log(id).contains("was removed from its cluster"),
                "{}",
                self.log(id)
            );
            assert!(!self.log(id).contains("ERROR"), "{}", self.log(id));
        }
        self.nodes.retain(|node| node.id != id.0);
    }

    /// Runs a `kapu` command for this cluster, and returns its output.
    pub async fn run_kapu(&self, line: &[&str]) -> Output {
        run(&mut self.at(line)).await
    }

    /// A `kapu` command for this cluster.
    pub fn at(&self, line: &[&str]) -> Command {
        let mut command = kapu();
        command.env("KAPU_ENDPOINTS", self.endpoints().join(",")).args(line);
        command
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| NodeId(node.id)).collect()
    }

    pub const fn partitions(&self) -> u32 {
        self.partitions
    }

    /// The command that starts a node with its configuration.
    pub fn command(&self, id: NodeId) -> Command {
        let node = self.node(id);
        let mut command = kapu();
        command.args(["serve", "--node-id", &node.id.to_string(), "--listen", &node.listen]);
        command
            .args(["--peer-listen", &node.peer_listen])
            .args(&node.origin)
            .args(&self.flags);
        command
            .args(["--partitions", &self.partitions.to_string()])
            .arg("--data-dir")
            .arg(self.data_dir(id));
        // The node ends with the test, even if the test is killed.
        command.arg("--exit-with-parent").stdin(Stdio::piped());
        // Tests read the roles of partitions from the log.
        command.env("RUST_LOG", "info,kapu::partition=debug");
        command
    }

    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        self.directory.path().join(format!("node-{id}"))
    }

    pub fn log(&self, id: NodeId) -> String {
        std::fs::read_to_string(log_path(self.directory.path(), id.0)).unwrap_or_default()
    }

    /// Starts every stopped node.
    pub fn start_all(&mut self) {
        for id in self.ids() {
            if self.node(id).process.is_none() {
                self.start_node(id);
            }
        }
    }

    pub fn start_node(&mut self, id: NodeId) {
        self.start_as(id, self.command(id));
    }

    /// Starts a node with additional flags.
    pub fn start_node_with(&mut self, id: NodeId, flags: &[&str]) {
        let mut command = self.command(id);
        command.args(flags);
        self.start_as(id, command);
    }

    /// Starts a node whose files are limited to `blocks` blocks of the shell, to simulate a full disk.
    pub fn start_with_small_disk(&mut self, id: NodeId, blocks: u32) {
        self.start_limited(id, &small_disk(blocks));
    }

    /// Starts a node that may open at most `count` files and connections.
    pub fn start_with_few_descriptors(&mut self, id: NodeId, count: u32) {
        self.start_limited(id, &format!("ulimit -n {count}"));
    }

    /// Starts a node whose log is on a full disk.
    pub fn start_with_full_log(&mut self, id: NodeId) {
        self.start_limited(id, "exec >/dev/full 2>&1");
    }

    /// Starts a node in a shell with these limits.
    fn start_limited(&mut self, id: NodeId, limits: &str) {
        let mut command = limited(&self.command(id), limits);
        command.stdin(Stdio::piped());
        self.start_as(id, command);
    }

    pub fn start_as(&mut self, id: NodeId, mut command: Command) {
        #[expect(clippy::disallowed_methods, reason = "all processes of a node log to one file")]
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(log_path(self.directory.path(), id.0))
            .expect("a log file in a temporary directory");
        command.stdout(log.try_clone().expect("a file handle")).stderr(log);
        self.node_mut(id).process = Some(Process::start(&mut command));
    }

    /// Starts `count` nodes with further flags.
    pub async fn start_with_flags(count: u64, flags: &[&'static str]) -> Self {
        let mut cluster = Self {
            flags: flags.to_vec(),
            ..Self::planned(count, PARTITIONS)
        };
        cluster.start_all();
        cluster.ready().await;
        cluster
    }

    /// Waits until every running node answers and every partition has a leader among them.
    pub async fn ready(&mut self) {
        let what = "every node answers and every partition has a leader";
        let running = self.nodes.iter().filter(|node| node.process.is_some()).count();
        until(what, async || {
            self.check_running();
            let view = self.view().await;
            let ready = view.is_ready() && view.partitions().len() == self.partitions as usize;
            (ready && view.statuses().count() == running).then_some(())
        })
        .await;
    }

    /// Panics with the log of the node if a node has ended by itself.
    pub fn check_running(&mut self) {
        let ended = self.nodes.iter_mut().find_map(|node| {
            let ended = node.process.as_mut().is_some_and(|process| !process.is_running());
            ended.then_some(NodeId(node.id))
        });
        if let Some(id) = ended {
            panic!("node {id} ended by itself:\n{}", self.log(id));
        }
    }

    /// The status of all nodes.
    pub async fn view(&self) -> ClusterView {
        look(&self.client_at(&self.endpoints()).await.with_timeout(ASK), ASK).await
    }

    /// The node that leads the partition of `resource`.
    pub async fn leader_of(&self, resource: &Resource) -> NodeId {
        let partition = resource.partition(self.partitions);
        until("a partition has a leader", async || self.view().await.leader(partition)).await
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.listen.clone()).collect()
    }

    pub fn endpoint(&self, id: NodeId) -> &str {
        &self.node(id).listen
    }

    pub fn peer_endpoint(&self, id: NodeId) -> &str {
        &self.node(id).peer_listen
    }

    pub async fn client(&self) -> Client {
        self.client_at(&self.endpoints()).await
    }

    async fn client_at(&self, endpoints: &[String]) -> Client {
        Client::connect(endpoints.iter().cloned())
            .await
            .expect("endpoints of the harness are sound")
    }

    /// The process id of a running node.
    pub fn pid(&self, id: NodeId) -> i32 {
        let process = self.node(id).process.as_ref().expect("the node runs");
        process.pid().as_raw_nonzero().get()
    }

    /// Kills a node with SIGKILL, and waits for its end.
    pub fn kill(&mut self, id: NodeId) {
        self.node_mut(id).process.take().expect("the node runs").kill();
    }

    pub fn signal(&self, id: NodeId, signal: Signal) {
        self.node(id).process.as_ref().expect("the node runs").signal(signal);
    }

    /// Stops a node with SIGTERM, and returns its exit code.
    pub async fn terminate(&mut self, id: NodeId) -> Option<i32> {
        self.signal(id, Signal::TERM);
        self.exit(id).await
    }

    /// Waits until a node ends by itself, and returns its exit code.
    pub async fn exit(&mut self, id: NodeId) -> Option<i32> {
        let mut process = self.node_mut(id).process.take().expect("the node runs");
        process.exit().await.code()
    }

    fn node(&self, id: NodeId) -> &Node {
        self.nodes
            .iter()
            .find(|node| node.id == id.0)
            .expect("a node of this cluster")
    }

    fn node_mut(&mut self, id: NodeId) -> &mut Node {
        self.nodes
            .iter_mut()
            .find(|node| node.id == id.0)
            .expect("a node of this cluster")
    }
}

fn log_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("node-{id}.log"))
}
