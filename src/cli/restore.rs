//! `kapu restore`: creates the first node of a new cluster from a backup.

mod marker;
mod summary;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::admin::BackupHeader;
use crate::cli::clock_check::ClockCheck;
use crate::cli::exit::{Exit, Failure};
use crate::cli::first_token::FirstTokenArgs;
use crate::cli::output::{Output, counted, note};
use crate::cli::rivals::OldCluster;
use crate::cli::{duration, seams};
use crate::clock::{Clock as _, SystemClock, millis};
use crate::config::LogEngine;
use crate::limits;
use crate::lock::Restoration;
use crate::network::GrpcNetwork;
use crate::node::{InitialState, KnownAddresses, restore};
use crate::security::Credentials;
use crate::status::{NodeInfo, NodeStatus};
use crate::types::{ClusterId, FencingToken};
use crate::wire::backup::{BackupDecoder, MAGIC};
use marker::{Marker, START_OVER};
pub(super) use marker::{UNFINISHED_RESTORE, refuse_unfinished_restore};
use summary::{NewCluster, Summary};

/// The name of a cluster from `--rehearsal`.
const REHEARSAL: &str = "rehearsal";
const SHORT_PAUSE: &str = "WARNING: --pause is shorter than the longest lease in the backup, so a lock that was granted or \
    extended after the backup may get a second holder. Restore into an empty directory with a longer --pause, or start \
    the node only when such leases have ended";

/// Arguments of `kapu restore`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example, on one machine only, after all old nodes have stopped for good:
  kapu restore kapu.backup --data-dir /var/lib/kapu --pause LONGEST_LEASE --partitions 64
  kapu serve --data-dir /var/lib/kapu --listen 10.0.0.1:2070 --peer-listen 10.0.0.1:2071 ...
Then add the other nodes with empty data directories and `kapu serve --join 10.0.0.1:2070`.

Holds keep their tokens, and leases the time that they had left. Locks that were granted after
the backup are missing, but their holders may still use them. So new tokens are greater by at
least 2^40, and no locks are granted during --pause. Set it to your longest --ttl plus --lock-delay."
)]
pub struct RestoreArgs {
    /// A file of `kapu backup`, or - for stdin
    file: PathBuf,
    /// Only check and describe the file
    #[arg(long)]
    check: bool,
    /// The empty data directory of the first node
    #[arg(long, env = "KAPU_DATA_DIR", value_name = "DIR", required_unless_present = "check")]
    data_dir: Option<PathBuf>,
    /// The number of partitions of the new cluster [default: as in the backup]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::PARTITIONS_MAX)))]
    partitions: Option<u32>,
    /// How this node stores its log, as for `kapu serve` [default: ring]
    #[arg(long, env = "KAPU_LOG_ENGINE", value_name = "NAME")]
    log_engine: Option<LogEngine>,
    /// How long the new cluster grants no locks after its start: your longest lease plus lock delay
    #[arg(long, value_name = "TIME", required_unless_present = "check", value_parser = duration::parse, allow_hyphen_values = true)]
    pause: Option<Duration>,
    #[command(flatten)]
    first_token: FirstTokenArgs,
    /// Create a cluster named `rehearsal` for a test, while the old one still runs; the clients of the old one never
    /// continue with it
    #[arg(long)]
    rehearsal: bool,
}

/// Checks a backup, and restores it.
///
/// # Errors
/// [`Failure`] if the file is damaged, if the directory is not empty, if the clock is behind, or if the old cluster
/// runs.
pub async fn run(args: RestoreArgs, credentials: Credentials, output: Output) -> Result<Exit, Failure> {
    let data_dir = args.data_dir.as_deref().filter(|_| !args.check);
    let marker = data_dir.map(Marker::acquire).transpose()?;
    let log_engine = args.log_engine.unwrap_or_default().checked()?;
    let given_token = args.first_token.checked()?;
    let (header, restoration) = args.read()?;
    let mut summary = Summary::of(&header, &restoration);
    let wall_ms = millis(SystemClock.wall());
    let clock = ClockCheck {
        wall_ms,
        saved_at_ms: header.created_at_ms,
        last_token: restoration.last_token,
    };
    args.check_clock(clock, given_token)?;
    let first_token = restoration
        .first_token(wall_ms)
        .ok_or_else(|| args.unusable("its fencing tokens are used up"))?;
    let first_token = given_token.map_or(first_token, |given| given.max(first_token));
    let pause_ms = restoration.pause_ms(args.pause.map_or(0, millis));
    let is_pause_short = args.pause.is_some() && pause_ms < restoration.lease_ms_max;
    let rows = restoration
        .finish(first_token, pause_ms)
        .map_err(|error| args.unusable(error))?;
    if let Some(marker) = marker {
        let partitions = rows.len() as u64;
        let state = InitialState {
            old: header.status,
            is_successor: !args.rehearsal,
            log_engine,
            log_time: Restoration::START,
            rows,
        };
        let (cluster, cluster_id) = create(marker, state, credentials).await?;
        summary.restored = Some(NewCluster {
            cluster,
            cluster_id: cluster_id.to_string(),
            partitions,
            first_token: first_token.0,
            pause_ms,
            is_rehearsal: args.rehearsal,
        });
    }
    output.print(&summary)?;
    if is_pause_short {
        note(SHORT_PAUSE);
    }
    Ok(Exit::Yes)
}

/// Writes the data directory, unless the old cluster runs. Returns the name and the id of the new cluster.
async fn create(
    marker: Marker<'_>,
    mut state: InitialState,
    credentials: Credentials,
) -> Result<(String, ClusterId), Failure> {
    let data_dir = marker.data_dir;
    let old_cluster = old_cluster(&state.old, data_dir);
    if state.is_successor {
        old_cluster.check_stopped(credentials).await?;
    }
    marker.begin_writing()?;
    if state.is_successor {
        old_cluster
            .remember()
            .map_err(|failure| failed_write(failure.message))?;
    } else {
        // Nodes and clients that search for the old cluster by its name must not find this one.
        REHEARSAL.clone_into(&mut state.old.cluster);
    }
    let partitions = counted(state.rows.len() as u64, "partition");
    note(format_args!("writing {partitions} to {}", data_dir.display()));
    let name = state.old.cluster.clone();
    let id = restore(&seams::node_env(GrpcNetwork::default(), data_dir)?, state).await;
    let id = id.map_err(failed_write)?;
    marker
        .remove()
        .map_err(|error| failed_write(Failure::cannot_write(data_dir, &error).message))?;
    Ok((name, id))
}

fn failed_write(why: impl Display) -> Failure {
    Failure::new(
        Exit::No,
        format_args!("{why}. {START_OVER}. Do not start the node in between"),
    )
}

fn old_cluster<'a>(old: &'a NodeStatus, data_dir: &'a Path) -> OldCluster<'a> {
    let addresses = |info: &NodeInfo| {
        let (client, peer) = (info.client_address.clone(), info.peer_address.clone());
        (info.node, KnownAddresses { client, peer })
    };
    OldCluster {
        name: &old.cluster,
        id: old.cluster_id,
        predecessors: &old.predecessors,
        nodes: old.nodes.iter().map(addresses).collect(),
        recovered: None,
        data_dir,
        advice: "Both clusters would grant the same locks. Stop all old nodes, or give --rehearsal for a test",
    }
}

impl RestoreArgs {
    fn read(&self) -> Result<(BackupHeader, Restoration), Failure> {
        let file = read_file(&self.file, u64::MAX).map_err(|error| self.unusable(error))?;
        let (header, mut decoder) = BackupDecoder::open(&file.into()).map_err(|error| self.unusable(error))?;
        let mut restoration = Restoration::new(self.partitions.unwrap_or(header.partitions));
        while let Some(part) = decoder.part().map_err(|error| self.unusable(error))? {
            for (key, value) in &part.rows {
                restoration
                    .add(part.log_time, key, value)
                    .map_err(|error| self.unusable(error))?;
            }
        }
        Ok((header, restoration))
    }

    fn check_clock(&self, clock: ClockCheck, given_token: Option<FencingToken>) -> Result<(), Failure> {
        if let Some(warning) = clock.warning_if_ahead() {
            note(format_args!(
                "{warning}. In that case, correct the clock and restore again before you start the node"
            ));
        }
        match clock.refuse_behind(given_token) {
            Err(why) if self.check || self.rehearsal => note(format_args!("WARNING: {why}")),
            result => result.map_err(|why| self.unusable(why))?,
        }
        Ok(())
    }

    fn unusable(&self, why: impl Display) -> Failure {
        Failure::new(
            Exit::No,
            format_args!("{} cannot be restored: {why}", self.file.display()),
        )
    }
}

/// Reads at most `limit` bytes after the first line. Of a file that is no backup, this reads only the beginning.
#[expect(clippy::disallowed_methods, reason = "the file is not in a data directory")]
pub(super) fn read_file(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut file: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path)?),
    };
    let mut bytes = Vec::new();
    file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut bytes)?;
    if bytes == MAGIC {
        file.take(limit).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::NodeInfo;
    use crate::types::NodeId;

    #[test]
    fn a_node_of_a_backup_is_searched_at_its_peer_address_only_if_it_has_no_client_address() {
        let info = |id, client_address: &str| NodeInfo {
            node: NodeId(id),
            client_address: client_address.to_owned(),
            peer_address: format!("127.0.0.1:{id}"),
            ..NodeInfo::default()
        };
        let old = NodeStatus {
            nodes: vec![info(1, ""), info(2, "127.0.0.1:3")],
            ..NodeStatus::default()
        };
        let directory = tempfile::tempdir().unwrap();
        old_cluster(&old, directory.path()).remember().unwrap();
        let addresses = std::fs::read_to_string(directory.path().join("old-nodes")).unwrap();
        assert_eq!(Vec::from_iter(addresses.lines()), ["127.0.0.1:1", "127.0.0.1:3"]);
    }
}
