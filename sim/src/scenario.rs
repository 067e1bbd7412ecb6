//! One complete run inside of the simulation.
//!
//! The first phase has load and faults. Then all faults are healed, and the cluster must recover: a leader in every
//! partition, an answer to every request, equal replicas, and leases that end. At the end the power of all nodes is
//! cut, and their disks are read. The checkers get everything that was recorded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kapu::ClientError;

use crate::cluster::{Cluster, wait_until};
use crate::evidence::{Ending, Evidence};
use crate::front::{self, SimClientMachines};
use crate::nemesis::Nemesis;
use crate::options::Options;
use crate::plan::Plan;
use crate::report::Counts;
use crate::trace::Trace;
use crate::workload::{Activity, Setting, Workload};
use crate::world::clock::SimClock;
use crate::world::links::Links;
use crate::world::network::{CLIENT_PORT, node_address};
use crate::world::spawn::SimSpawn;
use crate::world::{true_ns, true_sleep, true_time};

/// Without faults, every partition has a leader well within this time.
const START_MAX: Duration = Duration::from_secs(20);

/// How often leaders change during the final check.
const CHANGES: u32 = 3;
/// Time between these changes: shorter than the interval at which a leader stamps log time.
const CHANGE_EVERY: Duration = Duration::from_millis(700);
/// The time between two attempts of the operator to remove a node.
const REMOVAL_EVERY: Duration = Duration::from_millis(500);

/// The result of a run.
pub struct RunResult {
    /// For the checkers.
    pub evidence: Evidence,
    /// For the report.
    pub counts: Counts,
    /// For the page.
    pub activities: Vec<Activity>,
    /// Simulated duration.
    pub simulated: Duration,
}

/// Runs a plan.
pub async fn play(plan: Plan, trace: Trace) -> RunResult {
    let options = &plan.options;
    let links = Links::new(options.seed, trace.clone());
    let spawn = SimSpawn::new(trace.clone());
    let cluster = Cluster::new(
        options,
        &links,
        &trace,
        &spawn,
        Arc::new(|started| Box::pin(front::serve(started))),
    );
    cluster.found().await;
    wait_until(START_MAX, || all_have_leaders(&cluster, options)).await;

    trace.mark(true_ns(), "load", 0);
    let workload = Workload::start(setting(&plan, &cluster, &spawn));
    let nemesis = Nemesis::start(&cluster, &plan, &trace);
    true_sleep(Duration::from_millis(options.faulty_ms)).await;

    nemesis.stop();
    trace.mark(true_ns(), "recovery", 0);
    let (unanswered, final_check_ns) = recover(&cluster, options, &workload).await;

    let leaders = cluster.leaders();
    let mut ending = Ending {
        healthy: cluster.healthy().collect(),
        members: cluster.register(|register| register.members().iter().copied().collect()),
        leaders: leaders.iter().map(|leader| (leader.partition, leader.leader)).collect(),
        voters: leaders.iter().map(|leader| (leader.partition, leader.voters)).collect(),
        digests: cluster.digests(),
        unanswered,
        final_check_ns,
        failures: Vec::new(),
        panics: Vec::new(),
    };
    let simulated = true_time().unwrap_or_default();
    cluster.nodes().for_each(|node| cluster.crash(node));
    let disks = cluster.durable();
    cluster.check_last_writes();
    (ending.failures, ending.panics) = (cluster.failures(), spawn.panics());
    let counts = count(&cluster, &workload, &nemesis);
    // The remaining tasks of the nodes must be dropped while the simulated world still exists.
    true_sleep(Duration::from_millis(1)).await;
    let evidence = Evidence {
        nodes: options.nodes,
        partitions: options.partitions,
        replicated: options.replicated(),
        drift_ppm_max: 2 * options.drift_ppm_max.unsigned_abs(),
        lock_delay_ms: options.load.lock_delay_ms.into(),
        operations: workload.operations(),
        shared: workload.shared_operations(),
        writes: workload.writes(),
        observations: cluster.recorder().observations(),
        disks,
        ending,
    };
    RunResult {
        evidence,
        counts,
        activities: workload.activities(),
        simulated,
    }
}

/// Heals all faults and waits until the cluster is healthy. Returns the requests that were not answered, and the start
/// time of the final check, if it took place.
async fn recover(cluster: &Cluster, options: &Options, workload: &Workload) -> (Vec<String>, Option<u64>) {
    cluster.heal();
    let timeout = Duration::from_millis(options.healing_ms_max);
    expect_refusals(cluster, timeout).await;
    // A node that is stopping, or whose disk failed just before, is started again after it has ended.
    let all_back = || {
        cluster.healthy().for_each(|node| cluster.start(node));
        all_have_leaders(cluster, options) && !cluster.healthy().any(|node| cluster.is_stopping(node))
    };
    wait_until(timeout, all_back).await;
    cluster.end_drains().await;
    finish_change(cluster, timeout).await;
    let mut unanswered = workload.stop_and_drain().await;
    let is_well = wait_until(timeout, || all_back() && cluster.all_applied()).await;
    // With slow disks, a lease ends later than the final check allows.
    let may_look = is_well && unanswered.is_empty() && options.slow_syncs_ms.is_none();
    let final_check_ns = may_look.then(true_ns);
    if final_check_ns.is_some() {
        unanswered = workload.final_check().await;
        let endpoints: Vec<_> = cluster
            .healthy()
            .map(|node| node_address(node, CLIENT_PORT).to_string())
            .collect();
        unanswered.extend(workload.check_forwarding(&endpoints, cluster.transfer(0)).await);
        unanswered.extend(check_watch_unless_snapshot(cluster, workload).await);
        unanswered.extend(workload.check_after(change_leaders(cluster, options)).await);
        wait_until(timeout, || all_back() && cluster.all_applied()).await;
    }
    cluster.note_removed(timeout).await;
    cluster.expect_upgrade(timeout).await;
    cluster.expect_rest(timeout, final_check_ns.is_none()).await;
    (unanswered, final_check_ns)
}

/// A watch must continue at the next leader. Returns the error.
async fn check_watch_unless_snapshot(cluster: &Cluster, workload: &Workload) -> Option<String> {
    let snapshots = cluster.recorder().seen().snapshots;
    let error = workload.check_watch(cluster.transfer(0)).await.err()?;
    match error.downcast_ref() {
        // A replica has no events from before its snapshot.
        Some(ClientError::Compacted) if cluster.recorder().seen().snapshots != snapshots => None,
        _ => Some(format!("a watch in a healthy cluster: {error}")),
    }
}

/// Changes the leader of every partition several times, and then crashes and restarts all nodes. There are no other
/// requests in the meantime.
async fn change_leaders(cluster: &Cluster, options: &Options) {
    for _ in 0..CHANGES {
        true_sleep(CHANGE_EVERY).await;
        for partition in 0..options.partitions {
            cluster.transfer(partition).await;
        }
    }
    cluster.healthy().for_each(|node| cluster.crash(node));
    // Otherwise the last transfer could reach a new process, whose leadership would then stay.
    true_sleep(Duration::from_millis(10)).await;
    cluster.healthy().for_each(|node| cluster.start(node));
}

fn all_have_leaders(cluster: &Cluster, options: &Options) -> bool {
    cluster.leaders().len() == options.replicated() as usize
}

/// All links work now, so every node on a wrong disk must soon end or be suspended. Then the right disks are restored.
async fn expect_refusals(cluster: &Cluster, timeout: Duration) {
    let on_wrong_disks = || {
        cluster
            .nodes()
            .filter(|node| cluster.has_wrong_disk(*node) && cluster.is_open(*node) && cluster.can_reach_members(*node))
    };
    if !wait_until(timeout, || on_wrong_disks().next().is_none()).await {
        on_wrong_disks()
            .for_each(|node| cluster.report_failure(node, "it runs on a wrong disk, and no peer refused it"));
    }
    cluster.nodes().for_each(|node| cluster.restore_disk(node));
}

/// The active change of members must complete now, and removed nodes must learn of their removal and end.
async fn finish_change(cluster: &Cluster, timeout: Duration) {
    let under_way = cluster.register(|register| register.under_way());
    // A removal is refused while a node that has just been started is not connected to the leader yet. The operator
    // tries again for a short time.
    let last_try = true_time().unwrap_or_default() + timeout / 3;
    let mut is_done = cluster.operate(timeout).await;
    while !is_done && true_time().is_some_and(|now| now < last_try) {
        true_sleep(REMOVAL_EVERY).await;
        is_done = cluster.operate(timeout).await;
    }
    if !is_done {
        let why = cluster.last_refusal();
        cluster.report_failure(
            0,
            format!("this change of members did not complete: {under_way:?}; {why}"),
        );
    }
    let still_running = || cluster.nodes().filter(|node| cluster.is_removed_but_runs(*node));
    if !wait_until(timeout, || still_running().next().is_none()).await {
        still_running().for_each(|node| cluster.report_failure(node, "it was removed, and still runs"));
    }
}

fn setting(plan: &Plan, cluster: &Cluster, spawn: &SimSpawn) -> Setting {
    Setting {
        seed: plan.options.seed,
        load: plan.options.load.clone(),
        endpoints: cluster.endpoints(),
        partitions: plan.options.partitions,
        cluster: cluster.id(),
        truth: Arc::new(SimClock::new(Duration::ZERO, 0)),
        spawn: Arc::new(spawn.clone()),
        machines: Arc::new(SimClientMachines::new(cluster.links().clone(), &plan.options)),
    }
}

fn count(cluster: &Cluster, workload: &Workload, nemesis: &Nemesis) -> Counts {
    let (seen, disks, carried) = (cluster.recorder().seen(), cluster.disks(), cluster.links().carried());
    let events = cluster.events();
    let own = [
        ("leader_changes", seen.leader_changes),
        ("truncations", seen.truncations),
        ("applied", seen.applied),
        ("snapshots", seen.snapshots),
        ("snapshots_over_longer_logs", seen.snapshots_over_longer_logs),
        ("restarts", cluster.restarts()),
        ("syncs", disks.syncs),
        ("syncs_lost", disks.crashes_with_loss),
        ("sectors_lost", disks.sectors_lost),
        ("disk_errors", disks.errors),
        ("hung_reads", disks.hung_reads),
        ("disks_found_corrupt", events.corrupt),
        ("disks_refused", events.refused),
        ("disks_mismatched", events.mismatched),
        ("last_writes_refused", events.flips_refused),
        ("last_writes_harmless", events.flips_harmless),
        ("faults_skipped", events.skipped),
        ("members_changed", events.changes),
        ("nodes_drained", events.drained),
        ("upgrades", events.upgrades),
        ("partitions_copied", events.copies),
        ("nodes_replaced", events.replaced),
        ("replicas_vacated", seen.vacated),
        ("replicas_returned", seen.returned),
        ("leaders_lost_in_joins", events.leaders_lost_in_joins),
        ("removed_nodes_ended", events.removed),
        ("wrong_ids_refused", events.wrong_ids_refused),
        ("removals_refused", events.removals_refused),
        ("foreign_nodes", events.foreign_nodes),
        ("nodes_falsely_refused", events.falsely_refused),
        ("foundings_repeated", events.foundings),
        ("datagrams", carried.sent),
        ("datagrams_lost", carried.lost),
        ("datagrams_cut", carried.cut),
        ("datagrams_duplicated", carried.duplicated),
        ("datagrams_reordered", carried.reordered),
    ];
    let named = |(name, count): (&str, u64)| (name.to_owned(), count);
    let mut others: BTreeMap<_, _> = own.into_iter().map(named).collect();
    others.extend(workload.facts());
    let faults = nemesis.done().into_iter().map(named).collect();
    Counts { faults, others }
}
