//! The parts of the simulation, in reading order.

#[cfg(not(madsim))]
compile_error!(
    "the simulation needs `--cfg madsim`; .cargo/config.toml sets it, but the variable RUSTFLAGS replaces it"
);

pub mod options;
pub mod plan;

pub mod trace;
pub mod world;

pub mod cluster;
pub mod faults;
pub mod nemesis;
pub mod record;

pub mod scenario;

pub mod fenced;
pub mod front;
pub mod workload;

pub mod report;
pub mod verdict;

pub mod evidence;
pub mod history;

pub mod checkers;

pub mod page;

pub mod hashes;

pub mod determinism;
pub mod run;
pub mod watchdog;

pub mod mutants;
pub mod process;
pub mod regressions;
pub mod say;
pub mod scale;
pub mod shrink;
pub mod swarm;
