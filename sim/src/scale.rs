//! `cargo sim scale`: the throughput of clusters that do not fit on this machine.
//!
//! The nodes are the real ones, without faults. Each has one simulated core, on which all work takes the time that was
//! measured on real processes (`core.rs`). The disk, the network and the clients are models.

mod clients;
mod core;
mod machine;
mod page;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use kapu::limits::{NODES_MAX, PARTITIONS_MAX};
use kapu::node::{MemoryNetwork, NodeConfig, NodeHandle, NodeId};

use self::clients::Clients;
use self::core::Usage;
use self::machine::Machine;
use crate::run::{simulate, write};
use crate::say::say;
use crate::world::true_sleep;

/// The time in which each partition must get the leader that the map gives it, in seconds.
const START_S_MAX: u32 = 60;

/// `cargo sim scale`
#[derive(Clone, Debug, clap::Args)]
pub struct Scale {
    /// The sizes of the clusters, in ascending order. The command fails unless each is faster than the one before
    #[arg(long, default_value = "3,9,27,81", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..=NODES_MAX as u64))]
    nodes: Vec<u64>,
    /// Number of partitions
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=i64::from(PARTITIONS_MAX)))]
    partitions: u32,
    /// Number of clients, each with a lock of its own
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// The percentage of attempts that go to 100 shared locks. The first of them gets 15 % of these
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=100))]
    hot_percent: u32,
    /// Simulated time of the load before the measurement, in which partitions move
    #[arg(long, default_value_t = 2_500)]
    warm_up_ms: u64,
    /// Simulated time of the measurement
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..))]
    measure_ms: u64,
    /// The seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The page that shows the work of each node
    #[arg(long, value_name = "FILE", default_value = "target/scale.html")]
    page: PathBuf,
}

/// The result for one cluster.
struct Measured {
    requests_per_s: u64,
    nodes: Vec<Usage>,
}

impl Measured {
    fn line(&self) -> String {
        let (count, busy) = (self.nodes.len() as u64, || self.nodes.iter().map(Usage::busy_percent));
        format!(
            "{count:>3} nodes: {:>8} requests/s, {:>6} for each node; cores are {} % busy, the busiest {} %",
            self.requests_per_s,
            self.requests_per_s / count,
            busy().sum::<u64>() / count,
            busy().max().unwrap_or_default()
        )
    }
}

impl Scale {
    /// Measures each cluster, and writes the page.
    #[must_use]
    pub fn execute(&self) -> ExitCode {
        self.run().map_or_else(
            |why| {
                eprintln!("kapu-sim: {why}");
                ExitCode::FAILURE
            },
            |()| ExitCode::SUCCESS,
        )
    }

    fn run(&self) -> Result<(), String> {
        let mut results = Vec::new();
        for &nodes in &self.nodes {
            eprintln!("simulating {nodes} nodes");
            let scale = self.clone();
            let measured = simulate(self.seed, move || scale.measure(nodes)).map_err(|(why, _)| why)??;
            say(measured.line());
            results.push(measured);
        }
        write(&self.page, &page::html(self, &results)).map_err(|(why, _)| why)?;
        say(format_args!("page: {}", self.page.display()));
        let grows = results.is_sorted_by(|small, large| small.requests_per_s < large.requests_per_s);
        grows
            .then_some(())
            .ok_or_else(|| "the throughput does not grow with the number of nodes".to_owned())
    }

    async fn measure(self, nodes: u64) -> Result<Measured, String> {
        let founders: BTreeMap<_, _> = (1..=nodes)
            .map(|node| (NodeId(node), format!("node-{node}:1")))
            .collect();
        let (network, mut machines) = (MemoryNetwork::default(), Vec::new());
        for &node in founders.keys() {
            let config = NodeConfig {
                partitions: self.partitions,
                ..NodeConfig::voter(node, &founders)
            };
            machines.push(Machine::start(config, &network, self.seed).await?);
        }
        await_leaders(&machines[0].node.handle()).await?;
        let clients = Clients::start(&self, &machines);
        true_sleep(Duration::from_millis(self.warm_up_ms)).await;
        let usages = || {
            machines
                .iter()
                .map(|machine| machine.core.take_usage())
                .collect::<Vec<_>>()
        };
        let (before, _) = (clients.answered(), usages());
        true_sleep(Duration::from_millis(self.measure_ms)).await;
        Ok(Measured {
            requests_per_s: (clients.answered() - before) * 1000 / self.measure_ms,
            nodes: usages(),
        })
    }
}

async fn await_leaders(node: &NodeHandle) -> Result<(), String> {
    for _ in 0..START_S_MAX {
        true_sleep(Duration::from_secs(1)).await;
        let map = node.map();
        if map.is_founded()
            && map
                .each_placement()
                .all(|(partition, placement)| node.leader(partition) == Some(placement.voters[0]))
        {
            return Ok(());
        }
    }
    Err(format!("not all partitions have their leaders after {START_S_MAX} s"))
}
