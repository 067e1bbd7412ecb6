//! The nodes of a development cluster: child processes with one log file each.
//!
//! Each node has its own process group, so Ctrl-C at the terminal does not reach the nodes: `kapu dev` stops them. The
//! stdin of each node is a pipe from `kapu dev`; if `kapu dev` dies, the pipe ends and the node stops.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

use crate::cli::dev::plan::Plan;
use crate::cli::dev::ports::free_addresses;
use crate::cli::exit::{Exit, Failure};
use crate::clock::{Clock, SystemClock};
use crate::security::ADMIN;
use crate::types::ClusterId;

/// How often to check whether a node has ended.
const DEATH_POLL: Duration = Duration::from_millis(50);
/// How many lines of a log are printed.
const TAIL_LINES: usize = 15;
/// The error of a node whose port is in use.
const PORT_TAKEN: &str = "cannot listen on";

/// The nodes of a cluster, running or not.
pub struct Nodes {
    plan: Plan,
    running: Vec<Node>,
    /// The id of the cluster, after the start.
    pub cluster: ClusterId,
}

/// The process of one node.
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) address: String,
    pub(super) pid: u32,
    pub(super) log: PathBuf,
    pub(super) process: Child,
    pub(super) ended: bool,
}

/// A node that has crashed, or that a user has stopped or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Death {
    node: u64,
    status: ExitStatus,
    log: PathBuf,
    tail: String,
}

impl Nodes {
    /// Nodes that are not started yet.
    #[must_use]
    pub const fn new(plan: Plan) -> Self {
        Self {
            plan,
            running: Vec::new(),
            cluster: ClusterId(0),
        }
    }

    /// Starts all nodes on free ports.
    ///
    /// # Errors
    /// [`Failure`] if a node cannot be started.
    pub fn start(&mut self) -> Result<(), Failure> {
        self.start_all()
            .map_err(|error| Failure::new(Exit::No, format_args!("cannot start the nodes: {error}")))
    }

    fn start_all(&mut self) -> io::Result<()> {
        self.running.clear();
        let count = usize::try_from(self.plan.nodes).map_err(io::Error::other)?;
        let mut clients = free_addresses(2 * count)?;
        let peers = clients.split_off(count);
        for (id, address) in (1..).zip(clients) {
            self.running.push(self.plan.start(id, address, &peers)?);
        }
        Ok(())
    }

    /// The client addresses of the nodes.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.running.iter().map(|node| node.address.clone()).collect()
    }

    /// The process ids of the nodes.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.running.iter().map(|node| node.pid).collect()
    }

    /// The folder with the certificate for clients, if the nodes use TLS.
    #[must_use]
    pub fn tls_dir(&self) -> Option<PathBuf> {
        Some(self.plan.certs.as_ref()?.join(ADMIN))
    }

    /// The number of nodes.
    #[must_use]
    pub fn count(&self) -> usize {
        self.running.len()
    }

    /// Whether at least one node runs.
    #[must_use]
    pub fn are_running(&self) -> bool {
        self.running.iter().any(|node| !node.ended)
    }

    /// The table rows: node, process id, address and log of each node.
    pub fn rows(&self) -> impl Iterator<Item = Vec<String>> {
        self.running.iter().map(|node| {
            vec![
                node.id.to_string(),
                node.pid.to_string(),
                node.address.clone(),
                node.log.display().to_string(),
            ]
        })
    }

    /// Waits until a node ends. Reports each node once. No report is lost if the future is dropped.
    pub async fn next_death(&mut self) -> Death {
        loop {
            for node in self.running.iter_mut().filter(|node| !node.ended) {
                if let Ok(Some(status)) = node.process.try_wait() {
                    node.ended = true;
                    return Death {
                        node: node.id,
                        status,
                        log: node.log.clone(),
                        tail: tail(&node.log),
                    };
                }
            }
            SystemClock.sleep(DEATH_POLL).await;
        }
    }

    /// Adds the last log lines of all nodes to the message of a failure.
    #[must_use]
    pub fn with_logs(&self, failure: Failure) -> Failure {
        let logs = self
            .running
            .iter()
            .map(|node| format!("\n--- node {}: {}\n{}", node.id, node.log.display(), tail(&node.log)));
        Failure {
            message: failure.message + &logs.collect::<String>(),
            ..failure
        }
    }

    /// Sends SIGTERM to all nodes, and kills those that still run after `grace`.
    pub async fn stop(&mut self, grace: Duration) {
        for node in self.running.iter().filter(|node| !node.ended) {
            node.terminate();
        }
        tokio::select! {
            biased;
            () = wait_all(&mut self.running) => {}
            () = SystemClock.sleep(grace) => self.kill().await,
        }
    }

    /// Kills all nodes, and waits until they have ended.
    pub async fn kill(&mut self) {
        for node in &mut self.running {
            // An error means that the node has already ended.
            let _ = node.process.start_kill();
        }
        wait_all(&mut self.running).await;
        self.running.clear();
    }
}

async fn wait_all(nodes: &mut [Node]) {
    for node in nodes {
        // An error means that the process does not exist any more.
        let _ = node.process.wait().await;
        node.ended = true;
    }
}

impl Node {
    fn terminate(&self) {
        if let Some(pid) = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // An error means that the node has just ended.
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}

impl Death {
    /// Whether the node ended because its port was in use.
    #[must_use]
    pub fn port_was_taken(&self) -> bool {
        self.tail.contains(PORT_TAKEN)
    }
}

impl fmt::Display for Death {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.status.success() {
            return write!(
                f,
                "node {} was stopped or removed; its log is {}",
                self.node,
                self.log.display()
            );
        }
        write!(
            f,
            "node {} ended unexpectedly ({}); the last lines of {}:\n{}",
            self.node,
            self.status,
            self.log.display(),
            self.tail
        )
    }
}

/// The last lines of a log, or the error if it cannot be read.
fn tail(log: &Path) -> String {
    match std::fs::read_to_string(log) {
        Ok(text) => {
            let lines: Vec<_> = text.lines().collect();
            lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
        }
        Err(error) => format!("(cannot be read: {error})"),
    }
}

#[cfg(test)]
mod tests;
