//! Finds out the cluster of the endpoints before the first request, and its partitions when they are needed.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;

use super::{Client, lock};
use crate::admin::ADMIN_TIMEOUT_MAX;
use crate::client::ClientError;
use crate::client::cluster_choice::{ClusterChoice, Reasons, without_leader};
use crate::client::endpoint::Endpoint;
use crate::client::retry::{Backoff, count_answers};
use crate::clock::BoxFuture;
use crate::status::NodeStatus;
use crate::types::ClusterId;

/// The pauses between attempts to find out the cluster of the endpoints.
const FIND_PAUSE_MIN: Duration = Duration::from_millis(10);
const FIND_PAUSE_MAX: Duration = Duration::from_millis(250);
/// Once more than half of the endpoints have named the same cluster, the client waits this much longer for the others.
const FIND_GRACE: Duration = Duration::from_millis(50);
/// If an endpoint has not named the partitions after this time, or a quarter of the timeout, the next one is asked too.
const NEXT_ENDPOINT_AFTER: Duration = Duration::from_millis(200);

impl Client {
    /// Whether the cluster must be found out before the next request. A client with a single endpoint and no configured
    /// cluster never does that.
    pub(super) fn must_find_cluster(&self) -> bool {
        let core = &*self.core;
        !core.cluster.initialized() && (core.endpoints.len() != 1 || core.configured.is_some())
    }

    /// Finds out the cluster of the endpoints.
    pub(super) async fn find_cluster(&self, timeout: Duration) -> Result<(), ClientError> {
        let found = self.core.cluster.get_or_try_init(async || {
            let cluster = self.repeat(|| self.request_cluster(timeout)).await?;
            *lock(&self.core.reasons) = Reasons::default();
            Ok(AtomicU64::new(cluster.0))
        });
        self.within(timeout, found).await.map(|_| ())
    }

    /// The number of partitions of the cluster. Tries again until the timeout is over.
    pub(in crate::client) async fn partitions(&self) -> Result<u32, ClientError> {
        Ok(self.cluster_and_partitions(None).await?.1)
    }

    /// The id of the cluster and its number of partitions, from a node of the cluster `oldest` or of a successor.
    pub(in crate::client) async fn cluster_and_partitions(
        &self,
        oldest: Option<ClusterId>,
    ) -> Result<(ClusterId, u32), ClientError> {
        let found = async {
            if self.must_find_cluster() {
                self.find_cluster(self.timeout).await?;
            }
            self.repeat(|| self.request_partitions(oldest)).await
        };
        self.within(self.timeout, found).await
    }

    /// Repeats an attempt, with pauses, while it returns `None`.
    async fn repeat<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<Option<T>, ClientError>>,
    {
        let mut backoff = Backoff::new(FIND_PAUSE_MIN, FIND_PAUSE_MAX);
        loop {
            if let Some(found) = attempt().await? {
                return Ok(found);
            }
            let pause = self.pause(&mut backoff);
            self.core.env.clock.sleep(pause).await;
        }
    }

    /// Ends a search after `timeout`, with the reasons that its attempts have kept in the core.
    async fn within<T>(
        &self,
        timeout: Duration,
        search: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        tokio::select! {
            biased;
            found = search => found,
            () = self.core.env.clock.sleep(timeout) => Err(match lock(&self.core.reasons).clone() {
                Reasons::NoLeader(reason) => ClientError::NoLeader { timeout, reason },
                Reasons::Other(last) => ClientError::Unreachable { endpoints: self.endpoints_text(), timeout, last },
            }),
        }
    }

    /// Asks one endpoint after the other for the number of partitions; not all at once, because a status may be large.
    /// `None` if they must be asked again.
    async fn request_partitions(&self, oldest: Option<ClusterId>) -> Result<Option<(ClusterId, u32)>, ClientError> {
        let core = &*self.core;
        let endpoints = lock(&core.router).endpoints();
        let mut counted = endpoints.len();
        let (mut unasked, mut calls, mut refusals) = (endpoints.iter(), FuturesUnordered::new(), Vec::new());
        let next_after = NEXT_ENDPOINT_AFTER.min(self.timeout / 4);
        let is_current = |status: &NodeStatus| {
            core.is_of_cluster(status)
                && oldest.is_none_or(|oldest| status.cluster_id == oldest || status.predecessors.contains(&oldest))
        };
        let mut found = None;
        loop {
            if let Some(endpoint) = unasked.next() {
                let call = core.env.caller.status(endpoint.as_str(), status_timeout(self.timeout));
                calls.push(call.map(move |answer| (endpoint, answer)));
            }
            let answer = tokio::select! {
                biased;
                answer = calls.next() => answer,
                () = core.env.clock.sleep(next_after) => continue,
            };
            let Some((endpoint, answer)) = answer else { break };
            let reason = match answer {
                Ok(status) if is_current(&status) && !status.partitions.is_empty() => {
                    let partitions = u32::try_from(status.partitions.len()).unwrap_or(u32::MAX);
                    found = Some((status.cluster_id, partitions));
                    if status.partitions.iter().any(|partition| partition.leader.is_some()) {
                        break;
                    }
                    // This may be an old node after a restore with other partitions, so ask the others too.
                    format!("node {} knows no leader", status.node_id)
                }
                Ok(status) => format!(
                    "the node at {} belongs to another cluster, or to none",
                    status.client_address
                ),
                Err(error) if !lock(&core.router).tests_credentials(endpoint, &error) => {
                    counted -= 1;
                    continue;
                }
                Err(error) => {
                    refusals.extend(error.unauthenticated());
                    error.reason()
                }
            };
            *lock(&core.reasons) = Reasons::Other(reason);
        }
        match (found, refusals.into_iter().nth(counted / 2)) {
            (None, Some(denied)) => Err(denied.into()),
            _ => Ok(found),
        }
    }

    /// Requests the brief status of all endpoints in parallel, with a timeout of half of `timeout`. `None` if they must
    /// be asked again; the reasons are then kept in the core, where concurrent calls find them too.
    async fn request_cluster(&self, timeout: Duration) -> Result<Option<ClusterId>, ClientError> {
        let core = &*self.core;
        let (sender, mut answers) = mpsc::channel(core.endpoints.len());
        for endpoint in &core.endpoints {
            let (sender, endpoint) = (sender.clone(), endpoint.clone());
            let call = core.env.caller.brief_status(endpoint.as_str(), status_timeout(timeout));
            let ask = async move {
                // The send fails if the client has found its cluster in the meantime.
                let _ = sender.send((endpoint, call.await)).await;
            };
            core.env.spawn.spawn("client cluster", Box::pin(ask));
        }
        drop(sender);
        let mut choice = ClusterChoice::new(core.configured.as_deref(), &core.endpoints);
        let mut answers_by = Vec::new();
        let mut grace: BoxFuture<'static, ()> = Box::pin(std::future::pending());
        let (mut majority, mut refusals) = (None, Vec::new());
        loop {
            let answer = tokio::select! {
                biased;
                answer = answers.recv() => answer,
                () = &mut grace => return Ok(majority),
            };
            match answer {
                Some((endpoint, Ok(status))) => {
                    choice.add(endpoint.as_str(), &status);
                    answers_by.push((endpoint, None));
                    lock(&core.router).start_at_first(|known| answers_by.contains(&(known.clone(), None)));
                }
                Some((endpoint, Err(error))) => {
                    refusals.extend(error.unauthenticated());
                    answers_by.push((endpoint, Some(error.reason())));
                }
                None => break,
            }
            // The remaining endpoints may belong to a successor of that cluster, so wait a little for them.
            let is_first = majority.is_none();
            majority = choice.majority();
            if is_first && majority.is_some() {
                grace = core.env.clock.sleep(FIND_GRACE);
            }
        }
        let cluster = choice.decide().map_err(|why| {
            // A load balancer may give the next connection to a node of the right cluster.
            core.endpoints
                .iter()
                .for_each(|endpoint| core.env.caller.reconnect(endpoint.as_str()));
            ClientError::WhichCluster(why)
        })?;
        if cluster.is_some() {
            return Ok(cluster);
        }
        if let Some(denied) = refusals.into_iter().nth(core.endpoints.len() / 2) {
            return Err(ClientError::Denied(denied));
        }
        let reasons = self.diagnose(&choice, &answers_by, timeout).await;
        *lock(&core.reasons) = reasons;
        Ok(None)
    }

    /// Finds out why the cluster is not known yet. Each endpoint has the reason of its failure, or `None`.
    async fn diagnose(
        &self,
        choice: &ClusterChoice<'_>,
        answers_by: &[(Endpoint, Option<String>)],
        timeout: Duration,
    ) -> Reasons {
        let core = &*self.core;
        let answers = answers_by
            .iter()
            .map(|(endpoint, reason)| (endpoint.as_str(), reason.as_deref()));
        let answers = count_answers(answers);
        let Some((replied, _)) = answers_by.iter().find(|(_, reason)| reason.is_none()) else {
            return Reasons::Other(answers);
        };
        // Only the full status has the leaders. With many partitions, it is too large to request it at each start.
        // The brief ones may have taken half of the timeout, and this one must end before the rest is over.
        let status = match choice.is_one_cluster() {
            true => core
                .env
                .caller
                .status(replied.as_str(), status_timeout(timeout) / 2)
                .await
                .ok(),
            false => None,
        };
        match status.as_ref().and_then(without_leader) {
            Some(partition) => Reasons::NoLeader(format!("partition {partition} has no leader: {answers}")),
            None => Reasons::Other(format!("{}; {answers}", choice.explain())),
        }
    }
}

/// The time for one status request of a search. It ends before the search, so that the error can name the reason.
fn status_timeout(search_timeout: Duration) -> Duration {
    (search_timeout / 2).min(ADMIN_TIMEOUT_MAX)
}
