//! The methods of discovery in `--join` and `--announce`, and the members that they lead to.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::net::{SocketAddr, SocketAddrV4, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::admin::AdminCaller as _;
use crate::cli::exit::{Exit, Failure};
use crate::cli::settings::ServeConfig;
use crate::client::GrpcCaller;
use crate::clock::{Clock as _, SystemClock};
use crate::config::check_address;
use crate::discovery::{Discovery, Dns, Etcd, Multicast, Static};
use crate::env::TokioSpawn;
use crate::limits;
use crate::security::{Credentials, Tls, read_file};
use crate::status::NodeStatus;
use crate::types::ClusterId;

/// The pause after an announcement has failed. It doubles, so that a registry that is gone does not fill the log.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const KEY_BYTES_MIN: usize = 16;

/// Methods of discovery, each with its text.
pub struct Methods(Vec<(String, Box<dyn Discovery>)>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Address,
    Dns,
    Srv,
    Multicast,
    Etcd,
    Unknown,
}

impl Kind {
    /// The kind of a method, and its target. `dns:2070` is a plain address.
    pub fn split(text: &str) -> (Self, &str) {
        let Some((kind, target)) = text.split_once(':').filter(|(_, rest)| rest.parse::<u16>().is_err()) else {
            return (Self::Address, text);
        };
        match kind {
            "dns" => (Self::Dns, target),
            "srv" => (Self::Srv, target),
            "multicast" => (Self::Multicast, target),
            "etcd" => (Self::Etcd, target),
            _ if kind.starts_with('[') || target.starts_with("//") => (Self::Address, text),
            _ => (Self::Unknown, text),
        }
    }

    const fn announces(self) -> bool {
        matches!(self, Self::Multicast | Self::Etcd)
    }
}

impl Methods {
    pub fn parse<'a>(texts: impl IntoIterator<Item = &'a String>, config: &ServeConfig) -> Result<Self, Failure> {
        let methods = texts.into_iter().map(|text| Ok((text.clone(), method(text, config)?)));
        methods.collect::<Result<_, _>>().map(Self)
    }

    /// Publishes `address`, as long as the node runs.
    pub async fn announce(self, address: String) {
        let keep = async |(text, method): &(String, Box<dyn Discovery>)| {
            let mut pause = PAUSE_MIN;
            loop {
                let Err(error) = method.announce(&address).await;
                tracing::warn!("new nodes cannot find this one through {text}: {error}");
                SystemClock.sleep(pause).await;
                pause = (2 * pause).min(PAUSE_MAX);
            }
        };
        join_all(self.0.iter().map(keep)).await;
    }

    /// The cluster with the name or the id `wanted`, and the client addresses of its members that reply. The error says
    /// why there is none, or more than one. `timeout` applies to the search, and then to the status of each address.
    pub async fn find_cluster(
        &self,
        wanted: &str,
        credentials: &Credentials,
        timeout: Duration,
    ) -> Result<(ClusterId, Vec<String>), String> {
        let (mut addresses, mut reasons) = (BTreeSet::new(), Vec::new());
        for ((text, _), found) in self
            .0
            .iter()
            .zip(join_all(self.0.iter().map(|(_, method)| find(&**method, timeout))).await)
        {
            match found {
                Ok(found) if found.is_empty() => reasons.push(format!(
                    "{text} finds no node of {wanted}; check --cluster, and --announce of its nodes"
                )),
                Ok(found) => addresses.extend(found),
                Err(error) => reasons.push(format!("{text}: {error}")),
            }
        }
        let mut clusters = BTreeMap::<_, Vec<_>>::new();
        for (address, status) in addresses
            .iter()
            .zip(join_all(addresses.iter().map(|address| status_at(address, credentials, timeout))).await)
        {
            match status.and_then(|status| check_member(status, wanted)) {
                Ok(status) => clusters
                    .entry(status.cluster_id)
                    .or_default()
                    .push(status.client_address),
                Err(reason) => reasons.push(format!("{}: {reason}", address.escape_debug())),
            }
        }
        if clusters.len() > 1 {
            let all: Vec<_> = clusters
                .iter()
                .map(|(id, members)| format!("{id} at {}", members.join(", ")))
                .collect();
            return Err(format!(
                "several clusters are called {wanted}: {}. Give the addresses of one with --join",
                all.join("; ")
            ));
        }
        reasons.truncate(limits::CLIENT_ENDPOINTS_MAX);
        let (cluster, mut members) = clusters.pop_first().ok_or_else(|| reasons.join("; "))?;
        members.truncate(limits::CLIENT_ENDPOINTS_MAX);
        Ok((cluster, members))
    }
}

async fn find(method: &dyn Discovery, timeout: Duration) -> io::Result<Vec<String>> {
    tokio::select! {
        biased;
        found = method.find() => found,
        () = SystemClock.sleep(timeout) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// The status of the node that has `address` as either of its two ports.
async fn status_at(address: &str, credentials: &Credentials, timeout: Duration) -> Result<NodeStatus, String> {
    check_address("the address", address).map_err(|_| "it is not host:port")?;
    let calls = [GrpcCaller::new, GrpcCaller::between_nodes]
        .map(|new| new(Arc::new(SystemClock), Arc::new(TokioSpawn), credentials.clone()).status(address, timeout));
    let [as_client, as_peer] = calls;
    match as_client.await {
        Ok(status) => Ok(status),
        Err(error) => as_peer.await.map_err(|_| error.reason()),
    }
}

fn check_member(status: NodeStatus, wanted: &str) -> Result<NodeStatus, String> {
    let is_wanted = |id: &ClusterId| wanted.parse().ok() == Some(*id);
    if status.cluster_id == ClusterId::default() {
        Err("it belongs to no cluster yet".to_owned())
    } else if status.cluster == wanted || is_wanted(&status.cluster_id) || status.predecessors.iter().any(is_wanted) {
        Ok(status)
    } else {
        Err(format!(
            "it belongs to the cluster {:?}, and --cluster is {wanted}",
            status.cluster
        ))
    }
}

fn method(text: &str, config: &ServeConfig) -> Result<Box<dyn Discovery>, Failure> {
    let (kind, target) = Kind::split(text);
    if !matches!(kind, Kind::Srv | Kind::Unknown) {
        check_address("the address to search at", target)?;
    }
    if kind.announces() && config.cluster_id.is_some() {
        return Err(refuse(
            text,
            "it needs the name of the cluster in --cluster, and not its id",
        ));
    }
    Ok(match kind {
        Kind::Dns => Box::new(Dns(target.to_owned())),
        #[cfg(feature = "dns-srv")]
        Kind::Srv => Box::new(crate::discovery::DnsSrv(target.to_owned())),
        #[cfg(not(feature = "dns-srv"))]
        Kind::Srv => {
            return Err(refuse(
                text,
                "this binary was built without it; add `--features dns-srv`",
            ));
        }
        Kind::Multicast => Box::new(multicast(target, config).map_err(|reason| refuse(text, reason))?),
        Kind::Etcd => {
            let host = target.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
            let tls = config
                .discovery
                .registry_tls_dir
                .as_ref()
                .map(|folder| Tls::load_for_registry(folder, host));
            Box::new(Etcd::new(target, tls.transpose()?, &config.node.cluster))
        }
        Kind::Unknown => {
            return Err(refuse(
                text,
                "give HOST:PORT, or begin with dns:, srv:, multicast: or etcd:",
            ));
        }
        Kind::Address => Box::new(Static(vec![target.to_owned()])),
    })
}

fn multicast(target: &str, config: &ServeConfig) -> Result<Multicast, String> {
    let group = target
        .parse()
        .ok()
        .filter(|group: &SocketAddrV4| group.ip().is_multicast());
    let group = group.ok_or("give an IPv4 multicast group, such as multicast:239.255.20.70:2072")?;
    let path = config.discovery.multicast_key_file.as_ref();
    let key = read_file(path.ok_or("it needs --multicast-key-file; `kapu token FILE` creates a key")?)
        .map_err(|error| error.to_string())?;
    if key.trim().len() < KEY_BYTES_MIN {
        return Err(format!(
            "the key must have at least {KEY_BYTES_MIN} bytes; `kapu token FILE` creates one"
        ));
    }
    let own = config
        .node
        .peer_address
        .to_socket_addrs()
        .into_iter()
        .flatten()
        .find(SocketAddr::is_ipv4);
    let Some(SocketAddr::V4(own)) = own else {
        return Err(format!(
            "the peer address {} is not an IPv4 address",
            config.node.peer_address
        ));
    };
    Ok(Multicast::new(
        group,
        *own.ip(),
        &config.node.cluster,
        key.trim().as_bytes(),
    ))
}

fn refuse(text: &str, reason: impl Display) -> Failure {
    Failure::new(Exit::Usage, format_args!("cannot use {text}: {reason}"))
}

/// The methods through which this node publishes its address: those of `--announce`, and those of `--join`.
pub fn announcing(config: &ServeConfig) -> Result<Methods, Failure> {
    let publishes = |text: &&String| Kind::split(text).0.announces();
    if let Some(text) = config.discovery.announce.iter().find(|text| !publishes(text)) {
        return Err(refuse(text, "--announce takes multicast:GROUP:PORT or etcd:HOST:PORT"));
    }
    let texts = config.discovery.announce.iter().chain(config.join.iter().flatten());
    Methods::parse(texts.filter(publishes).collect::<BTreeSet<_>>(), config)
}
