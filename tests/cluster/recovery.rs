//! A cluster that lost its majority for good, and is recovered from the remaining node.

use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use kapu::client::Client;
use kapu::clock::{BoxFuture, Clock, SystemClock};
use kapu::config::NodeConfig;
use kapu::env::Env;
use kapu::service::LockHandle;
use kapu::types::{FeatureLevel, FencingToken, NodeId};
use rustix::process::Signal;

use crate::harness::{CHANGE, Cluster};
use crate::ledger::HELD;
use crate::process::{Terminal, run, stderr, until};
use crate::requests::{holder, must_lock, name, owner, try_lock};

/// The minimum number of tokens that `kapu recover` skips.
const SKIPPED: u64 = 1 << 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_of_three_goes_on_alone_and_the_others_cannot_come_back() {
    let mut cluster = Cluster::start(3).await;
    let (lock, keeper) = (name("kept"), owner("keeper"));
    let token = must_lock(&cluster.client().await, &lock, &keeper, HELD).await;
    cluster.acquainted(4).await;
    cluster.kill(NodeId(3));
    // Symptom: two clusters granted the same locks. Cause: a node was recovered while the others ran, or the others
    // were started again afterwards.
    let output = recover(&cluster, NodeId(3), &["--yes"]).await;
    let (code, words) = (output.status.code(), stderr(&output));
    assert!(
        code == Some(1) && words.contains("of the old cluster runs at"),
        "{words}"
    );
    for id in [NodeId(1), NodeId(2)] {
        cluster.kill(id);
    }

    let output = recover(&cluster, NodeId(3), &[]).await;
    assert_eq!(
        output.status.code(),
        Some(2),
        "without a confirmation: {}",
        stderr(&output)
    );
    let output = recover(&cluster, NodeId(3), &["--yes"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));

    cluster.start_node(NodeId(3));
    cluster.ready().await;
    let client = client_of_recovered(&cluster).await;
    let found = holder(&client, &lock).await;
    assert_eq!(
        found.map(|(owner, token, _)| (owner, token)),
        Some((keeper, token)),
        "what it knew is still there"
    );
    let next = must_lock(&client, &name("new"), &owner("next"), HELD).await;
    assert!(next.0 > SKIPPED, "{next} may have been given by the lost nodes");

    let output = recover(&cluster, NodeId(1), &["--yes"]).await;
    let (code, words) = (output.status.code(), stderr(&output));
    assert!(
        code == Some(1) && words.contains("was already recovered or restored as"),
        "{words}"
    );

    for id in [NodeId(1), NodeId(2)] {
        cluster.start_node(id);
    }
    until("the nodes of the old cluster are refused and say why", async || {
        cluster.check_running();
        let log = cluster.log(NodeId(1));
        log.contains("was recovered or restored as cluster").then_some(())
    })
    .await;
    let found = holder(&client, &name("new")).await;
    assert_eq!(found.map(|(_, token, _)| token), Some(next));

    // With `--join`, a member of the old cluster does not even start: it could continue that cluster.
    cluster.kill(NodeId(1));
    let old_and_new = [2, 3].map(|id| cluster.endpoint(NodeId(id))).join(",");
    cluster.start_joining(NodeId(1), &old_and_new);
    assert_eq!(cluster.exit(NodeId(1)).await, Some(78), "{}", cluster.log(NodeId(1)));
    assert!(cluster.log(NodeId(1)).contains("do not start this data directory"));
}

/// Symptom: after a second recovery, a token was granted again. Cause: the tokens to skip were counted from the saved
/// rows, which did not contain the first recovery yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_recovery_skips_tokens() {
    let mut cluster = Cluster::start(3).await;
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    for recovery in 1..=2 {
        let output = recover(&cluster, NodeId(3), &["--yes"]).await;
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        cluster.start_node(NodeId(3));
        cluster.ready().await;
        let client = client_of_recovered(&cluster).await;
        let token = must_lock(&client, &name(&format!("new-{recovery}")), &owner("next"), HELD).await;
        assert!(
            token.0 > recovery * SKIPPED,
            "{token} may have been granted by the lost nodes"
        );
        cluster.kill(NodeId(3));
    }
}

/// Symptom: a recovered node did not notice that the old cluster ran, and refused its own `--peers` at the next start.
/// Cause: it had failed before it got the first cluster map, and the empty map refused the command of the recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_never_got_the_cluster_map_knows_the_old_cluster_after_a_recovery() {
    let (mut cluster, last) = (stopped_before_first_map().await, NodeId(3));
    let output = recover(&cluster, last, &["--yes"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert!(stderr(&output).contains("only the peer address of node 2 is known"));
    cluster.start_node(last);
    until("the new cluster has a map", async || {
        let view = cluster.view().await;
        view.statuses().any(|status| status.map_revision > 0).then_some(())
    })
    .await;
    // The second start compares `--peers` with the new map.
    cluster.kill(last);
    cluster.start_node(last);
    until("the node knows the old cluster", async || {
        cluster.check_running();
        let view = cluster.view().await;
        view.statuses()
            .any(|status| status.predecessors.len() == 1)
            .then_some(())
    })
    .await;
}

/// Symptom: two recovered nodes granted the same locks. Cause: they looked for each other only at client addresses,
/// which are in the cluster map.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_never_got_the_cluster_map_find_a_second_cluster_at_its_peer_address() {
    let mut cluster = stopped_before_first_map().await;
    for id in [NodeId(1), NodeId(2)] {
        let output = recover(&cluster, id, &["--yes"]).await;
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    }
    // Node 1 does not search, so only node 2 can end.
    std::fs::remove_file(cluster.data_dir(NodeId(1)).join("old-nodes")).unwrap();
    cluster.start_node(NodeId(1));
    cluster.ready().await;
    let found = format!("runs at {}", cluster.peer_endpoint(NodeId(1)));
    for id in [NodeId(2), NodeId(3)] {
        let output = recover(&cluster, id, &["--yes"]).await;
        let (code, words) = (output.status.code(), stderr(&output));
        assert!(code == Some(1) && words.contains(&found), "{words}");
    }
    cluster.start_node(NodeId(2));
    let (code, log) = (cluster.exit(NodeId(2)).await, cluster.log(NodeId(2)));
    assert!(code == Some(78) && log.contains(&found), "{log}");
}

/// Symptom: the errors advised to stop the cluster, and then to give `--first-token`. Neither helped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_is_not_recovered() {
    let (code, words) = until("a node has its own removal in its log", async || {
        let mut cluster = Cluster::start_with(2, 1).await;
        cluster.remove(NodeId(2)).await;
        let output = recover(&cluster, NodeId(2), &["--yes", "--first-token=7000"]).await;
        let (code, words) = (output.status.code(), stderr(&output));
        // Node 2 has no vote at the end, so it may stop before it gets that entry. Then try a new cluster; the next
        // test covers that case.
        let lacks_entry = code == Some(1) && words.contains("This node was removed from that cluster");
        (!lacks_entry).then_some((code, words))
    })
    .await;
    assert!(code == Some(1) && words.contains("it was removed"), "{words}");
}

/// Symptom: an outdated disk was recovered without a warning. Cause: its node had learned of its removal only from the
/// refusal of a peer, and had not stored that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_warns_of_a_node_that_was_removed_while_it_was_down() {
    let (mut cluster, removed) = (Cluster::start(3).await, NodeId(3));
    cluster.kill(removed);
    let output = cluster.run_kapu(&["node", "remove", "3", "--timeout", CHANGE]).await;
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    cluster.start_node(removed);
    assert_eq!(cluster.exit(removed).await, Some(0), "{}", cluster.log(removed));
    let output = recover(&cluster, removed, &["--yes"]).await;
    let (code, words) = (output.status.code(), stderr(&output));
    assert!(code == Some(1) && words.contains("This node was removed"), "{words}");
    for id in [NodeId(1), NodeId(2)] {
        cluster.kill(id);
    }
    // After the first recovery, it is a member of the new cluster.
    for is_warned in [true, false] {
        let output = recover(&cluster, removed, &["--yes"]).await;
        let (code, words) = (output.status.code(), stderr(&output));
        assert_eq!(
            (code, words.contains("WARNING: node 3 was removed")),
            (Some(0), is_warned),
            "{words}"
        );
    }
}

/// Symptom: the error supposed that the running cluster was empty, and advised to move its data away.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_recovery_recognizes_the_first_cluster() {
    let mut cluster = Cluster::start(3).await;
    cluster.acquainted(4).await;
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    let output = recover(&cluster, NodeId(3), &["--yes"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    for id in [NodeId(1), NodeId(2)] {
        cluster.start_node(id);
    }
    cluster.ready().await;
    let output = recover(&cluster, NodeId(3), &["--yes"]).await;
    let (code, words) = (output.status.code(), stderr(&output));
    assert!(code == Some(1) && words.contains("from the running cluster"), "{words}");
}

/// Symptom: `LeaseTimeToLive` showed the lease of etcd with its locks, so its client believed that it still led.
#[tokio::test]
async fn a_recovery_ends_the_leases_of_etcd() {
    let mut cluster = Cluster::start(1).await;
    let connect = async |cluster: &Cluster| etcd_client::Client::connect(cluster.endpoints(), None).await.unwrap();
    let lease = connect(&cluster).await.lease_grant(600, None).await.unwrap().id();
    // At the first feature level, a recovery keeps the sessions.
    let has_level = async || {
        let (_, status) = cluster.client().await.administrator().status().await.remove(0);
        status.ok().filter(|status| status.level == FeatureLevel::CURRENT)
    };
    until("the cluster uses all features", has_level).await;
    cluster.terminate(NodeId(1)).await;
    let output = recover(&cluster, NodeId(1), &["--yes"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    cluster.start_node(NodeId(1));
    cluster.ready().await;
    let mut client = connect(&cluster).await;
    assert_eq!(client.lease_time_to_live(lease, None).await.unwrap().ttl(), -1);
    assert!(client.leases().await.unwrap().leases().is_empty());
    // A new lease with this id would find the links of the old one.
    client.lease_revoke(lease).await.unwrap_err();
    let with_id = etcd_client::LeaseGrantOptions::new().with_id(lease);
    client.lease_grant(600, Some(with_id)).await.unwrap_err();
}

struct HourAhead;

impl Clock for HourAhead {
    fn now(&self) -> Duration {
        SystemClock.now()
    }

    fn now_with_suspend(&self) -> Duration {
        SystemClock.now_with_suspend()
    }

    fn wall(&self) -> Duration {
        SystemClock.wall() + Duration::from_hours(1)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        SystemClock.sleep(duration)
    }
}

/// A test cannot set the clock of the command back. So the node that writes the data has a clock that is ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_needs_a_first_token_if_the_clock_is_behind_the_data() {
    let (cluster, id) = (Cluster::planned(1, 1), NodeId(1));
    let env = Env {
        clock: Arc::new(HourAhead),
        ..Env::system(&cluster.data_dir(id)).unwrap()
    };
    let config = NodeConfig::voter(id, &[(id, cluster.peer_endpoint(id).to_owned())].into());
    let node = kapu::service::start(env, config, FencingToken(5000)).await.unwrap();
    let (locks, request) = (LockHandle::new(node.handle()), try_lock(&name("a"), &owner("x"), HELD));
    until("a lock is granted", async || locks.request(request.clone()).await.ok()).await;
    node.stop().await;
    for flags in [&["--yes"][..], &["--yes", "--first-token=4000"]] {
        let output = recover(&cluster, id, flags).await;
        let (code, words) = (output.status.code(), stderr(&output));
        assert!(code == Some(1) && words.contains("but the data is from"), "{words}");
    }
    let output = recover(&cluster, id, &["--yes", "--first-token=7000"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
}

/// Symptom: two clusters granted the same locks. Cause: the other nodes hung during `kapu recover`, and returned.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_recovered_while_another_node_hangs() {
    let mut cluster = Cluster::start(3).await;
    cluster.acquainted(4).await;
    cluster.kill(NodeId(3));
    for id in [1, 2] {
        cluster.signal(NodeId(id), Signal::STOP);
    }
    let output = recover(&cluster, NodeId(3), &["--yes"]).await;
    let (code, words) = (output.status.code(), stderr(&output));
    assert!(
        code == Some(1) && words.contains("accepts connections, but does not reply"),
        "{words}"
    );
}

/// Of two remaining nodes, one may lack acknowledged locks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_remaining_node_with_the_latest_data_is_recognized_before_anything_is_changed() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(NodeId(3));
    must_lock(&cluster.client().await, &name("late"), &owner("keeper"), HELD).await;
    cluster.kill(NodeId(1));
    cluster.kill(NodeId(2));
    let mut found = Vec::new();
    for id in [NodeId(3), NodeId(1)] {
        let output = recover(&cluster, id, &["--dry-run"]).await;
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        // Only node 1 has the lock, whose lease is longer than the pause.
        assert_eq!(
            stderr(&output).contains("--pause is shorter"),
            id == NodeId(1),
            "{output:?}"
        );
        let position = |row: &str| -> Option<(u64, u64)> {
            let mut cells = row.split_whitespace().skip(1);
            Some((cells.next()?.parse().ok()?, cells.next()?.parse().ok()?))
        };
        let table = String::from_utf8_lossy(&output.stdout);
        found.push(
            table
                .lines()
                .skip(2)
                .map(position)
                .collect::<Option<Vec<_>>>()
                .expect("numbers"),
        );
    }
    let is_newer = found[0].iter().zip(&found[1]).any(|(earlier, later)| later > earlier);
    let is_older = found[0].iter().zip(&found[1]).any(|(earlier, later)| later < earlier);
    assert!(is_newer && !is_older, "{found:?}");
}

/// Symptom: the other nodes returned while the question was open, and the recovery cost their cluster a member.
#[tokio::test]
async fn a_recovery_looks_for_the_old_nodes_again_after_its_question() {
    let (mut cluster, folder) = (Cluster::start(3).await, tempfile::tempdir().unwrap());
    cluster.acquainted(4).await;
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    let mut terminal = ask_to_recover(&cluster, NodeId(3), folder.path()).await;
    cluster.start_node(NodeId(1));
    cluster.start_node(NodeId(2));
    cluster.ready().await;
    terminal.press("yes\n");
    terminal.shows("of the old cluster runs at").await;
}

#[tokio::test]
async fn a_confirmation_counts_only_for_the_data_that_was_described() {
    let (mut cluster, folder) = (Cluster::start(1).await, tempfile::tempdir().unwrap());
    cluster.kill(NodeId(1));
    let mut terminal = ask_to_recover(&cluster, NodeId(1), folder.path()).await;
    cluster.start_all();
    cluster.ready().await;
    must_lock(&cluster.client().await, &name("new"), &owner("me"), HELD).await;
    cluster.kill(NodeId(1));
    terminal.press("yes\n");
    terminal.shows("has changed while the question was open").await;
}

/// A terminal at which `kapu recover` waits for its confirmation.
async fn ask_to_recover(cluster: &Cluster, id: NodeId, folder: &Path) -> Terminal {
    let mut command = cluster.at(&[]);
    command.env("KAPU_DATA_DIR", cluster.data_dir(id));
    let terminal = Terminal::start(&command, folder, "\"$KAPU\" recover --pause 1s");
    terminal.shows("Type yes").await;
    terminal
}

/// Three stopped nodes that have founded a cluster. There was no election, so none of them has a cluster map.
async fn stopped_before_first_map() -> Cluster {
    let mut cluster = Cluster::planned(3, 1);
    for id in cluster.ids() {
        cluster.start_node_with(id, &["--election-timeout", "60s"]);
    }
    until("the cluster is founded", async || {
        cluster.check_running();
        let is_member = |id| cluster.log(id).contains("this node belongs to a cluster");
        cluster.ids().into_iter().all(is_member).then_some(())
    })
    .await;
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster
}

/// A client of the recovered cluster. It needs the id, because two of three endpoints do not reply any more.
async fn client_of_recovered(cluster: &Cluster) -> Client {
    let client = cluster.client().await;
    let statuses = client.administrator().status().await;
    let recovered = statuses
        .into_iter()
        .find_map(|(_, status)| Some(status.ok()?.cluster_id));
    client.of_cluster(&recovered.expect("the recovered node runs").to_string())
}

/// Runs `kapu recover` on the data directory of a node.
async fn recover(cluster: &Cluster, id: NodeId, arguments: &[&str]) -> Output {
    let mut command = cluster.at(&["recover", "--pause", "1ms", "--data-dir"]);
    run(command.arg(cluster.data_dir(id)).args(arguments)).await
}
