//! Nodes join and leave under load, until none of the first ones is left.
//!
//! Invalid changes are refused with a clear message.

use kapu::types::{NodeId, PartitionId};

use crate::harness::{Cluster, PARTITIONS, free_address};
use crate::ledger::{HELD, Ledger};
use crate::load::Load;
use crate::process::{kapu, run, stderr, stdout, until};
use crate::requests::{holder, must_lock, name, owner};

const WORKERS: u64 = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joins_becomes_a_voter_and_a_held_lock_keeps_its_token() {
    let mut cluster = Cluster::start(3).await;
    let (lock, keeper) = (name("kept"), owner("keeper"));
    let token = must_lock(&cluster.client().await, &lock, &keeper, HELD).await;
    let new = cluster.add(4, NodeId(1));
    cluster.settled(new).await;
    let standing = |row: &serde_json::Value| (row["node"].as_u64(), row["voter"].as_u64(), row["learner"].as_u64());
    let voter = |node| (Some(node), Some(3), Some(0));
    until("each node has three of the twelve replicas", async || {
        let nodes = cluster.listed_nodes().await;
        let all: Vec<_> = nodes.iter().map(standing).collect();
        (all == [voter(1), voter(2), voter(3), voter(4)]).then_some(())
    })
    .await;
    let found = holder(&cluster.client().await, &lock).await;
    assert_eq!(found.map(|(owner, token, _)| (owner, token)), Some((keeper, token)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_removed_ends_with_code_0_and_its_id_is_never_used_again() {
    let mut cluster = Cluster::start(3).await;
    let data_dir = cluster.data_dir(NodeId(2));
    cluster.remove(NodeId(2)).await;
    let nodes = cluster.listed_nodes().await;
    assert!(nodes.iter().all(|row| row["node"] != 2), "{nodes:?}");

    // With its old disk, the node is told that it was removed; with an empty disk, that its id is taken.
    let again = cluster.add(2, NodeId(1));
    assert_eq!(cluster.exit(again).await, Some(0), "{}", cluster.log(again));
    std::fs::remove_dir_all(data_dir).expect("the directory is not in use");
    cluster.start_node(again);
    assert_eq!(cluster.exit(again).await, Some(1), "{}", cluster.log(again));
    let log = cluster.log(again);
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("node id 2 belonged to a node that was removed"), "{last}");
}

/// Symptom: an operator restarted a member with more partitions, and it kept the old number without a word.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_does_not_join_again_with_another_number_of_partitions() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill(NodeId(1));
    let line = [
        "serve",
        "--join",
        &free_address(),
        "--peer-listen",
        &free_address(),
        "--partitions",
        "64",
        "--data-dir",
    ];
    let output = run(cluster.at(&line).arg(cluster.data_dir(NodeId(1)))).await;
    assert!(
        stderr(&output).contains("created for partitions 4, and this node was started for partitions 64"),
        "{}",
        stderr(&output)
    );
}

/// Symptom: the cluster kept a dead member, and refused the corrected start on an empty data directory.
/// Cause: the cluster admitted the node before the node had tried its addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_address_is_in_use_is_not_admitted() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (used, free) = (cluster.endpoint(NodeId(1)), free_address());
    for [wrong, right] in [["--listen", "--peer-listen"], ["--peer-listen", "--listen"]] {
        let mut command = cluster.at(&["serve", "--join", used, wrong, used, right, &free, "--data-dir"]);
        let output = run(command.arg(directory.path().join(wrong))).await;
        let (code, words) = (output.status.code(), stderr(&output));
        assert!(
            code == Some(1) && words.contains(used) && words.contains(wrong),
            "{words}"
        );
        let nodes = cluster.listed_nodes().await;
        assert!(nodes.len() == 1, "{nodes:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_be_removed_is_named_and_the_code_is_1() {
    let mut cluster = Cluster::start(3).await;
    let unknown = cluster.run_kapu(&["node", "remove", "9"]).await;
    assert_eq!(unknown.status.code(), Some(1), "{}", stderr(&unknown));
    assert!(
        stderr(&unknown).contains("node 9 is not a member"),
        "{}",
        stderr(&unknown)
    );
    cluster.remove(NodeId(3)).await;
    cluster.remove(NodeId(1)).await;
    let last = cluster.run_kapu(&["node", "remove", "2"]).await;
    assert_eq!(last.status.code(), Some(1), "{}", stderr(&last));
    assert!(stderr(&last).contains("node 2 is the last voter"), "{}", stderr(&last));
    must_lock(&cluster.client().await, &name("still"), &owner("served"), HELD).await;
    // Repeating a completed step is allowed.
    let again = cluster.run_kapu(&["node", "remove", "1"]).await;
    assert_eq!(again.status.code(), Some(0), "{}", stderr(&again));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_replaced_under_load() {
    let mut cluster = Cluster::start(3).await;
    let (client, ledger) = (cluster.client().await, Ledger::default());
    let load = Load::start(&client, &ledger, WORKERS);
    load.make_progress().await;
    cluster.kill(NodeId(2));
    let new = cluster.add(4, NodeId(3));
    cluster.up_to_date(new).await;
    cluster.remove(NodeId(2)).await;
    cluster.settled(new).await;
    load.make_progress().await;
    // The new node is a voter: without it there is no majority.
    cluster.kill(NodeId(1));
    load.make_progress().await;
    load.stop().await;
    ledger.check(&client).await;
}

/// Symptom: a dead node was being replaced, the new node was started with a wrong data directory, and the operator
/// deleted that. No partition had a leader again. Cause: the new node was a voter already, so two of four voters were
/// left. Fix: it stays a learner until the dead node is removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_may_be_lost_while_it_replaces_a_dead_one() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(NodeId(2));
    let wrong = cluster.add(4, NodeId(1));
    cluster.up_to_date(wrong).await;
    until("the list names the node to remove", async || {
        let list = cluster.run_kapu(&["node", "list"]).await;
        stderr(&list).contains("`kapu node remove 2`").then_some(())
    })
    .await;
    cluster.kill(wrong);
    cluster.wipe(wrong);
    must_lock(&cluster.client().await, &name("still"), &owner("served"), HELD).await;

    let new = cluster.add(5, NodeId(1));
    cluster.up_to_date(new).await;
    cluster.remove(wrong).await;
    cluster.remove(NodeId(2)).await;
    cluster.settled(new).await;
}

/// The client has only the addresses of the first three nodes, and at the end none of them exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_become_five_and_then_three_others_under_load() {
    let mut cluster = Cluster::start(3).await;
    let (client, ledger) = (cluster.client().await, Ledger::default());
    let load = Load::start(&client, &ledger, WORKERS);
    load.make_progress().await;
    for (id, through) in [(4, 1), (5, 2)] {
        let new = cluster.add(id, NodeId(through));
        cluster.settled(new).await;
        load.make_progress().await;
    }
    cluster.remove(NodeId(1)).await;
    load.make_progress().await;
    cluster.remove(NodeId(2)).await;
    load.make_progress().await;
    let new = cluster.add(6, NodeId(4));
    cluster.settled(new).await;
    cluster.remove(NodeId(3)).await;
    load.make_progress().await;
    load.stop().await;
    assert_eq!(cluster.ids(), [4, 5, 6].map(NodeId));
    let kept = ledger.check(&client).await;
    println!(
        "{} grants, {kept} locks kept, all found by a client of the first three nodes",
        ledger.grants()
    );
}

/// The logs have only outdated addresses then; the new ones are in the configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_is_moved_whole_finds_itself_by_its_settings() {
    let mut cluster = Cluster::start(3).await;
    let (lock, keeper) = (name("kept"), owner("keeper"));
    let token = must_lock(&cluster.client().await, &lock, &keeper, HELD).await;
    for id in cluster.ids() {
        cluster.kill(id);
    }
    cluster.relocate_all();
    cluster.start_all();
    cluster.ready().await;
    let found = holder(&cluster.client().await, &lock).await;
    assert_eq!(found.map(|(owner, token, _)| (owner, token)), Some((keeper, token)));

    // Soon the logs have the new addresses too.
    let places: Vec<_> = cluster
        .ids()
        .iter()
        .map(|id| cluster.peer_endpoint(*id).to_owned())
        .collect();
    until("every membership has the new places", async || {
        let nodes = cluster.listed_nodes().await;
        let listed: Vec<_> = nodes.iter().filter_map(|row| row["peer_address"].as_str()).collect();
        (listed == places).then_some(())
    })
    .await;
}

/// Symptom: a node was started without its `--peer-listen`, and the cluster lost it. Cause: the other nodes learned the
/// default address before the start ended with an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_started_without_its_peer_address_does_not_announce_another_one() {
    let mut cluster = Cluster::start(3).await;
    let id = NodeId(3);
    let address = async |cluster: &Cluster| {
        let nodes = cluster.listed_nodes().await;
        let row = nodes.iter().find(|row| row["node"] == id.0);
        row.and_then(|row| Some(row["peer_address"].as_str()?.to_owned()))
    };
    let before = cluster.peer_endpoint(id).to_owned();
    assert_eq!(address(&cluster).await.as_ref(), Some(&before));
    cluster.kill(id);
    let mut command = kapu();
    command
        .args(["serve", "--listen", cluster.endpoint(id), "--data-dir"])
        .arg(cluster.data_dir(id));
    cluster.start_as(id, command);
    assert_eq!(cluster.exit(id).await, Some(78), "{}", cluster.log(id));
    assert!(
        cluster.log(id).contains("does not listen for peers"),
        "{}",
        cluster.log(id)
    );
    // A change that comes after the announcement.
    cluster.start_node(id);
    cluster.up_to_date(id).await;
    assert_eq!(address(&cluster).await, Some(before));
    let others = cluster.log(NodeId(1)) + &cluster.log(NodeId(2));
    // The ports of this test may begin with the same digits.
    let mut after_default = others.split("127.0.0.1:2071").skip(1);
    assert!(
        after_default.all(|rest| rest.starts_with(|next: char| next.is_ascii_digit())),
        "{others}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_by_hand() {
    let cluster = Cluster::start(3).await;
    let (lock, keeper) = (name("kept"), owner("keeper"));
    let client = cluster.client().await;
    let token = must_lock(&client, &lock, &keeper, HELD).await;
    let partition = lock.partition(PARTITIONS);
    let old = cluster.leader_of(&lock).await;
    let to = cluster.ids().into_iter().find(|id| *id != old).expect("three nodes");
    let line = ["partition", "transfer", &partition.to_string(), "--to", &to.to_string()];
    let output = cluster.run_kapu(&line).await;
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stdout(&output), format!("node {to} leads partition {partition}\n"));
    assert_eq!(cluster.view().await.leader(partition), Some(to));
    let found = holder(&client, &lock).await;
    assert_eq!(found.map(|(owner, token, _)| (owner, token)), Some((keeper, token)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_that_cannot_be_handed_over_stays_and_the_reason_is_returned() {
    let cluster = Cluster::start(1).await;
    for (line, code, words) in [
        (["partition", "transfer", "0", "--to", "7"], 1, "node 7 is not a voter"),
        (
            ["partition", "transfer", "9", "--to", "1"],
            1,
            "there is no partition 9",
        ),
    ] {
        let output = cluster.run_kapu(&line).await;
        assert_eq!(output.status.code(), Some(code), "{}", stderr(&output));
        assert!(stderr(&output).contains(words), "{}", stderr(&output));
    }
    assert_eq!(cluster.view().await.leader(PartitionId(0)), Some(NodeId(1)));
    assert_eq!(run(&mut cluster.at(&["status"])).await.status.code(), Some(0));
}

/// The system partition gets its fifth voter only after a removal is complete.
async fn five_vote_everywhere(cluster: &Cluster) {
    until("all partitions have five voters", async || {
        let list = stdout(&cluster.run_kapu(&["partition", "list"]).await);
        let has_five = |line: &str| line.split(", ").filter(|member| !member.contains('(')).count() == 5;
        (list.contains("system") && list.lines().skip(1).all(has_five)).then_some(())
    })
    .await;
}

/// Symptom: a node that was off while all other nodes were replaced, and then moved, could not return. Cause: it knew
/// none of the members, and the members knew only its old address. Fix: with `--join` it gets their addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_returns_to_a_cluster_whose_other_nodes_were_all_replaced() {
    let mut cluster = Cluster::start_with_flags(4, &["--replication", "5"]).await;
    cluster.kill(NodeId(3));
    for id in 5..=8 {
        let id = cluster.add(id, NodeId(1));
        cluster.up_to_date(id).await;
    }
    cluster.remove(NodeId(1)).await;
    cluster.remove(NodeId(2)).await;
    five_vote_everywhere(&cluster).await;
    // While node 3 is down, too few nodes are left to remove a live one.
    cluster.kill(NodeId(4));
    until("node 4 counts as down, and is removed", async || {
        let removal = cluster.run_kapu(&["node", "remove", "4"]).await;
        removal.status.success().then_some(())
    })
    .await;
    five_vote_everywhere(&cluster).await;
    // Without node 3 there is no majority now.
    cluster.kill(NodeId(6));
    cluster.kill(NodeId(7));
    let member = cluster.endpoint(NodeId(5)).to_owned();
    cluster.start_joining(NodeId(3), &member);
    cluster.ready().await;
    cluster.settled(NodeId(3)).await;
}
