//! `kapu elect`: a leader that loses the lock becomes a candidate again, unless it was asked to stop.

use std::path::Path;

use rustix::process::Signal;

use crate::harness::Cluster;
use crate::process::{Process, until};

/// Waits until the command has started `count` times, and returns the fencing token of the last start.
async fn started(file: &Path, count: usize) -> String {
    until("the command starts", async || {
        let starts = std::fs::read_to_string(file).ok()?;
        starts.lines().nth(count - 1).map(str::to_owned)
    })
    .await
}

/// The holder is told of a forced release, and does not wait for its next renewal, which is due in 20 minutes.
///
/// Symptom: if the lock was lost while the command stopped after SIGTERM, the command was started again.
/// Symptom: after a SIGHUP that only reloaded the command, it was not started again.
#[tokio::test]
async fn a_leader_that_loses_begins_again_unless_it_was_asked_to_stop() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = |name| directory.path().join(name);
    let [starts, busy, log, reloaded, stopping] = ["starts", "busy", "stderr", "reloaded", "stopping"].map(file);
    // The start is reported after the traps are set: an earlier signal would end the shell.
    let script = "trap 'touch reloaded' HUP; \
        trap 'while [ -e busy ]; do touch stopping; sleep 0.05; done; exit 0' TERM; \
        echo $KAPU_FENCING_TOKEN >> starts; while :; do sleep 0.05; done";
    let line = ["elect", "a", "--ttl", "1h", "--grace", "1m", "--", "sh", "-c", script];
    let stderr = std::fs::File::create(&log).expect("a file in a temporary directory");
    let mut leader = Process::start(cluster.at(&line).current_dir(&directory).stderr(stderr));

    let token = started(&starts, 1).await;
    leader.signal(Signal::HUP);
    until("the command gets SIGHUP", async || reloaded.exists().then_some(())).await;
    cluster.run_kapu(&["force-release", "a", "--token", &token]).await;
    let token = started(&starts, 2).await;

    std::fs::File::create(&busy).expect("a file in a temporary directory");
    leader.signal(Signal::TERM);
    until("the command gets SIGTERM", async || stopping.exists().then_some(())).await;
    cluster.run_kapu(&["force-release", "a", "--token", &token]).await;
    until("the second loss is noticed", async || {
        let text = std::fs::read_to_string(&log).ok()?;
        (text.matches("was released by another program").count() == 2).then_some(())
    })
    .await;
    std::fs::remove_file(&busy).expect("it exists");
    assert_eq!(leader.exit().await.code(), Some(76));
    let starts = std::fs::read_to_string(&starts).expect("text");
    assert_eq!(starts.lines().count(), 2);
}
