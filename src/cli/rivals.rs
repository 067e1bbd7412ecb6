//! The search for a rival of a restored or recovered cluster.
//!
//! A rival is another cluster with the same name, at the addresses of the old nodes. It would grant the same locks. It
//! may be the old cluster, an empty one that its nodes have founded, or a second new one. An operator may restore or
//! recover on all machines before any of them runs, so the new node looks again before it starts, and while it runs.

mod old_cluster;
mod probe;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tempfile::NamedTempFile;

pub use self::old_cluster::OldCluster;
use self::probe::{Finding, OwnCluster, Prober, Rival, SocketAddrs, Suspect, own_addresses, rival_of};
use self::search::{Probe, Search};
use crate::cli::exit::{Exit, Failure};
use crate::cli::settings::ServeConfig;
use crate::cli::warnings::Warnings;
use crate::client::Client;
use crate::clock::{Clock, SystemClock};
use crate::env::Env;
use crate::limits;
use crate::node::{NodeHandle, stored_cluster};
use crate::security::Credentials;
use crate::status::Topic;
use crate::storage::{self, Home};

/// The file in the new data directory with the addresses.
pub const OLD_NODES: &str = "old-nodes";
/// Ends a line of that file if a rival was found at its address. The IP addresses of a host name come before it.
const FOUND: &str = " found";
const IF_BOTH_GRANTED: &str = "If both have granted locks, see \"Two clusters have run\" in OPERATIONS.md";
const IF_UNCHECKED: &str =
    "Unless that machine is gone, make sure that no node of another cluster runs there: it could grant the same locks";
/// How long after the start the reply to the first probe of an address may end the node. This covers a slow
/// lookup and a request.
const START_PERIOD: Duration = probe::LOOKUP_MAX.saturating_add(Duration::from_secs(2));
const CHECK_EVERY: Duration = Duration::from_secs(5);
const CALLERS_CHECK_EVERY: Duration = Duration::from_millis(100);
const MAP_CHECK_EVERY: Duration = Duration::from_millis(10);

/// The addresses to probe. If a rival was found at one: its IP addresses. A silent rival may return.
type Addresses = BTreeMap<String, Option<SocketAddrs>>;

fn remembered(data_dir: &Path) -> Result<Addresses, Failure> {
    let path = data_dir.join(OLD_NODES);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => String::new(),
        Err(error) => {
            let message = format!(
                "cannot read {}: {error}. Without it, kapu cannot look for a second cluster. Check its owner and its text, one \
                 address in each line. Delete it only if no node of the old cluster can ever run again",
                path.display()
            );
            return Err(Failure::new(Exit::NeedsOperator, message));
        }
    };
    let read = |line: &str| {
        let mut words = line.split_whitespace();
        let address = words.next()?.to_owned();
        let sockets = words.filter_map(|word| word.parse().ok()).collect();
        Some((address, line.ends_with(FOUND).then_some(sockets)))
    };
    Ok(text.lines().filter_map(read).collect())
}

fn store(data_dir: &Path, addresses: &Addresses) -> io::Result<()> {
    let line = |(address, found): (&String, &Option<SocketAddrs>)| {
        let sockets = String::from_iter(found.iter().flatten().map(|socket| format!(" {socket}")));
        format!("{address}{sockets}{}\n", if found.is_some() { FOUND } else { "" })
    };
    let mut file = NamedTempFile::new_in(data_dir)?;
    // The node must be able to read it, also if root has run the command.
    file.as_file().set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(String::from_iter(addresses.iter().map(line)).as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(data_dir.join(OLD_NODES))?;
    storage::file::sync_directory(data_dir)
}

/// Stores that a rival runs at `address`, which resolves to `sockets`. Earlier IP addresses stay, up to a limit: after
/// a DNS change, the rival may still have replied on an open connection.
fn mark_found(data_dir: &Path, addresses: &mut Addresses, address: &str, sockets: &SocketAddrs) {
    let found = addresses.entry(address.to_owned()).or_default();
    if found.as_ref().is_some_and(|known| sockets.is_subset(known)) {
        return;
    }
    let all = sockets.iter().chain(found.iter().flatten());
    *found = Some(all.take(limits::NAME_ADDRESSES_MAX).copied().collect());
    if let Err(error) = store(data_dir, addresses) {
        tracing::warn!("cannot write {}: {error}", data_dir.join(OLD_NODES).display());
    }
}

/// Refuses the start of a restored or recovered node that is still alone, if a rival may grant locks. Call this before
/// the node listens. Otherwise a recovered node that started earlier could find this node, and end in its place.
pub async fn check_before_listening(
    env: &Env,
    home: &Home,
    config: &ServeConfig,
    credentials: &Credentials,
) -> Result<(), Failure> {
    let mut known = remembered(&config.data_dir)?;
    // The start itself reports an interrupted recovery, and a data directory that it cannot read.
    if known.is_empty() || storage::is_recovering(env) != Ok(false) {
        return Ok(());
    }
    tracing::info!("this node was restored or recovered, and looks for a second cluster at the old addresses");
    for (address, _) in known.iter().filter(|(_, found)| found.is_some()) {
        tracing::warn!(
            "an earlier search has found a node of a second cluster at {address}; only one of the two clusters may run"
        );
    }
    let client = Client::connect_with([&config.node.client_address], credentials.clone()).await?;
    let others = &BTreeSet::from_iter(known.keys().cloned()) - &own_addresses(&config.node);
    let probes = others
        .iter()
        .map(|address| probe::find_suspect(&*env.clock, &client, &home.cluster, address));
    let suspects = Vec::from_iter(join_all(probes).await.into_iter().flatten());
    // `stored_cluster` reads the log, so it is called only if a possible rival has replied.
    if suspects.is_empty() {
        return Ok(());
    }
    let predecessors = match stored_cluster(env, home).await {
        Ok(stored) if stored.others.is_empty() => stored.predecessors,
        _ => return Ok(()),
    };
    let own = OwnCluster {
        name: &home.cluster,
        id: home.cluster_id,
        predecessors: &predecessors,
    };
    for Suspect {
        address,
        sockets,
        reply,
    } in suspects
    {
        if let Some(rival) = rival_of(&own, &reply)
            && rival.may_grant
        {
            mark_found(&config.data_dir, &mut known, address, &sockets);
            let why = explain(rival, address, &config.data_dir);
            return Err(Failure::new(Exit::NeedsOperator, why));
        }
    }
    Ok(())
}

/// Looks for rivals after a restore or a recovery, and whenever nodes of the old cluster have called this one. Call
/// this when the node listens, so that two nodes that start together cannot both miss the other.
///
/// Returns if a rival is found at the start or during the pause. A later rival is only reported, because clients may
/// hold locks here.
pub async fn watch(node: NodeHandle, data_dir: &Path, credentials: Credentials, warnings: &Warnings) -> Failure {
    let mut is_start = true;
    loop {
        let is_successor = !node.map().predecessors.is_empty();
        let is_needed = data_dir.join(OLD_NODES).exists() || is_successor && !node.foreign_callers().is_empty();
        if is_needed {
            let client = match Client::connect_with([&node.config().client_address], credentials.clone()).await {
                Ok(client) => client,
                Err(error) => return error.into(),
            };
            let prober = Prober { node: &node, client };
            let find = async |probe: &Probe| prober.find(&probe.address, probe.found_at.as_ref()).await;
            if let Err(failure) = search(&SystemClock, &node, data_dir, warnings, is_start, find).await {
                return failure;
            }
        }
        is_start = false;
        SystemClock.sleep(CHECK_EVERY).await;
    }
}

/// Looks for rivals until the pause is over, another node has joined this one, and each rival has become a member.
/// Tests replace `find`.
async fn search(
    clock: &dyn Clock,
    node: &NodeHandle,
    data_dir: &Path,
    warnings: &Warnings,
    is_start: bool,
    find: impl AsyncFn(&Probe) -> Finding,
) -> Result<(), Failure> {
    // A recovered node starts with the map of the old cluster.
    while Some(node.map().cluster) != node.cluster() {
        clock.sleep(MAP_CHECK_EVERY).await;
    }
    let addresses = match remembered(data_dir) {
        // Clients may hold locks here. The caller repeats the search.
        Err(failure) if !is_start => {
            tracing::error!("{}", failure.message);
            return Ok(());
        }
        addresses => addresses?,
    };
    let mut search = Search::new(addresses, own_addresses(node.config()));
    let start_ends = clock.now() + if is_start { START_PERIOD } else { Duration::ZERO };
    let is_alone = || node.map().nodes.len() <= 1;
    let is_paused = || node.status().pause_ms() > 0;
    let may_end = || !is_alone() && !is_paused();
    let run = async |probe: Probe| (find(&probe).await, probe);
    let mut probes = FuturesUnordered::new();
    // The disk may be so old that it does not know the nodes that still run, so its callers are probed too.
    let mut next_round = pin!(await_round(clock, node, Vec::new(), Duration::ZERO));
    while !(search.is_settled() && may_end()) {
        tokio::select! {
            biased;
            callers = &mut next_round => {
                probes.extend(search.start_round(&callers, may_end()).into_iter().map(run));
                next_round.set(await_round(clock, node, callers, CHECK_EVERY));
            }
            Some((finding, probe)) = probes.next() => {
                if let Finding::Rival { rival, at, ref sockets } = finding {
                    mark_found(data_dir, &mut search.known, &probe.address, sockets);
                    let why = explain(rival, &probe.address, data_dir);
                    // At the start, a rival ends this node even without a pause. Two nodes that start together both
                    // pass the earlier check.
                    let is_at_start = probe.is_first && at < start_ends;
                    if rival.may_grant && is_alone() && (is_at_start || is_paused()) {
                        return Err(Failure::new(Exit::NeedsOperator, why));
                    }
                    tracing::error!("{why}");
                } else if let Finding::Moved { rival, socket } = finding {
                    tracing::error!("{}", explain(rival, &socket.to_string(), data_dir));
                }
                search.record(probe, finding);
                warnings.set(Topic::SecondCluster, search.warning().as_deref());
            }
        }
    }
    // If the file stays, the next search deletes it.
    drop(fs::remove_file(data_dir.join(OLD_NODES)));
    Ok(())
}

/// Returns the foreign callers after `delay`, or as soon as they differ from `known`: a short pause may be over before.
async fn await_round(clock: &dyn Clock, node: &NodeHandle, known: Vec<String>, delay: Duration) -> Vec<String> {
    let deadline = clock.now() + delay;
    while clock.now() < deadline && node.foreign_callers() == known {
        clock.sleep(CALLERS_CHECK_EVERY).await;
    }
    node.foreign_callers()
}

/// Tells the operator about a `rival`, and what to do.
fn explain(Rival { kind, .. }: Rival, address: &str, data_dir: &Path) -> String {
    format!(
        "this node was restored or recovered, but {kind} runs at {address}, and both may grant the same locks. Keep the cluster \
         that your clients have used last. Stop the other one, and disable its service. If both have ended, start only one of them \
         again. {IF_BOTH_GRANTED}. When you no longer need the data of the stopped \
         cluster, add its machines with empty data directories and --join. Only if no client can ever reach both: \
         block the other cluster at the peer port of this node, delete the file {}, and start this node again",
        data_dir.join(OLD_NODES).display()
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::clock::paused;
    use crate::config::NodeConfig;
    use crate::network::MemoryNetwork;
    use crate::service;
    use crate::types::{FencingToken, NodeId};

    /// Runs the search of a single node without a pause. The probe of one old address hangs. At the other one, a rival
    /// runs from `appears` on, and each probe `takes` some time. Returns whether the node ends; otherwise it warns.
    async fn ends_the_node(appears: Duration, takes: Duration) -> bool {
        let (clock, warnings, directory) = (paused::clock(), Warnings::default(), tempfile::tempdir().unwrap());
        let addresses = ["hung:1", "rival:1"].map(|address| (address.to_owned(), None));
        store(directory.path(), &addresses.into()).unwrap();
        let config = NodeConfig::voter(NodeId(1), &[(NodeId(1), "own:1".to_owned())].into());
        let env = Env {
            clock: Arc::clone(&clock),
            ..Env::memory(&MemoryNetwork::default()).unwrap()
        };
        let node = service::start(env, config, FencingToken(1)).await.unwrap();
        let find = async |probe: &Probe| {
            if probe.address == "hung:1" {
                std::future::pending::<()>().await;
            }
            clock.sleep(takes).await;
            match clock.now() < appears {
                true => Finding::NoRival,
                false => Finding::Rival {
                    rival: Rival {
                        kind: "a rival",
                        may_grant: true,
                    },
                    at: clock.now(),
                    sockets: BTreeSet::new(),
                },
            }
        };
        let (node, mut findings) = (node.handle(), warnings.findings.subscribe());
        tokio::select! {
            biased;
            ended = search(&*clock, &node, directory.path(), &warnings, true, find) => {
                assert!(ended.unwrap_err().message.contains("a rival runs at rival:1"));
                true
            }
            _ = findings.wait_for(|findings| !findings.warnings.is_empty()) => false,
            () = clock.sleep(appears + takes + 2 * CHECK_EVERY) => panic!("the rival was not found"),
        }
    }

    /// Symptom: two clusters granted the same locks until the lookup of a third address had ended.
    #[tokio::test(start_paused = true)]
    async fn a_probe_that_hangs_delays_no_other() {
        assert!(ends_the_node(Duration::ZERO, Duration::ZERO).await);
        assert!(
            !ends_the_node(CHECK_EVERY, Duration::ZERO).await,
            "a later rival is only reported"
        );
    }

    /// Symptom: a rival was never found, because each lookup of its name took more than 5 s. Without any limit, a
    /// node that had granted locks for half a minute ended, and the rival that had just started ran on.
    #[tokio::test(start_paused = true)]
    async fn a_slow_probe_finds_a_rival_but_ends_the_node_only_at_its_start() {
        assert!(ends_the_node(Duration::ZERO, probe::LOOKUP_MAX).await);
        assert!(!ends_the_node(Duration::ZERO, 3 * START_PERIOD).await);
    }

    /// Symptom: the node was restarted while its rival was down, and then stopped looking for it. After a restart
    /// without DNS, it did not find a rival that ran.
    #[test]
    fn the_file_remembers_where_a_rival_was_found() {
        let directory = tempfile::tempdir().unwrap();
        let sockets =
            |ports: std::ops::Range<u16>| SocketAddrs::from_iter(ports.map(|port| ([127, 0, 0, 1], port).into()));
        let mut addresses = Addresses::from([("a:1".to_owned(), None)]);
        for (address, ports) in [("b:1", 1..2), ("b:1", 2..3), ("b:1", 0..0), ("c:1", 1..1000)] {
            mark_found(directory.path(), &mut addresses, address, &sockets(ports));
        }
        assert_eq!((&addresses["a:1"], &addresses["b:1"]), (&None, &Some(sockets(1..3))));
        assert_eq!(addresses["c:1"].iter().flatten().count(), limits::NAME_ADDRESSES_MAX);
        assert_eq!(remembered(directory.path()).unwrap(), addresses);
        let metadata = fs::metadata(directory.path().join(OLD_NODES)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o644);
    }
}
