//! `kapu node` and `kapu partition`: the members and the leaders of a cluster.
//!
//! The lists come from the leaders, because only they know how far the other replicas are. A removal is first checked
//! by the leaders of all partitions and then written to the cluster map. From there the partitions apply it, even if
//! the command does not run any more.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use serde::Serialize;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, Report, note, table};
use crate::cli::view::{ClusterView, look};
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::error::AdminError;
use crate::limits;
use crate::raft::Standing;
use crate::status::PartitionStatus;
use crate::types::{ClusterId, NodeId, PartitionId};

/// How often the progress of a removal is checked.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// The subcommands of `kapu node`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub enum NodeCommand {
    /// List all nodes: their role in the partitions, and whether they are up to date
    List,
    /// Remove a node permanently, and wait until the removal is complete; the removed node then exits
    #[command(after_help = "Example:
  kapu node remove 2 --timeout 1m

The id is never used again. To replace a dead node, start a new one with
`kapu serve --join ADDR`, wait until `kapu node list` shows it as up to date, then remove
the dead one. If the new node has no vote yet, it gets one after that.

The removal is refused if the remaining nodes would have no majority that replies and can
store entries. Exits with 0 when all partitions have removed the node, with 1 if the removal
is refused, and with 69 at the timeout. After a timeout the removal continues;
`kapu node keep ID` cancels it.")]
    Remove {
        /// The id of the node
        #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
    },
    /// Cancel the removal of a node that is not complete yet
    #[command(after_help = "Example:
  kapu node keep 2

Partitions that have already removed the node add it again. Exits with 1 if all partitions have removed it.")]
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
    /// Transfer the leadership of a partition
    #[command(after_help = "Example:
  kapu partition transfer 0 --to 2

The cluster distributes the leaders over the nodes by itself. A leader that was chosen
with this command stays until it loses the leadership. Exits with 0 when the transfer has
started; `kapu partition list` shows the leader.")]
    Transfer {
        /// The id of the partition
        #[arg(value_name = "PARTITION")]
        partition: u32,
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
    let view = see(client, timeout).await?;
    match command {
        NodeCommand::List => {
            let view = view.completed(&reach(client, &view)?).await;
            check_leaders(&view)?;
            let list = NodeList::of(&view);
            output.print(&list)?;
            list.missing_votes().iter().for_each(note);
            Ok(Exit::Yes)
        }
        NodeCommand::Remove { id } => remove(client, NodeId(id), &view, timeout).await,
        NodeCommand::Keep { id } => {
            reach(client, &view)?.administrator().keep_node(NodeId(id)).await?;
            let mut infos = view.statuses().flat_map(|status| &status.nodes);
            if infos.any(|info| info.node == NodeId(id) && info.is_leaving) {
                note(format_args!("the removal of node {id} is cancelled"));
            } else {
                note(format_args!("node {id} is not being removed"));
            }
            Ok(Exit::Yes)
        }
    }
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
    let view = see(client, timeout).await?;
    match command {
        PartitionCommand::List => {
            let view = view.completed(&reach(client, &view)?).await;
            check_leaders(&view)?;
            output.print(&PartitionList::of(&view))?;
            Ok(Exit::Yes)
        }
        PartitionCommand::Transfer { partition, to } => {
            let administrator = reach(client, &view)?.administrator();
            let to = administrator
                .transfer_leader(PartitionId(partition), to.map(NodeId))
                .await?;
            output.print(&Transferred {
                partition,
                leader: to.0,
            })?;
            Ok(Exit::Yes)
        }
    }
}

/// Finds the cluster of the endpoints and requests the status of its nodes. Prints a note for each endpoint that
/// belongs to another cluster.
async fn see(client: &Client, timeout: Duration) -> Result<ClusterView, Failure> {
    client.cluster().await?;
    let view = look(client, timeout).await;
    view.foreign.iter().for_each(note);
    view.check_replies()?;
    Ok(view)
}

/// Fails if no partition has a leader: only leaders know the members, so the list would be empty.
fn check_leaders(view: &ClusterView) -> Result<(), Failure> {
    let (led, partitions) = (view.led(), view.partitions().len());
    if led == 0 {
        let message = "no partition has a leader, and only leaders can list the members; run `kapu status` to see which nodes reply";
        return Err(Failure::new(Exit::Unreachable, message));
    }
    if led < partitions {
        note(format_args!(
            "{} of {partitions} partitions have no leader and are missing in this list",
            partitions - led
        ));
    }
    Ok(())
}

/// Connects to all nodes that replied, because any of them may be a leader. Other clusters refuse the requests.
fn reach(client: &Client, view: &ClusterView) -> Result<Client, Failure> {
    let addresses = view.nodes.iter().filter(|node| node.state.is_ok());
    let client = client.at(addresses.map(|node| node.address.clone()))?;
    if view.cluster != ClusterId::default() {
        client.use_cluster(view.cluster);
    }
    Ok(client)
}

async fn remove(client: &Client, node: NodeId, view: &ClusterView, timeout: Duration) -> Result<Exit, Failure> {
    let (client, started) = (reach(client, view)?, SystemClock.now());
    let administrator = client.administrator();
    administrator.check_removal(node).await?;
    if NodeList::of(&view.completed(&client).await)
        .nodes
        .iter()
        .any(|row| row.node == node.0 && row.live)
    {
        note(format_args!(
            "node {node} is live and will be removed permanently. `kapu node keep {node}` cancels the removal until it is complete"
        ));
    }
    administrator.begin_removal(node).await?;
    let mut said = None;
    loop {
        match administrator.with_timeout(PROGRESS_EVERY).await_removal(node).await {
            Ok(()) => break,
            Err(error) if !error.is_retryable() => return Err(error.into()),
            Err(error) if SystemClock.now().saturating_sub(started) >= timeout => {
                let why = administrator
                    .with_timeout(PROGRESS_EVERY)
                    .check_removal(node)
                    .await
                    .err()
                    .unwrap_or(error);
                let message = format!(
                    "node {node} is not removed from all partitions yet: {why}. The removal continues; `kapu node keep {node}` cancels it"
                );
                return Err(Failure::new(Exit::Unreachable, message));
            }
            Err(_) => {}
        }
        let view = look(&client, timeout).await.completed(&client).await;
        let progress = progress(node, &view);
        if said.replace(progress) != Some(progress) {
            note(format_args!(
                "{} of {} partitions have removed node {node}",
                progress.0, progress.1
            ));
        }
    }
    note(format_args!("all partitions have removed node {node}"));
    Ok(Exit::Yes)
}

/// How many partitions have removed `node`, and how many partitions there are, according to their leaders.
fn progress(node: NodeId, view: &ClusterView) -> (usize, usize) {
    let has_removed = |(_, replica): &(NodeId, &PartitionStatus)| !replica.membership.members().contains_key(&node);
    (leaders(view).filter(has_removed).count(), leaders(view).count())
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        let exit = match error {
            AdminError::NoPartition(..) => Exit::Usage,
            AdminError::Denied(_) => Exit::Denied,
            AdminError::Refused(_) => Exit::No,
            AdminError::NotLeader(_) | AdminError::NotNow(_) | AdminError::Unreachable(_) => Exit::Unreachable,
            AdminError::Unknown(_) => Exit::Unknown,
        };
        let is_leaderless = matches!(&error, AdminError::NotLeader(error) if error.leader.is_none());
        let advice = if is_leaderless {
            ". `kapu status` shows the nodes that reply. If most nodes are lost for good, see `kapu recover --help`"
        } else {
            ""
        };
        Self::new(exit, format_args!("{error}{advice}"))
    }
}

/// The status of each partition from its leader.
fn leaders(view: &ClusterView) -> impl Iterator<Item = (NodeId, &PartitionStatus)> {
    view.replicas()
        .filter(|(node, replica)| view.leader(replica.partition) == Some(*node))
}

const fn word(standing: Standing) -> &'static str {
    match standing {
        Standing::Voter => "voter",
        Standing::Learner => "learner",
        Standing::Leaving => "leaving",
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
    /// Whether it is being removed.
    leaving: bool,
    /// The greatest number of log entries that it is behind in any partition.
    lacks: u64,
    /// Whether it is live and has almost all entries. Under load, a node always lacks the latest ones.
    up_to_date: bool,
}

impl NodeRow {
    fn state(&self) -> String {
        match (self.live, self.up_to_date) {
            (false, _) => "no reply".to_owned(),
            (true, true) => "up to date".to_owned(),
            (true, false) => format!("{} entries behind", self.lacks),
        }
    }
}

impl NodeList {
    fn of(view: &ClusterView) -> Self {
        let mut rows: BTreeMap<NodeId, NodeRow> = BTreeMap::new();
        for (leader, replica) in leaders(view) {
            // The replica of the cluster map is not counted: the numbers are about the partitions of locks.
            let counts = usize::from(view.system() != Some(replica.partition));
            for (&node, member) in replica.membership.members() {
                let row = rows.entry(node).or_insert_with(|| NodeRow {
                    node: node.0,
                    peer_address: member.address.clone(),
                    priority: member.priority,
                    live: true,
                    ..NodeRow::default()
                });
                let is_voter = replica.membership.standing(node) == Some(Standing::Voter);
                row.voter += counts * usize::from(is_voter);
                row.learner += counts * usize::from(!is_voter);
                row.leads += counts * usize::from(node == leader);
                if let Some(follower) = replica.followers.iter().find(|follower| follower.node == node) {
                    row.live &= follower.is_live;
                    row.lacks = row.lacks.max(replica.last.0.saturating_sub(follower.matched.0));
                }
            }
        }
        let infos = view.statuses().flat_map(|status| &status.nodes);
        for info in infos.filter(|info| info.is_leaving) {
            if let Some(row) = rows.get_mut(&info.node) {
                row.leaving = true;
            }
        }
        for row in rows.values_mut() {
            row.up_to_date = row.live && row.lacks <= limits::CAUGHT_UP_ENTRIES_MAX;
        }
        Self {
            nodes: rows.into_values().collect(),
        }
    }

    /// Why learners do not become voters, if dead voters are the reason: a new voter must not be necessary for a
    /// majority.
    fn missing_votes(&self) -> Option<String> {
        let names = |is_wanted: fn(&&NodeRow) -> bool| {
            let rows = self.nodes.iter().filter(is_wanted);
            rows.map(|row| row.node.to_string()).collect::<Vec<_>>()
        };
        let learners = names(|row| row.learner > 0 && !row.leaving);
        let (live, dead) = (
            names(|row| row.voter > 0 && row.live),
            names(|row| row.voter > 0 && !row.live),
        );
        let voters_after = live.len() + dead.len() + 1;
        let majority = voters_after / 2 + 1;
        let is_blocked = !learners.is_empty() && !dead.is_empty() && live.len() < majority;
        is_blocked.then(|| {
            format!(
                "node {} gets no vote while node {} does not reply; restart or remove the dead node first (`kapu node remove {}`)",
                learners.join(", "),
                dead.join(", "),
                dead[0]
            )
        })
    }
}

impl Report for NodeList {
    fn text(&self) -> String {
        const HEAD: [&str; 7] = [
            "NODE",
            "PEER ADDRESS",
            "PRIORITY",
            "VOTER OF",
            "LEARNER OF",
            "LEADS",
            "STATE",
        ];
        let mut rows = vec![HEAD.map(String::from).to_vec()];
        for row in &self.nodes {
            rows.push(vec![
                format!("{}{}", row.node, if row.leaving { " (leaving)" } else { "" }),
                row.peer_address.clone(),
                row.priority.to_string(),
                row.voter.to_string(),
                row.learner.to_string(),
                row.leads.to_string(),
                row.state(),
            ]);
        }
        table(&rows)
    }
}

#[derive(Debug, Serialize)]
struct PartitionList {
    partitions: Vec<PartitionRow>,
}

#[derive(Debug, Serialize)]
struct PartitionRow {
    partition: u32,
    /// It replicates the cluster map and contains no locks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    system: bool,
    leader: u64,
    term: u64,
    /// A change of voters is in progress.
    joint: bool,
    members: Vec<MemberRow>,
}

#[derive(Debug, Serialize)]
struct MemberRow {
    node: u64,
    standing: &'static str,
}

impl PartitionList {
    fn of(view: &ClusterView) -> Self {
        let row = |(leader, replica): (NodeId, &PartitionStatus)| PartitionRow {
            partition: replica.partition.0,
            system: view.system() == Some(replica.partition),
            leader: leader.0,
            term: replica.term.0,
            joint: replica.membership.is_joint(),
            members: replica
                .membership
                .members()
                .keys()
                .filter_map(|node| {
                    let standing = word(replica.membership.standing(*node)?);
                    Some(MemberRow { node: node.0, standing })
                })
                .collect(),
        };
        let mut partitions: Vec<_> = leaders(view).map(row).collect();
        partitions.sort_by_key(|row| row.partition);
        Self { partitions }
    }
}

impl Report for PartitionList {
    fn text(&self) -> String {
        let mut rows = vec![["PARTITION", "LEADER", "TERM", "MEMBERS"].map(String::from).to_vec()];
        for row in &self.partitions {
            let members = row.members.iter().map(|member| match member.standing {
                "voter" => member.node.to_string(),
                standing => format!("{} ({standing})", member.node),
            });
            let mut members = members.collect::<Vec<_>>().join(", ");
            if row.joint {
                members.push_str("; a change is in progress");
            }
            let name = if row.system {
                "system".to_owned()
            } else {
                row.partition.to_string()
            };
            rows.push(vec![name, row.leader.to_string(), row.term.to_string(), members]);
        }
        table(&rows)
    }
}

#[derive(Debug, Serialize)]
struct Transferred {
    partition: u32,
    leader: u64,
}

impl Report for Transferred {
    fn text(&self) -> String {
        format!(
            "partition {} is being transferred to node {}\n",
            self.partition, self.leader
        )
    }
}

#[cfg(test)]
mod tests;
