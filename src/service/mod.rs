//! The lock service: a node whose state machine is the lock table, and a handle for lock requests.
//!
//! It uses only the public interface of [`crate::node`]. It encodes commands, and uses the resource
//! as the key that selects the partition. The rules of locking are in [`crate::lock`].

mod audit;
mod forward;
mod handle;
mod keep_alive;
mod late;
mod limit_warnings;
mod machine;
mod metrics;
mod owners;
#[cfg(test)]
mod tests;
mod unreachable;

use std::num::NonZeroUsize;
use std::sync::Arc;

pub use forward::{CallContext, Forwarder, LEADER_CHECK_INTERVAL, TIMEOUT_DEFAULT};
pub use handle::{LockHandle, OutcomeCallback};
pub use late::{Late, LateRequests};

use crate::config::NodeConfig;
use crate::env::Env;
use crate::machine::NewMachine;
use crate::metrics::Metrics;
use crate::node::{Node, NodeBuilder, StartError};
use crate::types::{FeatureLevel, FencingToken};
use limit_warnings::LimitWarnings;
use machine::{Limits, LockMachine};
use metrics::TableMetrics;
use owners::Owners;

/// Creates the state machines of lock partitions.
#[must_use]
pub fn machines(first_token: FencingToken) -> NewMachine {
    let limits = Limits {
        bytes_max: usize::MAX,
        waiters_max: NonZeroUsize::MAX,
        session_locks_max: usize::MAX,
        owners: None,
        warnings: None,
        level: FeatureLevel::CURRENT,
    };
    Arc::new(move |partition| Box::new(LockMachine::new(partition, limits.clone(), first_token, None)))
}

/// A node that replicates locks and is not started yet. Its cluster grants no fencing token below `first_token`.
#[must_use]
pub fn builder(env: Env, config: NodeConfig, first_token: FencingToken) -> NodeBuilder {
    let limits = Limits {
        bytes_max: config.state_bytes_max,
        waiters_max: config.lock_waiters_max,
        session_locks_max: config.session_locks_max,
        owners: config.owner_locks_max.map(Owners::new),
        warnings: Some(Arc::new(LimitWarnings::new(Arc::clone(&env.clock)))),
        level: config.level,
    };
    let metrics = config.has_metrics.then(Arc::<Metrics>::default);
    let shared = metrics.clone();
    let builder = Node::builder(env, config, move |partition| {
        let metrics = shared.clone().map(|metrics| TableMetrics::new(metrics, partition));
        Box::new(LockMachine::new(partition, limits.clone(), first_token, metrics))
    });
    match metrics {
        Some(metrics) => builder.metrics(metrics),
        None => builder,
    }
}

/// Starts a node that replicates locks.
///
/// # Errors
/// As [`NodeBuilder::start`].
pub async fn start(env: Env, config: NodeConfig, first_token: FencingToken) -> Result<Node, StartError> {
    builder(env, config, first_token).start().await
}
