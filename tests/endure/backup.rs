//! A million locks: a backup under load, and a restore with more partitions.

use kapu::clock::{Clock, SystemClock};
use kapu::types::NodeId;

use crate::Args;
use crate::harness::Cluster;
use crate::ledger::Ledger;
use crate::load::Load;
use crate::locks::{NEVER, check, take};
use crate::measure::Phases;
use crate::process::{stderr, stdout};

pub async fn run(args: &Args) {
    let mut phases = Phases::of("backup");
    let mut cluster = Cluster::start_with(3, args.partitions).await;
    let (client, file) = (
        cluster.client().await,
        cluster.data_dir(NodeId(1)).with_extension("backup"),
    );
    let taken = take(&client, args.locks).await;
    let load = Load::start_holding(&client, &Ledger::new(args.partitions), args.workers, NEVER);
    phases.pass(&load, "before", args.phase()).await;
    let output = cluster.run_kapu(&["backup", &file.to_string_lossy()]).await;
    assert!(output.status.success(), "{}", stderr(&output));
    phases.end(&load, "during the backup");
    phases.say(stdout(&output).trim_end());
    load.stop().await;

    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    let began = SystemClock.now();
    cluster.restore(&file, 16 * args.partitions).await;
    phases.say(format_args!("restored after {:.1?}", SystemClock.now() - began));
    cluster.start_all();
    cluster.ready().await;
    phases.say(format_args!(
        "the first node serves after {:.1?}",
        SystemClock.now() - began
    ));
    let load = Load::start_holding(&client, &Ledger::new(cluster.partitions()), args.workers, NEVER);
    phases.begin(&load);
    for id in [2, 3].map(|id| cluster.add(id, NodeId(1))) {
        cluster.settled(id).await;
    }
    phases.end(&load, "two nodes join");
    load.stop().await;
    check(&client, &taken, &phases).await;
    let listed = cluster
        .run_kapu(&["list", "held-", "--limit", &(args.locks + 1).to_string()])
        .await;
    let count = stdout(&listed).lines().filter(|line| line.starts_with("held-")).count();
    assert_eq!(count as u64, args.locks);
    phases.say(format_args!("all {count} locks are listed"));
}
