//! Programs and commands that watch locks, while leaders are killed.

use std::process::Stdio;
use std::time::Duration;

use kapu::EventKind;
use kapu::clock::{Clock, SystemClock};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::harness::Cluster;
use crate::process::{run, stderr};
use crate::requests::name;

const ROUNDS: u64 = 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_misses_nothing_when_leaders_are_killed() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let mut watch = client.watch("jobs/").await.unwrap();
    let worker = client.clone();
    let mut work = JoinSet::new();
    work.spawn(async move {
        for round in 0..ROUNDS {
            for name in ["jobs/1", "other"] {
                let lock = worker.lock(name).wait(Duration::from_secs(60));
                let guard = lock.acquire().await.expect("nobody else wants it");
                guard.release().await.unwrap();
            }
            SystemClock.sleep(Duration::from_millis(round % 3)).await;
        }
    });
    let mut seen = Vec::new();
    for count in 0..ROUNDS {
        if count == ROUNDS / 3 {
            let victim = cluster.leader_of(&name("jobs/1")).await;
            cluster.kill(victim);
        }
        if count == ROUNDS / 2 {
            let position = watch.position().to_string().parse().unwrap();
            watch = client.watch_after("jobs/", &position).await.unwrap();
        }
        let begun = watch.next().await.unwrap();
        let ended = watch.next().await.unwrap();
        assert_eq!((begun.kind, ended.kind), (EventKind::Granted, EventKind::Released));
        assert_eq!(begun.fencing_token, ended.fencing_token);
        seen.push(begun.fencing_token);
    }
    work.join_all().await;
    assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
}

/// Symptom: `kapu watch | head -1` did not end, and used a place on the nodes for ever.
#[tokio::test]
async fn a_watch_that_nobody_reads_ends() {
    let cluster = Cluster::start(1).await;
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", r#""$0" watch | true"#, env!("CARGO_BIN_EXE_kapu")]);
    let output = run(shell.env("KAPU_ENDPOINTS", cluster.endpoints().join(","))).await;
    assert!(stderr(&output).contains("watching from"), "{}", stderr(&output));
}

#[tokio::test]
async fn an_observer_learns_each_new_leader() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let mut observer = client.observe("scheduler").await.unwrap();
    assert_eq!(observer.next().await.unwrap(), None);
    for owner in ["first", "second"] {
        let candidate = client.lock("scheduler").info(owner);
        let guard = candidate.acquire().await.expect("the election is open");
        let leader = observer.next().await.unwrap().expect("there is a leader");
        assert_eq!(leader.info.as_str(), owner);
        guard.release().await.unwrap();
        assert_eq!(observer.next().await.unwrap(), None);
    }
}

#[tokio::test]
async fn the_command_prints_events_until_nobody_reads_them() {
    let cluster = Cluster::start_with(1, 3).await;
    let mut watch = Command::from(cluster.at(&["watch", "a", "--output", "json"]));
    let mut watch = watch.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let take = ["try-lock", "a", "--owner", "me", "--ttl", "1ms"];
    // The watch begins at some time during these requests.
    let first: serde_json::Value = loop {
        cluster.run_kapu(&take).await;
        tokio::select! {
            biased;
            line = lines.next_line() => break serde_json::from_str(&line.unwrap().unwrap()).unwrap(),
            () = SystemClock.sleep(Duration::from_millis(100)) => {}
        }
    };
    assert_eq!((&first["resource"], &first["owner"]), (&"a".into(), &"me".into()));
    drop(lines);
    let ended = crate::process::until("the command ends", async || {
        cluster.run_kapu(&take).await;
        watch.try_wait().unwrap()
    })
    .await;
    assert_eq!(ended.code(), Some(0));

    let old = cluster
        .run_kapu(&["watch", "--after", "196d0db8adb899cf/0:1.1.1,1:1.1.1,2:1.1.1"])
        .await;
    assert_eq!(old.status.code(), Some(1), "{}", stderr(&old));
    assert!(stderr(&old).contains("kapu list"), "{}", stderr(&old));
}
