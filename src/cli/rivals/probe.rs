//! The probe of one old address: what runs there?
//!
//! The name is resolved once, and its numeric addresses are asked, because a status request has little time for DNS.
//! That also works with TLS, which verifies the node name and not the address.

use std::collections::BTreeSet;
use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::lookup_host;

use crate::client::Client;
use crate::clock::Clock;
use crate::config::NodeConfig;
use crate::error::CallError;
use crate::limits;
use crate::map::ClusterMap;
use crate::node::NodeHandle;
use crate::status::NodeStatus;
use crate::types::ClusterId;
use crate::wire::ONLY_FOR_PEERS;

/// How long a start waits for DNS. A resolver asks its second server after 5 s.
pub const LOOKUP_MAX: Duration = Duration::from_secs(8);

/// The numeric addresses of a name.
type SocketAddrs = BTreeSet<SocketAddr>;
type Reply = Result<NodeStatus, CallError>;

/// What runs at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The lookup of the name has failed.
    Unresolved,
    NoRival,
    ThisNode,
    /// The address of a suspected rival belongs to a member of this cluster.
    Member,
    Rival(Rival),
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
    pub id: ClusterId,
    pub predecessors: &'a [ClusterId],
}

/// Finds out what runs at `address`. `was_found` says whether a rival was there before.
pub async fn find(node: &NodeHandle, client: &Client, address: &str, was_found: bool) -> Finding {
    let sockets = resolve(address).await;
    let reply = suspect_reply(client, &node.config().cluster, address, &sockets).await;
    // This node may have refused its own request: at its peer port, or with --access and without TLS.
    if matches!(reply, Some(Err(_))) && any_leads_to(&own_addresses(node.config()), &sockets).await {
        return Finding::ThisNode;
    }
    let map = node.map();
    let own = OwnCluster {
        id: map.cluster,
        predecessors: &map.predecessors,
    };
    let rival = reply.and_then(|reply| rival_of(&own, &reply));
    if (rival.is_some() || was_found) && is_member(&map, address, &sockets).await {
        return Finding::Member;
    }
    let without_rival = if sockets.is_empty() {
        Finding::Unresolved
    } else {
        Finding::NoRival
    };
    rival.map_or(without_rival, Finding::Rival)
}

/// A reply at `address` that [`may_be_rival`]. Waits for DNS only up to [`LOOKUP_MAX`].
pub async fn suspect_reply_in_time(clock: &dyn Clock, client: &Client, cluster: &str, address: &str) -> Option<Reply> {
    let sockets = tokio::select! {
        biased;
        sockets = resolve(address) => sockets,
        () = clock.sleep(LOOKUP_MAX) => {
            tracing::warn!(
                "DNS is slow for {address}, so this node may find a second cluster there too late; make sure that none runs"
            );
            return None;
        }
    };
    suspect_reply(client, cluster, address, &sockets).await
}

pub fn own_addresses(config: &NodeConfig) -> BTreeSet<String> {
    let peer = config.peer_listen.is_some().then_some(&config.peer_address);
    peer.into_iter().chain([&config.client_address]).cloned().collect()
}

/// Empty if the lookup fails. Only the resolver of the system limits its time.
async fn resolve(address: &str) -> SocketAddrs {
    let sockets = lookup_host(address).await.into_iter().flatten();
    sockets.take(limits::CLIENT_ENDPOINTS_MAX).collect()
}

/// Whether one of `addresses` resolves to one of `sockets`.
async fn any_leads_to(addresses: &BTreeSet<String>, sockets: &SocketAddrs) -> bool {
    let lookups = FuturesUnordered::from_iter(addresses.iter().map(|address| resolve(address)));
    lookups.any(|found| ready(!found.is_disjoint(sockets))).await
}

/// Whether `address`, which resolves to `sockets`, belongs to a node of `map`.
async fn is_member(map: &ClusterMap, address: &str, sockets: &SocketAddrs) -> bool {
    if map.nodes.values().any(|node| node.client_address == address) {
        return true;
    }
    // A node that is alone may not listen at its peer address.
    if map.nodes.len() <= 1 {
        return false;
    }
    // A peer port does not name its cluster, and the map may have another name for its host.
    let peers = BTreeSet::from_iter(map.nodes.values().map(|node| node.peer_address.clone()));
    peers.contains(address) || any_leads_to(&peers, sockets).await
}

/// Requests the status at all `sockets` of `address`. Returns the first reply that [`may_be_rival`].
async fn suspect_reply(client: &Client, cluster: &str, address: &str, sockets: &SocketAddrs) -> Option<Reply> {
    let request = async |socket: &SocketAddr| {
        // An IPv6 address with a zone is no valid endpoint, so the request uses the name instead.
        let client = client.at([socket.to_string()]).or_else(|_| client.at([address])).ok()?;
        let (_, reply) = client.administrator().status().await.pop()?;
        may_be_rival(cluster, &reply).then_some(reply)
    };
    let replies = FuturesUnordered::from_iter(sockets.iter().map(request));
    replies.filter_map(ready).next().await
}

/// A node does not say its name if it has other certificates, or at its peer port. Then it counts as a rival.
pub fn may_be_rival(name: &str, reply: &Reply) -> bool {
    match reply {
        Ok(found) => found.cluster == name && found.cluster_id != ClusterId::default(),
        Err(error) => error.unauthenticated().is_some() || error.reason() == ONLY_FOR_PEERS,
    }
}

/// The rival that has sent a reply that [`may_be_rival`]; `None` if that is a node of the `own` cluster.
pub fn rival_of(own: &OwnCluster, reply: &Reply) -> Option<Rival> {
    let (kind, may_grant) = match reply {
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
    use super::*;
    use crate::clock::paused;
    use crate::map::MapNode;
    use crate::types::NodeId;

    /// Symptom: a node that had joined at its old peer port, under a host name, was reported as a rival for ever.
    #[tokio::test]
    async fn a_member_is_recognized_at_its_peer_port_under_any_name() {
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
            let (clock, client) = (paused::clock(), Client::connect(["127.0.0.1:3"]).await.unwrap());
            let reply = suspect_reply_in_time(&*clock, &client, "kapu", "localhost:1");
            assert!(
                tokio::join!(biased; reply, tokio::time::advance(LOOKUP_MAX))
                    .0
                    .is_none()
            );
        });
    }

    /// Symptom: each lookup of the name of a rival took 2 s, so the status request never reached it.
    #[tokio::test]
    async fn the_request_goes_to_the_numeric_address() {
        let rival = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        rival.set_nonblocking(true).unwrap();
        let client = Client::connect(["127.0.0.1:3"]).await.unwrap();
        suspect_reply(&client, "kapu", "127.0.0.1:1", &[rival.local_addr().unwrap()].into()).await;
        assert!(rival.accept().is_ok());
    }
}
