//! Measures a cluster of real processes over time.
//!
//! The parts are: changes of members, a million locks, millions of cycles, and a stopped follower.
//!
//! Each part starts its own cluster on loopback with a temporary directory, generates load from this process, and
//! prints the results as text. It fails only if an acknowledged lock is lost, or if a token is granted twice.
//! `ci/endure` runs it.

#[path = "../cluster/harness.rs"]
#[expect(dead_code, reason = "the tests use more of it")]
mod harness;
#[path = "../cluster/ledger.rs"]
mod ledger;
#[path = "../cluster/load.rs"]
mod load;
#[path = "../cluster/process.rs"]
#[expect(dead_code, reason = "the tests use more of it")]
mod process;
#[path = "../cluster/requests.rs"]
#[expect(dead_code, reason = "the tests use more of it")]
mod requests;

mod backup;
mod cycles;
mod locks;
mod measure;
mod members;
mod placement;
mod stopped;
mod upgrade;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use kapu::cli::signals::Signals;

/// Command-line arguments.
#[derive(Debug, Parser)]
struct Args {
    /// The parts, in order: members, nine, large, locks, cycles, stopped, backup, upgrade
    #[arg(required = true)]
    parts: Vec<String>,
    #[arg(long, default_value_t = 64)]
    workers: u64,
    #[arg(long, default_value_t = 1)]
    partitions: u32,
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    #[arg(long, default_value_t = 1_000_000)]
    locks: u64,
    #[arg(long, default_value_t = 10_000_000)]
    cycles: u64,
    #[arg(long, default_value_t = 60)]
    stop: u64,
    /// The earlier binary, for the part `upgrade`
    #[arg(long)]
    old: Option<std::path::PathBuf>,
    /// `cargo bench` passes this flag.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Args {
    /// The default duration of a phase.
    const fn phase(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// Three nodes. Two more get a replica of each partition, even if there is only one.
    async fn growing_cluster(&self) -> harness::Cluster {
        let mut cluster = harness::Cluster::planned(3, self.partitions);
        cluster.flags = vec!["--replication", "5"];
        cluster.start_all();
        cluster.ready().await;
        cluster
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let args = Args::parse();
    let Ok(mut signals) = Signals::catch() else {
        return ExitCode::FAILURE;
    };
    // If the run is aborted, its nodes end too, even a stopped one.
    tokio::select! {
        biased;
        _ = signals.next() => ExitCode::FAILURE,
        () = run(&args) => ExitCode::SUCCESS,
    }
}

async fn run(args: &Args) {
    for part in &args.parts {
        match part.as_str() {
            "members" => members::run(args).await,
            "nine" => placement::nine(args).await,
            "large" => placement::large(args).await,
            "locks" => locks::run(args).await,
            "cycles" => cycles::run(args).await,
            "stopped" => stopped::run(args).await,
            "backup" => backup::run(args).await,
            "upgrade" => upgrade::run(args).await,
            other => panic!("{other:?} is no part; see --help"),
        }
    }
}
