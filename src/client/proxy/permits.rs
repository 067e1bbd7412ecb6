//! Limits the tasks that can outlive their calls: places in lines, openings of sessions, and revocations.
//!
//! | tasks at the node | what happens |
//! |---|---|
//! | from [`limits::PROXY_TASKS_CHECK_FROM`] | a `Lock` of etcd first reads from its partition |
//! | above [`limits::PROXY_TASKS_REVOCATIONS_UNTIL`] | a revocation ends with its call |
//! | at [`limits::PROXY_TASKS_MAX`] | calls that need a task are refused |

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Proxy, STOPPING};
use crate::client::ClientError;
use crate::error::Overloaded;
use crate::limits;
use crate::types::Resource;

/// The limits that a proxy shares with others. The default shares none.
#[derive(Clone, Debug)]
pub struct ProxyPermits {
    /// For a node: [`limits::PROXY_TASKS_MAX`]. A stopping node waits for all of them.
    pub tasks: Arc<Semaphore>,
    /// For a node: [`limits::CANCELLED_REVOCATION_REQUESTS_MAX`].
    pub cancelled_revocation_requests: Arc<Semaphore>,
    /// For a connection: [`limits::CONNECTION_LEASE_REQUESTS_MAX`].
    pub lease_requests: Arc<Semaphore>,
}

impl Default for ProxyPermits {
    fn default() -> Self {
        Self {
            tasks: Semaphore::new(limits::PROXY_TASKS_MAX).into(),
            cancelled_revocation_requests: Semaphore::new(limits::CANCELLED_REVOCATION_REQUESTS_MAX).into(),
            lease_requests: Semaphore::new(limits::CONNECTION_LEASE_REQUESTS_MAX).into(),
        }
    }
}

impl Proxy {
    /// Counts towards the limit of tasks, until the result is dropped.
    pub(super) fn task_permit(&self) -> Result<OwnedSemaphorePermit, ClientError> {
        let full = |_| {
            // A node that stops takes all permits.
            if self.stop.is_cancelled() {
                return ClientError::NotNow(STOPPING.to_owned());
            }
            let (what, limit) = ("the number of clients that wait at this node", limits::PROXY_TASKS_MAX);
            ClientError::NotNow(Overloaded { what, limit }.to_string())
        };
        Arc::clone(&self.permits.tasks).try_acquire_owned().map_err(full)
    }

    /// If many tasks run, reads `name`, which fails if its partition has no leader. The call then takes no
    /// place. A cancelled call would keep its place until that partition replies.
    pub(super) async fn check_leader_if_crowded(&self, name: &Resource) -> Result<(), ClientError> {
        if self.tasks_running() >= limits::PROXY_TASKS_CHECK_FROM {
            self.client.holder(name.as_str()).await?;
        }
        Ok(())
    }

    /// `None` if the node is stopping, or if too many tasks run.
    pub(super) fn revocation_permit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = self.task_permit().ok()?;
        // The count includes `permit`.
        (self.tasks_running() <= limits::PROXY_TASKS_REVOCATIONS_UNTIL).then_some(permit)
    }

    fn tasks_running(&self) -> usize {
        limits::PROXY_TASKS_MAX.saturating_sub(self.permits.tasks.available_permits())
    }
}
