//! `kapu status`: shows all nodes and partitions of a cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use bytesize::ByteSize;
use serde::Serialize;

use crate::cli::advice;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, Report, note, table};
use crate::cli::view::{ClusterView, NodeView, client_for_replying_nodes, look};
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::config::LogEngine;
use crate::limits;
use crate::status::{PartitionStatus, SLOW_DISK_WARNING};
use crate::types::NodeId;

/// How long `--check` waits for followers that lack committed entries. It covers two slow syncs of 1 s.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
/// The pause between two status requests during that wait.
const CATCH_UP_POLL: Duration = Duration::from_millis(100);

/// Arguments of `kapu status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Also exit with 1 if a node is down, cut off, or still behind after 3s, or if something needs repair, such as a
    /// certificate. Drained nodes may be down. Slow disks, clocks, zones and memory limits do not count
    #[arg(long)]
    check: bool,
    /// Show each replica of each partition [default: only partitions without a leader]
    #[arg(long)]
    replicas: bool,
}

/// Requests the status of all nodes and prints it. Without `--check`, it exits with 0 if all partitions have a leader
/// that can commit.
///
/// # Errors
/// [`Failure`] if no node replies.
pub async fn run(args: &StatusArgs, client: &Client, timeout: Duration, output: Output) -> Result<Exit, Failure> {
    let view = look(client, timeout).await;
    let (mut view, lagging) = match args.check {
        true => await_followers(client, timeout, &view).await,
        false => (view, None),
    };
    view.check_replies()?;
    // An address that belongs to another cluster is a fault, even if the node can be reached in another way.
    if view.foreign.is_empty() {
        let client = client_for_replying_nodes(client, &view)?;
        view = view.ask_through_others(&client).await;
    }
    let mut page = Page::of(&view);
    page.shows_all = args.replicas;
    if args.check {
        let leaderless = (!view.is_ready()).then(|| "not all partitions have a leader".to_owned());
        let more = [lagging, page.missing_nodes(), leaderless];
        page.problems.extend(more.into_iter().flatten());
    }
    output.print(&page)?;
    let prefix = if args.check { "check failed: " } else { "" };
    for problem in &page.problems {
        note(format_args!("{prefix}{problem}"));
    }
    hints(&view).for_each(note);
    let is_well = if args.check {
        page.problems.is_empty()
    } else {
        view.is_ready() && advice::stalled_partitions(&view).is_none()
    };
    Ok(if is_well { Exit::Yes } else { Exit::No })
}

/// What an operator must repair. Each of them fails `--check`.
fn problems(view: &ClusterView) -> Vec<String> {
    let mut problems = node_warnings(view);
    problems.extend(view.statuses().find_map(|status| status.pause_warning()));
    problems.extend(advice::stalled_partitions(view));
    problems.extend(advice::unreached_nodes(view));
    problems.extend(advice::shared_address(view));
    problems.extend(advice::election_timeouts(view));
    problems.extend(advice::low_tokens(view));
    problems.extend(advice::hidden_nodes(view));
    problems
}

/// Advice that does not fail `--check`.
fn hints(view: &ClusterView) -> impl Iterator<Item = String> {
    let hints = [
        advice::about_missing_nodes(view),
        advice::about_placement(view),
        advice::memory_limits(view),
        advice::full_nodes(view),
        advice::upgrade(view),
        advice::time_ahead(view, SystemClock.wall()),
    ];
    hints.into_iter().flatten()
}

/// Under load, followers always lack the latest entries. So this waits a moment until all have what was committed in
/// the `first` view, and until new ones are connected and vote. Returns the last view, and a warning if they lag.
async fn await_followers(client: &Client, timeout: Duration, first: &ClusterView) -> (ClusterView, Option<String>) {
    let (deadline, mut view) = (SystemClock.now() + CATCH_UP_MAX, first.clone());
    loop {
        let lagging = advice::lagging_nodes(first, &view).or_else(|| advice::growing_partitions(&view));
        let is_settled = lagging.is_none() && advice::unreached_nodes(&view).is_none();
        if is_settled || SystemClock.now() >= deadline {
            return (view, lagging);
        }
        SystemClock.sleep(CATCH_UP_POLL).await;
        view = look(client, timeout).await;
    }
}

fn node_warnings(view: &ClusterView) -> Vec<String> {
    let (mut warnings, mut first) = (Vec::new(), None);
    for status in view.statuses() {
        let (node, findings) = (status.node_id, &status.findings);
        let (other, hash) = *first.get_or_insert((node, findings.security_hash));
        // Each node reads its own files, so an operator may have missed one.
        if findings.security_hash != hash {
            warnings.push(format!(
                "nodes {other} and {node} differ in their access file, ca.crt or ca.crl; give all nodes the same"
            ));
        }
        warnings.extend(
            findings
                .warnings
                .iter()
                .map(|warning| format!("node {node}: {}", warning.text)),
        );
    }
    warnings
}

/// The output.
#[derive(Debug, Serialize)]
struct Page {
    cluster: String,
    /// 16 hexadecimal digits; `None` until the cluster is founded.
    cluster_id: Option<String>,
    map_revision: u64,
    feature_level: u32,
    partitions: usize,
    partitions_led: usize,
    replication: u32,
    /// Sentences for people. With `--check`, the exit code is 0 only if there is none.
    problems: Vec<String>,
    #[serde(skip)]
    leaderless: BTreeSet<u32>,
    #[serde(skip)]
    shows_all: bool,
    nodes: Vec<NodeRow>,
}

#[derive(Debug, Serialize)]
struct NodeRow {
    /// Missing for an endpoint that did not reply and belongs to no known node.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<u64>,
    address: String,
    reachable: bool,
    /// It has replied only through another node.
    #[serde(skip)]
    is_hidden: bool,
    /// It has no replicas, and may be stopped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    drained: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    log_engine: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// Why the node does not take part in its cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
    /// The node's own report that it is catching up. `--check` uses the reports of the leaders instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag: Option<String>,
    /// This does not fail `--check`: the node still votes, and an upgrade must not wait for a new disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    disk_is_slow: bool,
    /// The memory of held locks on this node, and its limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    state_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state_bytes_max: Option<u64>,
    partitions: Vec<ReplicaRow>,
    /// The replica of the cluster map.
    #[serde(skip_serializing_if = "Option::is_none")]
    system: Option<ReplicaRow>,
    /// Peers whose wall clock is too far ahead to be followed.
    clocks_ahead: Vec<ClockRow>,
}

#[derive(Debug, Serialize)]
struct ClockRow {
    node: u64,
    /// Milliseconds.
    by_ms: u64,
}

#[derive(Debug, Serialize)]
struct ReplicaRow {
    partition: u32,
    role: &'static str,
    leader: Option<u64>,
    term: u64,
    last: u64,
    commit: u64,
    applied: u64,
    durable: u64,
    /// The time at which the leader created the last applied entry.
    applied_at: Option<String>,
}

impl Page {
    fn of(view: &ClusterView) -> Self {
        let newest = view.statuses().max_by_key(|status| status.map_revision);
        let newest = newest.cloned().unwrap_or_default();
        Self {
            cluster: newest.cluster,
            cluster_id: newest.cluster_id.known().map(|id| id.to_string()),
            map_revision: newest.map_revision,
            feature_level: newest.level.0,
            partitions: view.partitions().len(),
            partitions_led: view.led(),
            replication: newest.replication,
            problems: problems(view),
            leaderless: view
                .partitions()
                .into_iter()
                .chain(view.system())
                .filter(|partition| view.is_founded() && view.leader(*partition).is_none())
                .map(|partition| partition.0)
                .collect(),
            shows_all: true,
            nodes: view.nodes.iter().map(|node| NodeRow::of(node, view)).collect(),
        }
    }

    /// Names the nodes that are down or report a problem, unless they are drained.
    fn missing_nodes(&self) -> Option<String> {
        let is_missing = |row: &&NodeRow| (!row.reachable || row.waits_for.is_some()) && !row.drained;
        // Before the founding, the addresses of other nodes are not known.
        let name = |row: &NodeRow| match row.node {
            Some(node) if row.address.is_empty() => format!("node {node}"),
            None => format!(
                "{} (no known node has this address; if it was removed, take it out of the endpoints)",
                row.address
            ),
            _ => row.address.clone(),
        };
        let missing = Vec::from_iter(self.nodes.iter().filter(is_missing).map(name)).join(", ");
        (!missing.is_empty())
            .then(|| format!("these nodes are down, or report a problem: {missing}. The output shows why"))
    }

    fn node_table(&self) -> String {
        let mut rows = vec![
            ["NODE", "ADDRESS", "VERSION", "LOCK MEMORY", "STATE"]
                .map(String::from)
                .to_vec(),
        ];
        for row in &self.nodes {
            let mut version = row.version.as_deref().unwrap_or("-").to_owned();
            // It is empty if the node has not replied.
            if !["", LogEngine::default().name()].contains(&row.log_engine.as_str()) {
                version += &format!(" with {}", row.log_engine);
            }
            rows.push(vec![
                number(row.node) + if row.drained { " (drained)" } else { "" },
                row.address.clone(),
                version,
                row.memory(),
                row.state(),
            ]);
        }
        table(&rows)
    }

    fn partition_table(&self) -> String {
        const HEAD: [&str; 10] = [
            "PARTITION",
            "NODE",
            "ROLE",
            "LEADER",
            "TERM",
            "LAST",
            "COMMIT",
            "APPLIED",
            "DURABLE",
            "APPLIED AT",
        ];
        let keyed = |row: &NodeRow, replica: &ReplicaRow| replica.cells(replica.partition.to_string(), row.node);
        let replicas = self
            .nodes
            .iter()
            .flat_map(|row| row.partitions.iter().map(move |replica| (row, replica)));
        let is_shown = |replica: &ReplicaRow| self.shows_all || self.leaderless.contains(&replica.partition);
        let mut replicas: Vec<_> = replicas.filter(|(_, replica)| is_shown(replica)).collect();
        replicas.sort_by_key(|(row, replica)| (replica.partition, row.node));
        let mut rows = vec![HEAD.map(String::from).to_vec()];
        rows.extend(replicas.into_iter().map(|(row, replica)| keyed(row, replica)));
        let system = |row: &NodeRow| {
            Some(
                row.system
                    .as_ref()
                    .filter(|replica| is_shown(replica))?
                    .cells("system".to_owned(), row.node),
            )
        };
        rows.extend(self.nodes.iter().filter_map(system));
        if rows.len() == 1 {
            String::new()
        } else {
            format!("\n{}", table(&rows))
        }
    }

    /// One line for each clock that is too far ahead.
    fn clock_warnings(&self) -> String {
        let warn = |row: &NodeRow, clock: &ClockRow| {
            let node = clock.node;
            format!(
                "warning: the wall clock of node {node} is {} ms ahead of the clock of node {}; the limit is {} ms. One of the two clocks is wrong. \
                 If you have set the clock of node {node} back, restart that node. Leases do not depend on wall clocks, but the times in this output do.\n",
                clock.by_ms,
                number(row.node),
                limits::HLC_AHEAD_MS_MAX
            )
        };
        let clocks = self
            .nodes
            .iter()
            .flat_map(|row| row.clocks_ahead.iter().map(move |clock| (row, clock)));
        clocks.map(|(row, clock)| warn(row, clock)).collect()
    }
}

impl NodeRow {
    fn of(view: &NodeView, cluster: &ClusterView) -> Self {
        let status = view.state.clone().unwrap_or_default();
        let error = view.state.as_ref().err().or(view.direct_error.as_ref());
        Self {
            node: view.node.map(|node| node.0),
            address: view.address.clone(),
            reachable: error.is_none(),
            is_hidden: view.direct_error.is_some(),
            drained: view.node.is_some_and(|node| cluster.is_drained(node)),
            error: error.cloned(),
            waits_for: status.trouble().map(str::to_owned),
            lag: status.lag_warning(),
            disk_is_slow: status.disk_is_slow,
            state_bytes: view.state.as_ref().ok().map(|status| status.state_bytes()),
            version: view.state.as_ref().ok().map(|status| status.version.clone()),
            log_engine: status.log_engine.clone(),
            state_bytes_max: view.state.as_ref().ok().map(|status| status.state_bytes_max),
            partitions: status
                .partitions
                .iter()
                .filter(|replica| replica.has_state())
                .map(ReplicaRow::of)
                .collect(),
            system: status.system.as_ref().map(ReplicaRow::of),
            clocks_ahead: status.clocks_ahead.iter().map(ClockRow::of).collect(),
        }
    }

    fn state(&self) -> String {
        let slow_disk = self.disk_is_slow.then_some(SLOW_DISK_WARNING);
        match (
            &self.error,
            self.waits_for.as_deref().or(self.lag.as_deref()).or(slow_disk),
        ) {
            (Some(error), _) if !self.is_hidden => format!("not reachable: {error}"),
            (Some(error), Some(problem)) => format!("up, but {problem}; not reachable from here: {error}"),
            (Some(error), None) => format!("up, but not reachable from here: {error}"),
            (None, Some(problem)) => format!("up, but {problem}"),
            (None, None) => "up".to_owned(),
        }
    }

    /// The memory of held locks and its limit.
    fn memory(&self) -> String {
        match (self.state_bytes, self.state_bytes_max) {
            (Some(bytes), Some(max)) => format!("{} of {}", ByteSize(bytes), ByteSize(max)),
            _ => "-".to_owned(),
        }
    }
}

impl ClockRow {
    fn of(&(NodeId(node), by_ms): &(NodeId, u64)) -> Self {
        Self { node, by_ms }
    }
}

impl ReplicaRow {
    fn of(status: &PartitionStatus) -> Self {
        Self {
            partition: status.partition.0,
            role: status.role.as_str(),
            leader: status.leader.map(|NodeId(node)| node),
            term: status.term.0,
            last: status.last.0,
            commit: status.commit.0,
            applied: status.applied.0,
            durable: status.durable.0,
            applied_at: status.applied_at.map(|hlc| hlc.to_string()),
        }
    }

    fn cells(&self, partition: String, node: Option<u64>) -> Vec<String> {
        let indexes = [self.term, self.last, self.commit, self.applied, self.durable].map(|index| index.to_string());
        let mut cells = vec![partition, number(node), self.role.to_owned(), number(self.leader)];
        cells.extend(indexes);
        cells.push(self.applied_at.clone().unwrap_or_else(|| "-".to_owned()));
        cells
    }
}

/// A number, or a dash if there is none.
fn number(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

impl Report for Page {
    fn text(&self) -> String {
        let leaders = match &self.cluster_id {
            None => "no cluster is founded yet".to_owned(),
            Some(id) => format!(
                "cluster {}: {} of {} partitions have a leader\n\
                 cluster id {id}, revision {} of the cluster map, feature level {}, replication {}",
                self.cluster,
                self.partitions_led,
                self.partitions,
                self.map_revision,
                self.feature_level,
                self.replication
            ),
        };
        let warnings = self.clock_warnings();
        let gap = if warnings.is_empty() { "" } else { "\n" };
        let (nodes, partitions) = (self.node_table(), self.partition_table());
        format!("{leaders}\n\n{nodes}{partitions}{gap}{warnings}")
    }
}

#[cfg(test)]
mod tests;
