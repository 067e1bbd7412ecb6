//! Starts, pauses and ends the processes of nodes.
//!
//! A crash first invalidates the disk handles and addresses of a process and then drops its tasks, so that code that
//! runs on drop has no effect. If a process ends by itself, this module decides whether that was right: it is after a
//! planned disk error or on a damaged disk. Otherwise it is recorded as a failure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kapu::config::NodeConfig;
use kapu::env::Env;
use kapu::node::{JoinError, Node, NodeFailure, StartError};
use kapu::service;
use kapu::storage::StorageError;
use kapu::types::FencingToken;
use madsim::runtime::Handle;
use tokio::sync::oneshot;

use super::{Cluster, Life, Phase, STOP_MAX, Started, wait_until};
use crate::world::network::{CLIENT_PORT, FORWARD_PORT, node_address};
use crate::world::{true_ns, true_sleep};

/// The reason why a process ended by itself.
pub(super) struct Ended {
    why: String,
    pub(super) cause: Cause,
}

/// The cause of an end, as far as it decides whether the end was right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The content of the disk is corrupt.
    Corrupt,
    /// The disk belongs to another node.
    Mismatch,
    /// Another error of the disk.
    Storage,
    /// Peers refuse this disk.
    Refused,
    /// The node was removed from the cluster.
    Removed,
    /// Any other cause.
    Other,
}

impl Cause {
    const fn of_storage(error: &StorageError) -> Self {
        match error {
            StorageError::Corrupt { .. } | StorageError::LostCommits { .. } => Self::Corrupt,
            StorageError::Mismatch { .. } | StorageError::Newer { .. } | StorageError::NoSqlite { .. } => {
                Self::Mismatch
            }
            StorageError::Refused { .. } | StorageError::Copied { .. } => Self::Refused,
            StorageError::InUse { .. } | StorageError::Io { .. } => Self::Storage,
        }
    }

    const fn of(failure: &NodeFailure) -> Self {
        match failure {
            NodeFailure::Storage(error) => Self::of_storage(error),
            NodeFailure::Refused(_) => Self::Refused,
            NodeFailure::Removed => Self::Removed,
            NodeFailure::TooOld(_)
            | NodeFailure::Panicked(_)
            | NodeFailure::Unreadable(_)
            | NodeFailure::Conflict(..) => Self::Other,
        }
    }

    const fn is_storage(self) -> bool {
        matches!(self, Self::Corrupt | Self::Mismatch | Self::Storage)
    }
}

impl Cluster {
    /// Starts a process if none runs and the node may run. The node may still be recovering when this returns.
    pub fn start(&self, node: u64) {
        if !self.register(|register| register.may_run(node)) {
            return;
        }
        let machine = self.machine(node);
        let mut life = machine.lock();
        if life.phase != Phase::Off {
            return;
        }
        if life.power_cycle {
            machine.disk_state.crash();
        }
        let (stop, stopped) = oneshot::channel();
        *life = Life {
            boot: life.boot + 1,
            phase: Phase::Alive,
            handle: None,
            stop: Some(stop),
            errors_before: machine.disk_state.done().errors,
            power_cycle: false,
            kills: life.kills,
        };
        let boot = life.boot;
        drop(life);
        self.0.trace.note(true_ns(), "start", node, &boot.to_le_bytes());
        machine.clock.set_suspended(false);
        // Remaining tasks of the previous process are dropped; then the host accepts new tasks.
        let runtime = Handle::current();
        runtime.kill(machine.host);
        runtime.restart(machine.host);
        let host = runtime.get_node(machine.host).expect("it was created");
        let life = Box::pin(live(self.clone(), node, boot, stopped));
        host.spawn(self.0.spawn.guarded("life", node, life));
    }

    /// Kills a process and cuts the power of its machine.
    pub fn crash(&self, node: u64) {
        let machine = self.machine(node);
        machine.disk_state.crash();
        self.kill(node, "crash");
    }

    /// Kills a process. Its disk keeps unsynced writes.
    fn kill(&self, node: u64, kind: &'static str) {
        let machine = self.machine(node);
        self.0.trace.note(true_ns(), kind, node, b"");
        drop(machine.disk_state.boot());
        self.0.links.unbind_all(machine.place());
        let mut life = machine.lock();
        life.phase = Phase::Off;
        life.power_cycle = false;
        life.kills += 1;
        let handle = life.handle.take();
        drop(life);
        let runtime = Handle::current();
        // In madsim, killing a paused host would not drop its tasks.
        runtime.resume(machine.host);
        runtime.kill(machine.host);
        drop(handle);
    }

    /// Stops a process cleanly, or kills it after `STOP_MAX`.
    pub async fn stop(&self, node: u64) {
        let boot = self.boot(node);
        let Some(stop) = self.machine(node).lock().stop.take() else {
            return;
        };
        self.0.trace.note(true_ns(), "stop", node, b"");
        // The process may have ended already.
        let _ = stop.send(());
        let ended = wait_until(STOP_MAX, || !self.is_alive(node) || self.boot(node) != boot).await;
        if !ended {
            self.kill(node, "kill");
        }
    }

    /// Pauses the process. Returns its start number, for [`Cluster::resume`].
    pub fn pause(&self, node: u64) -> u64 {
        self.0.trace.note(true_ns(), "pause", node, b"");
        Handle::current().pause(self.machine(node).host);
        self.boot(node)
    }

    /// Resumes a process if it is still the one that was paused.
    pub fn resume(&self, node: u64, boot: u64) {
        if self.boot(node) == boot {
            self.0.trace.note(true_ns(), "resume", node, b"");
            Handle::current().resume(self.machine(node).host);
        }
    }

    /// Reverts all faults of machines and links, and starts every member that is off.
    pub fn heal(&self) {
        self.0.links.heal();
        for machine in self.0.machines.values() {
            machine.disk_state.heal();
            machine.clock.set_suspended(false);
            machine.clock.slew(0);
            Handle::current().resume(machine.host);
            if self.register(|register| register.members().contains(&machine.node)) {
                self.start(machine.node);
            }
        }
    }

    /// Handles a process that ended by itself.
    fn ended(&self, node: u64, boot: u64, ended: Option<Ended>) {
        let machine = self.machine(node);
        let mut life = machine.lock();
        if life.boot != boot || life.phase == Phase::Off {
            return;
        }
        life.phase = Phase::Off;
        life.handle = None;
        drop(machine.disk_state.boot());
        self.0.links.unbind_all(machine.place());
        let had_error = machine.disk_state.done().errors > life.errors_before;
        let Some(Ended { why, cause }) = ended else { return };
        life.power_cycle = cause.is_storage() && had_error;
        let was_planned = life.power_cycle || self.is_expected_end(node, cause);
        drop(life);
        self.0.trace.describe(true_ns(), "ended", node, &why);
        if !was_planned {
            self.report_failure(node, why);
        }
    }
}

/// Runs one process of a node from start to end, on its host.
async fn live(cluster: Cluster, node: u64, boot: u64, mut stop: oneshot::Receiver<()>) {
    let machine = cluster.machine(node);
    let env = cluster.env(machine, boot);
    // The checkers must not see the state of a node on a wrong disk: its votes and log do not count.
    let observer = (!cluster.has_wrong_disk(node)).then(|| cluster.0.recorder.observer(node, boot));
    let mut config = cluster.config(node);
    if cluster.is_foreign_node(node) {
        // It has founded its own cluster, alone, but its settings name the nodes of this one.
        let (own, others) = config.voters.into_iter().partition(|(founder, _)| founder.0 == node);
        (config.voters, config.known_members) = (own, others);
        if !found_elsewhere(&env, &config).await {
            return cluster.ended(node, boot, None);
        }
    }
    let is_founder = !config.voters.is_empty();
    let mut builder = service::builder(env, config, FencingToken(1));
    if let Some(observer) = observer {
        builder = builder.observer(observer);
    }
    let started = if is_founder {
        builder.start().await.map_err(JoinError::Start)
    } else {
        let client = cluster.newcomer(node);
        let note = |words: String| tracing::info!(node, words, "joins");
        tokio::select! {
            biased;
            _ = &mut stop => return cluster.ended(node, boot, None),
            joined = builder.join(&client, &note) => joined,
        }
    };
    let ended = match started {
        Ok(running) => run(&cluster, node, running, stop).await,
        Err(error) => Some(Ended {
            cause: match &error {
                JoinError::Start(StartError::Storage(error)) => Cause::of_storage(error),
                JoinError::Start(_) | JoinError::OtherCluster { .. } | JoinError::Replaced { .. } => Cause::Other,
                JoinError::Refused(_) => Cause::Refused,
            },
            why: format!("it did not start: {error}"),
        }),
    };
    cluster.ended(node, boot, ended);
}

/// Founds the cluster of a foreign node, before it gets the address of a member. It does not listen for peers and knows
/// none, so the nodes of this cluster do not take part. Returns whether that succeeded: its disk may fail.
async fn found_elsewhere(env: &Env, config: &NodeConfig) -> bool {
    let config = NodeConfig {
        peer_listen: None,
        known_members: BTreeMap::new(),
        ..config.clone()
    };
    let Ok(first) = service::builder(env.clone(), config, FencingToken(1)).start().await else {
        return false;
    };
    let handle = first.handle();
    let is_founded = wait_until(STOP_MAX, || handle.is_open()).await;
    drop(handle);
    first.close().await;
    is_founded
}

fn serve_clients(cluster: &Cluster, node: u64, running: &Node) {
    let machine = cluster.machine(node);
    let bind = |port| cluster.0.links.bind(machine.place(), node_address(node, port));
    madsim::task::spawn((cluster.0.serve)(Started {
        node: running.handle(),
        clients: bind(CLIENT_PORT),
        peers: bind(FORWARD_PORT),
        clock: Arc::new(machine.clock.clone()),
        spawn: Arc::new(cluster.0.spawn.clone()),
    }));
}

/// Serves until the node fails or is asked to stop.
async fn run(cluster: &Cluster, node: u64, running: Node, stop: oneshot::Receiver<()>) -> Option<Ended> {
    let machine = cluster.machine(node);
    cluster.check_started(node);
    if cluster.is_foreign_node(node) {
        return run_foreign_node(cluster, node, running, stop).await;
    }
    machine.lock().handle = Some(running.handle());
    serve_clients(cluster, node, &running);
    let failure = tokio::select! {
        biased;
        failure = running.failed() => Some(failure),
        _ = stop => None,
    };
    match failure {
        None => {
            running.stop().await;
            None
        }
        Some(failure) => {
            // Writes to a failed disk may never complete; in production the process would be killed.
            tokio::select! {
                biased;
                () = running.close() => {}
                () = true_sleep(STOP_MAX) => {}
            }
            Some(Ended {
                cause: Cause::of(&failure),
                why: failure.to_string(),
            })
        }
    }
}

/// Runs a node of another cluster. It must refuse the clients of this cluster, and messages of this cluster must not
/// affect it.
async fn run_foreign_node(cluster: &Cluster, node: u64, running: Node, stop: oneshot::Receiver<()>) -> Option<Ended> {
    serve_clients(cluster, node, &running);
    let handle = running.handle();
    let failure = tokio::select! {
        biased;
        failure = running.failed() => Some(failure),
        _ = stop => None,
        // The node may be lost at any time, so this is not checked at its end.
        _ = wait_until(Duration::MAX, || !handle.is_open()) => {
            let why = "a node of another cluster was suspended because of messages of this one";
            cluster.report_failure(node, why);
            None
        }
    };
    tokio::select! {
        biased;
        () = running.close() => {}
        () = true_sleep(STOP_MAX) => {}
    }
    failure.map(|failure| Ended {
        cause: Cause::of(&failure),
        why: format!("a node of another cluster ended: {failure}"),
    })
}
