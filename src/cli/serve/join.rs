//! `kapu serve --join`: adds the node to a running cluster.

use std::convert::Infallible;
use std::time::Duration;

use super::discover::{Kind, Methods};
use super::not_started;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::settings::ServeConfig;
use crate::client::{Client, ClientError};
use crate::clock::{Clock as _, SystemClock};
use crate::config::check_reachable;
use crate::env::Env;
use crate::error::CallError;
use crate::node::{JoinError, Node, NodeBuilder};
use crate::security::Credentials;
use crate::server;
use crate::service;
use crate::status::NodeStatus;
use crate::storage;

/// The timeout of a status request to the own client address.
const OWN_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two attempts to reach the cluster.
const STATUS_PAUSE: Duration = Duration::from_millis(250);

/// How long a node tries the addresses that it has found, before it searches again.
const ATTEMPT_MAX: Duration = Duration::from_secs(12);
/// The pause between two searches.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Starts the node. With `--join`, first waits until the cluster has admitted it.
///
/// # Errors
/// [`Failure`] if the node cannot start, or if the cluster refuses it.
pub async fn start(env: Env, config: &ServeConfig, credentials: &Credentials) -> Result<Node, Failure> {
    if let Some(Ok(other)) = status_at_own_address(config, credentials).await {
        return Err(Failure::new(
            Exit::Usage,
            format_args!(
                "node {} of cluster {} is running at {}, the client address of this node: clients of this node would reach that one. Give the address of \
                 this node with --advertise",
                other.node_id, other.cluster, config.node.client_address
            ),
        ));
    }
    check_ports(config).await?;
    if config.first_token.0 > 1 {
        storage::remember_first_token(&env, config.first_token).map_err(|error| not_started(error.into()))?;
    }
    let builder = service::builder(env.clone(), config.node.clone(), config.first_token);
    let Some(endpoints) = &config.join else {
        return builder.start().await.map_err(not_started);
    };
    let home = storage::home(&env).map_err(|error| not_started(error.into()))?;
    // A list of plain addresses needs no name of the cluster: the majority of them decides, as for any client.
    let searches = endpoints.iter().any(|text| Kind::split(text).0 != Kind::Address);
    let methods = searches.then(|| Methods::parse(endpoints, config)).transpose()?;
    let connect = async |endpoints| Client::connect_with(endpoints, credentials.clone()).await;
    let client = match (home, methods) {
        (None, Some(methods)) => search_until_admitted(&builder, &methods, config, credentials).await?,
        (None, None) => {
            let client = connect(endpoints.clone()).await?;
            let client = config
                .cluster
                .as_ref()
                .map(|cluster| client.of_cluster(cluster))
                .unwrap_or(client);
            choose_cluster(&client).await?;
            check_cluster(&client, config).await?;
            client
        }
        (Some(home), methods) => {
            let endpoints = match methods {
                None => endpoints.clone(),
                Some(methods) => match methods.find_cluster(&home.cluster_id.to_string(), credentials).await {
                    Ok((_, members)) => members,
                    Err(reason) => {
                        note(format_args!(
                            "this member starts with the addresses in its data directory: {reason}"
                        ));
                        vec![config.node.client_address.clone()]
                    }
                },
            };
            let client = connect(endpoints).await?;
            client.use_cluster(home.cluster_id);
            client
        }
    };
    builder
        .join(&client.administrator(), &|words| note(words))
        .await
        .map_err(not_joined)
}

fn not_joined(error: JoinError) -> Failure {
    match error {
        JoinError::Start(error) => not_started(error),
        // These depend on the node that has replied, so another attempt may succeed.
        JoinError::Refused(_) | JoinError::OtherCluster { .. } => Failure::new(Exit::No, error),
    }
}

/// Searches for the cluster before each attempt. A node that finds none waits: it never founds one.
async fn search_until_admitted(
    builder: &NodeBuilder,
    methods: &Methods,
    config: &ServeConfig,
    credentials: &Credentials,
) -> Result<Client, Failure> {
    let (mut wanted, mut said) = (config.cluster.as_ref().unwrap_or(&config.node.cluster).clone(), None);
    loop {
        let (cluster, members) = match methods.find_cluster(&wanted, credentials).await {
            Ok(found) => found,
            Err(reason) => {
                if said.as_ref() != Some(&reason) {
                    note(format_args!(
                        "waiting for the cluster to join (--join never founds one): {}",
                        said.insert(reason)
                    ));
                }
                SystemClock.sleep(SEARCH_PAUSE).await;
                continue;
            }
        };
        // This cluster may admit the node without a reply, so later attempts must not go to another one.
        wanted = cluster.to_string();
        let client = Client::connect_with(members, credentials.clone()).await?;
        client.use_cluster(cluster);
        let attempt = async {
            check_cluster(&client, config).await?;
            builder
                .request_admission(&client.administrator(), &|words| note(words))
                .await
                .map_err(not_joined)
        };
        tokio::select! {
            biased;
            admitted = attempt => return admitted.map(|()| client.clone()),
            () = SystemClock.sleep(ATTEMPT_MAX) => {}
        }
    }
}

/// The status of the node that replies at the client address of this node, if that differs from the address on which it
/// listens.
async fn status_at_own_address(
    config: &ServeConfig,
    credentials: &Credentials,
) -> Option<Result<NodeStatus, CallError>> {
    let address = &config.node.client_address;
    if *address == config.listen {
        return None;
    }
    let client = Client::connect_with([address.clone()], credentials.clone())
        .await
        .ok()?;
    let statuses = client.administrator().with_timeout(OWN_STATUS_TIMEOUT).status().await;
    statuses.into_iter().map(|(_, status)| status).next()
}

/// Prints a warning if clients cannot reach this node at the address that they get from the cluster.
async fn check_own_address(node: &Node, config: &ServeConfig, credentials: &Credentials) {
    let reason = match status_at_own_address(config, credentials).await {
        Some(Ok(status)) if status.node_id != node.handle().own_address().0 => {
            format!("node {} answers there", status.node_id)
        }
        Some(Err(error)) => error.to_string(),
        _ => return,
    };
    note(format_args!(
        "clients will look for this node at {}, but it does not reach itself there: {reason}. If clients cannot reach it either, they lose the locks \
         of the partitions that it leads; then correct --advertise",
        config.node.client_address
    ));
}

/// Finds out which cluster to join: one of the endpoints may belong to another cluster by now. Waits until enough
/// endpoints reply.
async fn choose_cluster(client: &Client) -> Result<(), Failure> {
    loop {
        match client.cluster().await {
            Ok(_) => return Ok(()),
            Err(error @ (ClientError::Unreachable { .. } | ClientError::NoLeader { .. })) => {
                note(format_args!("waiting for the cluster to join: {error}"))
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Requests the status of the endpoints until one of them replies. Prints why they do not, each time that this changes.
async fn await_answer(client: &Client) -> Vec<(String, Result<NodeStatus, CallError>)> {
    let mut said = String::new();
    loop {
        let answers = client.administrator().status().await;
        if answers.iter().any(|(_, answer)| answer.is_ok()) {
            return answers;
        }
        let reasons = answers.iter().filter_map(|(_, answer)| answer.as_ref().err());
        let reasons = reasons.map(ToString::to_string).collect::<Vec<_>>().join("; ");
        if reasons != said {
            note(format_args!("waiting for the cluster to join: {reasons}"));
        }
        said = reasons;
        SystemClock.sleep(STATUS_PAUSE).await;
    }
}

/// Refuses another number of partitions than that of the cluster, and a loopback address if nodes of the cluster run on
/// other machines. Prints a warning if the cluster will have
/// two nodes: it then stops when one of them does.
async fn check_cluster(client: &Client, config: &ServeConfig) -> Result<(), Failure> {
    let answers = await_answer(client).await;
    let statuses = || answers.iter().filter_map(|(_, status)| status.as_ref().ok());
    let partitions = statuses()
        .map(|status| status.partitions.len())
        .max()
        .unwrap_or_default();
    let given = config.node.partitions;
    if config.given.partitions && partitions != given as usize {
        return Err(Failure::new(
            Exit::Usage,
            format_args!(
                "the cluster has {partitions} partitions, not {given}; leave out --partitions when a node joins. Only `kapu restore --partitions` changes the number"
            ),
        ));
    }
    let nodes: Vec<_> = statuses().flat_map(|status| &status.nodes).collect();
    check_reachable(&config.node.peer_address, nodes.iter().map(|node| &node.peer_address))?;
    if nodes.len() == 1 {
        note(
            "the cluster has one node. With this one it has two, and while one of them is down, the other grants no locks. Add a third one soon",
        );
    }
    Ok(())
}

/// Checks that this node can listen on its addresses. Without this check, a start that fails at a busy port could leave
/// a dead member in the cluster, or mark a copied data directory as the original.
async fn check_ports(config: &ServeConfig) -> Result<(), Failure> {
    let peers = config
        .node
        .peer_listen
        .as_deref()
        .map(|address| ("--peer-listen", address));
    // Both stay bound until the end of the check, so two equal addresses are refused, too.
    let mut bound = Vec::new();
    for (flag, address) in peers.into_iter().chain([("--listen", config.listen.as_str())]) {
        let advice = match bound.is_empty() || config.node.peer_listen.as_deref() != Some(address) {
            true => format!("choose another address with {flag}"),
            false => "--listen and --peer-listen must differ".to_owned(),
        };
        let refuse = |error| Failure::new(Exit::No, format_args!("{error}; {advice}. The cluster was not changed"));
        bound.push(server::bind(address).await.map_err(refuse)?);
    }
    Ok(())
}

/// Checks the client address of a node that has started, and prints a message when a node that is new or has moved is a
/// full member. Never completes.
pub async fn settle(node: &Node, config: &ServeConfig, credentials: &Credentials) -> Infallible {
    check_own_address(node, config, credentials).await;
    let handle = node.handle();
    if !handle.is_settled() {
        handle.settled().await;
        note(format_args!("node {} is a full member", handle.own_address().0));
    }
    std::future::pending().await
}
