//! The search for a rival of a restored or recovered cluster.
//!
//! A rival is another cluster with the same name, at the addresses of the old nodes. It would grant the same locks. It
//! may be the old cluster, an empty one that its nodes have founded, or a second new one. An operator may restore or
//! recover on all machines before any of them runs, so the new node looks again before it starts, and while it runs.

mod old_cluster;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt as _};
use tempfile::NamedTempFile;
use tokio::net::lookup_host;

pub use self::old_cluster::OldCluster;
use crate::cli::exit::{Exit, Failure};
use crate::cli::settings::ServeConfig;
use crate::cli::warnings::Warnings;
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::config::NodeConfig;
use crate::env::Env;
use crate::error::CallError;
use crate::map::ClusterMap;
use crate::node::{NodeHandle, stored_cluster};
use crate::security::Credentials;
use crate::status::{NodeStatus, Topic};
use crate::storage::{self, Home};
use crate::types::ClusterId;
use crate::wire::ONLY_FOR_PEERS;

/// The file in the new data directory with the addresses.
const OLD_NODES: &str = "old-nodes";
/// Marks a line of that file: a rival was found at this address.
const FOUND: &str = " found";
const IF_BOTH_GRANTED: &str = "If both have granted locks, see \"Two clusters have run\" in OPERATIONS.md";
/// How long a search waits for DNS. So this also limits the delay of a start.
const LOOKUP_MAX: Duration = Duration::from_secs(5);
/// A lookup that takes longer leaves too little time for a status request.
const LOOKUP_SLOW: Duration = Duration::from_millis(500);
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

/// A node does not say its name if it has other certificates, or at its peer port. Then it counts as a rival.
fn may_be_rival(name: &str, reply: &Result<NodeStatus, CallError>) -> bool {
    match reply {
        Ok(found) => found.cluster == name && found.cluster_id != ClusterId::default(),
        Err(error) => error.unauthenticated().is_some() || error.reason() == ONLY_FOR_PEERS,
    }
}

async fn resolve(address: &str) -> BTreeSet<SocketAddr> {
    lookup_host(address).await.into_iter().flatten().collect()
}

/// Whether `address` leads to a node of `map`.
async fn is_member(map: &ClusterMap, address: &str) -> bool {
    if map.nodes.values().any(|node| node.client_address == address) {
        return true;
    }
    // A node that is alone may not listen at its peer address.
    if map.nodes.len() <= 1 {
        return false;
    }
    // A peer port does not name its cluster, and the map may have another name for its host.
    let sockets = resolve(address).await;
    for node in map.nodes.values() {
        if node.peer_address == address || !resolve(&node.peer_address).await.is_disjoint(&sockets) {
            return true;
        }
    }
    false
}

fn own_addresses(config: &NodeConfig) -> BTreeSet<String> {
    let peer = config.peer_listen.is_some().then_some(&config.peer_address);
    peer.into_iter().chain([&config.client_address]).cloned().collect()
}

/// Whether `address` is another name for one of `own`.
async fn is_alias(own: &BTreeSet<String>, address: &str) -> bool {
    let sockets = resolve(address).await;
    for own in own {
        if !resolve(own).await.is_disjoint(&sockets) {
            return true;
        }
    }
    false
}

/// Requests the status at `address`; `None` if that is not valid.
///
/// A status request has little time for DNS. So the name is looked up before, which fills the cache of the resolver, if
/// there is one. Tests replace `look_up`.
async fn ask(
    client: &Client,
    address: String,
    look_up: impl Future<Output = BTreeSet<SocketAddr>>,
) -> Option<(String, Result<NodeStatus, CallError>)> {
    let (by_name, began) = (client.at([&address]).ok()?, SystemClock.now());
    let sockets = tokio::select! {
        biased;
        sockets = look_up => sockets,
        () = SystemClock.sleep(LOOKUP_MAX) => BTreeSet::new(),
    };
    let is_slow = SystemClock.now().saturating_sub(began) > LOOKUP_SLOW;
    let (_, reply) = by_name.administrator().status().await.pop()?;
    if is_slow && reply.is_err() {
        // A certificate may not be valid for the numeric address, so a refusal there says nothing.
        if let Ok(by_number) = client.at(sockets.iter().map(SocketAddr::to_string))
            && let Some(found) = by_number
                .administrator()
                .status()
                .await
                .into_iter()
                .find_map(|(_, reply)| reply.ok())
        {
            return Some((address, Ok(found)));
        }
        tracing::warn!(
            "DNS is slow for {address}, so this node may miss a second cluster there; make sure that none runs"
        );
    }
    Some((address, reply))
}

/// Asks all `addresses` at the same time, and returns each reply as it arrives, so that a slow name delays no other.
fn ask_all(
    client: &Client,
    addresses: BTreeSet<String>,
) -> impl Stream<Item = (String, Result<NodeStatus, CallError>)> + Unpin {
    let ask_one = |address: String| ask(client, address.clone(), async move { resolve(&address).await });
    FuturesUnordered::from_iter(addresses.into_iter().map(ask_one)).filter_map(std::future::ready)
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
    let replies: BTreeMap<_, _> = ask_all(&client, others).collect().await;
    // `stored_cluster` reads the log, so it is called only if a possible rival has replied.
    if !replies.values().any(|reply| may_be_rival(&home.cluster, reply)) {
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
    for (address, reply) in replies {
        if let Some((rival, may_grant)) = rival_of(&own, &reply)
            && may_grant
        {
            mark_found(&config.data_dir, &mut known, &address);
            let why = explain(rival, &address, &config.data_dir);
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
        if is_needed && let Err(failure) = search(&node, data_dir, credentials.clone(), warnings, is_start).await {
            return failure;
        }
        is_start = false;
        SystemClock.sleep(CHECK_EVERY).await;
    }
}

/// Looks for rivals until the pause is over, another node has joined this one, and each rival has become a member.
async fn search(
    node: &NodeHandle,
    data_dir: &Path,
    credentials: Credentials,
    warnings: &Warnings,
    is_start: bool,
) -> Result<(), Failure> {
    let mut known = remembered(data_dir);
    let config = node.config();
    let client = Client::connect_with([&config.client_address], credentials).await?;
    // A recovered node starts with the map of the old cluster.
    while Some(node.map().cluster) != node.cluster() {
        SystemClock.sleep(MAP_CHECK_EVERY).await;
    }
    let mut own_addresses = own_addresses(config);
    let is_paused = || node.status().pause_seconds() > 0;
    for round in 0_u64.. {
        // The disk may be so old that it does not know the nodes that still run.
        let callers = node.foreign_callers();
        let addresses = BTreeSet::from_iter(known.keys().chain(&callers).cloned());
        let (status, next_round) = (node.brief_status(), SystemClock.now() + CHECK_EVERY);
        let own = OwnCluster {
            name: &status.cluster,
            id: status.cluster_id,
            predecessors: &status.predecessors,
        };
        let (mut replies, mut warning) = (ask_all(&client, &addresses - &own_addresses), None);
        while let Some((address, reply)) = &replies.next().await {
            let Some((rival, may_grant)) = rival_of(&own, reply) else {
                continue;
            };
            // This node may have refused its own request: at its peer port, or with --access and without TLS.
            if reply.is_err() && is_alias(&own_addresses, address).await {
                own_addresses.insert(address.clone());
                continue;
            }
            let map = node.map();
            if is_member(&map, address).await {
                continue;
            }
            mark_found(data_dir, &mut known, address);
            let why = explain(rival, address, data_dir);
            // In the first round, a rival ends this node even without a pause. Two nodes that start together both pass
            // the earlier check.
            if may_grant && map.nodes.len() <= 1 && (is_start && round == 0 || is_paused()) {
                return Err(Failure::new(Exit::NeedsOperator, why));
            }
            tracing::error!("{why}");
            warning = Some(format!(
                "{rival} runs at {address}, and may grant the same locks; see the log"
            ));
        }
        warnings.set(Topic::SecondCluster, warning.as_deref());
        let map = node.map();
        let mut is_over = map.nodes.len() > 1 && !is_paused();
        for (address, found) in &known {
            is_over = is_over && (!found || is_member(&map, address).await);
        }
        if is_over {
            break;
        }
        await_next_round(node, &callers, next_round).await;
    }
    // If the file stays, the next search deletes it.
    drop(fs::remove_file(data_dir.join(OLD_NODES)));
    Ok(())
}

/// A node that is not among the `callers` is asked at once: a short pause may be over before [`CHECK_EVERY`].
async fn await_next_round(node: &NodeHandle, callers: &[String], deadline: Duration) {
    while SystemClock.now() < deadline && node.foreign_callers() == callers {
        SystemClock.sleep(CALLERS_CHECK_EVERY).await;
    }
}

/// Tells the operator about a `rival`, and what to do.
fn explain(rival: &str, address: &str, data_dir: &Path) -> String {
    format!(
        "this node was restored or recovered, but {rival} runs at {address}, and both may grant the same locks. Keep the cluster \
         that your clients have used last. Stop the other one, and disable its service. If both have ended, start only one of them \
         again. {IF_BOTH_GRANTED}. When you no longer need the data of the stopped \
         cluster, add its machines with empty data directories and --join. Only if no client can ever reach both: \
         block the other cluster at the peer port of this node, delete the file {}, and start this node again",
        data_dir.join(OLD_NODES).display()
    )
}

/// The restored or recovered cluster that this node belongs to.
struct OwnCluster<'a> {
    name: &'a str,
    id: ClusterId,
    predecessors: &'a [ClusterId],
}

/// What kind of rival has sent `reply`, and whether it may grant locks now.
fn rival_of(own: &OwnCluster, reply: &Result<NodeStatus, CallError>) -> Option<(&'static str, bool)> {
    if !may_be_rival(own.name, reply) {
        return None;
    }
    Some(match reply {
        Ok(found) if found.cluster_id == own.id => return None,
        Ok(found) if found.replicas().any(|replica| replica.leader.is_some()) => {
            ("another cluster with its name", true)
        }
        // One old node that has booted again must not stop the new cluster.
        Ok(found) => (
            "a node of another cluster with its name",
            !own.predecessors.contains(&found.cluster_id),
        ),
        // It may be harmless, but its reply is the same as that of a second cluster.
        Err(error) if error.reason() == ONLY_FOR_PEERS => ("a second cluster, or a single old or empty node,", true),
        Err(_) => ("a node of an unknown cluster, which refuses this one,", true),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::MapNode;
    use crate::types::NodeId;

    /// Symptom: a node that had joined at its old peer port, under a host name, was reported as a rival for ever.
    #[tokio::test]
    async fn a_member_is_recognized_at_its_peer_port_under_any_name() {
        let node = |address: &str| MapNode {
            peer_address: address.to_owned(),
            ..MapNode::default()
        };
        let mut map = ClusterMap::default();
        map.nodes.insert(NodeId(1), node("127.0.0.1:1"));
        assert!(!is_member(&map, "127.0.0.1:1").await, "it may have no peer port");
        map.nodes.insert(NodeId(2), node("localhost:2"));
        assert!(is_member(&map, "127.0.0.1:2").await);
        assert!(!is_member(&map, "127.0.0.1:3").await);
    }

    /// Symptom: a node started beside a rival, because DNS did not reply for another address.
    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_hangs_ends_at_its_limit() {
        let client = Client::connect(["127.0.0.1:3"]).await.unwrap();
        let reply = ask(&client, "127.0.0.1:1".to_owned(), std::future::pending()).await;
        assert!(matches!(reply, Some((_, Err(_)))));
    }

    /// Symptom: each lookup of the name of a rival took 2 s, so the status request never reached it.
    #[tokio::test(start_paused = true)]
    async fn a_name_with_slow_lookups_is_also_asked_at_its_numeric_address() {
        let rival = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let look_up = async {
            SystemClock.sleep(2 * LOOKUP_SLOW).await;
            BTreeSet::from([rival.local_addr().unwrap()])
        };
        let client = Client::connect(["127.0.0.1:3"]).await.unwrap();
        ask(&client, "127.0.0.1:1".to_owned(), look_up).await;
        assert!(rival.into_std().unwrap().accept().is_ok());
    }

    #[tokio::test]
    async fn this_node_is_recognized_under_any_name() {
        let own = BTreeSet::from(["localhost:1".to_owned(), "localhost:2".to_owned()]);
        assert!(is_alias(&own, "127.0.0.1:2").await);
        assert!(!is_alias(&own, "127.0.0.1:3").await);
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
