//! Tests with real processes: nodes are killed, stopped, added and removed, and receive invalid data.
//!
//! Each test starts its own nodes on free ports with a temporary directory, and removes everything at the end.
//! Durations are printed but not checked. Every wait has a deadline, and its error names the missing event.
//! `KAPU_ROUNDS` sets how often the leader is killed.

mod backup;
mod commands;
mod data_dir;
mod descriptors;
mod dev;
mod disk_faults;
mod elect;
mod etcd;
mod failover;
mod forwarding;
mod full;
mod garbage;
mod handover;
mod harness;
mod identity;
mod job;
mod ledger;
#[expect(dead_code, reason = "ci/endure uses more of it")]
mod load;
mod logs;
mod members;
mod pause;
mod placement;
mod process;
mod recipes;
mod recovery;
mod requests;
mod sharing;
mod waiting;
mod watching;
