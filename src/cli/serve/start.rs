//! The start of the node, and the checks of its addresses before and after that.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;

use super::join::join;
use super::not_started;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::restore::refuse_unfinished_restore;
use crate::cli::rivals;
use crate::cli::settings::ServeConfig;
use crate::client::Client;
use crate::env::Env;
use crate::error::CallError;
use crate::node::{Node, StartError, check_settings};
use crate::security::Credentials;
use crate::status::{Findings, NodeStatus};
use crate::storage::{self, Home};
use crate::types::FencingToken;
use crate::{server, service};

/// The timeout of a status request to the own client address.
const OWN_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the node. With `--join`, first waits until the cluster has admitted it. `home` is `None` for a new node.
///
/// # Errors
/// [`Failure`] if the node cannot start, or if the cluster refuses it.
pub async fn start(
    env: Env,
    home: Option<Home>,
    config: &ServeConfig,
    credentials: &Credentials,
    findings: &watch::Sender<Findings>,
) -> Result<Node, Failure> {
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
    if let Some(home) = &home {
        rivals::check_before_listening(&env, home, config, credentials).await?;
    }
    let first_token = raise_first_token(&env, config, home.as_ref())
        .await
        .map_err(not_started)?;
    findings.send_modify(|findings| findings.first_token = first_token.0);
    // A restore may have begun since the first check.
    refuse_unfinished_restore(&config.data_dir)?;
    let builder = service::builder(env.clone(), config.node.clone(), first_token);
    match &config.join {
        None => builder.start().await.map_err(not_started),
        Some(endpoints) => join(&env, builder, home, endpoints, config, credentials).await,
    }
}

/// Stores `--first-token` if it is the highest so far, and returns the highest. An earlier start may have ended before
/// its value reached the log.
async fn raise_first_token(env: &Env, config: &ServeConfig, home: Option<&Home>) -> Result<FencingToken, StartError> {
    let stored = storage::stored_first_token(env)?.unwrap_or(FencingToken(1));
    if config.first_token > stored {
        // This cannot be undone, so a member first checks its other settings.
        if home.is_some() {
            check_settings(env, &config.node).await?;
        }
        storage::remember_first_token(env, config.first_token)?;
    }
    let highest = config.first_token.max(stored);
    if highest > FencingToken(1) {
        tracing::info!("--first-token {highest} is stored: partitions that this node leads grant no lower token");
    }
    Ok(highest)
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
         of the partitions that it leads; then correct --advertise. If this name has a new IP address, wait until the old one has expired in the DNS caches",
        config.node.client_address
    ));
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
