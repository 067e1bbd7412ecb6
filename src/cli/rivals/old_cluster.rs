//! The check of `kapu restore` and `kapu recover`: no rival may run at the addresses of the old cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use rustix::io::Errno;
use tokio::net::TcpStream;

use super::probe::{Reply, may_be_rival, replies, resolve_in_time};
use super::{IF_BOTH_GRANTED, IF_UNCHECKED, remembered, store};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::config::{CLIENT_ADDRESS_DEFAULT, PEER_ADDRESS_DEFAULT};
use crate::error::CallError;
use crate::limits::CONNECT_TIMEOUT;
use crate::node::KnownAddresses;
use crate::security::Credentials;
use crate::status::NodeStatus;
use crate::types::{ClusterId, NodeId};

/// The cluster that is being replaced.
pub struct OldCluster<'a> {
    pub name: &'a str,
    pub id: ClusterId,
    pub predecessors: &'a [ClusterId],
    /// The nodes that must not run.
    pub nodes: BTreeMap<NodeId, KnownAddresses>,
    /// The node that a recovery keeps.
    pub recovered: Option<KnownAddresses>,
    /// The data directory of the new cluster.
    pub data_dir: &'a Path,
    /// What to do if one of its nodes runs.
    pub advice: &'a str,
}

impl OldCluster<'_> {
    fn members(&self) -> impl Iterator<Item = &KnownAddresses> {
        self.nodes.values().chain(&self.recovered)
    }

    /// The client addresses, and the peer address of each node that has no client address of its own.
    fn addresses(&self) -> Result<BTreeSet<String>, Failure> {
        // After a first recovery, only the file has the addresses of the lost nodes.
        let mut addresses = BTreeSet::from_iter(remembered(self.data_dir)?.into_keys());
        for KnownAddresses { client, peer } in self.nodes.values() {
            let is_shared = self.members().filter(|node| node.client == *client).count() > 1;
            addresses.extend((!client.is_empty()).then(|| client.clone()));
            addresses.extend((client.is_empty() || is_shared).then(|| peer.clone()));
        }
        Ok(addresses)
    }

    /// Checks that no rival runs at the addresses of its nodes.
    pub async fn check_stopped(&self, credentials: Credentials) -> Result<(), Failure> {
        for (node, KnownAddresses { client, peer }) in &self.nodes {
            if client.is_empty() {
                note(format_args!(
                    "WARNING: only the peer address of node {node} is known, {peer}. If that node runs without it, kapu cannot find it, and two \
                     clusters may grant the same locks. With TLS, that address replies only if you give the --tls-dir of a node"
                ));
            }
        }
        let addresses = Vec::from_iter(self.addresses()?);
        if addresses.is_empty() {
            return Ok(());
        }
        note(format_args!(
            "checking whether the other nodes run: {}",
            addresses.join(", ")
        ));
        // This endpoint is never called: each request names its own. An old address may be invalid.
        let client = Client::connect_with([CLIENT_ADDRESS_DEFAULT], credentials).await?;
        let harmless = self.check_all(&client, &addresses).await?;
        // A client address may be wrong, or blocked for this machine. Raft keeps the peer addresses right.
        let mut peers = Vec::new();
        for KnownAddresses { client: address, peer } in
            self.nodes.values().filter(|node| !addresses.contains(&node.peer))
        {
            let mut replies = harmless.get(address).into_iter().flatten();
            if !replies.any(|found| self.may_listen_at(found, peer)) {
                peers.push(peer.clone());
            } else if connect(peer).await.is_ok() {
                note(format_args!(
                    "WARNING: a process listens at the old peer address {peer}. It seems to be the new or unrelated node at {address}. If it is an \
                     old node, stop it; otherwise two clusters may grant the same locks"
                ));
            }
        }
        // A node that is alone has this address also without a peer port. Another cluster may listen there.
        peers.retain(|peer| self.members().count() > 1 || peer != PEER_ADDRESS_DEFAULT);
        self.check_all(&client, &peers).await.map(drop)
    }

    /// Whether the harmless node `found` may have taken over the peer address of an old node. A node without a cluster
    /// might not report its own. If it has the old cluster name, it counts as the old machine with an empty disk.
    fn may_listen_at(&self, found: &NodeStatus, peer_address: &str) -> bool {
        let own = found.nodes.iter().find(|info| info.node == found.node_id);
        own.map_or(found.cluster == self.name, |own| own.peer_address == peer_address)
    }

    /// Checks that no rival runs at `addresses`. Returns the harmless nodes at each of them.
    async fn check_all(
        &self,
        client: &Client,
        addresses: &[String],
    ) -> Result<BTreeMap<String, Vec<NodeStatus>>, Failure> {
        let check = async |address: &String| match self.check(client, address).await {
            Ok(harmless) => Ok((address.clone(), harmless)),
            Err(why) => Err(Failure::new(Exit::No, format_args!("no data was changed: {why}"))),
        };
        join_all(addresses.iter().map(check)).await.into_iter().collect()
    }

    /// The harmless nodes that reply at `address`. Warns if DNS fails. The error is the reason to refuse the command:
    /// a rival or a hung process runs there.
    async fn check(&self, client: &Client, address: &str) -> Result<Vec<NodeStatus>, String> {
        let sockets = resolve_in_time(&SystemClock, address).await.unwrap_or_default();
        let replies: BTreeMap<_, _> = replies(client, address, &sockets).collect().await;
        if let Some(reply) = replies.values().find(|reply| may_be_rival(self.name, reply)) {
            return Err(self.describe(address, reply));
        }
        if sockets.is_empty() {
            note(format_args!(
                "WARNING: DNS is slow or gives no address for {address}, so kapu cannot check it. {IF_UNCHECKED}"
            ));
        }
        let harmless = Vec::from_iter(replies.values().flatten().cloned());
        for (endpoint, error) in failed_endpoints(address, replies) {
            match connect(&endpoint).await {
                Ok(()) => {
                    return Err(format!(
                        "a process at {address} accepts connections, but does not reply as a node ({}). A node that hangs may return, and continue the old cluster. \
                     If it belongs to a cluster that was already recovered or restored, keep that cluster. Otherwise end that process, and run this command again",
                        error.reason()
                    ));
                }
                Err(cause) if harmless.is_empty() && is_local_failure(&cause) => note(format_args!(
                    "WARNING: this machine cannot send to {endpoint} ({cause}), so kapu cannot check it. {IF_UNCHECKED}"
                )),
                Err(_) => {}
            }
        }
        Ok(harmless)
    }

    fn describe(&self, address: &str, reply: &Reply) -> String {
        let found = match reply {
            Ok(found) => found,
            Err(error) => {
                return format!(
                    "a node runs at {address}, and its cluster is not known: {}. Its log shows the cluster id; that of the old cluster is {}. If that \
                     node was already recovered or restored, add this machine to its cluster, with an empty data directory and --join. If it belongs to an \
                     unrelated cluster, stop it while this command runs. Otherwise the old cluster may still run. {}",
                    error.reason(),
                    self.id,
                    self.advice
                );
            }
        };
        let (node, cluster) = (found.node_id, found.cluster_id);
        if cluster == self.id {
            format!("node {node} of the old cluster runs at {address}. {}", self.advice)
        } else if found.predecessors.contains(&self.id) {
            format!(
                "the cluster was already recovered or restored as {cluster}. Add this machine to it, with an empty data directory: kapu serve --join {address}"
            )
        } else if let Some(relation) = self.relation_to(found) {
            format!(
                "node {node} of cluster {cluster} runs at {address}. This data belongs to cluster {}. {relation}. If your clients have used the running \
                 cluster last, keep it, and add this machine with an empty data directory and --join. Otherwise stop all its nodes, and run this \
                 command again. {IF_BOTH_GRANTED}",
                self.id
            )
        } else {
            format!(
                "another cluster with the same name, {cluster}, runs at {address}. If the old nodes have founded it on empty disks, stop all of them, and move their data directories away"
            )
        }
    }

    /// How an earlier recovery or restore connects this cluster with that of `found`.
    fn relation_to(&self, found: &NodeStatus) -> Option<&'static str> {
        if self.predecessors.contains(&found.cluster_id) {
            return Some("It was recovered or restored from the running cluster");
        }
        let has_same_origin = found.predecessors.iter().any(|id| self.predecessors.contains(id));
        has_same_origin.then_some("Both were recovered or restored from the same cluster")
    }

    /// Stores the addresses at which the new node looks for rivals. The data directory must exist.
    pub fn remember(&self) -> Result<(), Failure> {
        let data_dir = self.data_dir;
        let addresses = self.addresses()?.into_iter().map(|address| (address, None)).collect();
        store(data_dir, &addresses).map_err(|error| Failure::cannot_write(data_dir, &error))
    }
}

/// The endpoints in `replies` at which a node may hang: the IP addresses of `address` that gave an error, or the name
/// itself if it has none. Empty if only the name has replied: the node is then behind a proxy.
fn failed_endpoints(address: &str, mut replies: BTreeMap<String, Reply>) -> Vec<(String, CallError)> {
    let by_name = replies.remove_entry(address);
    let is_behind_proxy = matches!(by_name, Some((_, Ok(_)))) && replies.values().all(Result::is_err);
    if is_behind_proxy {
        return Vec::new();
    }
    if replies.is_empty() {
        replies.extend(by_name);
    }
    let errors = replies.into_iter();
    errors
        .filter_map(|(endpoint, reply)| Some((endpoint, reply.err()?)))
        .collect()
}

/// Succeeds if a process listens at `address`. The system accepts connections for a process that hangs.
async fn connect(address: &str) -> io::Result<()> {
    let sockets = Vec::from_iter(resolve_in_time(&SystemClock, address).await.unwrap_or_default());
    tokio::select! {
        biased;
        connected = TcpStream::connect(&sockets[..]) => connected.map(drop),
        () = SystemClock.sleep(CONNECT_TIMEOUT) => Err(ErrorKind::TimedOut.into()),
    }
}

/// Whether the error says nothing about the other machine: this one has no address, route or permission to reach it.
fn is_local_failure(error: &io::Error) -> bool {
    let kinds = [
        ErrorKind::AddrNotAvailable,
        ErrorKind::NetworkUnreachable,
        ErrorKind::PermissionDenied,
    ];
    kinds.contains(&error.kind()) || Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::RequestError;

    /// Symptom: one node had run with `--advertise '${HOSTNAME}:2070'`, and no restore or recovery was possible.
    #[tokio::test]
    async fn an_address_that_no_client_accepts_counts_only_if_a_process_listens_there() {
        let (folder, listener) = (
            tempfile::tempdir().unwrap(),
            std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let listening = format!("[::ffff:127.0.0.1%1]:{}", listener.local_addr().unwrap().port());
        let has_ipv6 = std::net::TcpStream::connect(&listening).is_ok();
        for (client, is_stopped) in [("${HOSTNAME}:2070".to_owned(), true), (listening, !has_ipv6)] {
            let peer = "127.0.0.1:1".to_owned();
            let old = OldCluster {
                name: "kapu",
                id: ClusterId(1),
                predecessors: &[],
                nodes: [(NodeId(1), KnownAddresses { client, peer })].into(),
                recovered: None,
                data_dir: folder.path(),
                advice: "",
            };
            assert_eq!(old.check_stopped(Credentials::default()).await.is_ok(), is_stopped);
        }
    }

    /// Symptom: a node of an unrelated cluster replied at one address of a name, and hid an old node that hung at the
    /// other one.
    #[test]
    fn a_reply_clears_only_its_own_numeric_address_or_a_proxy() {
        let count = |replying: &[&str], failing: &[&str]| {
            let replies = replying.iter().map(|at| ((*at).to_owned(), Ok(NodeStatus::default())));
            let errors = failing
                .iter()
                .map(|at| ((*at).to_owned(), Err(CallError::Request(RequestError::Expired))));
            failed_endpoints("a:1", replies.chain(errors).collect()).len()
        };
        assert_eq!(count(&[], &["a:1", "10.0.0.1:1", "10.0.0.2:1"]), 2);
        assert_eq!(count(&["a:1", "10.0.0.1:1"], &["10.0.0.2:1"]), 1);
        assert_eq!(count(&["a:1"], &["10.0.0.1:1"]), 0, "a proxy");
        assert_eq!(count(&[], &["a:1"]), 1, "the next lookup may succeed");
    }

    /// Symptom: two remaining nodes of one cluster were recovered, and both new clusters granted the same locks. The
    /// same happened when the majority of the old nodes came back.
    /// Cause: `kapu recover` checked only its own data directory.
    #[test]
    fn a_cluster_is_not_replaced_beside_itself_or_its_successor() {
        let old = OldCluster {
            name: "kapu",
            id: ClusterId(7),
            predecessors: &[ClusterId(6)],
            nodes: BTreeMap::new(),
            recovered: None,
            data_dir: Path::new(""),
            advice: "",
        };
        let objection = |name: &str, cluster, predecessors: &[u64]| {
            let reply = Ok(NodeStatus {
                node_id: NodeId(2),
                cluster: name.to_owned(),
                cluster_id: ClusterId(cluster),
                predecessors: predecessors.iter().copied().map(ClusterId).collect(),
                ..NodeStatus::default()
            });
            may_be_rival(old.name, &reply).then(|| old.describe("b:1", &reply))
        };
        let living = objection("kapu", 7, &[]).unwrap();
        assert!(living.contains("node 2 of the old cluster runs at b:1"), "{living}");
        let successor = objection("kapu", 9, &[8, 7]).unwrap();
        assert!(successor.contains("kapu serve --join b:1"), "{successor}");
        assert!(objection("kapu", 6, &[]).unwrap().contains("from the running"));
        assert!(objection("kapu", 8, &[6]).unwrap().contains("from the same"));
        assert!(objection("kapu", 8, &[5]).unwrap().contains("the same name"));
        assert_eq!((objection("kapu", 0, &[]), objection("other", 8, &[5])), (None, None));
    }
}
