//! Three nodes of an earlier version are upgraded one by one, under load. `ci/upgrade` runs it.

use std::path::Path;
use std::process::{Command, Stdio};

use kapu::trace::{self, Trace};
use kapu::types::{FeatureLevel, NodeId};

use crate::Args;
use crate::harness::Cluster;
use crate::ledger::{HELD, Ledger};
use crate::load::Load;
use crate::measure::Phases;
use crate::process::until;
use crate::requests::{must_lock, name, owner};

/// The first upgrade is undone once.
const STEPS: [(u64, &str); 5] = [(1, "new"), (1, "old"), (1, "new"), (2, "new"), (3, "new")];

pub async fn run(args: &Args) {
    let old = args.old.as_deref().expect("--old names the earlier binary");
    let (mut phases, mut cluster) = (Phases::of("upgrade"), Cluster::planned(3, args.partitions));
    cluster
        .ids()
        .into_iter()
        .for_each(|id| start_old(&mut cluster, id, old));
    cluster.ready().await;
    cluster.acquainted(4).await;
    let (client, ledger) = (cluster.client().await, Ledger::new(args.partitions));
    let load = Load::start(&client, &ledger, args.workers);
    phases.pass(&load, "before", args.phase()).await;
    let first_level = level(&cluster).await;
    for (id, version) in STEPS.map(|(id, version)| (NodeId(id), version)) {
        assert_eq!(level(&cluster).await, first_level, "an old node still runs");
        assert_eq!(cluster.terminate(id).await, Some(0), "{}", cluster.log(id));
        match version {
            "old" => start_old(&mut cluster, id, old),
            _ => cluster.start_node(id),
        }
        cluster.ready().await;
        cluster.up_to_date(id).await;
        phases.end(&load, &format!("node {id} restarts with the {version} version"));
        // Meanwhile it gets its share of the leaders back.
        phases.pass(&load, "after that", args.phase()).await;
        use_new_features(&cluster).await;
    }
    until("the feature level rises", async || {
        (level(&cluster).await == FeatureLevel::CURRENT).then_some(())
    })
    .await;
    use_new_features(&cluster).await;
    load.stop().await;
    let kept = ledger.check(&client).await;
    phases.say(format_args!(
        "level {first_level} to {}: {} grants, all {kept} kept locks are there",
        FeatureLevel::CURRENT,
        ledger.grants()
    ));
    if first_level < FeatureLevel::CURRENT {
        cluster.terminate(NodeId(1)).await;
        start_old(&mut cluster, NodeId(1), old);
        assert_eq!(cluster.exit(NodeId(1)).await, Some(1));
        assert!(cluster.log(NodeId(1)).contains("start the newer kapu"));
        phases.say("the old version now refuses the data directory");
    }
}

fn start_old(cluster: &mut Cluster, id: NodeId, old: &Path) {
    let mut command = Command::new(old);
    command
        .args(cluster.command(id).get_args())
        .env_clear()
        .stdin(Stdio::piped());
    cluster.start_as(id, command);
}

async fn level(cluster: &Cluster) -> FeatureLevel {
    cluster
        .view()
        .await
        .statuses()
        .map(|status| status.level)
        .min()
        .expect("the nodes reply")
}

/// An old node would end if a leader wrote these commands in their new format.
async fn use_new_features(cluster: &Cluster) {
    let (client, trace) = (
        cluster.client().await,
        Some(Trace {
            id: [1; 16],
            span: [2; 8],
        }),
    );
    for lock in (0..100).map(|number| name(&format!("traced-{number}"))) {
        trace::poll_in(trace, must_lock(&client, &lock, &owner("tracer"), HELD)).await;
    }
}
