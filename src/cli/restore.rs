//! `kapu restore`: creates the first node of a new cluster from a backup.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use crate::admin::BackupHeader;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{note, print};
use crate::cli::recover::check_stopped;
use crate::cli::{duration, seams};
use crate::clock::{Clock as _, SystemClock, millis};
use crate::limits;
use crate::lock::Restoration;
use crate::network::GrpcNetwork;
use crate::node::{InitialState, restore};
use crate::security::Credentials;
use crate::status::NodeStatus;
use crate::types::{FencingToken, NodeId};
use crate::wire::backup::{BackupDecoder, MAGIC};

/// Arguments of `kapu restore`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example, on one machine only, after all old nodes have stopped for good:
  kapu restore kapu.backup --data-dir /var/lib/kapu --partitions 64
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
    /// The id of that node
    #[arg(long, value_name = "ID", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    node_id: u32,
    /// The number of partitions of the new cluster [default: as in the backup]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::PARTITIONS_MAX)))]
    partitions: Option<u32>,
    /// How long the new cluster grants no locks after its start
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::parse, allow_hyphen_values = true)]
    pause: Duration,
    /// Needed if the backup is not of the latest cluster: a number above all tokens granted so far
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=limits::FIRST_TOKEN_MAX))]
    first_token: Option<u64>,
    /// Create a cluster for a test, while the old one still runs; the clients of the old one never continue with it
    #[arg(long)]
    rehearsal: bool,
}

/// Checks a backup, and restores it.
///
/// # Errors
/// [`Failure`] if the file is damaged, if the directory is not empty, or if the old cluster runs.
pub async fn run(args: RestoreArgs, credentials: Credentials) -> Result<Exit, Failure> {
    let data_dir = args.data_dir.as_deref().filter(|_| !args.check);
    data_dir.map(check_empty).transpose()?;
    let (header, restoration) = args.read()?;
    print(&describe(&header, &restoration))?;
    let first_token = restoration
        .first_token(millis(SystemClock.wall()))
        .ok_or_else(|| args.unusable("its fencing tokens are used up"))?;
    let first_token = first_token.max(FencingToken(args.first_token.unwrap_or_default()));
    let lease_max = Duration::from_secs(restoration.lease_ms_max.div_ceil(1000));
    let rows = restoration
        .finish(first_token, millis(args.pause))
        .map_err(|error| args.unusable(error))?;
    let Some(data_dir) = data_dir else {
        return print("The file is complete, and its checksums are right.\n").and(Ok(Exit::Yes));
    };
    let (old, node, partitions) = (header.status, NodeId(args.node_id.into()), rows.len());
    if !args.rehearsal {
        let nodes = old.nodes.iter().map(|info| (info.node, info.client_address.clone()));
        check_stopped(nodes.collect(), credentials, |address, found| {
            objection(&old, address, found)
        })
        .await?;
    }
    note(format_args!(
        "writing {partitions} partitions to {}",
        data_dir.display()
    ));
    let restored = InitialState {
        node,
        old,
        is_successor: !args.rehearsal,
        log_time: Restoration::START,
        rows,
    };
    let cluster = restore(&seams::node_env(GrpcNetwork::default(), data_dir)?, restored).await;
    let cluster = cluster.map_err(|error| {
        Failure::new(
            Exit::No,
            format_args!("{error}. Empty the data directory before you try again"),
        )
    })?;
    let [pause, lease] = [args.pause, lease_max].map(humantime::format_duration);
    print(&format!(
        "Node {node} is now the only node of the new cluster {cluster}, with {partitions} partitions. Do not restore on further machines.\n\
         It grants no locks in the first {pause} after its start, and then tokens from {first_token} on.\n\
         If clients have seen a greater token, because the old cluster was recovered or restored after this backup, start it with --first-token.\n\
         1. Start it without --peers: kapu serve --data-dir {} --listen CLIENT_ADDR --peer-listen PEER_ADDR\n\
         2. Add the other nodes, each with an empty data directory: kapu serve --join CLIENT_ADDR ...\n",
        data_dir.display()
    ))?;
    if lease_max > args.pause {
        note(format_args!(
            "warning: the backup has a lease and lock delay of {lease}, but --pause is {pause}. If such a lease was granted or extended after the backup, its lock may \
             get a second holder. To avoid that, restore again with a longer --pause, or start the node later"
        ));
    }
    Ok(Exit::Yes)
}

impl RestoreArgs {
    fn read(&self) -> Result<(BackupHeader, Restoration), Failure> {
        let file = read_file(&self.file).map_err(|error| self.unusable(error))?;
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

    fn unusable(&self, why: impl Display) -> Failure {
        Failure::new(
            Exit::No,
            format_args!("{} cannot be restored: {why}", self.file.display()),
        )
    }
}

/// Of a file that is no backup, this reads only the beginning.
#[expect(clippy::disallowed_methods, reason = "the file is not in a data directory")]
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut file: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path)?),
    };
    let mut bytes = Vec::new();
    file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut bytes)?;
    if bytes == MAGIC {
        file.read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

fn check_empty(data_dir: &Path) -> Result<(), Failure> {
    let mut entries = data_dir.read_dir().into_iter().flatten().flatten();
    entries.find(|entry| entry.file_name() != "lost+found").map_or(Ok(()), |entry| {
        let advice = "Choose another --data-dir. If it has the data of a node, that is newer than a backup: see `kapu recover --help`";
        Err(Failure::new(Exit::Usage, format_args!("the data directory is not empty: {} exists. {advice}", entry.path().display())))
    })
}

fn describe(
    header: &BackupHeader,
    Restoration {
        holds,
        of_sessions,
        last_token,
        ..
    }: &Restoration,
) -> String {
    let NodeStatus {
        cluster, cluster_id, ..
    } = &header.status;
    // Later years cannot be formatted.
    let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(header.created_at_ms.min(1 << 47)));
    let mut text = format!(
        "A backup of cluster {cluster} ({cluster_id}) from {at}: {} partitions, {holds} holds, tokens up to {last_token}.\n",
        header.partitions
    );
    if *of_sessions > 0 {
        text += &format!(
            "{of_sessions} of the holds belong to sessions, such as leases of etcd. Their clients must acquire them again.\n"
        );
    }
    text
}

/// Why the node at `address` prevents a restore of the cluster `old`, if it does.
fn objection(old: &NodeStatus, address: &str, found: &NodeStatus) -> Option<String> {
    let NodeStatus {
        node_id,
        cluster_id,
        predecessors,
        ..
    } = found;
    if *cluster_id == old.cluster_id {
        return Some(format!(
            "node {node_id} of the old cluster runs at {address}, and both clusters would grant the same locks. Stop all old nodes, or give --rehearsal for a test"
        ));
    }
    predecessors.contains(&old.cluster_id).then(|| {
        format!("the cluster was already recovered or restored as {cluster_id}. Add this machine to it: kapu serve --join {address}")
    })
}
