//! `kapu serve --join`: adds the node to a running cluster.

use std::time::Duration;

use super::discover::{Kind, Methods};
use super::not_started;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::restore::refuse_unfinished_restore;
use crate::cli::settings::ServeConfig;
use crate::client::{Client, ClientError};
use crate::clock::{Clock as _, SystemClock};
use crate::config::check_reachable;
use crate::env::Env;
use crate::error::CallError;
use crate::limits;
use crate::node::{JoinError, Node, NodeBuilder};
use crate::security::Credentials;
use crate::status::NodeStatus;
use crate::storage::{self, Home};

/// The pause between two attempts to reach the cluster.
const STATUS_PAUSE: Duration = Duration::from_millis(250);

/// The timeout of each step of the search of a member. It is short, because a member also starts without a result.
const MEMBER_SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a new node, which must wait for slow DNS.
const NEW_SEARCH_TIMEOUT: Duration = MEMBER_SEARCH_TIMEOUT.saturating_add(limits::LOOKUP_TIMEOUT);
/// How long a node tries the addresses that it has found, before it searches again. The time of the search is added:
/// if DNS is slow, the attempt must wait for it, too.
const ATTEMPT_MAX: Duration = Duration::from_secs(12);
/// The pause between two searches.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Waits until the cluster at `endpoints` has admitted the node, and starts it. `home` is `None` for a new node.
///
/// # Errors
/// [`Failure`] if the node cannot start, or if the cluster refuses it.
pub async fn join(
    env: &Env,
    builder: NodeBuilder,
    home: Option<Home>,
    endpoints: &[String],
    config: &ServeConfig,
    credentials: &Credentials,
) -> Result<Node, Failure> {
    // A list of plain addresses needs no name of the cluster: the majority of them decides, as for any client.
    let searches = endpoints.iter().any(|text| Kind::split(text).0 != Kind::Address);
    let methods = searches.then(|| Methods::parse(endpoints, config)).transpose()?;
    let connect = async |endpoints| Client::connect_with(endpoints, credentials.clone()).await;
    let is_new = home.is_none();
    let client = match (home, methods) {
        (None, Some(methods)) => search_until_admitted(&builder, &methods, config, credentials).await?,
        (None, None) => {
            let client = connect(endpoints.to_vec()).await?;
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
                None => endpoints.to_vec(),
                Some(methods) => match methods
                    .find_cluster(&home.cluster_id.to_string(), credentials, MEMBER_SEARCH_TIMEOUT)
                    .await
                {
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
    if is_new {
        check_directory_again(env, &client, config).await?;
    }
    builder
        .join(&client.administrator(), &|words| note(words))
        .await
        .map_err(not_joined)
}

/// A new node holds no file while it waits. So a restore or a mount may have filled its data directory.
async fn check_directory_again(env: &Env, client: &Client, config: &ServeConfig) -> Result<(), Failure> {
    refuse_unfinished_restore(&config.data_dir)?;
    match storage::home(env).map_err(|error| not_started(error.into()))? {
        Some(home) if client.cluster().await? != Some(home.cluster_id) => Err(Failure::new(
            Exit::NeedsOperator,
            format_args!(
                "data of cluster {} appeared in {} while this node waited to join. To run that cluster, start the \
                 node without --join. To join another one, choose an empty data directory",
                home.cluster_id,
                config.data_dir.display()
            ),
        )),
        _ => Ok(()),
    }
}

fn not_joined(error: JoinError) -> Failure {
    match error {
        JoinError::Start(error) => not_started(error),
        // A service manager must not try again: the node would start while the new cluster does not reply.
        JoinError::Replaced { .. } => Failure::new(Exit::NeedsOperator, error),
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
        let began = SystemClock.now();
        let (cluster, members) = match methods.find_cluster(&wanted, credentials, NEW_SEARCH_TIMEOUT).await {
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
        let search_time = SystemClock.now().saturating_sub(began);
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
            () = SystemClock.sleep(ATTEMPT_MAX + search_time) => {}
        }
    }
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
/// other machines. Prints a warning if the cluster will have two nodes: it then stops when one of them does.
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
            "the cluster has one node. If this one joins, it has two, and while one of them is down, the other grants no locks. Add a third one soon",
        );
    }
    Ok(())
}
