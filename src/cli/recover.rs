//! `kapu recover`: creates a new cluster from the last node of a cluster that has lost its majority.

use std::io::{BufRead, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use humantime::format_duration;

use crate::cli::clock_check::ClockCheck;
use crate::cli::duration;
use crate::cli::exit::{Exit, Failure};
use crate::cli::first_token::FirstTokenArgs;
use crate::cli::output::{note, print};
use crate::cli::restore::refuse_unfinished_restore;
use crate::cli::rivals::OldCluster;
use crate::cli::seams;
use crate::cli::settings::DATA_DIR_DEFAULT;
use crate::clock::millis;
use crate::env::Env;
use crate::hlc::Hlc;
use crate::network::GrpcNetwork;
use crate::node::{
    RecoverError, StoredState, check_member, check_recovery, last_entries, lost_commits, recover, stored_cluster,
    stored_home, stored_state,
};
use crate::raft::Position;
use crate::security::Credentials;
use crate::service;
use crate::storage::advice::FIRST_TOKEN;
use crate::storage::{self, Home, StorageError};
use crate::types::{ClusterId, FencingToken, PartitionId};

/// Arguments of `kapu recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// The data directory of the remaining node, which must not run
    #[arg(long, env = "KAPU_DATA_DIR", value_name = "DIR", default_value = DATA_DIR_DEFAULT)]
    data_dir: PathBuf,
    /// How long the new cluster grants no locks after its start: your longest lease plus lock delay
    #[arg(long, value_name = "TIME", required_unless_present = "dry_run", value_parser = duration::parse, allow_hyphen_values = true)]
    pause: Option<Duration>,
    /// End the pause of an earlier recovery; otherwise the longer pause counts
    #[arg(long)]
    end_pause: bool,
    #[command(flatten)]
    first_token: FirstTokenArgs,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Run the checks and show the last entries, without recovering; needs write access to the data directory
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

/// Recovers a data directory.
///
/// # Errors
/// [`Failure`] if the directory contains no node or is in use, if the clock is behind, or if the user does not confirm.
pub async fn run(args: RecoverArgs, credentials: Credentials) -> Result<Exit, Failure> {
    let given_token = args.first_token.checked()?;
    check_directory(&args.data_dir)?;
    let env = seams::node_env(GrpcNetwork::default(), &args.data_dir)?;
    let home = stored_home(&env).map_err(refuse)?;
    let old_cluster = stored_cluster(&env, &home).await.map_err(refuse)?;
    // This comes first, so that nobody is advised to stop a healthy cluster.
    check_member(&old_cluster, home.node_id).map_err(refuse)?;
    let was_removed = storage::was_removed(&env).map_err(refuse)?;
    let old = OldCluster {
        name: &home.cluster,
        id: home.cluster_id,
        predecessors: &old_cluster.predecessors,
        nodes: old_cluster.others,
        recovered: old_cluster.own,
        data_dir: &args.data_dir,
        advice: advice_if_running(was_removed),
    };
    old.check_stopped(credentials.clone()).await?;
    let last = last_entries(&env, &home).await.map_err(refuse)?;
    note(warning(&home, &last));
    // An interrupted recovery has the old cluster id, and may have higher terms.
    if args.dry_run && !storage::is_recovering(&env).map_err(refuse)? {
        print(&table(&home, &last))?;
    }
    warn_if_damaged_or_outdated(&env, &home).await.map_err(refuse)?;
    let state = stored_state(&env, &home, &service::machines(FencingToken(1)))
        .await
        .map_err(refuse)?;
    note_pause(state.longest_grant, args.pause);
    let first_token = choose_first_token(&env, given_token, &last).map_err(refuse)?;
    let machines = service::machines(first_token.unwrap_or(FencingToken(1)));
    check_recovery(&env, &machines).await.map_err(refuse)?;
    check_clock(millis(env.clock.wall()), state, given_token)?;
    if was_removed {
        warn_of_removal(&home);
    }
    let Some(pause) = args.pause.filter(|_| !args.dry_run) else {
        note("this node can be recovered. To recover it, run this command without --dry-run, and with --pause");
        return Ok(Exit::Yes);
    };
    if !args.yes {
        if !confirmed()? {
            note("cancelled; nothing was changed");
            return Ok(Exit::No);
        }
        // The question may have been open for a long time.
        old.check_stopped(credentials).await?;
        if stored_home(&env).map_err(refuse)? != home || last_entries(&env, &home).await.map_err(refuse)? != last {
            let why = "the data directory has changed while the question was open; run this command again";
            return Err(Failure::new(Exit::No, why));
        }
    }
    old.remember()?;
    if let Some(token) = first_token {
        // An interrupted recovery may be repeated without the flag, unless the clock is behind.
        storage::remember_first_token(&env, token).map_err(refuse)?;
    }
    let cluster = recover(&env, &machines, pause, args.end_pause).await.map_err(refuse)?;
    print(&next_steps(&home, cluster, pause, args.end_pause))?;
    Ok(Exit::Yes)
}

fn check_directory(data_dir: &Path) -> Result<(), Failure> {
    if !data_dir.exists() {
        let directory = data_dir.display();
        return Err(Failure::new(
            Exit::Usage,
            format_args!("there is no data directory {directory}; give the right one with --data-dir"),
        ));
    }
    refuse_unfinished_restore(data_dir)
}

/// A stored first token does not count here: an earlier attempt with a copy of this data had the same one.
fn check_clock(wall_ms: u64, state: StoredState, given: Option<FencingToken>) -> Result<(), Failure> {
    let check = ClockCheck {
        wall_ms,
        saved_at_ms: state.hlc.map_or(wall_ms, Hlc::millis),
        last_token: FencingToken(state.last_token),
    };
    check.warning_if_ahead().into_iter().for_each(note);
    check.refuse_behind(given).map_err(|why| Failure::new(Exit::No, why))
}

/// The higher of the `given` first token and the stored one. The stored one alone is not enough if this node lacks
/// partitions: only the operator knows their tokens.
fn choose_first_token(
    env: &Env,
    given: Option<FencingToken>,
    last: &[(PartitionId, Option<Position>)],
) -> Result<Option<FencingToken>, StorageError> {
    let may_use_stored = given.is_some() || last.iter().all(|(_, last)| last.is_some());
    let first_token = given.max(storage::stored_first_token(env)?.filter(|_| may_use_stored));
    if let Some(token) = first_token.filter(|_| first_token != given) {
        note(format_args!(
            "all tokens will be above {token}, the --first-token of an earlier command"
        ));
    }
    Ok(first_token)
}

/// What to do if a node of the old cluster runs.
const fn advice_if_running(was_removed: bool) -> &'static str {
    match was_removed {
        true => {
            "This node was removed from that cluster. Check the cluster with `kapu status`, and recover one of its members if that is needed. \
             To use this machine again, give it an empty data directory and --join"
        }
        false => {
            "If a majority of the nodes can be started, start them instead. Otherwise stop all nodes, and run this command again: it \
             shows which node to recover"
        }
    }
}

/// A node that was removed while it was down has kept its replicas. It may be recovered, because its disk may be the
/// last one.
fn warn_of_removal(home: &Home) {
    note(format_args!(
        "WARNING: node {} was removed from its cluster, and lacks all locks that were granted after that. The cluster may still run on \
         nodes that were added later. Recover this node only if the cluster is lost, and no other disk or newer backup is left",
        home.node_id
    ));
}

/// Prints the other signs that the data directory is not the best one to recover.
async fn warn_if_damaged_or_outdated(env: &Env, home: &Home) -> Result<(), StorageError> {
    if let Some(reason) = lost_commits(env, home).await? {
        note(format_args!(
            "this data directory is damaged, and may lack the last granted locks; {reason}. If a file was moved or replaced, put the \
             original back before you recover"
        ));
    }
    if storage::is_refused_by_any_peer(env)? {
        note(
            "at least one node has refused this data directory, so it may be an old copy. If you have a newer one, recover that instead",
        );
    }
    if storage::is_recovering(env)? {
        note(
            "a recovery of this data directory was interrupted, and may have raised its terms. So its last entries cannot be compared with those of \
             other nodes. This node cannot start until you repeat the recovery",
        );
    }
    Ok(())
}

fn note_pause(longest: Duration, pause: Option<Duration>) {
    note(format_args!(
        "the new cluster grants no locks during --pause. That must cover your longest lease plus lock delay, or a lock can have two \
         holders. The longest lease on this disk has {} left, with its lock delay. Your clients may use longer ones",
        format_duration(longest)
    ));
    if pause.is_some_and(|pause| longest > pause) {
        note(
            "WARNING: --pause is shorter than that lease, so a lock that only the lost nodes had stored may get a second holder",
        );
    }
}

/// The last entry of each partition that the node has.
fn table(home: &Home, last: &[(PartitionId, Option<Position>)]) -> String {
    let row = |(partition, last): &(PartitionId, Option<Position>)| {
        let Position { term, index } = (*last)?;
        let name = match *partition == PartitionId::system(home.partitions) {
            true => "system".to_owned(),
            false => partition.to_string(),
        };
        Some(format!("{name:<9} {:>10} {:>12}\n", term.0, index.0))
    };
    let rows: String = last.iter().filter_map(row).collect();
    format!("cluster {}\nPARTITION       TERM        INDEX\n{rows}", home.cluster_id)
}

fn next_steps(home: &Home, cluster: ClusterId, pause: Duration, ends_pause: bool) -> String {
    let or_longer = match ends_pause {
        true => "",
        false => ", or longer if an earlier recovery said so",
    };
    format!(
        "node {} is now the only node of cluster {cluster}\n\
         Start it as before. It grants no locks in the first {} after its start{or_longer}.\n\
         Clients that start from now on need KAPU_CLUSTER={cluster}, or only the address of this node as endpoint.\n\
         Then add new nodes, each with an empty data directory: kapu serve --join CLIENT_ADDR --peer-listen PEER_ADDR --listen ADDR --data-dir DIR\n",
        home.node_id,
        format_duration(pause)
    )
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
    format!(
        "A recovery creates a new cluster from node {node}, in place of the cluster {name:?} ({cluster}).\n\
         - {missing}.\n\
         - If this node was off before the failure, its data is outdated.\n\
         - If this data was saved before a start with --first-token, run this command with {FIRST_TOKEN}.\n\
         If the cluster has ever had other nodes:\n\
         - Nodes that this one does not know may still run.\n\
         - If the disks of several nodes remain, run this command with --dry-run on each, and compare the tables. In a partition, the higher term is \
         newer; if the terms are equal, the higher index. Recover the node that is newest in all partitions. If there is none, each choice loses \
         locks. Compare only tables with the same cluster id: a disk that was recovered before has higher terms, even if it lacks locks.\n\
         - Locks that were stored only on the other nodes are lost, and locks that were released there may be held again.\n\
         - After the recovery, the other nodes must never start again: delete their data directories. If a majority of the nodes can be started, start them instead.\n\
         - Do this on one node only.",
        node = home.node_id,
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

fn refuse(error: impl Into<RecoverError>) -> Failure {
    Failure::new(Exit::No, error.into())
}
