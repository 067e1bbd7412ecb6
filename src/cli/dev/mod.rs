//! `kapu dev`: starts a cluster of real processes on this machine, and stops it when a command ends or at Ctrl-C.
//!
//! The nodes are normal `kapu serve` processes. No process stays behind: `kapu dev` stops or kills the nodes at its
//! end, and if it is killed, the nodes stop because their stdin ends. A temporary data directory is removed, except if
//! `kapu dev` is killed.

pub mod data;
pub mod nodes;
pub mod plan;
pub mod ports;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cli::certs;
use crate::cli::child::{Change, Child};
use crate::cli::dev::data::DataDir;
use crate::cli::dev::nodes::{Death, Nodes};
use crate::cli::dev::plan::Plan;
use crate::cli::exit::{Exit, Failure};
use crate::cli::logging::LogFormat;
use crate::cli::output::{note, print, progress, progress_end, table};
use crate::cli::signals::{Signals, Stop};
use crate::cli::stderr;
use crate::cli::view::look;
use crate::client::Client;
use crate::clock::{Clock, SystemClock};
use crate::config::LogEngine;
use crate::limits;
use crate::network::PeerProtocol;
use crate::security::{Credentials, NODE_NAME_DEFAULT, Tls};
use crate::types::ClusterId;

/// The maximum time until all partitions have a leader.
const READY_MAX: Duration = Duration::from_secs(30);
/// How often the nodes' status is requested during the start.
const READY_POLL: Duration = Duration::from_millis(50);
/// The timeout of a status request.
const ASK_MAX: Duration = Duration::from_secs(1);
/// How long the nodes, and the command, may take to stop before they are killed.
const STOP_MAX: Duration = Duration::from_secs(5);
const _: () = assert!(limits::HAND_OVER_TIMEOUT_MAX.as_secs() < STOP_MAX.as_secs());
/// The maximum number of starts, if another process has taken a port.
const STARTS_MAX: u32 = 5;

/// Arguments of `kapu dev`.
#[derive(Debug, clap::Args)]
pub struct DevArgs {
    /// The number of nodes
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=limits::NODES_MAX as u64))]
    nodes: u64,
    /// The data directory, which is kept [default: a temporary directory, removed at the end]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The number of partitions
    #[arg(long, env = "KAPU_PARTITIONS", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::PARTITIONS_MAX)))]
    partitions: Option<u32>,
    /// How the nodes store the log: ring, redb or sqlite [default: the engine of --data-dir, or ring]
    #[arg(long, env = "KAPU_LOG_ENGINE", value_name = "NAME")]
    log_engine: Option<LogEngine>,
    /// Use TLS and authentication, with the files of `kapu certs` in DIR/certs; also sets KAPU_TLS_DIR
    #[arg(long)]
    tls: bool,
    /// How the nodes send to each other
    #[arg(
        long,
        value_name = "grpc|rest",
        hide_possible_values = true,
        value_enum,
        default_value_t
    )]
    peer_protocol: PeerProtocol,
    /// A command to run with KAPU_ENDPOINTS and KAPU_CLUSTER set, and with the folder of this program on its PATH; when
    /// it ends, the cluster stops
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// Runs a cluster.
///
/// # Errors
/// [`Failure`] if the cluster cannot be started, the command cannot be run, or all nodes have ended.
pub async fn run(args: DevArgs, log_format: LogFormat) -> Result<Exit, Failure> {
    let log_engine = args.log_engine.map(LogEngine::checked).transpose()?;
    let mut signals = Signals::catch()?;
    let binary = std::env::current_exe()
        .map_err(|error| Failure::new(Exit::No, format_args!("cannot find the binary of kapu: {error}")))?;
    let data = DataDir::prepare(args.data_dir.clone())?;
    let plan = Plan {
        binary: binary.clone(),
        data: data.path().to_owned(),
        nodes: args.nodes,
        partitions: args.partitions,
        log_engine,
        log_format,
        certs: args.tls.then(|| prepare_certs(data.path(), args.nodes)).transpose()?,
        peer_protocol: args.peer_protocol,
    };
    let mut nodes = Nodes::new(plan);
    let result = tokio::select! {
        biased;
        stop = signals.next() => {
            progress_end();
            Ok(ended_by(stop, &args))
        }
        started = start(&mut nodes) => started,
    };
    let result = match result {
        Ok(Exit::Yes) if nodes.are_running() => work(&args, &binary, &mut nodes, &mut signals).await,
        early => early,
    };
    // Nodes that stop together wait for a next leader that never comes. So they are killed if their data is temporary.
    if matches!(data, DataDir::Kept(_)) {
        tokio::select! {
            biased;
            () = signals.second() => note("second signal: killing the nodes"),
            () = nodes.stop(STOP_MAX) => {}
        }
    }
    nodes.kill().await;
    data.remove();
    result
}

/// Creates the certificates, unless an earlier run has left them. Returns their folder.
fn prepare_certs(data: &Path, nodes: u64) -> Result<PathBuf, Failure> {
    let folder = std::path::absolute(data.join("certs")).map_err(|error| Failure::new(Exit::No, error))?;
    if !folder.exists() {
        let hosts: Vec<_> = (0..nodes).map(|_| "127.0.0.1".to_owned()).collect();
        certs::init(&folder, &hosts, NODE_NAME_DEFAULT, Duration::from_hours(3650 * 24))?;
    }
    Ok(folder)
}

/// The exit code after a signal: Ctrl-C is the normal way to stop a cluster without a command.
fn ended_by(stop: Stop, args: &DevArgs) -> Exit {
    if stop == Stop::Interrupt && args.command.is_empty() {
        Exit::Yes
    } else {
        stop.exit()
    }
}

/// Starts the nodes and waits until all partitions have a leader. If another process has taken a port, starts again
/// with other ports.
async fn start(nodes: &mut Nodes) -> Result<Exit, Failure> {
    for attempt in 1.. {
        nodes.start()?;
        let ready = wait_ready(nodes.endpoints(), nodes.count(), nodes.tls_dir());
        let death = tokio::select! {
            biased;
            death = nodes.next_death() => death,
            ready = ready => {
                progress_end();
                nodes.cluster = ready.map_err(|failure| nodes.with_logs(failure))?;
                return Ok(Exit::Yes);
            }
        };
        progress_end();
        if !death.port_was_taken() || attempt == STARTS_MAX {
            return Err(Failure::new(Exit::No, death));
        }
        nodes.kill().await;
    }
    unreachable!("the loop returns")
}

/// Waits until all nodes reply and all partitions have a leader. Returns the id of the cluster.
async fn wait_ready(endpoints: Vec<String>, count: usize, tls_dir: Option<PathBuf>) -> Result<ClusterId, Failure> {
    let credentials = match tls_dir {
        Some(folder) => Credentials::default().with_tls(Tls::load(&folder, NODE_NAME_DEFAULT)?),
        None => Credentials::default(),
    };
    let client = Client::connect_with(endpoints, credentials)
        .await?
        .with_timeout(ASK_MAX);
    let start = SystemClock.now();
    loop {
        let view = look(&client, ASK_MAX).await;
        if view.is_ready() && view.statuses().count() == count {
            return Ok(view.cluster);
        }
        let waited = SystemClock.now() - start;
        let (led, partitions, up) = (view.led(), view.partitions().len(), view.statuses().count());
        let state = format!("{up} of {count} nodes answer, {led} of {partitions} partitions have a leader");
        if waited > READY_MAX {
            return Err(Failure::new(
                Exit::No,
                format_args!("not ready after {READY_MAX:?}: {state}"),
            ));
        }
        progress(format_args!("{state} ({} s)", waited.as_secs()));
        SystemClock.sleep(READY_POLL).await;
    }
}

/// Prints how to reach the cluster, and runs it until the command ends or a signal arrives.
async fn work(args: &DevArgs, binary: &Path, nodes: &mut Nodes, signals: &mut Signals) -> Result<Exit, Failure> {
    let text = describe(nodes);
    if args.command.is_empty() {
        print(&text)?;
        return watch(nodes, signals).await;
    }
    stderr::write(text.as_bytes());
    let mut variables = vec![
        ("KAPU_ENDPOINTS", nodes.endpoints().join(",").into()),
        ("KAPU_CLUSTER", nodes.cluster.to_string().into()),
        ("PATH", path_with(binary)?),
    ];
    variables.extend(nodes.tls_dir().map(|folder| ("KAPU_TLS_DIR", folder.into())));
    let child = Child::start(&args.command, &variables, nodes.pids()).await?;
    Ok(attend(child, nodes, signals).await)
}

/// The table of nodes, the web page, and the command that sets the variables of clients in another terminal.
fn describe(nodes: &Nodes) -> String {
    let mut rows = vec![["NODE", "PID", "ADDRESS", "LOG"].map(String::from).to_vec()];
    rows.extend(nodes.rows());
    let tls = nodes.tls_dir().map(|folder| format!(" KAPU_TLS_DIR={folder:?}"));
    format!(
        "{}web page: {}://{}/\nexport KAPU_ENDPOINTS={} KAPU_CLUSTER={}{}\n",
        table(&rows),
        if tls.is_some() { "https" } else { "http" },
        nodes.endpoints()[0],
        nodes.endpoints().join(","),
        nodes.cluster,
        tls.unwrap_or_default()
    )
}

async fn watch(nodes: &mut Nodes, signals: &mut Signals) -> Result<Exit, Failure> {
    loop {
        tokio::select! {
            biased;
            stop = signals.next() => return Ok(if stop == Stop::Interrupt { Exit::Yes } else { stop.exit() }),
            death = nodes.next_death() => report(&death),
        }
        if !nodes.are_running() {
            return Err(Failure::new(Exit::No, "all nodes have ended"));
        }
    }
}

async fn attend(mut child: Child, nodes: &mut Nodes, signals: &mut Signals) -> Exit {
    loop {
        tokio::select! {
            biased;
            stop = signals.next() => {
                child.end_within(stop, STOP_MAX).await;
                return stop.exit();
            }
            change = child.next() => match change {
                Change::Ended(exit) => return exit,
                Change::Suspended => {
                    child.suspend_with_it();
                    child.resume();
                }
            },
            death = nodes.next_death() => report(&death),
        }
    }
}

fn report(death: &Death) {
    note(death);
}

/// `PATH` with the directory of this binary in front, so that the command uses the same `kapu` as the cluster.
fn path_with(binary: &Path) -> Result<OsString, Failure> {
    let own = binary.parent().map(Path::to_owned).into_iter();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let joined = std::env::join_paths(own.chain(std::env::split_paths(&path)));
    joined.map_err(|error| {
        Failure::new(
            Exit::No,
            format_args!("cannot add {} to PATH: {error}", binary.display()),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_binary_that_runs_the_cluster_is_found_first() {
        let path = path_with(Path::new("/opt/kapu/bin/kapu")).unwrap();
        assert_eq!(
            std::env::split_paths(&path).next(),
            Some(PathBuf::from("/opt/kapu/bin"))
        );
        assert!(std::env::split_paths(&path).count() > 1);
    }

    #[test]
    fn ctrl_c_is_the_normal_end_only_without_a_command() {
        let args = |command: &[&str]| DevArgs {
            nodes: 3,
            data_dir: None,
            partitions: None,
            log_engine: None,
            tls: false,
            peer_protocol: PeerProtocol::Grpc,
            command: command.iter().map(OsString::from).collect(),
        };
        assert_eq!(ended_by(Stop::Interrupt, &args(&[])), Exit::Yes);
        assert_eq!(ended_by(Stop::Terminate, &args(&[])).code(), 143);
        assert_eq!(ended_by(Stop::Interrupt, &args(&["true"])).code(), 130);
    }
}
