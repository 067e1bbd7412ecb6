//! `kapu node` and `kapu partition`: the members and the leaders of a cluster.
//!
//! The lists come from the leaders, because only they know how far the other replicas are. A removal is first checked
//! by the leaders of all partitions and then written to the cluster map. From there the partitions apply it, even if
//! the command does not run any more.

mod moves;
mod partitions;
mod removal;
mod transfer;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use serde::Serialize;

use crate::cli::advice;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, Report, note, table};
use crate::cli::view::{ClusterView, client_for_replying_nodes, look};
use crate::client::Client;
use crate::error::AdminError;
use crate::limits;
use crate::raft::Standing;
use crate::status::SLOW_DISK_WARNING;
use crate::types::NodeId;
use partitions::PartitionList;
use removal::{drain, remove};
use transfer::{PartitionName, transfer};

/// The subcommands of `kapu node`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub enum NodeCommand {
    /// List all nodes: their role in the partitions, and whether they are up to date
    List,
    /// Remove a node permanently, and wait until the removal is complete; the removed node then exits
    #[command(after_help = "Example:
  kapu node remove 2 --timeout 1m

Its replicas first move to other nodes. The id is never used again. First take the
node out of the endpoints of all clients. Waiting calls of etcd clients could leave locks behind.

To replace a dead node, start a new one with
`kapu serve --join ADDR`, wait until `kapu node list` shows it as up to date, then remove
the dead one. If the new node has no vote yet, it gets one after that.

The removal is refused if the remaining nodes would have no majority that replies and can
store entries. If other nodes are down, the removal of a live node needs --replication
working nodes besides that node. If fewer remain during the removal, the removal waits.

Exits with 0 when the node is removed, also if it was removed before; with 1 if the removal is
refused or cancelled; and with 69 if it could not begin. Exits with 70 if it is unknown whether
it began, or if it makes no progress for the time of --timeout. Then leave the node running,
and repeat the command. `kapu node keep ID` cancels the removal.")]
    Remove {
        /// The id of the node
        #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
    },
    /// Move all replicas away from a node, and wait until it can be stopped
    #[command(after_help = "Example: kapu node drain 4

The node stays a member, and still answers clients. `kapu node keep ID` gives it replicas again. To remove a node, you \
need not drain it first.

Exits with 0 when the node has no vote left, with 1 if there are too few other nodes, and with 69 if the draining \
could not begin. Exits with 70 if it is unknown whether it began, or if it makes no progress for the time of \
--timeout. Then repeat the command.")]
    Drain {
        /// The id of the node
        #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
    },
    /// Use a drained node again, or cancel a removal that is not complete yet
    #[command(
        alias = "undrain",
        after_help = "Example:
  kapu node keep 2

The node gets its share of the replicas again. Exits with 1 if its removal is complete, and with 70 if the result is \
not known."
    )]
    Keep {
        /// The id of the node
        #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
    },
}

/// The subcommands of `kapu partition`.
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// List all partitions with their leaders and members
    List,
    /// Transfer the leadership of a partition, and wait for the new leader
    #[command(after_help = "Example:
  kapu partition transfer 0 --to 2

The cluster distributes the leaders over the nodes by itself. A leader that was chosen
with this command stays until it loses the leadership. Exits with 0 when the node leads.
Otherwise exits with 69 if the transfer has not started, or with 70 if it may have.")]
    Transfer {
        /// The number of the partition, or `system`
        #[arg(value_name = "PARTITION")]
        partition: PartitionName,
        /// The next leader [default: the best candidate]
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        to: Option<u64>,
    },
}

/// Runs `kapu node`.
///
/// # Errors
/// [`Failure`] if no node replies, or if the change is not possible.
pub async fn run_node(
    command: NodeCommand,
    client: &Client,
    timeout: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let (client, view) = see(client, timeout).await?;
    let report = |node, outcome| output.print(&NodeChange { node, outcome });
    match command {
        NodeCommand::List => {
            let view = view.ask_through_others(&client).await;
            check_leaders(&view)?;
            let list = NodeList::of(&view);
            output.print(&list)?;
            let about_dead = advice::about_missing_nodes(&view).or_else(|| list.advice(&view));
            about_dead.iter().chain(&advice::about_placement(&view)).for_each(note);
        }
        NodeCommand::Remove { id } => {
            remove(&client, NodeId(id), &view, timeout).await?;
            report(id, "removed")?;
        }
        NodeCommand::Drain { id } => {
            drain(&client, NodeId(id), &view, timeout).await?;
            report(id, "drained")?;
        }
        NodeCommand::Keep { id } => {
            client.administrator().keep_node(NodeId(id)).await?;
            note(match view.members().find(|info| info.node == NodeId(id)) {
                Some(info) if info.is_leaving => format!("the removal of node {id} is cancelled"),
                Some(info) if info.is_draining => format!("node {id} gets replicas again"),
                _ => format!("node {id} is not being removed or drained"),
            });
            report(id, "kept")?;
        }
    }
    Ok(Exit::Yes)
}

/// Runs `kapu partition`.
///
/// # Errors
/// As [`run_node`].
pub async fn run_partition(
    command: PartitionCommand,
    client: &Client,
    timeout: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let (client, view) = see(client, timeout).await?;
    match command {
        PartitionCommand::List => {
            let view = view.ask_through_others(&client).await;
            check_leaders(&view)?;
            output.print(&PartitionList::of(&view))?;
            Ok(Exit::Yes)
        }
        PartitionCommand::Transfer { partition, to } => {
            output.print(&transfer(&client, &view, partition, to.map(NodeId), timeout).await?)?;
            Ok(Exit::Yes)
        }
    }
}

/// Finds the cluster of the endpoints and requests the status of its nodes. Prints a note for each endpoint that
/// belongs to another cluster. The returned client calls all nodes that have replied.
async fn see(client: &Client, timeout: Duration) -> Result<(Client, ClusterView), Failure> {
    client.cluster().await?;
    let view = look(client, timeout).await;
    view.foreign.iter().for_each(note);
    view.check_replies()?;
    Ok((client_for_replying_nodes(client, &view)?, view))
}

/// Fails if no partition has a leader: only leaders know the members, so the list would be empty.
fn check_leaders(view: &ClusterView) -> Result<(), Failure> {
    let (led, partitions) = (view.led(), view.partitions().len());
    if led == 0 {
        let message = "no partition has a leader, and only leaders can list the members; run `kapu status` to see which nodes reply";
        return Err(Failure::new(Exit::Unavailable, message));
    }
    if led < partitions {
        note(format_args!(
            "{} of {partitions} partitions have no leader and are missing in this list",
            partitions - led
        ));
    }
    Ok(())
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        let exit = match error {
            AdminError::NoPartition(..) => Exit::Usage,
            AdminError::Denied(_) => Exit::Denied,
            AdminError::Refused(_) => Exit::No,
            AdminError::NotLeader(_) | AdminError::NotNow(_) | AdminError::Unreachable(_) => Exit::Unavailable,
            AdminError::Unknown(_) => Exit::Unknown,
        };
        let advice = match &error {
            AdminError::NotLeader(error) if error.leader.is_none() => {
                ". `kapu status` shows the nodes that reply. If most nodes are lost for good, see `kapu recover --help`"
            }
            AdminError::Unknown(_) => ". `kapu node list` and `kapu partition list` show the current state",
            _ => "",
        };
        Self::new(exit, format_args!("{error}{advice}"))
    }
}

/// The result of `kapu node remove`, `drain` and `keep`.
#[derive(Debug, Serialize)]
struct NodeChange {
    node: u64,
    outcome: &'static str,
}

impl Report for NodeChange {
    /// People read the messages on stderr, which also say what to do next.
    fn text(&self) -> String {
        String::new()
    }
}

#[derive(Debug, Serialize)]
struct NodeList {
    nodes: Vec<NodeRow>,
}

/// One node, summarised over all partitions that have a leader.
#[derive(Clone, Debug, Default, Serialize)]
struct NodeRow {
    node: u64,
    peer_address: String,
    priority: u8,
    /// The number of partitions in which it is a voter, a learner, and the leader.
    voter: usize,
    learner: usize,
    leads: usize,
    /// Whether all leaders have recent messages from it.
    live: bool,
    /// Why it does not take part in the cluster, or not completely, in its own words.
    waits_for: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    disk_is_slow: bool,
    /// Whether it is being removed.
    leaving: bool,
    draining: bool,
    zone: String,
    /// The number of replicas that are moving to it or away from it.
    moves: u32,
    /// In the partitions that it leads.
    requests_per_s: u64,
    /// The greatest number of log entries that it is behind in any partition; none if no leader reports the node.
    lacks: Option<u64>,
    /// Whether it is live and has almost all entries. Under load, a node always lacks the latest ones.
    up_to_date: bool,
}

impl NodeRow {
    fn name(&self) -> String {
        let suffix = match self {
            Self { leaving: true, .. } => " (leaving)",
            Self {
                draining: true,
                voter: 0,
                moves: 0,
                ..
            } => " (drained)",
            Self { draining: true, .. } => " (draining)",
            _ => "",
        };
        format!("{}{suffix}", self.node)
    }

    fn state(&self) -> String {
        match self.disk_is_slow {
            true => format!("{}; {SLOW_DISK_WARNING}", self.progress()),
            false => self.progress(),
        }
    }

    fn progress(&self) -> String {
        let entries = |count| format!("{count} {}", if count == 1 { "entry" } else { "entries" });
        match (self.lacks, &self.waits_for) {
            (Some(lacks @ 1..), Some(reason)) => format!("{} behind, and {reason}", entries(lacks)),
            (_, Some(reason)) => format!("up, but {reason}"),
            _ if !self.live => "no reply".to_owned(),
            (Some(lacks @ 1..), _) if self.up_to_date => format!("up to date, except for {}", entries(lacks)),
            _ if self.up_to_date => "up to date".to_owned(),
            (Some(lacks), _) => format!("{} behind", entries(lacks)),
            (None, _) => "up, but follows no leader".to_owned(),
        }
    }
}

impl NodeList {
    fn of(view: &ClusterView) -> Self {
        let mut rows: BTreeMap<NodeId, NodeRow> = BTreeMap::new();
        for (leader, replica) in view.leaders() {
            // The replica of the cluster map is not counted: the numbers are about the partitions of locks.
            let counts = usize::from(view.system() != Some(replica.partition));
            for (&node, member) in replica.membership.members() {
                let row = rows.entry(node).or_insert_with(|| NodeRow {
                    node: node.0,
                    peer_address: member.address.clone(),
                    priority: member.priority,
                    live: true,
                    lacks: Some(0),
                    ..NodeRow::default()
                });
                let is_voter = replica.membership.standing(node) == Some(Standing::Voter);
                row.voter += counts * usize::from(is_voter);
                row.learner += counts * usize::from(!is_voter);
                row.leads += counts * usize::from(node == leader);
                if let Some(follower) = replica.followers.iter().find(|follower| follower.node == node) {
                    row.live &= follower.is_live;
                    // Any number is greater than `None`.
                    row.lacks = row.lacks.max(Some(replica.last.0.saturating_sub(follower.matched.0)));
                }
            }
        }
        let lacks_system = view.lacks_system_leader();
        let without_leader = view.partitions().len() - view.led();
        for info in view.members() {
            // A node without replicas is a member only of the system partition.
            if lacks_system {
                rows.entry(info.node).or_insert_with(|| NodeRow {
                    node: info.node.0,
                    peer_address: info.peer_address.clone(),
                    priority: info.priority,
                    live: view.has_replied(info.node),
                    ..NodeRow::default()
                });
            }
            if let Some(row) = rows.get_mut(&info.node) {
                (row.leaving, row.draining) = (info.is_leaving, info.is_draining);
                // No leader reports these replicas, and an operator must not think that the node is empty.
                // The node that has counted them may miss leaders that have replied to this program.
                let leaderless = (info.leaderless as usize).min(without_leader);
                row.voter = row.voter.max((row.voter + leaderless).min(info.replicas as usize));
                (row.zone, row.moves, row.requests_per_s) = (info.zone.clone(), info.moves, info.load);
            }
        }
        for (node, row) in &mut rows {
            row.waits_for = view
                .status(*node)
                .and_then(|status| status.trouble())
                .map(str::to_owned);
            row.disk_is_slow = view.status(*node).is_some_and(|status| status.disk_is_slow);
            row.up_to_date = row.live && row.lacks.is_some_and(|lacks| lacks <= limits::CAUGHT_UP_ENTRIES_MAX);
        }
        Self {
            nodes: rows.into_values().collect(),
        }
    }

    fn advice(&self, view: &ClusterView) -> Option<String> {
        self.about_dead_voter(view).or_else(|| advice::unreached_nodes(view))
    }

    /// What to do about the first voter that does not reply. If it replies to this program, the fault may be at its
    /// leader, so a removal would be the wrong advice.
    fn about_dead_voter(&self, view: &ClusterView) -> Option<String> {
        let is_missing = |row: &&NodeRow| row.voter > 0 && !row.live && !view.has_replied(NodeId(row.node));
        let NodeRow { node, voter, .. } = self.nodes.iter().find(is_missing)?;
        Some(format!(
            "node {node} does not reply; missing replicas: {voter}. Restart it. If it is lost, other nodes take over after \
             --replace-after, or at once if you remove all lost nodes: `kapu node remove {node}`"
        ))
    }
}

impl Report for NodeList {
    fn text(&self) -> String {
        const HEAD: [&str; 9] = [
            "NODE",
            "PEER ADDRESS",
            "ZONE",
            "PRIORITY",
            "VOTER OF",
            "MOVING",
            "LEADS",
            "REQUESTS/S",
            "STATE",
        ];
        let mut rows = vec![HEAD.map(String::from).to_vec()];
        for row in &self.nodes {
            rows.push(vec![
                row.name(),
                row.peer_address.clone(),
                if row.zone.is_empty() { "-" } else { &row.zone }.to_owned(),
                row.priority.to_string(),
                row.voter.to_string(),
                row.moves.to_string(),
                row.leads.to_string(),
                row.requests_per_s.to_string(),
                row.state(),
            ]);
        }
        table(&rows)
    }
}

#[cfg(test)]
mod tests;
