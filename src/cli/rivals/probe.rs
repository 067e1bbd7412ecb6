//! Finds out what runs at one old address.
//!
//! A status request has little time for DNS. So the name is resolved first, and its numeric addresses are asked too.
//! That also works with TLS, which verifies the node name and not the address.

use std::collections::BTreeSet;
use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt as _};
use tokio::net::lookup_host;

use super::IF_UNCHECKED;
use crate::client::Client;
use crate::clock::{Clock, SystemClock};
use crate::config::NodeConfig;
use crate::error::CallError;
use crate::limits;
use crate::map::{ClusterMap, MapNode};
use crate::node::NodeHandle;
use crate::status::NodeStatus;
use crate::types::ClusterId;
use crate::wire::ONLY_FOR_PEERS;

/// How long a start waits for DNS. A resolver asks its second server after 5 s.
pub const LOOKUP_MAX: Duration = Duration::from_secs(8);

/// The numeric addresses of a name.
pub type SocketAddrs = BTreeSet<SocketAddr>;
pub type Reply = Result<NodeStatus, CallError>;

/// What runs at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The lookup of the name has failed.
    Unresolved,
    NoRival,
    ThisNode,
    /// The address of a suspected rival belongs to a member of this cluster.
    Member,
    Rival {
        rival: Rival,
        /// When it has replied.
        at: Duration,
        /// What its address has resolved to.
        sockets: SocketAddrs,
    },
    /// A rival replies at an IP address that the name had before. This never ends the node, because an unrelated
    /// cluster may have that address by now.
    Moved {
        rival: Rival,
        socket: SocketAddr,
    },
}

impl Finding {
    pub const fn has_rival(&self) -> bool {
        matches!(self, Self::Rival { .. } | Self::Moved { .. })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rival {
    /// What it is, for users.
    pub kind: &'static str,
    /// Whether it may grant locks now.
    pub may_grant: bool,
}

/// The restored or recovered cluster that this node belongs to.
pub struct OwnCluster<'a> {
    pub name: &'a str,
    pub id: ClusterId,
    pub predecessors: &'a [ClusterId],
}

/// Makes the probes of a node that runs.
pub struct Prober<'a> {
    pub node: &'a NodeHandle,
    pub client: Client,
}

impl Prober<'_> {
    /// Finds out what runs at `address`. If a rival was there before, `found_at` has its IP addresses: it may
    /// keep running after its DNS record has changed.
    pub async fn find(&self, address: &str, found_at: Option<&SocketAddrs>) -> Finding {
        let sockets = resolve(address).await;
        let former = found_at.map(|found_at| found_at - &sockets).unwrap_or_default();
        let finding = self.find_at(address, sockets, found_at.is_some()).await;
        if matches!(finding, Finding::Rival { .. }) {
            return finding;
        }
        let find_moved =
            async |socket: SocketAddr| match self.find_at(&socket.to_string(), [socket].into(), false).await {
                Finding::Rival { rival, .. } => Some(Finding::Moved { rival, socket }),
                _ => None,
            };
        let moved = FuturesUnordered::from_iter(former.into_iter().map(find_moved));
        moved.filter_map(ready).next().await.unwrap_or(finding)
    }

    /// Finds out what runs at `address`, which resolves to `sockets`. `was_found`: a rival was there before.
    async fn find_at(&self, address: &str, sockets: SocketAddrs, was_found: bool) -> Finding {
        // The connection to a known rival may still work without DNS.
        if sockets.is_empty() && !was_found {
            return Finding::Unresolved;
        }
        let Self { node, client } = self;
        let status = node.brief_status();
        let own = OwnCluster {
            name: &status.cluster,
            id: status.cluster_id,
            predecessors: &status.predecessors,
        };
        let judge = |(_, reply)| ready(rival_of(&own, &reply).map(|rival| (rival, SystemClock.now(), reply.is_err())));
        let found = replies(client, address, &sockets).filter_map(judge).next().await;
        // This node or a member may have refused the request: at its peer port, or with --access and without TLS.
        let has_refused = found.is_some_and(|(.., has_refused)| has_refused);
        if has_refused && any_leads_to(&own_addresses(node.config()), &sockets).await {
            return Finding::ThisNode;
        }
        // The status of another cluster counts even at the address of a member.
        let has_gone = was_found && found.is_none();
        if (has_refused || has_gone) && is_member(&node.map(), address, &sockets).await {
            return Finding::Member;
        }
        match found {
            Some((rival, at, _)) => Finding::Rival { rival, at, sockets },
            None if sockets.is_empty() => Finding::Unresolved,
            None => Finding::NoRival,
        }
    }
}

/// A node whose reply [`may_be_rival`].
pub struct Suspect<'a> {
    pub address: &'a str,
    pub sockets: SocketAddrs,
    pub reply: Reply,
}

/// The probe of a node that has not started yet. It waits for DNS only up to [`LOOKUP_MAX`].
pub async fn find_suspect<'a>(
    clock: &dyn Clock,
    client: &Client,
    cluster: &str,
    address: &'a str,
) -> Option<Suspect<'a>> {
    let Some(sockets) = resolve_in_time(clock, address).await else {
        tracing::warn!(
            "DNS is slow for {address}, an address of the old cluster. This node starts anyway, and keeps trying. {IF_UNCHECKED}"
        );
        return None;
    };
    let is_suspect = |(_, reply): &(_, Reply)| ready(may_be_rival(cluster, reply));
    let (_, reply) = replies(client, address, &sockets).filter(is_suspect).next().await?;
    Some(Suspect {
        address,
        sockets,
        reply,
    })
}

/// As [`resolve`], but `None` after [`LOOKUP_MAX`].
pub async fn resolve_in_time(clock: &dyn Clock, address: &str) -> Option<SocketAddrs> {
    tokio::select! {
        biased;
        sockets = resolve(address) => Some(sockets),
        () = clock.sleep(LOOKUP_MAX) => None,
    }
}

/// The addresses of this node. They include `peer_listen`, which usually needs no DNS lookup.
pub fn own_addresses(config: &NodeConfig) -> BTreeSet<String> {
    let peer = config
        .peer_listen
        .iter()
        .flat_map(|listen| [listen, &config.peer_address]);
    peer.chain([&config.client_address]).cloned().collect()
}

/// Empty if the lookup fails. Only the resolver of the system limits its time: a late answer still finds a rival.
async fn resolve(address: &str) -> SocketAddrs {
    let sockets = lookup_host(address).await.into_iter().flatten();
    sockets.take(limits::NAME_ADDRESSES_MAX).collect()
}

/// Whether one of `addresses` resolves to one of `sockets`.
async fn any_leads_to(addresses: &BTreeSet<String>, sockets: &SocketAddrs) -> bool {
    let lookups = FuturesUnordered::from_iter(addresses.iter().map(|address| resolve(address)));
    lookups.any(|found| ready(!found.is_disjoint(sockets))).await
}

/// Whether `address`, which resolves to `sockets`, belongs to a node of `map`.
async fn is_member(map: &ClusterMap, address: &str, sockets: &SocketAddrs) -> bool {
    // A node that is alone may not listen at its peer address.
    if map.nodes.len() <= 1 {
        return false;
    }
    let both = |node: &MapNode| [node.client_address.clone(), node.peer_address.clone()];
    let members = BTreeSet::from_iter(map.nodes.values().flat_map(both));
    // The map may have another name for the host.
    members.contains(address) || any_leads_to(&members, sockets).await
}

/// Requests the status at all `sockets` in parallel, and at `address` itself, because a proxy may need the name.
/// Each reply comes with its endpoint.
pub fn replies(client: &Client, address: &str, sockets: &SocketAddrs) -> impl Stream<Item = (String, Reply)> + Unpin {
    let endpoints = BTreeSet::from_iter(sockets.iter().map(SocketAddr::to_string).chain([address.to_owned()]));
    let request = async |endpoint: String| match client.at([&endpoint]) {
        Ok(client) => client.administrator().status().await.pop(),
        Err(error) => {
            let reason = error.to_string();
            Some((endpoint.clone(), Err(CallError::Unreachable { endpoint, reason })))
        }
    };
    FuturesUnordered::from_iter(endpoints.into_iter().map(request)).filter_map(ready)
}

/// A node does not say its name if it has other certificates, or at its peer port. Then it counts as a rival.
pub fn may_be_rival(name: &str, reply: &Reply) -> bool {
    match reply {
        Ok(found) => found.cluster == name && found.cluster_id != ClusterId::default(),
        Err(error) => error.is_unauthenticated() || error.reason() == ONLY_FOR_PEERS,
    }
}

/// The rival of the `own` cluster that has sent `reply`, if it is one.
pub fn rival_of(own: &OwnCluster, reply: &Reply) -> Option<Rival> {
    let (kind, may_grant) = match reply {
        _ if !may_be_rival(own.name, reply) => return None,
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
    };
    Some(Rival { kind, may_grant })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::clock::paused;
    use crate::types::NodeId;

    /// Symptom: a node that had joined at its old peer port, under a host name, was reported as a rival for ever.
    #[tokio::test]
    async fn a_member_is_recognized_at_both_ports_under_any_name() {
        let node = |address: &str| MapNode {
            peer_address: address.to_owned(),
            ..MapNode::default()
        };
        let is_in = async |map: &ClusterMap, address| is_member(map, address, &resolve(address).await).await;
        let mut map = ClusterMap::default();
        map.nodes.insert(NodeId(1), node("127.0.0.1:1"));
        assert!(!is_in(&map, "127.0.0.1:1").await, "it may have no peer port");
        map.nodes.insert(NodeId(2), node("localhost:2"));
        assert!(is_in(&map, "127.0.0.1:2").await);
        assert!(!is_in(&map, "127.0.0.1:3").await);
        map.nodes.entry(NodeId(2)).or_default().client_address = "localhost:3".to_owned();
        assert!(is_in(&map, "127.0.0.1:3").await);
    }

    #[tokio::test]
    async fn this_node_is_recognized_under_any_name() {
        let own = BTreeSet::from(["localhost:1".to_owned(), "localhost:2".to_owned()]);
        assert!(any_leads_to(&own, &resolve("127.0.0.1:2").await).await);
        assert!(!any_leads_to(&own, &resolve("127.0.0.1:3").await).await);
    }

    /// Symptom: a node started beside a rival, because DNS did not reply for another address.
    #[test]
    fn a_lookup_that_hangs_delays_the_start_only_up_to_its_limit() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime
            .enable_all()
            .start_paused(true)
            .max_blocking_threads(1)
            .build()
            .unwrap();
        runtime.block_on(async {
            // The lookup waits for the only thread. While that works, the paused time does not jump by itself.
            let (_release, blocked) = std::sync::mpsc::channel::<()>();
            drop(tokio::runtime::Handle::current().spawn_blocking(move || blocked.recv()));
            let clock = paused::clock();
            let mut sockets = Box::pin(resolve_in_time(&*clock, "localhost:1"));
            assert!(sockets.as_mut().now_or_never().is_none());
            tokio::time::advance(2 * LOOKUP_MAX).await;
            assert_eq!(sockets.now_or_never(), Some(None));
        });
    }

    /// Symptom: each lookup of the name of a rival took 2 s, so the status request never reached it. Without the name,
    /// it did not reach a rival behind a proxy.
    #[tokio::test]
    async fn requests_go_to_the_name_and_to_the_numeric_address() {
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let [by_name, by_number] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let client = Client::connect(["127.0.0.1:3"]).await.unwrap();
        replies(&client, &by_name.to_string(), &[by_number].into())
            .count()
            .await;
        for listener in listeners {
            listener.set_nonblocking(true).unwrap();
            assert!(listener.accept().is_ok());
        }
    }
}
