//! Tests with real processes: nodes are killed, stopped, added and removed, and receive invalid data.
//!
//! Each test starts its own nodes on free ports with a temporary directory, and removes everything at the end.
//! Durations are printed but not checked. Every wait has a deadline, and its error names the missing event.
//! `KAPU_ROUNDS` sets how often the leader is killed.

#[path = "cluster/backup.rs"]
mod backup;
#[path = "cluster/commands.rs"]
mod commands;
#[path = "cluster/data_dir.rs"]
mod data_dir;
#[path = "cluster/descriptors.rs"]
mod descriptors;
#[path = "cluster/dev.rs"]
mod dev;
#[path = "cluster/disk_faults.rs"]
mod disk_faults;
#[path = "cluster/election.rs"]
mod election;
#[path = "cluster/etcd.rs"]
mod etcd;
#[path = "cluster/failover.rs"]
mod failover;
#[path = "cluster/forwarding.rs"]
mod forwarding;
#[path = "cluster/full.rs"]
mod full;
#[path = "cluster/garbage.rs"]
mod garbage;
#[path = "cluster/handover.rs"]
mod handover;
#[path = "cluster/harness.rs"]
mod harness;
#[path = "cluster/identity.rs"]
mod identity;
#[path = "cluster/job.rs"]
mod job;
#[path = "cluster/ledger.rs"]
mod ledger;
#[path = "cluster/load.rs"]
#[expect(dead_code, reason = "ci/endure uses more of it")]
mod load;
#[path = "cluster/logs.rs"]
mod logs;
#[path = "cluster/members.rs"]
mod members;
#[path = "cluster/pause.rs"]
mod pause;
#[path = "cluster/placement.rs"]
mod placement;
#[path = "cluster/process.rs"]
mod process;
#[path = "cluster/recipes.rs"]
mod recipes;
#[path = "cluster/recovery.rs"]
mod recovery;
#[path = "cluster/requests.rs"]
mod requests;
#[path = "cluster/sharing.rs"]
mod sharing;
#[path = "cluster/waiting.rs"]
mod waiting;
#[path = "cluster/watching.rs"]
mod watching;
