//! Partitions move under load: to six more nodes and back, and with a large state to a slow disk.

use std::process::{Command, Stdio};

use kapu::lock::{Acquire, Outcome};
use kapu::types::{AcquisitionId, Info, NodeId};
use tokio::task::JoinSet;

use crate::Args;
use crate::harness::Cluster;
use crate::ledger::Ledger;
use crate::load::Load;
use crate::measure::Phases;
use crate::process::{stdout, until};
use crate::requests::{name, owner};

/// Each worker keeps one of this many locks, which are checked at the end.
const HOLD_EVERY: u64 = 100;
const PARTITIONS: u32 = 64;
/// 2 GB in all.
const FILLERS: u32 = 100;
const LOCKS_PER_FILLER: u32 = 5_000;
const INFO_BYTES: usize = 4_000;

pub async fn nine(args: &Args) {
    let mut phases = Phases::of("nine");
    let mut cluster = Cluster::start_with(3, PARTITIONS).await;
    let (client, ledger) = (cluster.client().await, Ledger::new(PARTITIONS));
    let load = Load::start_holding(&client, &ledger, args.workers, HOLD_EVERY);
    let show = async |phases: &mut Phases, cluster: &Cluster, what| {
        phases.pass(&load, what, args.phase()).await;
        print!("{}", stdout(&cluster.run_kapu(&["node", "list"]).await));
    };
    show(&mut phases, &cluster, "three nodes").await;
    for id in Vec::from_iter((4..=9).map(|id| cluster.add(id, NodeId(1)))) {
        cluster.settled(id).await;
    }
    phases.end(&load, "six nodes join");
    show(&mut phases, &cluster, "nine nodes").await;
    for id in 1..=6 {
        cluster.remove(NodeId(id)).await;
    }
    phases.end(&load, "the first six are removed");
    show(&mut phases, &cluster, "three other nodes").await;
    load.stop().await;
    let kept = ledger.check(&client).await;
    phases.say(format_args!(
        "{} grants; all {kept} kept locks are there",
        ledger.grants()
    ));
}

pub async fn large(args: &Args) {
    let mut phases = Phases::of("large");
    let mut cluster = Cluster::planned(1, 1);
    cluster.flags = vec!["--state-bytes-max", "4000000000"];
    cluster.start_all();
    cluster.ready().await;
    let (client, ledger, mut fillers) = (cluster.client().await, Ledger::new(1), JoinSet::new());
    for filler in 0..FILLERS {
        let (client, info) = (
            client.clone(),
            Info::new(&"i".repeat(INFO_BYTES)).expect("within the limit"),
        );
        fillers.spawn(async move {
            for lock in 0..LOCKS_PER_FILLER {
                let plain = Acquire::new(
                    name(&format!("large-{lock:04}-{filler}")),
                    owner("filler"),
                    3_600_000,
                    AcquisitionId::default(),
                );
                let outcome = client
                    .request(
                        Acquire {
                            info: info.clone(),
                            ..plain
                        }
                        .into(),
                    )
                    .await;
                assert!(matches!(outcome, Ok(Outcome::Locked { .. })), "{outcome:?}");
            }
        });
    }
    fillers.join_all().await;
    let load = Load::start_holding(&client, &ledger, args.workers, HOLD_EVERY);
    phases.pass(&load, "before", args.phase()).await;
    phases.sizes(&cluster, "before");
    let new = cluster.add(2, NodeId(1));
    cluster.kill(new);
    cluster.start_as(new, with_slow_syncs(&cluster.command(new)));
    until("the new node votes", async || {
        cluster.log(new).contains("is a full member").then_some(())
    })
    .await;
    phases.end(&load, "the new node catches up");
    load.stop().await;
    ledger.check(&client).await;
}

fn with_slow_syncs(node: &Command) -> Command {
    let mut command = Command::new("strace");
    command.args(
        "-D -f --seccomp-bpf -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_exit=10ms"
            .split(' '),
    );
    command
        .arg(node.get_program())
        .args(node.get_args())
        .stdin(Stdio::piped());
    command
}
