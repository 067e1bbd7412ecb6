//! The configuration of a node before it starts: environment, settings, state machines, and optional parts.

use std::sync::Arc;

use crate::config::NodeConfig;
use crate::env::Env;
use crate::events::{Events, Feed};
use crate::machine::{NewMachine, StateMachine};
use crate::metrics::{Metrics, TimedDisk};
use crate::node::{Node, StartError};
use crate::partition::Observer;
use crate::storage::{FailureHandler, Identity, Opened, StorageError};
use crate::types::PartitionId;

/// Opens the storage of a node. The arguments are the identity of the node, and the handler for the first failure.
pub type OpenStorage = Box<dyn FnOnce(&Identity, FailureHandler) -> Result<Opened, StorageError> + Send>;

/// A node that is not started yet.
pub struct NodeBuilder {
    pub(super) env: Env,
    pub(super) config: NodeConfig,
    pub(super) machines: NewMachine,
    pub(super) observer: Option<Arc<dyn Observer>>,
    pub(super) storage: Option<OpenStorage>,
    pub(super) feed: Feed,
    pub(super) metrics: Option<Arc<Metrics>>,
}

impl Node {
    /// A node in the environment `env`. `machines` creates an empty state machine for each partition, and for each
    /// snapshot that is received.
    #[must_use]
    pub fn builder(
        env: Env,
        config: NodeConfig,
        machines: impl Fn(PartitionId) -> Box<dyn StateMachine> + Send + Sync + 'static,
    ) -> NodeBuilder {
        NodeBuilder {
            env,
            config,
            machines: Arc::new(machines),
            observer: None,
            storage: None,
            feed: Feed::default(),
            metrics: None,
        }
    }

    /// Starts a node without optional parts.
    ///
    /// # Errors
    /// As [`NodeBuilder::start`].
    pub async fn start(
        env: Env,
        config: NodeConfig,
        machines: impl Fn(PartitionId) -> Box<dyn StateMachine> + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::builder(env, config, machines).start().await
    }
}

impl NodeBuilder {
    /// Sets an observer of all partitions.
    #[must_use]
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observer = Some(observer);
        self
    }

    /// Lets the node record its metrics.
    pub(crate) fn metrics(mut self, metrics: Arc<Metrics>) -> Self {
        self.env.disk = Arc::new(TimedDisk::new(&self.env, Arc::clone(&metrics)));
        self.metrics = Some(metrics);
        self
    }

    /// Sets your own storage on the disk of the environment. [`Opened`] documents what it must provide;
    /// [`crate::storage::conformance`] tests logs and rows. [`NodeConfig::log_engine`] has no effect then.
    #[must_use]
    pub fn storage(
        mut self,
        open: impl FnOnce(&Identity, FailureHandler) -> Result<Opened, StorageError> + Send + 'static,
    ) -> Self {
        self.storage = Some(Box::new(open));
        self
    }

    /// The events of the node. They include those of its start.
    #[must_use]
    pub fn events(&self) -> Events {
        self.feed.subscribe()
    }
}
