//! The simulation of a whole kapu cluster: one seed, one run.

use std::process::ExitCode;

use clap::Parser as _;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// A run allocates many small blocks, and this allocator is faster than that of the system.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs whole kapu clusters under deterministic simulation.
#[derive(clap::Parser)]
#[command(name = "cargo sim", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Runs one seed: prints its options, its verdict, and the command that repeats it
    Run(kapu_sim::run::Run),
    /// Runs a seed twice in new processes, and compares all events
    Determinism(kapu_sim::determinism::Determinism),
    /// Runs all stored plans that failed once
    Regressions(kapu_sim::regressions::Regressions),
    /// Runs many seeds, each in its own process
    Swarm(kapu_sim::swarm::Swarm),
    /// Searches the smallest plan that still fails
    Shrink(kapu_sim::shrink::Shrink),
    /// Shows which checker finds each mutant, and after how many seeds
    Mutants(kapu_sim::mutants::Mutants),
    /// Shows how the throughput grows with the number of nodes
    Scale(kapu_sim::scale::Scale),
}

/// The time of log lines: that of the simulation, in seconds.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, to: &mut Writer<'_>) -> std::fmt::Result {
        let ns = kapu_sim::world::true_ns();
        write!(to, "{}.{:06}", ns / 1_000_000_000, ns / 1_000 % 1_000_000)
    }
}

fn main() -> ExitCode {
    // Nodes fail all the time in a simulation, so their logs are off by default.
    let filter = std::env::var("KAPU_SIM_LOG").unwrap_or_else(|_| "off".to_owned());
    let filter: Targets = filter.parse().expect("KAPU_SIM_LOG is a filter such as kapu=info");
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(std::io::stderr)
        .with_timer(SimulatedTime)
        .finish()
        .with(filter)
        .init();
    match Arguments::parse().command {
        Command::Run(run) => run.execute(),
        Command::Determinism(determinism) => determinism.execute(),
        Command::Regressions(regressions) => regressions.execute(),
        Command::Swarm(swarm) => swarm.execute(),
        Command::Shrink(shrink) => shrink.execute(),
        Command::Mutants(mutants) => mutants.execute(),
        Command::Scale(scale) => scale.execute(),
    }
}
