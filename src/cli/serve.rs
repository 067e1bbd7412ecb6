//! `kapu serve`: runs one node in this process until SIGINT or SIGTERM.
//!
//! The exit code is 0 after a signal, and 1 if the node could not start. It is 74 if the node failed later, even during
//! the stop, and 78 if it needs an operator: then a service manager must not restart it.

mod audit_path;
mod data_dir;
mod discover;
mod join;
mod lag;
mod leaders;
mod memory_limit;
mod security;
mod start;
mod watchdog;

use std::io::Read;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::mpsc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cli::child::reap_all;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{note, print};
use crate::cli::restore::refuse_unfinished_restore;
use crate::cli::settings::{ServeConfig, Settings};
use crate::cli::signals::{Signals, has_terminal, survive_size_limit};
use crate::cli::warnings::Warnings;
use crate::cli::{Global, logging, rivals, seams};
use crate::clock::{BoxFuture, Clock, SystemClock};
use crate::config::{ConfigError, NodeConfig};
use crate::env::{Env, Spawn, TokioSpawn};
use crate::limits;
use crate::network::GrpcNetwork;
use crate::node::{Node, NodeFailure, StartError, check_settings};
use crate::service::LockHandle;
use crate::status::Findings;
use crate::storage::{self, Home, StorageError};
use crate::types::NodeId;

/// The maximum time for a graceful stop. If it takes longer, the process exits; acknowledged requests are durable in
/// any case.
const STOP_MAX: Duration = Duration::from_secs(10);
const _: () = assert!(limits::HAND_OVER_TIMEOUT_MAX.as_secs() < STOP_MAX.as_secs());
/// A blocking thread of tokio ends after this time without work.
const IDLE_THREAD_MAX: Duration = Duration::from_mins(1);

/// Arguments of `kapu serve`.
#[derive(Debug, clap::Args)]
pub struct ServeArgs {
    #[command(flatten)]
    settings: Settings,
    /// A TOML file with the same settings, with underscores: node_id = 1
    #[arg(long, env = "KAPU_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Start even if this data directory was refused as an outdated copy, or as a second cluster. Give it once, if the
    /// refusal was a mistake. This cannot be undone: if it was none, locks are lost and fencing tokens can repeat.
    #[arg(long)]
    ignore_refusal: bool,
    /// Stop when stdin ends, which happens when the parent process dies.
    #[arg(long, hide = true)]
    exit_with_parent: bool,
}

impl ServeArgs {
    fn resolve(mut self, global: Global) -> Result<ServeConfig, Failure> {
        self.settings.cluster = global.cluster;
        self.settings.tls_dir = global.tls_dir;
        self.settings.tls_node_name = global.tls_node_name;
        let file = match &self.config {
            None => Settings::default(),
            Some(path) => {
                let refuse = |error: &dyn std::fmt::Display| {
                    Failure::new(
                        Exit::Usage,
                        format_args!("the config file {} cannot be used: {error}", path.display()),
                    )
                };
                let text = std::fs::read_to_string(path).map_err(|error| refuse(&error))?;
                Settings::from_toml(&text).map_err(|failure| refuse(&failure.message))?
            }
        };
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut config = self.settings.or(file).resolve(cores)?;
        config.node.ignore_refusal = self.ignore_refusal;
        Ok(config)
    }
}

/// Runs a node until SIGINT or SIGTERM.
///
/// # Errors
/// [`Failure`] if the settings are invalid, or if the node cannot start or fails later.
pub(super) fn run(args: ServeArgs, global: Global) -> Result<Exit, Failure> {
    let (with_parent, log_format) = (args.exit_with_parent, global.log_format);
    let config = args.resolve(global)?;
    let audit_log = config.security.audit_log.as_deref();
    if let Some(path) = audit_log {
        audit_path::prepare(path, &config.data_dir)?;
    }
    logging::start(log_format, logging::FILTER_NODE, audit_log)?;
    seams::raise_descriptor_limit();
    seams::check_descriptor_limit()?;
    seams::check_thread_limit(config.threads)?;
    memory_limit::warn_if_low(config.node.state_bytes_max);
    if !cfg!(feature = "otlp") && std::env::var_os("OTEL_EXPORTER_OTLP_ENDPOINT").is_some() {
        tracing::warn!("OTEL_EXPORTER_OTLP_ENDPOINT is set, but only a build with `--features otlp` sends traces");
    }
    #[cfg(feature = "otlp")]
    let _export = super::otlp::Export::start("kapu", Some(&config.node.client_address));
    let runtime = build_runtime(config.threads)?;
    // It is dropped before the runtime, which would wait for these threads after a panic.
    let _dns_threads = keep_threads_for_dns(&runtime);
    let result = runtime.block_on(async {
        survive_size_limit()?;
        // Subscribe before the watchdog does; otherwise `serve` could miss an early signal.
        let mut signals = Signals::catch()?;
        // Without a terminal, SIGHUP asks for a reload, even if this node has no files to reload.
        if !has_terminal() {
            signals.ignore_hangups()?;
        }
        watchdog::guard(serve(config, signals, with_parent)).await
    });
    runtime.shutdown_background();
    result
}

/// Keeps two blocking threads of tokio until the result is dropped. DNS lookups use such threads, and at the limit of
/// threads, tokio cannot start one.
fn keep_threads_for_dns(runtime: &tokio::runtime::Runtime) -> mpsc::Sender<()> {
    // Without any blocking thread, tokio would panic. This one never ends, but runs no lookup.
    let (sender, receiver) = mpsc::channel();
    drop(runtime.spawn_blocking(move || receiver.recv()));
    // This one runs lookups. It may end while the process is paused; lookups then wait until a thread can start.
    let handle = runtime.handle().clone();
    runtime.spawn(async move {
        loop {
            let _ = handle.spawn_blocking(|| ()).await;
            SystemClock.sleep(IDLE_THREAD_MAX / 3).await;
        }
    });
    sender
}

fn build_runtime(threads: usize) -> Result<tokio::runtime::Runtime, Failure> {
    let mut builder = match threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    builder.thread_keep_alive(IDLE_THREAD_MAX);
    let built = builder.worker_threads(threads).enable_all().build();
    built.map_err(|error| Failure::new(Exit::No, format_args!("cannot start a runtime: {error}")))
}

async fn serve(config: ServeConfig, mut signals: Signals, with_parent: bool) -> Result<Exit, Failure> {
    let parent_gone = parent_gone(with_parent);
    let warnings = Warnings::default();
    let security = security::start(&config, &mut signals, warnings.clone())?;
    let credentials = security.credentials.clone();
    let network = GrpcNetwork::new(security, config.peer_protocol);
    let env = seams::node_env(network.clone(), &config.data_dir)?;
    refuse_unfinished_restore(&config.data_dir)?;
    let home = storage::home(&env).map_err(|error| not_started(error.into()))?;
    let config = with_stored(config, &env, home.as_ref()).await?;
    advise_on_address(&config.node);
    let announcing = discover::announcing(&config)?;
    let node = tokio::select! {
        biased;
        _ = signals.next() => return Ok(Exit::Yes),
        node = start::start(env, home, &config, &credentials, &warnings.findings) => node?,
    };
    data_dir::warn_if_in_memory(&config.data_dir);
    let clients = match Clients::listen(&config, &node, network, warnings.findings.subscribe()).await {
        Ok(clients) => clients,
        Err(failure) => {
            node.stop().await;
            return Err(failure);
        }
    };
    let announcement = announcement(&config, node.handle().own_address().0);
    // A node works also if nobody reads its output.
    let announce = async move { drop(print(&announcement)) };
    TokioSpawn.spawn_blocking("announcement", Box::pin(announce));
    TokioSpawn.spawn(
        "discovery",
        Box::pin(announcing.announce(config.node.client_address.clone())),
    );
    TokioSpawn.spawn("leaders", Box::pin(leaders::report(node.handle())));
    TokioSpawn.spawn("lag", Box::pin(lag::report(node.handle())));
    TokioSpawn.spawn(
        "data directory",
        Box::pin(data_dir::watch(&config.data_dir, warnings.clone())),
    );
    let rivals = rivals::watch(node.handle(), &config.data_dir, credentials.clone(), &warnings);
    // Fused, because it is polled again after the stop, also if it has completed here.
    let mut failed = pin!(node.failed().fuse());
    let result = tokio::select! {
        biased;
        failure = &mut failed => ended(failure),
        failure = rivals => Err(failure),
        never = start::settle(&node, &config, &credentials) => match never {},
        // As process 1 of a container, the node inherits orphans, for example from a health check that timed out.
        never = reap_all() => match never {},
        _ = signals.next() => Ok(Exit::Yes),
        () = parent_gone => Ok(Exit::Yes),
    };
    stop(clients, node, signals).await;
    let exit = result?;
    // The node can also fail during the stop.
    failed.now_or_never().map_or(Ok(exit), ended)
}

/// Stops the node, but gives up after [`STOP_MAX`] or at the second signal.
async fn stop(clients: Clients, node: Node, mut signals: Signals) {
    tracing::info!("this node is stopping");
    tokio::select! {
        biased;
        () = signals.second() => note("second signal: stopping immediately"),
        () = SystemClock.sleep(STOP_MAX) => note(format_args!(
            "the stop took longer than {STOP_MAX:?}; exiting now. No acknowledged request is lost. Check whether the disk hangs (`dmesg`)"
        )),
        () = clients.stop_with(node) => tracing::info!("this node has stopped"),
    }
}

/// Prints a hint if other nodes connect to a different address than this node listens on. This is correct only if
/// connections are forwarded.
fn advise_on_address(node: &NodeConfig) {
    if let Some(listen) = &node.peer_listen
        && !leads_to(&node.peer_address, listen)
    {
        note(format_args!(
            "other nodes connect to this one at {}, but it listens on {listen}. If connections are not forwarded, correct the address of this node in \
             --peers, or give --peer-advertise",
            node.peer_address
        ));
    }
}

/// Whether a connection to `address` arrives at a listener on `listen`, as far as the texts show. A host name may mean
/// any IP address.
fn leads_to(address: &str, listen: &str) -> bool {
    match (address.parse::<SocketAddr>(), listen.parse::<SocketAddr>()) {
        (Ok(address), Ok(listen)) => {
            address.port() == listen.port() && (listen.ip().is_unspecified() || address.ip() == listen.ip())
        }
        _ => address.rsplit(':').next() == listen.rsplit(':').next(),
    }
}

/// Fills in missing settings from the data directory, so that a node can be restarted without the settings with which
/// it was created. Refuses a cluster, a node id or a number of partitions that differs from the stored one.
async fn with_stored(mut config: ServeConfig, env: &Env, home: Option<&Home>) -> Result<ServeConfig, Failure> {
    // Without this check, the flag on an empty directory would found a new cluster.
    if home.is_none() && config.node.ignore_refusal {
        let directory = config.data_dir.display();
        return Err(Failure::new(
            Exit::Usage,
            format_args!(
                "--ignore-refusal needs the data directory of a member, but {directory} belongs to no cluster. Correct --data-dir, or mount its disk"
            ),
        ));
    }
    check_cluster_id(&config, home)?;
    let Some(home) = home else { return Ok(config) };
    let (given, node) = (config.given, &mut config.node);
    if !given.partitions {
        node.partitions = home.partitions;
    }
    if !given.cluster {
        node.cluster.clone_from(&home.cluster);
    }
    if !given.node_id {
        node.node_id = home.node_id;
        let own = (home.node_id, node.peer_address.clone());
        node.voters = node.voters.iter().map(|_| own.clone()).collect();
    }
    // The start checks the settings, too. But before that, a join overwrites the name and the partitions.
    if (&node.cluster, node.node_id, node.partitions) != (&home.cluster, home.node_id, home.partitions) {
        check_settings(env, &config.node).await.map_err(not_started)?;
    }
    Ok(config)
}

/// Clients identify a cluster by its id in `KAPU_CLUSTER`, so a node may be started with the same variable. Then its
/// data directory must belong to that cluster, or the node must join it.
fn check_cluster_id(config: &ServeConfig, home: Option<&Home>) -> Result<(), Failure> {
    match (config.cluster_id, home) {
        (Some(id), None) if config.join.is_none() => Err(ConfigError::ClusterId(id).into()),
        (Some(id), Some(home)) if id != home.cluster_id => Err(Failure::new(
            Exit::NeedsOperator,
            format_args!(
                "the data directory {} belongs to cluster {} ({}), not to {id}. Correct --data-dir, or --cluster or KAPU_CLUSTER",
                config.data_dir.display(),
                home.cluster,
                home.cluster_id
            ),
        )),
        _ => Ok(()),
    }
}

/// The failure of a node that could not start. The exit code says whether another attempt can help.
fn not_started(error: StartError) -> Failure {
    let exit = match &error {
        StartError::Storage(
            StorageError::Corrupt { .. }
            | StorageError::LostCommits { .. }
            | StorageError::Refused { .. }
            | StorageError::Copied { .. }
            | StorageError::Newer { .. }
            | StorageError::NoSqlite { .. }
            | StorageError::Mismatch { .. },
        )
        | StartError::Config(ConfigError::LocalPeerAddress { .. })
        | StartError::TooOld(_)
        | StartError::Strangers { .. }
        | StartError::NoPeerListener { .. } => Exit::NeedsOperator,
        StartError::Storage(StorageError::InUse { .. } | StorageError::Io { .. })
        | StartError::Config(_)
        | StartError::Network(_) => Exit::No,
    };
    Failure::new(exit, error)
}

/// The result of a node that ended by itself. A removed node exits with success.
fn ended(failure: NodeFailure) -> Result<Exit, Failure> {
    match failure {
        NodeFailure::Removed => {
            note(failure);
            Ok(Exit::Yes)
        }
        NodeFailure::Refused(_) | NodeFailure::Conflict(..) | NodeFailure::TooOld(_) => {
            Err(Failure::new(Exit::NeedsOperator, failure))
        }
        failure => Err(Failure::new(Exit::NodeFailed, failure)),
    }
}

/// The client listener, and a way to stop it.
struct Clients {
    stop: DropGuard,
    proxy_finished: oneshot::Receiver<()>,
    stopped: oneshot::Receiver<()>,
}

impl Clients {
    async fn listen(
        config: &ServeConfig,
        node: &Node,
        network: GrpcNetwork,
        findings: watch::Receiver<Findings>,
    ) -> Result<Self, Failure> {
        let stop = CancellationToken::new();
        let (notify_finished, proxy_finished) = oneshot::channel();
        let (notify, stopped) = oneshot::channel();
        let node = LockHandle::new(node.handle());
        let serving = seams::serve_clients(config, node, network, findings, stop.clone(), notify_finished).await?;
        let serving = async move {
            serving.await;
            let _ = notify.send(());
        };
        TokioSpawn.spawn("clients", Box::pin(serving));
        Ok(Self {
            stop: stop.drop_guard(),
            proxy_finished,
            stopped,
        })
    }

    /// Stops the listener and `node` at the same time. The node closes after the waiters of etcd have left their lines.
    async fn stop_with(self, node: Node) {
        let stopping = node.stop_after(async { self.proxy_finished.await.unwrap_or_default() });
        drop(self.stop);
        stopping.await;
        let _ = self.stopped.await;
    }
}

/// The line that is printed to stdout when the node accepts connections.
fn announcement(config: &ServeConfig, id: NodeId) -> String {
    let peers = match &config.node.peer_listen {
        None => "no peers".to_owned(),
        Some(address) => format!("peers on {address}"),
    };
    let data = config.data_dir.display();
    format!(
        "kapu node {id} listening on {} ({peers}, data in {data})\n",
        config.listen
    )
}

/// Completes when stdin ends, if `matters` is true. A separate thread reads stdin, because the read cannot be
/// cancelled; it ends with the process.
fn parent_gone(matters: bool) -> BoxFuture<'static, ()> {
    if !matters {
        return Box::pin(std::future::pending());
    }
    let (notify, notified) = oneshot::channel::<()>();
    let read = async move {
        let mut byte = [0];
        while std::io::stdin().read(&mut byte).is_ok_and(|count| count > 0) {}
        drop(notify);
    };
    TokioSpawn.spawn_blocking("parent", Box::pin(read));
    Box::pin(async {
        let _ = notified.await;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announced(toml: &str) -> String {
        let config = Settings::from_toml(toml).unwrap().resolve(1).unwrap();
        announcement(&config, config.node.node_id)
    }

    #[test]
    fn an_address_that_leads_elsewhere_is_noticed() {
        for (address, listen, expected) in [
            ("10.0.0.1:2071", "0.0.0.0:2071", true),
            ("10.0.0.1:2071", "10.0.0.1:2071", true),
            ("a.example:2071", "10.0.0.1:2071", true),
            ("10.0.0.1:2071", "10.0.0.9:2071", false),
            ("10.0.0.1:2071", "0.0.0.0:2072", false),
            ("a.example:2071", "0.0.0.0:2072", false),
        ] {
            assert_eq!(leads_to(address, listen), expected, "{address} {listen}");
        }
    }

    /// The tests with real nodes cannot reach these errors: they have SQLite, and use only loopback addresses.
    #[test]
    fn a_restart_does_not_help_without_sqlite_or_with_an_unreachable_address() {
        let directory = "data".to_owned();
        let (own, other) = ("127.0.0.1:1".to_owned(), "a.example:1".to_owned());
        let unreachable = ConfigError::LocalPeerAddress { own, other };
        for error in [StorageError::NoSqlite { directory }.into(), unreachable.into()] {
            assert_eq!(not_started(error).exit, Exit::NeedsOperator);
        }
    }

    #[test]
    fn the_line_on_start_says_where_everything_is() {
        assert_eq!(
            announced(""),
            "kapu node 1 listening on 127.0.0.1:2070 (no peers, data in ./kapu-data)\n"
        );
        let toml = "node_id = 2\npeers = \"1=a:1,2=b:2\"\nlisten = \"h:3\"\ndata_dir = \"/d\"";
        assert_eq!(
            announced(toml),
            "kapu node 2 listening on h:3 (peers on b:2, data in /d)\n"
        );
    }
}
