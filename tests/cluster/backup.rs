//! A backup under load, and a new cluster from it with another number of partitions.

use std::time::Duration;

use kapu::client::{Client, ClientError, WatchTarget};
use kapu::types::NodeId;

use crate::harness::{Cluster, PARTITIONS};
use crate::ledger::{HELD, Ledger};
use crate::load::Load;
use crate::process::{limited, run, small_disk, stderr};
use crate::requests::{holder, must_lock, name, owner};

async fn expect(cluster: &Cluster, line: &[&str], code: i32, text: &str) {
    let output = cluster.run_kapu(line).await;
    assert!(
        output.status.code() == Some(code) && stderr(&output).contains(text),
        "{line:?}: {output:?}"
    );
}

/// Replaces a cluster of one node with its backup.
async fn back_up_and_restore(cluster: &mut Cluster, partitions: u32) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("backup").display().to_string();
    expect(cluster, &["backup", &file], 0, "").await;
    cluster.kill(NodeId(1));
    cluster.restore(file.as_ref(), partitions).await;
    cluster.start_all();
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_client_continues_with_the_restored_cluster() {
    let (mut cluster, folder) = (Cluster::start(3).await, tempfile::tempdir().unwrap());
    let [file, new] = ["backup", "new"].map(|name| folder.path().join(name).display().to_string());
    let (client, mut held) = (cluster.client().await, Vec::new());
    for lock in (0..20).map(|number| name(&format!("kept-{number}"))) {
        held.push((must_lock(&client, &lock, &owner("keeper"), HELD).await, lock));
    }
    let load = Load::start(&client, &Ledger::default(), 2);
    load.make_progress().await;
    // One endpoint forwards to the other leaders.
    expect(
        &cluster,
        &["backup", &file, "--endpoints", cluster.endpoint(NodeId(2))],
        0,
        "",
    )
    .await;
    load.stop().await;
    let restore = ["restore", &file, "--pause=1s", "--data-dir", &new];
    expect(&cluster, &["backup", &file], 2, "--overwrite").await;
    expect(&cluster, &["restore", &file, "--check"], 0, "").await;
    expect(&cluster, &restore, 1, "of the old cluster runs at").await;
    let late = must_lock(&client, &name("late"), &owner("lost"), HELD).await;
    // A new partition has this lock.
    let watched = (0..)
        .map(|number| name(&format!("watched-{number}")))
        .find(|lock| lock.partition(7).0 == 6)
        .unwrap();
    let mut watch = client.watch("watched-").await.unwrap();

    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.restore(file.as_ref(), 7).await;
    cluster.start_all();
    cluster.ready().await;
    let check = async |client: &Client| {
        for (token, lock) in &held {
            let (found, found_token, left) = holder(client, lock).await.expect("it is held");
            assert!(
                found == owner("keeper") && found_token == *token && left <= HELD,
                "{lock}"
            );
        }
    };
    check(&client).await;
    assert_eq!(watch.next().await, Err(ClientError::Compacted));
    assert!(watch.position().to_string().contains(",6:"));
    must_lock(&client, &watched, &owner("next"), HELD).await;
    assert_eq!(watch.next().await.unwrap().resource, watched);
    assert!(must_lock(&client, &name("late"), &owner("next"), HELD).await > late);
    expect(&cluster, &restore, 1, "already recovered or restored").await;

    let second = cluster.add(2, NodeId(1));
    cluster.settled(second).await;
    cluster.remove(NodeId(1)).await;
    check(&cluster.client().await).await;
}

/// Symptom: the watch said that its partition had no leader, although that partition did not exist any more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_follows_its_lock_after_a_restore_with_fewer_partitions() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let watched = (0..)
        .map(|number| name(&format!("watched-{number}")))
        .find(|lock| lock.partition(PARTITIONS).0 > 0)
        .unwrap();
    let mut watch = client.watch(WatchTarget::Lock(watched.clone())).await.unwrap();
    back_up_and_restore(&mut cluster, 1).await;
    assert_eq!(watch.next().await, Err(ClientError::Compacted));
    must_lock(&client, &watched, &owner("next"), HELD).await;
    assert_eq!(watch.next().await.unwrap().resource, watched);
}

/// Symptoms: each partition reported the gap. Until the last one had, the position mixed revisions of two clusters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_reports_a_restore_once() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let mut watch = client.watch("").await.unwrap();
    let old = watch.position();
    back_up_and_restore(&mut cluster, PARTITIONS).await;
    let mut late = client.watch_after("", &old).await.unwrap();
    for (watch, has_begun) in [(&mut watch, true), (&mut late, false)] {
        assert_eq!(watch.next().await, Err(ClientError::Compacted));
        assert_eq!(watch.has_begun(), has_begun);
    }
    let continued = client.watch_after("", &watch.position()).await.unwrap();
    must_lock(&client, &name("new"), &owner("next"), HELD).await;
    for mut watch in [watch, late, continued] {
        assert_eq!(watch.next().await.unwrap().resource, name("new"));
    }
}

/// Symptom: the list continued with the old partitions, and silently left out locks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_does_not_continue_after_a_restore_with_more_partitions() {
    let mut cluster = Cluster::start(1).await;
    let mut list = cluster.client().await.list("").await.unwrap();
    back_up_and_restore(&mut cluster, PARTITIONS + 1).await;
    for _ in 0..=PARTITIONS {
        assert_eq!(list.next().await, Err(ClientError::PartitionsChanged));
    }
}

/// Symptom: with a single endpoint, the list took its other partitions from an unrelated cluster at that address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_does_not_continue_in_a_cluster_that_was_not_restored() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await.with_timeout(Duration::from_secs(3));
    let mut list = client.list("").await.unwrap();
    cluster.kill(NodeId(1));
    cluster.wipe(NodeId(1));
    cluster.start_all();
    cluster.ready().await;
    let error = list.next().await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
}

/// Symptom: after a restore had failed on a full disk, the node founded a new cluster, and the tokens started at 1.
#[tokio::test]
async fn no_node_starts_after_a_restore_that_failed_in_its_first_writes() {
    let (mut cluster, id) = (Cluster::start(1).await, NodeId(1));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup").display().to_string();
    expect(&cluster, &["backup", &file], 0, "").await;
    cluster.kill(id);
    for blocks in [0, 8] {
        cluster.wipe(id);
        let mut restore = cluster.at(&["restore", &file, "--pause=1s", "--data-dir"]);
        let mut restore = limited(restore.arg(cluster.data_dir(id)), &small_disk(blocks));
        assert_eq!(run(&mut restore).await.status.code(), Some(1));
        cluster.start_node(id);
        assert_eq!(cluster.exit(id).await, Some(78), "{blocks} blocks");
        let log = cluster.log(id);
        assert!(log.lines().last().unwrap().contains("`kapu restore`"), "{log}");
    }
}
