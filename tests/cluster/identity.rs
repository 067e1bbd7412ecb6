//! Nodes with a wrong cluster or a wrong disk: they report what to do, and healthy nodes are not affected.

use std::time::Duration;

use kapu::clock::{Clock as _, SystemClock};
use kapu::error::CallError;
use kapu::lock::Acquire;
use kapu::types::{AcquisitionId, NodeId};
use rustix::process::Signal;

use crate::data_dir::{can_recognize_copies, copy_directory};
use crate::harness::{Cluster, PARTITIONS, free_address};
use crate::ledger::HELD;
use crate::process::{kapu, run, stderr, until};
use crate::requests::{Direct, holder, must_lock, name, owner, try_lock};

/// Symptom: two nodes that had founded their cluster again ended, and did not start any more, although their disks
/// were intact. Cause: a node of the previous cluster did not recognize their disks, and its refusal alone was enough.
/// Fix: each cluster has its own id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_the_cluster_before_harms_no_node_of_the_cluster_that_was_founded_anew() {
    let mut cluster = Cluster::start(3).await;
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in [NodeId(1), NodeId(3)] {
        cluster.wipe(id);
        let mut command = cluster.command(id);
        command.args(["--found-without", "2"]);
        cluster.start_as(id, command);
    }
    cluster.ready().await;
    let (lock, keeper) = (name("new"), owner("keeper"));
    let token = must_lock(&cluster.client().await, &lock, &keeper, HELD).await;
    cluster.start_node(NodeId(2));
    until("the nodes have met", async || {
        cluster.check_running();
        cluster.log(NodeId(2)).contains("cluster").then_some(())
    })
    .await;
    let found = holder(&cluster.client().await, &lock).await;
    assert_eq!(found.map(|(owner, token, _)| (owner, token)), Some((keeper, token)));
    cluster.check_running();
}

/// Symptom: node 2 had a wrong address of node 3. Its own status was fine, and node 3 said that node 2 did not reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_reports_that_it_has_a_wrong_address_of_another_one() {
    let mut cluster = Cluster::planned(3, PARTITIONS);
    cluster.start_node(NodeId(1));
    cluster.start_node(NodeId(3));
    cluster.place(NodeId(3), &free_address());
    cluster.start_node(NodeId(2));
    let reason = format!("node 3 at {} has contacted this node", cluster.peer_endpoint(NodeId(3)));
    until("node 2 reports the wrong address", async || {
        let view = cluster.view().await;
        let mut statuses = view.statuses();
        let status = statuses.find(|status| status.node_id == NodeId(2))?;
        status.waits_for.contains(&reason).then_some(())
    })
    .await;
}

/// Symptom: two healthy nodes ended when a node of another cluster got the address of the third one. Cause and fix:
/// see above.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_node_at_the_address_of_a_dead_node_harms_no_node() {
    let mut cluster = Cluster::start(3).await;
    let (lock, keeper) = (name("kept"), owner("keeper"));
    let token = must_lock(&cluster.client().await, &lock, &keeper, HELD).await;
    cluster.kill(NodeId(3));
    let mut foreign_node = Cluster::planned(3, PARTITIONS);
    foreign_node.place(NodeId(3), cluster.peer_endpoint(NodeId(3)));
    foreign_node.start_all();
    foreign_node.ready().await;
    until("the clusters have met", async || {
        cluster.check_running();
        foreign_node.check_running();
        cluster.log(NodeId(1)).contains("cluster").then_some(())
    })
    .await;
    let found = holder(&cluster.client().await, &lock).await;
    assert_eq!(found.map(|(owner, token, _)| (owner, token)), Some((keeper, token)));
    cluster.check_running();
    foreign_node.check_running();
}

/// Symptom: a node that had run alone before served beside the real cluster, with a different history. Cause: its disk
/// was accepted as a disk of the cluster. Fix: the node does not start, and reports what to do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_ran_alone_does_not_start_with_peers_that_its_cluster_never_had() {
    let mut alone = Cluster::start(1).await;
    alone.kill(NodeId(1));
    let mut cluster = Cluster::planned(3, PARTITIONS);
    std::fs::rename(alone.data_dir(NodeId(1)), cluster.data_dir(NodeId(1))).expect("no process uses the directory");
    cluster.start_node(NodeId(1));
    assert_eq!(cluster.exit(NodeId(1)).await, Some(78), "{}", cluster.log(NodeId(1)));
    let log = cluster.log(NodeId(1));
    assert!(log.contains("never had the nodes 2, 3 of --peers"), "{log}");
}

/// A cluster that was founded by node 1 alone, and that nodes 2 and 3 have joined.
async fn grown() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    for id in [2, 3] {
        let id = cluster.add(id, NodeId(1));
        cluster.settled(id).await;
    }
    assert!(cluster.log(NodeId(2)).contains("the cluster has one node"));
    cluster
}

/// Starts a node again after it has lost its disk, and returns what it has logged. The node ends, and the cluster goes
/// on.
async fn log_without_disk(cluster: &mut Cluster, id: NodeId) -> String {
    cluster.kill(id);
    cluster.wipe(id);
    cluster.start_node(id);
    assert_eq!(cluster.exit(id).await, Some(78), "{}", cluster.log(id));
    must_lock(&cluster.client().await, &name("still"), &owner("served"), HELD).await;
    cluster.log(id)
}

/// A node is started automatically on an empty disk after it has lost its disk. The cluster goes on, and the node
/// reports how to replace it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_node_says_how_it_is_replaced_and_is_not_started_for_ever() {
    let mut cluster = Cluster::start(3).await;
    let log = log_without_disk(&mut cluster, NodeId(2)).await;
    assert!(
        log.contains("kapu node remove 2") && log.contains("kapu serve --join"),
        "{log}"
    );
}

/// Symptom: the first node of a cluster that had grown lost its disk, and was started as before. It founded a second
/// cluster, which granted held locks again, with the same fencing tokens. Cause: it had founded the first one alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_node_of_a_cluster_that_has_grown_does_not_found_another_one() {
    let mut cluster = grown().await;
    let log = log_without_disk(&mut cluster, NodeId(1)).await;
    assert!(
        log.contains("expects a member at this address") && log.contains("kapu serve --join"),
        "{log}"
    );
}

/// Symptom: after a power failure, the first node had lost its disk and was the first one to start. It founded another
/// cluster, and the healthy nodes refused to start, because `--join` in their settings led there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_return_after_a_power_failure_although_the_first_node_has_founded_another_cluster() {
    let mut cluster = grown().await;
    let (lock, keeper) = (name("kept"), owner("keeper"));
    let token = must_lock(&cluster.client().await, &lock, &keeper, HELD).await;
    for id in [1, 2, 3] {
        cluster.kill(NodeId(id));
    }
    cluster.wipe(NodeId(1));
    cluster.start_node(NodeId(1));
    until("node 1 founds another cluster", async || {
        let founded = cluster.log(NodeId(1)).matches("founded the new cluster").count();
        (founded == 2).then_some(())
    })
    .await;
    for id in [2, 3] {
        cluster.start_node(NodeId(id));
    }
    assert_eq!(cluster.exit(NodeId(1)).await, Some(78), "{}", cluster.log(NodeId(1)));
    assert!(cluster.log(NodeId(1)).contains("both clusters grant the same locks"));
    // Symptom: Kubernetes restarted the node, which then granted a held lock again, with the token 1.
    cluster.start_node(NodeId(1));
    assert_eq!(cluster.exit(NodeId(1)).await, Some(78), "{}", cluster.log(NodeId(1)));
    assert!(cluster.log(NodeId(1)).contains("Only if the refusal was a mistake"));
    cluster.ready().await;
    assert!(cluster.log(NodeId(2)).contains("and continues there"));
    let found = holder(&cluster.client().await, &lock).await;
    assert_eq!(found.map(|(owner, token, _)| (owner, token)), Some((keeper, token)));
    let listened = cluster.log(NodeId(1)).matches("listening on").count();
    cluster.start_node_with(NodeId(1), &["--ignore-refusal"]);
    until("node 1 continues its new cluster", async || {
        (cluster.log(NodeId(1)).matches("listening on").count() > listened).then_some(())
    })
    .await;
}

/// A second process starts with the unit file of node 2 on another machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_unit_file_ends_the_copy_and_harms_no_node() {
    let mut cluster = Cluster::start(3).await;
    let mut copy = Cluster::planned(3, PARTITIONS);
    for id in [NodeId(1), NodeId(3)] {
        copy.place(id, cluster.peer_endpoint(id));
    }
    copy.start_node(NodeId(2));
    assert_eq!(copy.exit(NodeId(2)).await, Some(78), "{}", copy.log(NodeId(2)));
    let log = copy.log(NodeId(2));
    let original = format!("Node 2 is running at {}", cluster.peer_endpoint(NodeId(2)));
    assert!(log.contains(&original) && !log.contains("kapu node remove"), "{log}");
    must_lock(&cluster.client().await, &name("still"), &owner("served"), HELD).await;
    cluster.check_running();
    assert_eq!(cluster.view().await.statuses().count(), 3);
}

/// Symptom: all nodes of an idle cluster ended for good when copies of their data directories were started elsewhere.
/// Cause: each copy had one start more than its original, and was accepted as a later start of it. Fix: while a
/// process with a disk is connected, no other process with the same disk is accepted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_all_data_directories_end_and_harm_no_node() {
    let mut cluster = Cluster::start(3).await;
    let mut copies = Cluster::planned(3, PARTITIONS);
    for id in cluster.ids() {
        copy_directory(&cluster.data_dir(id), &copies.data_dir(id));
    }
    copies.start_all();
    for id in copies.ids() {
        assert_eq!(copies.exit(id).await, Some(78), "{}", copies.log(id));
    }
    cluster.check_running();
    must_lock(&cluster.client().await, &name("still"), &owner("served"), HELD).await;
    assert_eq!(cluster.view().await.statuses().count(), 3);
}

/// Symptom: nodes that had lost their disks founded a second cluster, while the third node still had the locks of the
/// first one. Cause: `--found-without` was left in the configuration, so the named node was not contacted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_founded_without_a_node_that_still_belongs_to_a_cluster() {
    let mut cluster = Cluster::start(3).await;
    for id in [NodeId(1), NodeId(3)] {
        cluster.kill(id);
        cluster.wipe(id);
    }
    for id in [NodeId(1), NodeId(3)] {
        cluster.start_node_with(id, &["--found-without", "2"]);
    }
    until("the founders say why they wait", async || {
        cluster.check_running();
        let says_why = |id| cluster.log(id).contains("so no new cluster is founded");
        (says_why(NodeId(1)) && says_why(NodeId(3))).then_some(())
    })
    .await;
    let clusters = cluster.client().await.administrator().status().await.into_iter();
    let founded = clusters.filter(|(_, status)| status.as_ref().is_ok_and(|status| status.cluster_id.0 > 0));
    assert_eq!(founded.count(), 1, "node 2 belongs to the cluster that there was");
}

/// Symptom: a new node joined the wrong cluster. Cause: it used the first answer, and one endpoint was outdated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_joins_the_cluster_that_most_endpoints_belong_to() {
    let mut cluster = Cluster::start(2).await;
    let foreign_node = Cluster::start(1).await;
    let stale = foreign_node.endpoint(NodeId(1));
    let endpoints = [stale, cluster.endpoint(NodeId(1)), cluster.endpoint(NodeId(2))].join(",");
    cluster.start_joining(NodeId(3), &endpoints);
    cluster.settled(NodeId(3)).await;
    assert_eq!(foreign_node.listed_nodes().await.len(), 1);
}

/// Symptom: a node that had run alone was started with `--join`, reported that it votes in all partitions, and served
/// beside the real cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_data_does_not_join_another_cluster() {
    let mut alone = Cluster::start(1).await;
    alone.kill(NodeId(1));
    let mut cluster = Cluster::start(3).await;
    // The node keeps its id. Another one would be refused before the cluster is contacted.
    let id = NodeId(1);
    cluster.kill(id);
    std::fs::remove_dir_all(cluster.data_dir(id)).expect("no process uses the directory");
    std::fs::rename(alone.data_dir(id), cluster.data_dir(id)).expect("no process uses the directory");
    let member = cluster.endpoint(NodeId(2)).to_owned();
    cluster.start_joining(id, &member);
    assert_eq!(cluster.exit(id).await, Some(1), "{}", cluster.log(id));
    let log = cluster.log(id);
    assert!(log.contains("choose an empty data directory"), "{log}");
}

/// Symptom: a command for one cluster removed a healthy node of another one. Cause: the first endpoint was outdated,
/// and administration requests did not name a cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_removed_from_the_cluster_that_is_meant_although_an_endpoint_is_stale() {
    let cluster = Cluster::start(3).await;
    let foreign_node = Cluster::start(3).await;
    let stale = foreign_node.endpoint(NodeId(1));
    let endpoints = [stale, cluster.endpoint(NodeId(2)), cluster.endpoint(NodeId(3))].join(",");
    let id = cluster.view().await.cluster.to_string();
    let line = ["node", "remove", "3", "--cluster", &id, "--endpoints", &endpoints];
    let output = cluster.run_kapu(&line).await;
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert!(
        stderr(&output).contains(&format!("{stale} is ignored")),
        "{}",
        stderr(&output)
    );
    assert_eq!(foreign_node.listed_nodes().await.len(), 3);
    assert_eq!(cluster.listed_nodes().await.len(), 2);
}

/// A single node refuses such a copy. Here the other nodes can check that it is complete.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_starts_on_a_copy_that_was_made_after_its_crash() {
    if !can_recognize_copies() {
        return;
    }
    let mut cluster = Cluster::start(3).await;
    let (id, spare) = (NodeId(2), Cluster::planned(3, PARTITIONS));
    cluster.kill(id);
    replace_by_copy(&cluster, &spare, id);
    // A start with wrong settings must not use up the warning.
    let without_peers = ["serve", "--listen", cluster.endpoint(id), "--data-dir"];
    let said = stderr(&run(kapu().args(without_peers).arg(cluster.data_dir(id))).await);
    assert!(said.contains("does not listen for peers"), "{said}");
    cluster.start_node(id);
    cluster.kill(NodeId(1));
    must_lock(&cluster.client().await, &name("needs"), &owner("the copy"), HELD).await;
    assert!(cluster.log(id).contains("is a copy"), "{}", cluster.log(id));
}

/// Symptom: a node repeated its tokens on an outdated copy. It relied on another node that had no vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_refuses_a_copy_also_if_it_knows_other_nodes() {
    if !can_recognize_copies() {
        return;
    }
    let mut cluster = Cluster::start_with_flags(1, &["--replication", "1"]).await;
    let (id, spare) = (NodeId(1), Cluster::planned(1, PARTITIONS));
    cluster.add(2, id);
    cluster.settled(NodeId(2)).await;
    cluster.kill(NodeId(2));
    cluster.kill(id);
    replace_by_copy(&cluster, &spare, id);
    cluster.start_node(id);
    assert_eq!(cluster.exit(id).await, Some(78), "{}", cluster.log(id));
    assert!(cluster.log(id).contains("is a copy"), "{}", cluster.log(id));
}

fn replace_by_copy(cluster: &Cluster, spare: &Cluster, id: NodeId) {
    copy_directory(&cluster.data_dir(id), &spare.data_dir(id));
    cluster.wipe(id);
    copy_directory(&spare.data_dir(id), &cluster.data_dir(id));
}

/// A cluster of three nodes. Node 1 is stopped, and has a copy from the time before the others have joined.
async fn with_a_copy_from_the_time_alone() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    let (id, spare) = (NodeId(1), Cluster::planned(1, PARTITIONS));
    assert_eq!(cluster.terminate(id).await, Some(0));
    copy_directory(&cluster.data_dir(id), &spare.data_dir(id));
    cluster.start_node(id);
    for new in [2, 3] {
        let new = cluster.add(new, id);
        cluster.settled(new).await;
    }
    cluster.kill(id);
    cluster.wipe(id);
    copy_directory(&spare.data_dir(id), &cluster.data_dir(id));
    cluster
}

async fn until_suspended(cluster: &Cluster, id: NodeId) {
    let is_suspended = async || cluster.log(id).contains("is suspended").then_some(());
    until("the node is suspended", is_suspended).await;
}

/// Symptom: the members refused such a copy, but its node was the only voter on that disk, and granted the same locks
/// as they did.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_node_grants_nothing_also_if_it_is_the_only_voter() {
    let (mut cluster, id) = (with_a_copy_from_the_time_alone().await, NodeId(1));
    let signal_members = |cluster: &Cluster, signal| [2, 3].map(|member| cluster.signal(NodeId(member), signal));
    signal_members(&cluster, Signal::STOP);
    cluster.start_node(id);
    let (node, lease) = (Direct::new(cluster.endpoint(id)), Duration::from_secs(6));
    let lock = |resource, by, ttl| try_lock(&name(resource), &owner(by), ttl);
    let lease_end = until("the node grants a lock", async || {
        let sent = SystemClock.now();
        node.ask(lock("a", "first", lease), HELD)
            .await
            .ok()
            .map(|_| sent + lease)
    });
    let lease_end = lease_end.await;
    let waiter = Acquire::new(name("a"), owner("second"), 60_000, AcquisitionId(1)).waiting();
    let (waited, suspended_at) = tokio::join!(node.ask(waiter.into(), HELD), async {
        signal_members(&cluster, Signal::CONT);
        until_suspended(&cluster, id).await;
        SystemClock.now()
    });
    // On a slow machine, the waiter may get its turn before the suspension.
    assert!(waited.is_err() || suspended_at >= lease_end, "{waited:?}");
    let refused = node.ask(lock("b", "third", lease), HELD).await;
    assert!(refused.as_ref().is_err_and(CallError::is_definite), "{refused:?}");
}

/// Symptom: the members accepted such a copy, found that their logs differed from that of its node, and ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_cannot_overrule_the_members() {
    let (mut cluster, id) = (with_a_copy_from_the_time_alone().await, NodeId(1));
    cluster.start_node_with(id, &["--ignore-refusal"]);
    until_suspended(&cluster, id).await;
    cluster.check_running();
    must_lock(&cluster.client().await, &name("still"), &owner("served"), HELD).await;
}
