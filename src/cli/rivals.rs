//! The search for a rival of a restored or recovered cluster.
//!
//! A rival is another cluster with the same name, at the addresses of the old nodes. It would grant the same locks. It
//! may be the old cluster, an empty one that its nodes have founded, or a second new one. An operator may restore or
//! recover on all machines before any of them runs, so the new node looks again before it starts, and while it runs.

mod look;
mod old_cluster;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::{self, FuturesUnordered};
use tempfile::NamedTempFile;

use self::look::{Finding, OwnCluster, Rival, Sockets, ask, look_at, own_addresses, resolve, rival_of};
pub use self::old_cluster::OldCluster;
use crate::cli::exit::{Exit, Failure};
use crate::cli::settings::ServeConfig;
use crate::cli::warnings::Warnings;
use crate::client::Client;
use crate::clock::{Clock, SystemClock};
use crate::env::Env;
use crate::node::{NodeHandle, stored_cluster};
use crate::security::Credentials;
use crate::status::Topic;
use crate::storage::{self, Home};

/// The file in the new data directory with the addresses.
const OLD_NODES: &str = "old-nodes";
/// Marks a line of that file: a rival was found at this address.
const FOUND: &str = " found";
const IF_BOTH_GRANTED: &str = "If both have granted locks, see \"Two clusters have run\" in OPERATIONS.md";
/// How long a start waits for DNS. A resolver asks its second server after 5 s.
const LOOKUP_MAX: Duration = Duration::from_secs(8);
const CHECK_EVERY: Duration = Duration::from_secs(5);
const CALLERS_CHECK_EVERY: Duration = Duration::from_millis(100);
const MAP_CHECK_EVERY: Duration = Duration::from_millis(10);

/// For each address, whether a rival was found there. One that does not reply any more may return.
type Addresses = BTreeMap<String, bool>;

fn remembered(data_dir: &Path) -> Addresses {
    let text = fs::read_to_string(data_dir.join(OLD_NODES)).unwrap_or_default();
    let read = |line: &str| Some((line.split_whitespace().next()?.to_owned(), line.ends_with(FOUND)));
    text.lines().filter_map(read).collect()
}

fn store(data_dir: &Path, addresses: &Addresses) -> io::Result<()> {
    let line = |(address, found): (&String, &bool)| format!("{address}{}\n", if *found { FOUND } else { "" });
    let mut file = NamedTempFile::new_in(data_dir)?;
    // The node must be able to read it, also if root has run the command.
    file.as_file().set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(String::from_iter(addresses.iter().map(line)).as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file.persist(data_dir.join(OLD_NODES)).map(drop)?)
}

fn mark_found(data_dir: &Path, addresses: &mut Addresses, address: &str) {
    if addresses.insert(address.to_owned(), true) != Some(true)
        && let Err(error) = store(data_dir, addresses)
    {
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
    let mut known = remembered(&config.data_dir);
    // The start itself reports an interrupted recovery, and a data directory that it cannot read.
    if known.is_empty() || storage::is_recovering(env) != Ok(false) {
        return Ok(());
    }
    tracing::info!("this node was restored or recovered, and looks for a second cluster at the old addresses");
    for (address, _) in known.iter().filter(|(_, found)| **found) {
        tracing::warn!(
            "an earlier search has found a node of a second cluster at {address}; only one of the two clusters may run"
        );
    }
    let client = Client::connect_with([&config.node.client_address], credentials.clone()).await?;
    let others = &BTreeSet::from_iter(known.keys().cloned()) - &own_addresses(&config.node);
    let ask_one = async |address: String| {
        let sockets = in_time(&*env.clock, &address, resolve(&address)).await;
        let reply = ask(&client, &home.cluster, &address, &sockets).await?;
        Some((address, reply))
    };
    let replies = Vec::from_iter(join_all(others.into_iter().map(ask_one)).await.into_iter().flatten());
    // `stored_cluster` reads the log, so it is called only if a possible rival has replied.
    if replies.is_empty() {
        return Ok(());
    }
    let predecessors = match stored_cluster(env, home).await {
        Ok(stored) if stored.others.is_empty() => stored.predecessors,
        _ => return Ok(()),
    };
    let own = OwnCluster {
        id: home.cluster_id,
        predecessors: &predecessors,
    };
    for (address, reply) in replies {
        if let Some(rival) = rival_of(&own, &reply)
            && rival.may_grant
        {
            mark_found(&config.data_dir, &mut known, &address);
            let why = explain(rival, &address, &config.data_dir);
            return Err(Failure::new(Exit::NeedsOperator, why));
        }
    }
    Ok(())
}

/// The result of `lookup`, or nothing after [`LOOKUP_MAX`].
async fn in_time(clock: &dyn Clock, address: &str, lookup: impl Future<Output = Sockets>) -> Sockets {
    tokio::select! {
        biased;
        sockets = lookup => sockets,
        () = clock.sleep(LOOKUP_MAX) => {
            tracing::warn!(
                "DNS is slow for {address}, so this node may find a second cluster there too late; make sure that none runs"
            );
            Sockets::new()
        }
    }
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
            let look = async |address: &str, was_found| look_at(&node, &client, address, was_found).await;
            if let Err(failure) = search(&SystemClock, &node, data_dir, warnings, is_start, look).await {
                return failure;
            }
        }
        is_start = false;
        SystemClock.sleep(CHECK_EVERY).await;
    }
}

/// Looks for rivals until the pause is over, another node has joined this one, and each rival has become a member.
///
/// A round starts a `look` at each address, unless the last one still runs. No round waits for its looks, so a slow
/// name delays no other.
async fn search(
    clock: &dyn Clock,
    node: &NodeHandle,
    data_dir: &Path,
    warnings: &Warnings,
    mut is_start: bool,
    look: impl AsyncFn(&str, bool) -> Finding,
) -> Result<(), Failure> {
    // A recovered node starts with the map of the old cluster.
    while Some(node.map().cluster) != node.cluster() {
        clock.sleep(MAP_CHECK_EVERY).await;
    }
    let (mut known, own) = (remembered(data_dir), own_addresses(node.config()));
    let mut findings = BTreeMap::from_iter(own.into_iter().map(|address| (address, Finding::ThisNode)));
    let (mut looks, mut running) = (FuturesUnordered::new(), BTreeSet::new());
    let look = async |address: String, was_found, is_first| (look(&address, was_found).await, address, is_first);
    let is_alone = || node.map().nodes.len() <= 1;
    let is_paused = || node.status().pause_seconds() > 0;
    loop {
        // The disk may be so old that it does not know the nodes that still run.
        let callers = node.foreign_callers();
        let addresses = BTreeSet::from_iter(known.keys().chain(&callers).cloned());
        findings.retain(|address, finding| addresses.contains(address) || *finding == Finding::ThisNode);
        for address in &addresses {
            if findings.get(address) != Some(&Finding::ThisNode) && running.insert(address.clone()) {
                looks.push(look(address.clone(), known.get(address) == Some(&true), is_start));
            }
        }
        is_start = false;
        let next_round = await_next_round(clock, node, &callers);
        let mut ended = pin!(looks.by_ref().chain(stream::pending()).take_until(next_round));
        loop {
            let is_harmless = |address| match findings.get(address) {
                Some(Finding::ThisNode | Finding::Member) => true,
                Some(Finding::Nothing) => known.get(address) != Some(&true),
                Some(Finding::Rival(_)) | None => false,
            };
            if !is_alone() && !is_paused() && addresses.iter().chain(known.keys()).all(is_harmless) {
                // If the file stays, the next search deletes it.
                drop(fs::remove_file(data_dir.join(OLD_NODES)));
                return Ok(());
            }
            let Some((finding, address, is_first)) = ended.next().await else {
                break;
            };
            if let Finding::Rival(rival) = finding {
                mark_found(data_dir, &mut known, &address);
                let why = explain(rival, &address, data_dir);
                // The first look ends this node even without a pause. Two nodes that start together both pass the
                // earlier check.
                if rival.may_grant && is_alone() && (is_first || is_paused()) {
                    return Err(Failure::new(Exit::NeedsOperator, why));
                }
                tracing::error!("{why}");
            }
            running.remove(&address);
            findings.insert(address, finding);
            warnings.set(Topic::SecondCluster, warning(&findings).as_deref());
        }
    }
}

fn warning(findings: &BTreeMap<String, Finding>) -> Option<String> {
    findings.iter().find_map(|(address, finding)| match finding {
        Finding::Rival(Rival { kind, .. }) => Some(format!(
            "{kind} runs at {address}, and may grant the same locks; see the log"
        )),
        _ => None,
    })
}

/// A node that is not among the `callers` is asked at once: a short pause may be over before [`CHECK_EVERY`].
async fn await_next_round(clock: &dyn Clock, node: &NodeHandle, callers: &[String]) {
    let deadline = clock.now() + CHECK_EVERY;
    while clock.now() < deadline && node.foreign_callers() == callers {
        clock.sleep(CALLERS_CHECK_EVERY).await;
    }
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
    use std::cell::Cell;

    use super::*;
    use crate::clock::paused;
    use crate::config::NodeConfig;
    use crate::network::MemoryNetwork;
    use crate::service;
    use crate::types::{FencingToken, NodeId};

    const RIVAL: Finding = Finding::Rival(Rival {
        kind: "a rival",
        may_grant: true,
    });

    /// The search of a single node without a pause, at its start. Its old addresses are `fast:1` and `slow:1`.
    async fn search_with(warnings: &Warnings, look: impl AsyncFn(&str, bool) -> Finding) -> Result<(), Failure> {
        let directory = tempfile::tempdir().unwrap();
        let addresses = ["fast:1", "slow:1"].map(|address| (address.to_owned(), false));
        store(directory.path(), &addresses.into()).unwrap();
        let config = NodeConfig::voter(NodeId(1), &[(NodeId(1), "own:1".to_owned())].into());
        let env = Env {
            clock: paused::clock(),
            ..Env::memory(&MemoryNetwork::default()).unwrap()
        };
        let node = service::start(env, config, FencingToken(1)).await.unwrap();
        search(
            &*paused::clock(),
            &node.handle(),
            directory.path(),
            warnings,
            true,
            look,
        )
        .await
    }

    /// Symptom: a node started beside a rival, because DNS did not reply for another address.
    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_hangs_delays_the_start_only_up_to_its_limit() {
        assert!(
            in_time(&*paused::clock(), "slow:1", std::future::pending())
                .await
                .is_empty()
        );
    }

    /// Symptom: two clusters granted the same locks until the lookup of a third address had ended.
    #[tokio::test(start_paused = true)]
    async fn a_look_that_hangs_delays_no_other_and_is_not_repeated() {
        let (warnings, fast, slow) = (Warnings::default(), Cell::new(0), Cell::new(0));
        let look = async |address: &str, _| {
            let count = if address == "slow:1" { &slow } else { &fast };
            match (address, count.replace(count.get() + 1)) {
                ("slow:1", _) => std::future::pending().await,
                (_, 0 | 1) => Finding::Nothing,
                _ => RIVAL,
            }
        };
        let mut findings = warnings.findings.subscribe();
        tokio::select! {
            biased;
            ended = search_with(&warnings, look) => panic!("a later rival is only reported: {ended:?}"),
            _ = findings.wait_for(|findings| !findings.warnings.is_empty()) => {}
            () = paused::clock().sleep(10 * CHECK_EVERY) => panic!("no warning"),
        }
        assert_eq!((fast.get(), slow.get()), (3, 1));
    }

    /// Symptom: a rival was never found, because each lookup of its name took longer than the limit.
    #[tokio::test(start_paused = true)]
    async fn a_rival_ends_the_node_however_long_the_first_look_takes() {
        let look = async |address: &str, _| {
            if address == "fast:1" {
                return Finding::Nothing;
            }
            paused::clock().sleep(3 * LOOKUP_MAX).await;
            RIVAL
        };
        let warnings = Warnings::default();
        let failure = tokio::select! {
            biased;
            ended = search_with(&warnings, look) => ended.unwrap_err(),
            () = paused::clock().sleep(10 * LOOKUP_MAX) => panic!("the node still runs"),
        };
        assert!(failure.message.contains("a rival runs at slow:1"), "{failure:?}");
    }

    /// Symptom: the node was restarted while its rival was down, and then stopped looking for it.
    #[test]
    fn the_file_remembers_where_a_rival_was_found() {
        let directory = tempfile::tempdir().unwrap();
        let addresses = Addresses::from([("a:1".to_owned(), false), ("b:1".to_owned(), true)]);
        store(directory.path(), &addresses).unwrap();
        assert_eq!(remembered(directory.path()), addresses);
        let metadata = fs::metadata(directory.path().join(OLD_NODES)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o644);
    }
}
