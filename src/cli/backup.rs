//! `kapu backup`: copies all partitions of a running cluster into one file.

use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FileType, fstat};
use serde::Serialize;

use crate::admin::{BackupHeader, BackupPart};
use crate::cli::advice;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, Report, counted, note};
use crate::cli::restore::read_file;
use crate::cli::signals::Signals;
use crate::cli::view::look;
use crate::client::{Client, ClientError};
use crate::clock::{Clock as _, SystemClock, millis};
use crate::limits;
use crate::status::NodeStatus;
use crate::storage::file::sync_directory;
use crate::types::PartitionId;
use crate::wire::backup::{BackupDecoder, BackupEncoder};

const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// The pause after no endpoint has replied, and the minimum time for the next attempt.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// How long a failed backup waits for the nodes that are not among its endpoints.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);
/// The names of temporary files begin with this.
const UNFINISHED: &str = ".unfinished-backup-";

/// Arguments of `kapu backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  kapu backup kapu-$(date +%F).backup
  kapu restore --check kapu-$(date +%F).backup

Clients go on meanwhile. Each partition is copied at one moment, with all grants that were
acknowledged before. The file appears only when it is complete. Needs `admin`, or `see` for all locks.")]
pub struct BackupArgs {
    /// The new file, or - for stdout
    file: PathBuf,
    /// Replace the file if it is an earlier backup of this cluster
    #[arg(long)]
    overwrite: bool,
}

#[derive(Serialize)]
struct Written {
    cluster: String,
    cluster_id: String,
    partitions: u32,
    bytes: usize,
}

impl Report for Written {
    fn text(&self) -> String {
        let Self {
            cluster,
            cluster_id,
            partitions,
            bytes,
        } = self;
        let partitions = counted((*partitions).into(), "partition");
        format!("the backup of cluster {cluster} ({cluster_id}) is complete: {partitions}, {bytes} bytes\n")
    }
}

/// Writes a backup.
///
/// # Errors
/// [`Failure`] if a partition cannot be copied, or if the file cannot be written. Then there is no new file.
pub async fn run(args: BackupArgs, client: &Client, output: Output) -> Result<Exit, Failure> {
    if args.is_to_stdout() {
        check_stdout().map_err(|reason| Failure::new(Exit::Usage, reason))?;
        note(args.copy_all(client, &mut io::stdout()).await?.text().trim_end());
        return Ok(Exit::Yes);
    }
    let mut signals = Signals::catch()?;
    tokio::select! {
        biased;
        _ = signals.next() => Err(Failure::new(Exit::No, "interrupted; no file was written")),
        written = args.write_file(client) => output.print(&written?).and(Ok(Exit::Yes)),
    }
}

fn check_stdout() -> Result<(), &'static str> {
    if io::stdout().is_terminal() {
        return Err("a backup is not text; give a file, or redirect stdout");
    }
    match (fstat(io::stdout()), fstat(io::stderr())) {
        // Allows `>/dev/null 2>&1`, which discards the backup anyway.
        (Ok(out), _) if FileType::from_raw_mode(out.st_mode) == FileType::CharacterDevice => Ok(()),
        (Ok(out), Ok(err)) if (out.st_dev, out.st_ino) == (err.st_dev, err.st_ino) => {
            Err("stderr goes to the same place as stdout, so messages would damage the backup; remove `2>&1`")
        }
        _ => Ok(()),
    }
}

/// A backup that was killed leaves its hidden file. It is not deleted here, because its backup may still run.
fn warn_of_unfinished(folder: &Path) {
    let entries = folder.read_dir().into_iter().flatten().flatten();
    let count = entries
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(UNFINISHED.as_bytes()))
        .count();
    if count > 0 {
        note(format_args!(
            "WARNING: other backups have left {}. Unless they still run, delete {}*",
            counted(count as u64, "unfinished file"),
            folder.join(UNFINISHED).display()
        ));
    }
}

impl BackupArgs {
    /// Whether the backup goes to stdout, and not into a file.
    pub fn is_to_stdout(&self) -> bool {
        self.file == Path::new("-")
    }

    async fn write_file(&self, client: &Client) -> Result<Written, Failure> {
        if let Ok(old) = self.file.symlink_metadata()
            && !(self.overwrite && old.is_file())
        {
            let advice = if old.is_file() { ", or give --overwrite" } else { "" };
            let file = self.file.display();
            return Err(Failure::new(
                Exit::Usage,
                format_args!("{file} exists; choose another name{advice}"),
            ));
        }
        let failed = |error| self.cannot_write(&error);
        let folder = self.file.with_file_name(".");
        // The error of `tempfile` would name a file that the user does not know.
        folder.metadata().map_err(failed)?;
        warn_of_unfinished(&folder);
        let mut file = tempfile::NamedTempFile::with_prefix_in(UNFINISHED, &folder).map_err(failed)?;
        let written = self.copy_all(client, file.as_file_mut()).await?;
        file.as_file().sync_all().map_err(failed)?;
        let renamed = match self.overwrite {
            true => file.persist(&self.file),
            false => file.persist_noclobber(&self.file),
        };
        renamed.map_err(|error| failed(error.error))?;
        sync_directory(&folder).map_err(failed)?;
        Ok(written)
    }

    async fn copy_all(&self, client: &Client, out: &mut dyn Write) -> Result<Written, Failure> {
        let (header, endpoints) = describe(client).await?;
        self.check_old_file(&header.status)?;
        let administrator = client
            .at(endpoints)?
            .administrator()
            .of_cluster(header.status.cluster_id);
        let (mut encoder, partitions) = (BackupEncoder::default(), header.partitions);
        let mut written = Written {
            cluster: header.status.cluster.clone(),
            cluster_id: header.status.cluster_id.to_string(),
            partitions,
            bytes: 0,
        };
        let mut write = |record: Vec<u8>| {
            written.bytes += record.len();
            out.write_all(&record)
                .and_then(|()| out.flush())
                .map_err(|error| self.cannot_write(&error))
        };
        write(encoder.header(header))?;
        let (mut rows, mut shown_at) = (0, SystemClock.now());
        for done in 0..partitions {
            let progress = |part: &BackupPart| {
                rows += part.rows.len();
                if SystemClock.now() >= shown_at + PROGRESS_EVERY {
                    shown_at = SystemClock.now();
                    note(format_args!(
                        "{done} of {partitions} partitions are copied, {rows} rows were read"
                    ));
                }
            };
            let parts = match administrator.back_up_partition(PartitionId(done), progress).await {
                Ok(parts) => parts,
                Err(error) => return Err(diagnose(done, error.into(), client).await),
            };
            parts.into_iter().try_for_each(|part| write(encoder.part(part)))?;
        }
        Ok(written)
    }

    /// Nodes that have lost their disks may found an empty cluster. Its backup must not replace the last good one.
    fn check_old_file(&self, status: &NodeStatus) -> Result<(), Failure> {
        if !self.overwrite || self.file == Path::new("-") || !self.file.metadata().is_ok_and(|old| old.len() > 0) {
            return Ok(());
        }
        // Only the header is needed. It has no partitions, so it is much smaller than a frame.
        let old = read_file(&self.file, limits::FRAME_BYTES_MAX as u64).map_err(|error| self.cannot_write(&error))?;
        let old = BackupDecoder::open(&old.into()).ok();
        let (file, cluster) = (self.file.display(), status.cluster_id);
        match old.map(|(header, _)| header.status.cluster_id) {
            Some(old) if old == cluster || status.predecessors.contains(&old) => Ok(()),
            _ => Err(Failure::new(
                Exit::No,
                format_args!("{file} is not a backup of cluster {cluster}, so it stays; choose another name"),
            )),
        }
    }

    fn cannot_write(&self, error: &io::Error) -> Failure {
        Failure::new(Exit::No, format_args!("cannot write {}: {error}", self.file.display()))
    }
}

/// Requests the status of all nodes, because one of them may know why the copy of `partition` has failed.
async fn diagnose(partition: u32, Failure { exit, message }: Failure, client: &Client) -> Failure {
    let message = format!("the backup has failed at partition {partition}: {message}");
    Failure::new(
        exit,
        advice::with_troubles(message, &look(client, DIAGNOSIS_TIMEOUT).await),
    )
}

/// The endpoints that are members of the cluster, with their status. Retries until one replies, or until the timeout.
async fn find_members(client: &Client) -> Result<Vec<(String, NodeStatus)>, Failure> {
    let deadline = SystemClock.now().saturating_add(client.timeout());
    let cluster = client.cluster().await?;
    let time_left = || deadline.saturating_sub(SystemClock.now());
    loop {
        let (mut members, mut why) = (Vec::new(), "the cluster is not founded yet".to_owned());
        let administrator = client.administrator().with_timeout(time_left().max(RETRY_AFTER));
        for (endpoint, status) in administrator.status().await {
            match status {
                Ok(status) if status.map_revision == 0 || cluster.is_some_and(|id| id != status.cluster_id) => {}
                Ok(status) => members.push((endpoint, status)),
                Err(error) => match error.unauthenticated() {
                    Some(denied) if cluster.is_none() => return Err(ClientError::from(denied).into()),
                    _ => why = error.to_string(),
                },
            }
        }
        if !members.is_empty() {
            return Ok(members);
        }
        if time_left() <= RETRY_AFTER {
            return Err(Failure::new(Exit::Unavailable, why));
        }
        SystemClock.sleep(RETRY_AFTER).await;
    }
}

/// The header of the file, and the endpoints that reply.
async fn describe(client: &Client) -> Result<(BackupHeader, Vec<String>), Failure> {
    let (endpoints, statuses): (_, Vec<_>) = find_members(client).await?.into_iter().unzip();
    let newest = statuses.into_iter().max_by_key(|status| status.map_revision);
    let newest = newest.expect("at least one member has replied");
    let header = BackupHeader {
        created_at_ms: millis(SystemClock.wall()),
        partitions: u32::try_from(newest.partitions.len()).expect("at most PARTITIONS_MAX"),
        status: NodeStatus {
            partitions: Vec::new(),
            system: None,
            ..newest
        },
    };
    Ok((header, endpoints))
}
