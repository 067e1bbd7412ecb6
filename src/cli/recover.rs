//! `kapu recover`: creates a new cluster from the last node of a cluster that has lost its majority.

use std::collections::BTreeMap;
use std::io::{BufRead, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::cli::duration;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{note, print};
use crate::cli::seams;
use crate::cli::settings::DATA_DIR_DEFAULT;
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::limits;
use crate::network::GrpcNetwork;
use crate::node::{RecoverError, last_entries, other_members, recover, stored_home};
use crate::raft::Position;
use crate::security::Credentials;
use crate::service;
use crate::status::NodeStatus;
use crate::storage::Home;
use crate::types::{FencingToken, NodeId, PartitionId};

/// The time in which another machine must accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `kapu recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// The data directory of the remaining node, which must not run
    #[arg(long, env = "KAPU_DATA_DIR", value_name = "DIR", default_value = DATA_DIR_DEFAULT)]
    data_dir: PathBuf,
    /// How long the new cluster grants no locks after its start
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::parse, allow_hyphen_values = true)]
    pause: Duration,
    /// End the pause of an earlier recovery; otherwise the longer pause counts
    #[arg(long)]
    end_pause: bool,
    /// Needed if this node lacks some partitions, whose locks are then lost: a number above all tokens granted so far
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(2..=limits::FIRST_TOKEN_MAX))]
    first_token: Option<u64>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Recovers a data directory.
///
/// # Errors
/// [`Failure`] if the directory contains no node or is in use, or if the user does not confirm.
pub async fn run(args: RecoverArgs, credentials: Credentials) -> Result<Exit, Failure> {
    let directory = args.data_dir.display();
    if !args.data_dir.exists() {
        return Err(Failure::new(
            Exit::Usage,
            format_args!("there is no data directory {directory}"),
        ));
    }
    let env = seams::node_env(GrpcNetwork::default(), &args.data_dir)?;
    let home = stored_home(&env).map_err(refuse)?;
    let others = other_members(&env).await.map_err(refuse)?;
    check_stopped(others, credentials, |address, status| objection(&home, address, status)).await?;
    note(warning(&home, &last_entries(&env).await.map_err(refuse)?));
    if !args.yes && !confirmed()? {
        note("cancelled; nothing was changed");
        return Ok(Exit::No);
    }
    let machines = service::machines(FencingToken(args.first_token.unwrap_or(1)));
    let cluster = recover(&env, &machines, args.pause, args.end_pause)
        .await
        .map_err(refuse)?;
    let or_longer = match args.end_pause {
        true => "",
        false => ", or longer if an earlier recovery said so",
    };
    print(&format!(
        "node {} is now the only node of cluster {cluster}\n\
         Start it as before. It grants no locks in the first {:?} after its start{or_longer}.\n\
         Clients that start from now on need KAPU_CLUSTER={cluster}, or only the address of this node as endpoint.\n\
         Then add new nodes, each with an empty data directory: kapu serve --join CLIENT_ADDR --peer-listen PEER_ADDR --listen ADDR --data-dir DIR\n",
        home.node_id, args.pause
    ))?;
    Ok(Exit::Yes)
}

/// Checks that the nodes of an old cluster have stopped. `objection` judges each node that replies at their addresses.
pub(super) async fn check_stopped(
    others: BTreeMap<NodeId, String>,
    credentials: Credentials,
    objection: impl Fn(&str, &NodeStatus) -> Option<String>,
) -> Result<(), Failure> {
    // The client addresses are written to the cluster map shortly after the cluster is founded.
    for (node, _) in others.iter().filter(|(_, address)| address.is_empty()) {
        note(format_args!(
            "cannot check whether node {node} runs: its address is not known"
        ));
    }
    let addresses: Vec<_> = others.into_values().filter(|address| !address.is_empty()).collect();
    if addresses.is_empty() {
        return Ok(());
    }
    note(format_args!(
        "checking whether the other nodes run: {}",
        addresses.join(", ")
    ));
    let answers = Client::connect_with(addresses, credentials)
        .await?
        .administrator()
        .status()
        .await;
    for (at, answer) in answers {
        let why = match answer {
            Ok(status) => objection(&at, &status),
            Err(error) if error.unauthenticated().is_some() => {
                Some(format!("a node runs at {at}, and its cluster is not known: {error}"))
            }
            Err(error) => accepts_connections(&at).await.then(|| {
                format!(
                    "a process at {at} accepts connections, but does not reply as a node ({}). A node that hangs may return, and continue the old cluster. \
                     End that process, and run this command again",
                    error.reason()
                )
            }),
        };
        if let Some(why) = why {
            return Err(Failure::new(Exit::No, format_args!("nothing was changed: {why}")));
        }
    }
    Ok(())
}

/// Whether a process listens at `address`. The system accepts connections for a process that hangs.
async fn accepts_connections(address: &str) -> bool {
    tokio::select! {
        biased;
        connected = TcpStream::connect(address) => connected.is_ok(),
        () = SystemClock.sleep(CONNECT_TIMEOUT) => false,
    }
}

/// Why the cluster of `home` must not be recovered, given the status of the node at `address`. `None` if that node is
/// no obstacle.
fn objection(home: &Home, address: &str, status: &NodeStatus) -> Option<String> {
    let (node, cluster) = (status.node_id, status.cluster_id);
    if cluster == home.cluster_id {
        return Some(format!(
            "node {node} of this cluster runs at {address}. If a majority of the nodes can be started, start them instead. Otherwise stop \
             all nodes, and run this command again: it shows which node to recover"
        ));
    }
    let is_successor = status.predecessors.contains(&home.cluster_id);
    is_successor.then(|| {
        format!(
            "this cluster was already recovered: node {node} at {address} runs the new cluster {cluster}. Delete this data directory, then add this \
             machine to the new cluster: kapu serve --join {address}"
        )
    })
}

fn warning(home: &Home, last: &[(PartitionId, Option<Position>)]) -> String {
    let missing = match last
        .iter()
        .take(home.partitions as usize)
        .filter(|(_, last)| last.is_none())
        .count()
    {
        0 => "It has all partitions".to_owned(),
        missing => format!(
            "It lacks {missing} of {} partitions. All locks in those are lost",
            home.partitions
        ),
    };
    let last = last
        .iter()
        .filter_map(|(partition, last)| Some((partition, (*last)?)))
        .map(|(partition, Position { term, index })| match *partition {
            system if system == PartitionId::system(home.partitions) => format!("system: {term}/{index}"),
            partition => format!("{partition}: {term}/{index}"),
        });
    format!(
        "This creates a new cluster from node {node}, in place of the cluster {name:?} ({cluster}).\n\
         - {missing}.\n\
         - Its last entries, as partition: term/index, are {last}. If the disks of several nodes remain, compare this line on all of them: run this \
         command there, and do not confirm. For each partition, the higher term is newer; if the terms are equal, the higher index. Recover the node \
         that is newest in all partitions. If there is none, each choice loses locks.\n\
         - Locks that were stored only on the other nodes are lost, and locks that were released there may be held again.\n\
         - The other nodes must never start again: delete their data directories. If a majority of the nodes can be started, start them instead.\n\
         - Do this on one node only.",
        node = home.node_id,
        last = last.collect::<Vec<_>>().join(", "),
        name = home.cluster,
        cluster = home.cluster_id,
    )
}

/// Asks the user for confirmation.
fn confirmed() -> Result<bool, Failure> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(Failure::new(
            Exit::Usage,
            "stdin is not a terminal; give --yes to continue without confirmation",
        ));
    }
    note("Type yes to continue:");
    let mut line = String::new();
    stdin
        .lock()
        .read_line(&mut line)
        .map_err(|error| Failure::new(Exit::No, error))?;
    Ok(["y", "yes"].contains(&line.trim()))
}

fn refuse(error: RecoverError) -> Failure {
    Failure::new(Exit::No, error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ClusterId;

    /// Symptom: two remaining nodes of one cluster were recovered, and both new clusters granted the same locks. The
    /// same happened when the majority of the old nodes came back.
    /// Cause: `kapu recover` checked only its own data directory.
    #[test]
    fn a_cluster_is_not_recovered_beside_itself_or_its_successor() {
        let home = Home {
            cluster_id: ClusterId(7),
            cluster: "kapu".to_owned(),
            node_id: NodeId(1),
            partitions: 1,
        };
        let status = |cluster, predecessors: &[u64]| NodeStatus {
            node_id: NodeId(2),
            cluster_id: ClusterId(cluster),
            predecessors: predecessors.iter().copied().map(ClusterId).collect(),
            ..NodeStatus::default()
        };
        let living = objection(&home, "b:1", &status(7, &[])).unwrap();
        assert!(living.contains("node 2 of this cluster runs at b:1"), "{living}");
        let successor = objection(&home, "b:1", &status(9, &[8, 7])).unwrap();
        assert!(successor.contains("kapu serve --join b:1"), "{successor}");
        for stranger in [status(0, &[]), status(8, &[5])] {
            assert_eq!(objection(&home, "b:1", &stranger), None);
        }
    }
}
