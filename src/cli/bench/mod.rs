//! `kapu bench`: measures the throughput and latency of a cluster with a real client.
//!
//! The benchmark is a closed loop: each worker has one request in progress, so the rate is what that number of callers
//! can reach. There are four measurements: [`cycle`] locks and unlocks, [`contend`] does it with locks that many
//! workers want, [`hold`] takes locks and keeps them held, and [`keep`] renews them.

pub mod contend;
pub mod cycle;
pub mod hold;
pub mod keep;
pub mod report;

use std::time::Duration;

use crate::cli::duration;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Output;
use crate::cli::seams::entropy;
use crate::client::{Client, ClientError};
use crate::limits;
use crate::security::Credentials;
use crate::types::Resource;

const CYCLE_WORKERS_DEFAULT: usize = 64;
const HOLD_WORKERS_DEFAULT: usize = 256;
const KEEP_WORKERS_DEFAULT: usize = 100;

/// Arguments of `kapu bench`.
#[derive(Debug, clap::Args)]
pub struct BenchArgs {
    /// The number of parallel requests [default: 64; with --hold 256, with --keep 100]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=limits::BENCH_WORKERS_MAX as u64))]
    workers: Option<u64>,
    /// The duration of the measurement in seconds, after one second of warm-up
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Take this number of locks as fast as possible, and keep them held
    #[arg(long, value_name = "N", conflicts_with = "seconds", value_parser = clap::value_parser!(u64).range(1..=limits::BENCH_LOCKS_MAX))]
    hold: Option<u64>,
    /// Let all workers share this number of locks, and wait in line for them
    #[arg(long, value_name = "N", conflicts_with = "hold", value_parser = clap::value_parser!(u64).range(1..=limits::BENCH_WORKERS_MAX as u64))]
    contend: Option<u64>,
    /// Take this number of locks with --workers clients, and renew them all the time
    #[arg(long, value_name = "N", conflicts_with_all = ["hold", "contend"], value_parser = clap::value_parser!(u64).range(1..=limits::BENCH_LOCKS_MAX))]
    keep: Option<u64>,
    /// Spread the workers over this number of clients, each with its own connections
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with_all = ["hold", "contend", "keep"], value_parser = clap::value_parser!(u64).range(1..=limits::BENCH_WORKERS_MAX as u64))]
    clients: u64,
    /// The lease of each lock
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration::parse, allow_hyphen_values = true)]
    ttl: Duration,
}

/// The settings that all workers of a measurement share.
#[derive(Clone, Debug)]
struct Names {
    /// Random for each measurement, so that two measurements never use the same lock.
    run: u64,
}

impl Names {
    fn resource(&self, number: u64) -> Resource {
        Resource::new(&format!("bench-{:016x}-{number}", self.run)).expect("a short name that is not empty")
    }
}

/// Runs the benchmark and prints the result.
///
/// # Errors
/// [`Failure`] if nothing could be measured.
pub async fn run(args: BenchArgs, client: Client, credentials: &Credentials, output: Output) -> Result<Exit, Failure> {
    let names = Names { run: entropy()? };
    let workers = |default| {
        args.workers
            .and_then(|workers| usize::try_from(workers).ok())
            .unwrap_or(default)
    };
    match (args.hold, args.keep) {
        (Some(locks), _) => hold::run(&client, &names, workers(HOLD_WORKERS_DEFAULT), locks, args.ttl, output).await,
        (None, Some(locks)) => {
            let load = (workers(KEEP_WORKERS_DEFAULT), locks);
            keep::run(
                &client,
                &names,
                load,
                Duration::from_secs(args.seconds),
                args.ttl,
                output,
            )
            .await
        }
        (None, None) => {
            let (length, workers) = (Duration::from_secs(args.seconds), workers(CYCLE_WORKERS_DEFAULT));
            match args.contend.and_then(|locks| usize::try_from(locks).ok()) {
                Some(locks) => contend::run(client, names, (workers, locks), length, args.ttl, output).await,
                None => {
                    let clients = connect(client, credentials, args.clients).await?;
                    cycle::run(&clients, &names, workers, length, args.ttl, output).await
                }
            }
        }
    }
}

/// `count` clients of the cluster of `first`.
async fn connect(first: Client, credentials: &Credentials, count: u64) -> Result<Vec<Client>, ClientError> {
    let mut clients = vec![first];
    for _ in 1..count {
        clients.push(clients[0].connect_again(credentials.clone()).await?);
    }
    Ok(clients)
}

/// The name under which an error is counted.
fn kind(error: &ClientError) -> &'static str {
    match error {
        ClientError::Unreachable { .. } | ClientError::NoLeader { .. } => "unreachable",
        ClientError::Unknown { .. } => "unknown",
        ClientError::Overloaded { .. } => "overloaded",
        ClientError::Denied(_) => "denied",
        ClientError::Full(_) => "full",
        _ => "invalid_input",
    }
}
