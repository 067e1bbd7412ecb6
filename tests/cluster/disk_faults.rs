//! A disk that is full or hangs: the node reports it, and no acknowledged lock is lost.

use std::process::Command;
use std::time::Duration;

use kapu::types::NodeId;

use crate::harness::Cluster;
use crate::ledger::Ledger;
use crate::load::Load;
use crate::process::{limited, run, until};

/// Enough to start, but not enough for the load.
const DISK_BLOCKS: u32 = 1024;
const WORKERS: u64 = 32;
/// A short timeout for requests to a node that has stopped.
const GIVE_UP: Duration = Duration::from_millis(500);

/// After a failed write, a node must stop. If it retried the write, a success would not prove that the data is
/// durable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_on_a_full_disk_stops_with_code_74_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::start(1).await;
    let node = NodeId(1);
    assert_eq!(cluster.terminate(node).await, Some(0));
    cluster.start_with_small_disk(node, DISK_BLOCKS);
    cluster.ready().await;

    load_until_stop_and_restart(&mut cluster, node, "File too large").await;
}

/// The only node must stop under load with `reason` in its last message, and have all locks after its next start.
async fn load_until_stop_and_restart(cluster: &mut Cluster, node: NodeId, reason: &str) {
    let ledger = Ledger::default();
    let load = Load::start(&cluster.client().await.with_timeout(GIVE_UP), &ledger, WORKERS);
    assert_eq!(cluster.exit(node).await, Some(74), "{}", cluster.log(node));
    load.stop().await;
    let last = cluster.log(node).lines().last().unwrap_or_default().to_owned();
    assert!(last.starts_with("kapu: ") && last.contains(reason), "{last}");

    cluster.start_node(node);
    cluster.ready().await;
    ledger.check(&cluster.client().await).await;
}

/// Symptom: the node logged the error, but exited with 0, so no service manager reported it.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_write_that_fails_during_a_stop_gives_code_74() {
    use rustix::process::Signal;

    let mut cluster = Cluster::start(3).await;
    let name = kapu::types::Resource::new("a").unwrap();
    let leader = cluster.leader_of(&name).await;

    // The hand-over makes the leader write its vote.
    cluster.signal(leader, Signal::STOP);
    limit_file_size(&cluster, leader, 0);
    cluster.signal(leader, Signal::TERM);
    cluster.signal(leader, Signal::CONT);
    assert_eq!(cluster.exit(leader).await, Some(74), "{}", cluster.log(leader));
}

/// Symptom: the node ended without a message. It had written half a sector, so its next start reported damage.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_size_limit_in_the_middle_of_a_sector_damages_nothing() {
    let (mut cluster, node) = (Cluster::start(1).await, NodeId(1));
    // The log file is already larger than this.
    limit_file_size(&cluster, node, 100_000);
    load_until_stop_and_restart(&mut cluster, node, "ulimit -f").await;
}

/// Symptom: its first message ended `kapu lock`, because the file for its errors had reached the limit.
#[tokio::test]
async fn a_command_runs_although_kapu_cannot_write_its_warning() {
    let (cluster, folder) = (Cluster::start(1).await, tempfile::tempdir().unwrap());
    let lock = cluster.at(&["lock", "a", "--lock-delay=1s", "--grace=2s", "--", "sh", "-c", "exit 7"]);
    let limits = format!("exec 2>{}/errors; ulimit -f 0", folder.path().display());
    assert_eq!(run(&mut limited(&lock, &limits)).await.status.code(), Some(7));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_command_still_ignores_the_signal_of_the_size_limit() {
    let cluster = Cluster::start(1).await;
    let lock = cluster.at(&["lock", "a", "--", "sh", "-c", "kill -XFSZ $$; exit 7"]);
    assert_eq!(run(&mut limited(&lock, "trap '' XFSZ")).await.status.code(), Some(7));
}

#[cfg(target_os = "linux")]
fn limit_file_size(cluster: &Cluster, node: NodeId, bytes: u64) {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let (pid, current, maximum) = (Pid::from_raw(cluster.pid(node)), Some(bytes), Some(bytes));
    prlimit(pid, Resource::Fsize, Rlimit { current, maximum }).expect("the node runs");
}

/// Symptom: a node on a disk that hung logged nothing at its start, and only SIGKILL ended it.
#[tokio::test]
async fn a_start_that_hangs_says_so_and_ends_after_a_signal() {
    let (mut cluster, id) = (Cluster::start(1).await, NodeId(1));
    cluster.kill(id);
    // Each start reads this file, and the read of a named pipe blocks.
    let pipe = cluster.data_dir(id).join("old-nodes");
    assert!(run(Command::new("mkfifo").arg(pipe)).await.status.success());
    cluster.start_node(id);
    until("a warning", async || cluster.log(id).find("whether the disk hangs")).await;
    assert_eq!(cluster.terminate(id).await, Some(0));
}
