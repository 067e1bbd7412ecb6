//! The command line: one binary for nodes, clients and benchmarks.
//!
//! It parses the arguments, runs one command, and returns an exit code (see [`exit::Exit`]). The rules of locking are
//! in [`crate::lock`], the client in [`crate::client`], and the node in [`crate::node`].

mod advice;
mod audit_file;
pub mod backup;
pub mod bench;
pub mod certs;
pub mod child;
mod clock_check;
pub mod dev;
pub mod duration;
pub mod elect;
pub mod exit;
pub mod fail_stop;
mod first_token;
pub mod holder;
mod lines;
pub mod list;
pub mod lock;
pub mod logging;
pub mod node;
pub mod ops;
#[cfg(feature = "otlp")]
mod otlp;
pub mod output;
pub mod print;
pub mod recover;
pub mod restore;
mod rivals;
pub mod seams;
pub mod serve;
pub mod settings;
pub mod signals;
pub mod status;
pub mod stderr;
mod tips;
mod variables;
pub mod view;
pub mod warnings;
mod watch;
pub mod work;

use std::ffi::OsString;
use std::future::Future;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser, Subcommand};

use crate::cli::exit::{Exit, Failure};
use crate::cli::logging::LogFormat;
use crate::cli::output::Output;
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::config::CLIENT_ADDRESS_DEFAULT;
use crate::security::{Credentials, NODE_NAME_DEFAULT};
use crate::trace::{self, Trace};

const EXIT_CODES: &str = "Exit codes:
  0 success, yes                    1 no, or could not start   2 invalid arguments
  69 not reachable, limit or pause  70 outcome not known       74 the node failed
  75 lock not free                  76 lock lost               77 not permitted
  78 the node needs an operator     124 stopped by --at-most   126, 127 command cannot run
  `lock`, `elect` and `dev` exit with the code of their command.

Start a cluster on this machine and run a command under a lock:
  kapu dev -- kapu lock demo -- sh -c 'echo \"I hold demo, token $KAPU_FENCING_TOKEN\"'";

/// A distributed lock service: leases, fencing tokens, multi-partition Raft.
#[derive(Debug, Parser)]
#[command(name = "kapu", version, after_help = EXIT_CODES, arg_required_else_help = true)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

/// Flags of all commands, given before or after the command name.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
struct Global {
    /// The client addresses of the cluster's nodes
    #[arg(
        long,
        global = true,
        env = "KAPU_ENDPOINTS",
        value_name = "ADDR,..",
        value_delimiter = ',',
        default_value = CLIENT_ADDRESS_DEFAULT
    )]
    endpoints: Vec<String>,
    /// The name of the cluster, or for clients also its id, which is unique [default for clients: the cluster that more
    /// than half of the endpoints belong to]
    #[arg(long, global = true, env = "KAPU_CLUSTER", value_name = "NAME")]
    cluster: Option<String>,
    /// Use TLS, with the files in this folder: ca.crt, and unless a token is used, tls.crt and tls.key
    #[arg(long, global = true, env = "KAPU_TLS_DIR", value_name = "DIR")]
    tls_dir: Option<PathBuf>,
    /// The DNS name that the certificates of all nodes have [default: node.kapu.internal]
    #[arg(long, global = true, env = "KAPU_TLS_NODE_NAME", value_name = "NAME")]
    tls_node_name: Option<String>,
    /// A file with the bearer token of this client; or set KAPU_TOKEN to the token itself
    #[arg(long, global = true, env = "KAPU_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The format of results
    #[arg(
        long,
        global = true,
        value_name = "text|json|token",
        hide_possible_values = true,
        value_enum,
        default_value_t
    )]
    output: Output,
    /// The timeout of one request, retries included
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        default_value = "10s",
        value_parser = duration::parse,
        allow_hyphen_values = true
    )]
    timeout: Duration,
    /// The format of logs on stderr; the variable RUST_LOG sets the filter
    #[arg(
        long,
        global = true,
        env = "KAPU_LOG_FORMAT",
        value_name = "text|json",
        hide_possible_values = true,
        value_enum,
        default_value_t
    )]
    log_format: LogFormat,
}

impl Global {
    fn credentials(&self) -> Result<Credentials, Failure> {
        let credentials = Credentials::of_settings(
            self.tls_dir.as_deref(),
            self.tls_node_name.as_deref(),
            self.token_file.as_deref(),
        )?;
        if let Some(warning) = credentials
            .tls
            .as_ref()
            .and_then(|tls| tls.expiry_warning(SystemClock.wall()))
        {
            output::note(warning);
        }
        Ok(credentials)
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node; without flags, a durable cluster of one node
    #[command(
        after_help = "Example, on each of three machines with its own --node-id and --listen:
  kapu serve --node-id 1 --listen 10.0.0.1:2070 --tls-dir certs/node-1 --access certs/access.toml \\
    --peers 1=10.0.0.1:2071,2=10.0.0.2:2071,3=10.0.0.3:2071

Example, add a fourth node to them:
  kapu serve --listen 10.0.0.4:2070 --peer-listen 10.0.0.4:2071 --join 10.0.0.1:2070 \\
    --tls-dir certs/node-4 --access certs/access.toml

`kapu certs` creates these folders. In a network that you trust, give --insecure instead.

Exits with 78 when a restart does not help: for example, its data directory is refused, is corrupt
or does not match its settings, or its version is too old. Its last message says what to do.
For systemd: RestartPreventExitStatus=78.

A flag overrides its KAPU_* variable, which overrides --config, which overrides the default."
    )]
    Serve(Box<serve::ServeArgs>),
    /// Create a new cluster from the last node of a cluster that has lost its majority
    #[command(
        after_help = "Example, when two of three nodes are permanently lost, on the machine of the third:
  systemctl stop kapu
  sudo -u kapu kapu recover --data-dir /var/lib/kapu --pause LONGEST_LEASE
  systemctl start kapu

Changes that only the lost nodes had stored are lost: some of the last grants and releases.
Clients may still hold locks that are missing here. So the next fencing token is greater by at
least 2^40, and no locks are granted during --pause. Set --pause to at least your longest --ttl
plus your longest lock delay.
If a majority of the nodes can be started again, do that instead: then nothing is lost.

Also use this for a damaged single node, if the error of `kapu serve` recommends it."
    )]
    Recover(recover::RecoverArgs),
    /// Copy the locks of a running cluster into a file
    Backup(backup::BackupArgs),
    /// Create a new cluster from a backup, also with another number of partitions
    Restore(restore::RestoreArgs),
    /// Run a cluster on this machine until a command ends or until Ctrl-C
    #[command(after_help = "Example:
  kapu dev -- kapu lock demo -- sh -c 'echo token $KAPU_FENCING_TOKEN'

The nodes get the variables for limits, such as KAPU_STATE_BYTES_MAX; see `kapu serve --help`.")]
    Dev(dev::DevArgs),
    /// Run a command while holding one or several locks
    #[command(after_help = "Example:
  kapu lock nightly-backup --ttl 30s --wait 1m -- ./backup.sh

The command gets KAPU_RESOURCE, KAPU_OWNER, KAPU_FENCING_TOKEN and KAPU_SLOT as variables. With
several locks, all except KAPU_OWNER are lists in the order as typed, with spaces.
If a lock is lost, the command receives SIGTERM immediately, and SIGKILL after --grace.
Exits with the code of the command, with 75 if the lock was not free in time, with 69 if the
cluster is not reachable, has reached a limit, or pauses after a recovery or a restore, with 76
if the lock was lost, and with 130 or 143 after Ctrl-C or SIGTERM during the wait.")]
    Lock(lock::LockArgs),
    /// Elect one machine of a group, and run a command there
    #[command(after_help = "Example, on each of several machines:
  kapu elect scheduler -- ./scheduler

One of them runs the command, the others wait. If the leader fails, another one takes over
after --ttl plus --lock-delay at the latest. When the command ends, `kapu elect` exits with
its code, and this machine is no longer a candidate. A leader that loses its lock stops the
command, and is a candidate again. On SIGTERM, the leader resigns when its command has ended.")]
    Elect(elect::ElectArgs),
    /// Take a lock if it is free
    #[command(after_help = "Examples:
  kapu try-lock demo --ttl 1m --output json
  owner=$(cat /proc/sys/kernel/random/uuid)
  token=$(kapu try-lock demo --owner \"$owner\" --wait 1m --output token)

An owner that has the lock already gets it again, with the same token. So no two programs may use the same owner.")]
    TryLock(ops::TryLockArgs),
    /// Prolong the lease of a lock
    #[command(after_help = "Example:
  kapu extend demo --owner \"$KAPU_OWNER\" --ttl 1m")]
    Extend(ops::ExtendArgs),
    /// Free a lock
    #[command(after_help = "Example:
  kapu unlock demo --owner \"$KAPU_OWNER\"")]
    Unlock(ops::UnlockArgs),
    /// Show the holder of a lock
    #[command(after_help = "Example:
  kapu get demo

Exits with 1 if nobody holds the lock: `lock_does_not_exist`, or `closed` if the last holder has lost
it, and has asked for a --lock-delay.")]
    Get(ops::GetArgs),
    /// List the held locks, or those who wait for them
    #[command(after_help = "Examples:
  kapu list
  kapu list orders/ --waiting")]
    List(list::ListArgs),
    /// Show what happens to locks, until Ctrl-C
    #[command(after_help = "Examples:
  kapu watch orders/
  kapu watch --output json | jq .event

The events are: queued, left (the line), granted, extended, released, expired, forced. Renewals of
leases are not shown. Locks that are held already are in `kapu list`.")]
    Watch(watch::WatchArgs),
    /// Free a lock without its owner, for example if the owner hangs
    #[command(after_help = "Example:
  kapu get demo                          # shows the fencing token
  kapu force-release demo --token 7

The owner is told at once, or when it renews the lock; a client of etcd is not told.
An owner that is cut off until its work has ended may not be told either.
Until its work has stopped, only the fencing token protects the resource. So stop the
owner first, if you can.")]
    ForceRelease(ops::ForceReleaseArgs),
    /// Show all nodes and partitions; exits with 0 if every partition has a leader that can commit
    #[command(after_help = "Examples:
  kapu status --endpoints 10.0.0.1:2070
  kapu status --check                    # for monitoring")]
    Status(status::StatusArgs),
    /// List the nodes of a cluster, or drain or remove one; to add a node, see `kapu serve --join`
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// List the partitions, or transfer the leadership of one
    #[command(subcommand)]
    Partition(node::PartitionCommand),
    /// Create a CA, and create or revoke the certificates of nodes and clients
    #[command(
        subcommand,
        after_help = "Example:
  kapu certs init certs --nodes 10.0.0.1
  kapu serve --listen 10.0.0.1:2070 --tls-dir certs/node-1 --access certs/access.toml
  kapu status --endpoints 10.0.0.1:2070 --tls-dir certs/admin"
    )]
    Certs(certs::CertsCommand),
    /// Create a bearer token for a client, and print its hash for the access file
    #[command(after_help = "Example:
  kapu token billing.token")]
    Token {
        /// A new file for the token
        file: PathBuf,
    },
    /// Print a file for another tool, such as systemd or Kubernetes
    #[command(after_help = "Example:
  kapu print kubernetes >kapu.yaml")]
    Print {
        /// The file to print
        file: print::File,
    },
    /// Measure the throughput and latency of a cluster
    #[command(after_help = "Examples:
  kapu bench --workers 64 --seconds 10
  kapu bench --hold 100000 --ttl 10m")]
    Bench(bench::BenchArgs),
    /// Helper processes of `kapu lock`, started by `kapu` itself
    #[command(subcommand, hide = true)]
    Helper(child::helper::HelperCommand),
}

impl Command {
    /// Whether it has work to do before it stops, and so uses [`signals::Signals`].
    fn handles_signals(&self) -> bool {
        match self {
            Self::Serve(_) | Self::Dev(_) | Self::Lock(_) | Self::Elect(_) | Self::TryLock(_) => true,
            Self::Backup(args) => !args.is_to_stdout(),
            _ => false,
        }
    }
}

/// Parses the arguments, runs the command, and returns the exit code.
#[must_use]
pub fn main() -> ExitCode {
    fail_stop::print_panics();
    signals::unblock_all();
    let cli = match parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => {
            // An error means that stdout is closed; this is ignored.
            let _ = error.print();
            return if error.use_stderr() { Exit::Usage } else { Exit::Yes }.into();
        }
    };
    let exit = run(cli).unwrap_or_else(|failure| {
        output::note(&failure.message);
        failure.exit
    });
    audit_file::flush();
    stderr::flush();
    exit.into()
}

fn parse(arguments: impl Iterator<Item: Into<OsString>>) -> Result<Cli, clap::Error> {
    let arguments: Vec<_> = arguments.map(Into::into).collect();
    Cli::try_parse_from(&arguments).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp => tips::misplaced_help(Cli::command(), &arguments).unwrap_or(error),
        _ => tips::add(error),
    })
}

fn run(cli: Cli) -> Result<Exit, Failure> {
    if !cli.command.handles_signals() {
        signals::exit_at_signal_if_init();
    }
    let global = cli.global;
    // A helper has the variables of its parent.
    if !matches!(cli.command, Command::Helper(_)) {
        variables::warn_of_misspelt(&Cli::command());
    }
    // The logs of a node depend on its config file.
    if !matches!(cli.command, Command::Serve(_)) {
        logging::start(global.log_format, logging::FILTER_QUIET, None)?;
    }
    let has_token = matches!(cli.command, Command::TryLock(_) | Command::Extend(_) | Command::Get(_));
    if global.output == Output::Token && !has_token {
        let message = "--output token is only for `try-lock`, `extend` and `get`";
        return Err(Failure::new(Exit::Usage, message));
    }
    match cli.command {
        Command::Serve(args) => serve::run(*args, global),
        Command::Certs(command) => certs::run(command, global.tls_node_name.as_deref().unwrap_or(NODE_NAME_DEFAULT)),
        Command::Token { file } => certs::token(&file),
        Command::Print { file } => print::run(file),
        Command::Recover(args) => block_on(recover::run(args, global.credentials()?)),
        Command::Backup(args) => with_client(&global, async |client| backup::run(args, &client, global.output).await),
        Command::Restore(args) => block_on(restore::run(args, global.credentials()?, global.output)),
        Command::Dev(args) => block_on(dev::run(args, global.log_format)),
        Command::Lock(args) => with_client(&global, async |client| lock::run(args, &client).await),
        Command::Elect(args) => with_client(&global, async |client| elect::run(args, &client).await),
        Command::TryLock(args) => with_client(&global, async |client| {
            ops::try_lock(args, &client, global.output).await
        }),
        Command::Extend(args) => with_client(&global, async |client| ops::extend(args, &client, global.output).await),
        Command::Unlock(args) => with_client(&global, async |client| ops::unlock(args, &client, global.output).await),
        Command::Get(args) => with_client(&global, async |client| ops::get(args, &client, global.output).await),
        Command::List(args) => with_client(&global, async |client| list::run(args, &client, global.output).await),
        Command::Watch(args) => with_client(&global, async |client| watch::run(args, &client, global.output).await),
        Command::ForceRelease(args) => with_client(&global, async |client| {
            ops::force_release(args, &client, global.output).await
        }),
        Command::Status(args) => with_client(&global, async |client| {
            status::run(&args, &client, global.timeout, global.output).await
        }),
        Command::Node(command) => with_client(&global, async |client| {
            node::run_node(command, &client, global.timeout, global.output).await
        }),
        Command::Partition(command) => with_client(&global, async |client| {
            node::run_partition(command, &client, global.timeout, global.output).await
        }),
        Command::Helper(command) => block_on(child::helper::run(command)),
        Command::Bench(args) => with_client(&global, async |client| {
            bench::run(args, client, &global.credentials()?, global.output).await
        }),
    }
}

/// Runs a command that needs a client, on one thread: clients use little CPU.
fn with_client(global: &Global, work: impl AsyncFnOnce(Client) -> Result<Exit, Failure>) -> Result<Exit, Failure> {
    let parent = std::env::var("TRACEPARENT").ok();
    let trace = parent.as_deref().and_then(Trace::parse);
    #[cfg(feature = "otlp")]
    let (_export, root) = (
        otlp::Export::start("kapu-client", None),
        parent.map_or_else(|| trace::Span::root("kapu"), |_| None),
    );
    #[cfg(feature = "otlp")]
    let trace = trace.or(root.as_ref().map(trace::Span::trace));
    block_on(async {
        let client = Client::connect_with(&global.endpoints, global.credentials()?).await?;
        let client = match global.cluster.as_deref().filter(|cluster| !cluster.is_empty()) {
            Some(cluster) => client.of_cluster(cluster),
            None => client,
        };
        let client = client.with_timeout(global.timeout);
        trace::poll_in(trace, work(client)).await
    })
}

fn block_on(work: impl Future<Output = Result<Exit, Failure>>) -> Result<Exit, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(Exit::No, format_args!("cannot start a runtime: {error}")))?;
    let result = runtime.block_on(async {
        signals::survive_size_limit()?;
        work.await
    });
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests;
