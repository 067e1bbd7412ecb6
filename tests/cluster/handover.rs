//! Leaders are killed or stopped; held locks do not change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kapu::clock::{Clock, SystemClock};
use kapu::types::{NodeId, PartitionId, Resource};

use crate::harness::{Cluster, PARTITIONS};
use crate::ledger::HELD;
use crate::process::{stderr, stdout};
use crate::requests::{holder, must_lock, name, owner};

/// An election or a hand-over fails if its syncs take longer than the timeout, and the other tests keep the disk busy.
const FOR_A_BUSY_DISK: [&str; 2] = ["--election-timeout", "3s"];

/// Ends the leader of `lock` with `end`. Checks that the hold is unchanged, and that its lease has lost no more than
/// the time that has passed.
async fn survives(cluster: &mut Cluster, lock: &Resource, end: impl AsyncFnOnce(&mut Cluster, NodeId)) {
    let client = cluster.client().await;
    let start = SystemClock.now();
    let (holding, token, before) = holder(&client, lock).await.expect("the lock is held");
    let leader = cluster.leader_of(lock).await;
    end(cluster, leader).await;
    let (still_holding, still_token, after) = holder(&client, lock).await.expect("the lock is still held");
    let passed = SystemClock.now() - start;
    assert_eq!((still_holding, still_token), (holding, token));
    assert!(
        after + passed + Duration::from_millis(1) >= before,
        "{before:?} were left, {after:?} are after {passed:?}"
    );
    assert_ne!(cluster.leader_of(lock).await, leader);
    cluster.start_node(leader);
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_lock_survives_a_leader_change_with_its_owner_token_and_lease() {
    let mut cluster = Cluster::start(3).await;
    let lock = name("kept");
    must_lock(
        &cluster.client().await,
        &lock,
        &owner("keeper"),
        Duration::from_secs(120),
    )
    .await;
    survives(&mut cluster, &lock, async |cluster, leader| cluster.kill(leader)).await;
    survives(&mut cluster, &lock, async |cluster, leader| {
        assert_eq!(cluster.terminate(leader).await, Some(0))
    })
    .await;
}

/// The last role of a node in `partition`, according to its log.
fn last_role(log: &str, partition: u32) -> &str {
    let words = format!("role partition={partition} role=");
    let role = log.lines().rev().find_map(|line| line.split_once(&words));
    role.and_then(|(_, rest)| rest.split('"').nth(1)).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_asked_to_stop_leads_nothing_when_it_ends() {
    let mut cluster = Cluster::start_with_flags(3, &FOR_A_BUSY_DISK).await;
    let leader = cluster.leader_of(&name("any")).await;
    assert!(
        (0..PARTITIONS).any(|partition| last_role(&cluster.log(leader), partition) == "leader"),
        "{}",
        cluster.log(leader)
    );
    assert_eq!(cluster.terminate(leader).await, Some(0));
    let log = cluster.log(leader);
    for partition in 0..PARTITIONS {
        assert_ne!(last_role(&log, partition), "leader", "partition {partition}: {log}");
    }
    assert!(!log.contains("not all partitions have a new leader"), "{log}");
    assert!(
        log.contains("this node is stopping") && log.contains("this node has stopped"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_stops_with_a_warning_if_no_other_node_takes_over() {
    let mut cluster = Cluster::start_with_flags(3, &FOR_A_BUSY_DISK).await;
    let leader = cluster.leader_of(&name("any")).await;
    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.kill(id);
    }
    assert_eq!(cluster.terminate(leader).await, Some(0));
    let log = cluster.log(leader);
    assert!(log.contains("not all partitions have a new leader"), "{log}");
    assert!(!log.contains("the stop took longer"), "{log}");
}

/// Symptom: the stop of the second of three nodes stalled all partitions, and its log showed a clean stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_the_majority_needs_warns_when_it_stops() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(NodeId(3));
    // After a start, a node counts only those nodes that have connected to it since then.
    cluster.kill(NodeId(2));
    cluster.start_node(NodeId(2));
    cluster.ready().await;
    assert_eq!(cluster.terminate(NodeId(2)).await, Some(0));
    let log = cluster.log(NodeId(2));
    assert!(log.contains("no majority without this node"), "{log}");
    assert!(
        log.contains(" 3. See `kapu status`"),
        "it names the missing node: {log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_system_partition_is_transferred_by_its_name() {
    let cluster = Cluster::start_with_flags(3, &FOR_A_BUSY_DISK).await;
    for to in [NodeId(2), NodeId(3)] {
        let line = ["partition", "transfer", "system", "--to", &to.to_string()];
        let output = cluster.run_kapu(&line).await;
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        assert_eq!(stdout(&output), format!("node {to} leads the system partition\n"));
        assert_eq!(cluster.view().await.leader(PartitionId::system(PARTITIONS)), Some(to));
    }
}

/// Symptom: `kapu partition transfer` exited with 0, but the leader stayed.
/// Cause: it did not wait for the result, and a node counts as live for two election timeouts after its end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_to_a_node_that_has_just_ended_fails() {
    let mut cluster = Cluster::start_with_flags(3, &["--election-timeout", "5s"]).await;
    let lock = name("any");
    let leader = cluster.leader_of(&lock).await;
    let to = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    cluster.kill(to);
    let (partition, id) = (lock.partition(PARTITIONS).to_string(), to.to_string());
    let line = ["partition", "transfer", &partition, "--to", &id, "--timeout", "3s"];
    let output = cluster.run_kapu(&line).await;
    let said = stderr(&output);
    assert_eq!(output.status.code(), Some(70), "{said}");
    assert!(
        said.contains(&format!("node {to} does not reply to this command; still waiting")),
        "{said}"
    );
    let result = format!("node {to} has not confirmed within 3s that it leads");
    assert!(said.contains(&result), "{said}");
    assert_eq!(cluster.leader_of(&lock).await, leader);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_in_turn_stops_with_code_0_and_the_cluster_goes_on() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let holding = owner("keeper");
    let mut held = Vec::new();
    for id in cluster.ids() {
        assert_eq!(cluster.terminate(id).await, Some(0), "{}", cluster.log(id));
        let lock = name(&format!("taken-without-{id}"));
        held.push((must_lock(&client, &lock, &holding, HELD).await, lock));
        cluster.start_node(id);
        cluster.ready().await;
    }
    for (token, lock) in held {
        let found = holder(&client, &lock).await.map(|(owner, token, _)| (owner, token));
        assert_eq!(found, Some((holding.clone(), token)), "{lock}");
    }
}

/// The elections with a single candidate that was not elected, as partition and term. A candidate whose process ended
/// does not count, and neither do several candidates, because they may divide the votes.
fn lost_elections(cluster: &Cluster) -> BTreeSet<(String, String)> {
    let (mut lost, mut candidates, mut won) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
    for id in cluster.ids() {
        let (mut candidacies, mut terms) = (BTreeMap::new(), BTreeMap::new());
        for line in cluster.log(id).lines() {
            // This line marks the start of a process: it comes before the first role.
            if line.contains("this node belongs to a cluster") {
                candidacies.clear();
            }
            let Some((_, change)) = line.split_once(": role partition=") else {
                continue;
            };
            let mut fields = change
                .split(' ')
                .map(|field| field.rsplit('=').next().unwrap_or_default().to_owned());
            let (partition, role, term) = (fields.next(), fields.next(), fields.next());
            let election = partition.zip(term).expect("each change of a role has these fields");
            lost.extend(candidacies.remove(&election.0));
            // Candidates skip random terms, so those of the same moment have only the term before in common.
            let before = terms.insert(election.0.clone(), election.1.clone());
            if role.as_deref() == Some("\"candidate\"") {
                let moment = (election.0.clone(), before);
                *candidates.entry(moment.clone()).or_insert(0) += 1;
                candidacies.insert(election.0.clone(), (election, moment));
            } else if change.contains(" leader=") {
                won.insert(election);
            }
        }
    }
    lost.retain(|election, moment| candidates[moment] == 1 && !won.contains(election));
    lost.into_keys().collect()
}

/// A single candidate wins its election, also right after a restart. Each known cause of a failure has a small test:
/// `a_stream_that_ends_while_it_is_idle_costs_no_message`, `handing_over_survives_lost_vote_requests` and
/// `handing_over_does_not_end_before_the_next_leader_is_known`.
async fn restarts_cost_no_lost_election(end: impl AsyncFn(&mut Cluster, NodeId)) {
    let mut cluster = Cluster::planned(3, 1);
    cluster.flags.extend(FOR_A_BUSY_DISK);
    cluster.start_all();
    cluster.ready().await;
    let before = lost_elections(&cluster);
    for id in cluster.ids().into_iter().cycle().take(6) {
        end(&mut cluster, id).await;
        cluster.start_node(id);
        cluster.ready().await;
    }
    let logs: Vec<_> = cluster.ids().into_iter().map(|id| cluster.log(id)).collect();
    assert_eq!(lost_elections(&cluster), before, "{}", logs.join("\n\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarts_of_all_nodes_in_turn_cost_no_lost_election() {
    restarts_cost_no_lost_election(async |cluster, id| {
        assert_eq!(cluster.terminate(id).await, Some(0), "{}", cluster.log(id));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashes_of_all_nodes_in_turn_cost_no_lost_election() {
    restarts_cost_no_lost_election(async |cluster, id| cluster.kill(id)).await;
}
