//! Keeps the endpoints up to date: the members of the cluster, and whether a leader replies to this client again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;

use super::{Client, Core, lock};
use crate::admin::ADMIN_TIMEOUT_MAX;
use crate::client::endpoint::Endpoint;
use crate::client::refresh::addresses;
use crate::types::ClusterId;

impl Client {
    /// Asks once, in the background, for the cluster of an endpoint that has replied. A client with one endpoint
    /// sends its first request without the id. It needs the id afterwards: a tunnel may later lead to another cluster.
    pub(super) fn learn_cluster(&self, endpoint: &Endpoint) {
        let core = &self.core;
        let is_needed = !core.cluster.initialized() && !core.env.caller.finds_leader();
        if is_needed && !core.has_asked_for_cluster.swap(true, Relaxed) {
            let call = core.env.caller.brief_status(endpoint.as_str(), ADMIN_TIMEOUT_MAX);
            let core = Arc::clone(core);
            // After a failure, the next update of the members finds the cluster.
            let learn = async move {
                if let Ok(status) = call.await {
                    core.adopt_cluster(&status);
                }
            };
            self.core.env.spawn.spawn("client learns its cluster", Box::pin(learn));
        }
    }

    /// Updates the list of members in the background, from the status of the node at `endpoint`. The list of a node
    /// that leads no partition may be outdated.
    pub(super) fn refresh_members(&self, endpoint: &Endpoint, is_leader: bool) {
        let core = Arc::clone(&self.core);
        let (endpoint, needs_leaders) = (endpoint.clone(), lock(&core.router).has_forwarded_routes());
        let call = match needs_leaders {
            true => core.env.caller.status(endpoint.as_str(), ADMIN_TIMEOUT_MAX),
            false => core.env.caller.brief_status(endpoint.as_str(), ADMIN_TIMEOUT_MAX),
        };
        let look = async move {
            // A failure is ignored: the next update follows after an interval.
            let Ok(status) = call.await else { return };
            let is_founding = status.cluster_id == ClusterId::default() && !status.waits_for.is_empty();
            *lock(&core.founding) = is_founding.then(|| status.waits_for.clone());
            if !core.is_of_cluster(&status) {
                return;
            }
            let maybe_blocked = {
                let mut router = lock(&core.router);
                router.record_status(&endpoint, &status);
                match is_leader {
                    true => router.update_members(status.map_revision, addresses(&status)),
                    false => router.add_members(addresses(&status)),
                }
                router.maybe_blocked(&endpoint, addresses(&status))
            };
            if core.are_blocked(&maybe_blocked).await {
                lock(&core.router).mark_blocked(&maybe_blocked, addresses(&status));
            }
        };
        self.core.env.spawn.spawn("client refresh", Box::pin(look));
    }
}

impl Core {
    /// Whether there are `nodes`, and none replies. Without a firewall, this needs a connection to only one of them.
    async fn are_blocked(&self, nodes: &[Endpoint]) -> bool {
        let Some((first, others)) = nodes.split_first() else {
            return false;
        };
        !self.replies(first).await
            && !join_all(others.iter().map(|node| self.replies(node)))
                .await
                .contains(&true)
    }

    async fn replies(&self, node: &Endpoint) -> bool {
        match self.env.caller.brief_status(node.as_str(), ADMIN_TIMEOUT_MAX).await {
            Ok(status) if self.is_of_cluster(&status) => {
                lock(&self.router).record_status(node, &status);
                true
            }
            _ => false,
        }
    }
}
