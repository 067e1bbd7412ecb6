//! Finds out the cluster of the endpoints before the first request.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tokio::sync::mpsc;

use super::{Client, STATUS_TIMEOUT_MAX, lock};
use crate::client::ClientError;
use crate::client::cluster_choice::{ClusterChoice, Reasons, without_leader};
use crate::client::retry::{Backoff, count_answers};
use crate::clock::BoxFuture;
use crate::types::ClusterId;

/// The pauses between attempts to find out the cluster of the endpoints.
const FIND_PAUSE_MIN: Duration = Duration::from_millis(10);
const FIND_PAUSE_MAX: Duration = Duration::from_millis(250);
/// Once more than half of the endpoints have named the same cluster, the client waits this much longer for the others.
const FIND_GRACE: Duration = Duration::from_millis(50);

impl Client {
    /// Whether the cluster must be found out before the next request. A client with a single endpoint and no configured
    /// cluster never does that.
    pub(super) fn must_find_cluster(&self) -> bool {
        let core = &*self.core;
        !core.cluster.initialized() && (core.endpoints.len() != 1 || core.configured.is_some())
    }

    /// Finds out the cluster of the endpoints.
    pub(super) async fn find_cluster(&self, timeout: Duration) -> Result<(), ClientError> {
        let core = &*self.core;
        let found = core.cluster.get_or_try_init(async || {
            let mut backoff = Backoff::new(FIND_PAUSE_MIN, FIND_PAUSE_MAX);
            loop {
                if let Some(cluster) = self.request_cluster(timeout).await? {
                    return Ok(AtomicU64::new(cluster.0));
                }
                let pause = self.pause(&mut backoff);
                core.env.clock.sleep(pause).await;
            }
        });
        tokio::select! {
            biased;
            found = found => found.map(|_| ()),
            () = core.env.clock.sleep(timeout) => Err(match lock(&core.reasons).clone() {
                Reasons::NoLeader(reason) => ClientError::NoLeader { timeout, reason },
                Reasons::Other(last) => ClientError::Unreachable { endpoints: self.endpoints_text(), timeout, last },
            }),
        }
    }

    /// The number of partitions of the cluster. Tries again until the timeout is over.
    pub(in crate::client) async fn partitions(&self) -> Result<u32, ClientError> {
        let (start, mut backoff) = (self.now(), Backoff::new(FIND_PAUSE_MIN, FIND_PAUSE_MAX));
        if self.must_find_cluster() {
            self.find_cluster(self.timeout).await?;
        }
        loop {
            match self.request_partitions().await {
                Err(error) if error.is_retryable() && self.now().saturating_sub(start) < self.timeout => {}
                result => return result,
            }
            let pause = self.pause(&mut backoff);
            self.core.env.clock.sleep(pause).await;
        }
    }

    /// Asks one endpoint after the other for the number of partitions.
    async fn request_partitions(&self) -> Result<u32, ClientError> {
        let mut last = "no node knows the cluster".to_owned();
        let endpoints = lock(&self.core.router).endpoints();
        let mut refusals = Vec::new();
        for endpoint in &endpoints {
            let timeout = self.timeout.min(STATUS_TIMEOUT_MAX);
            match self.core.env.caller.status(endpoint.as_str(), timeout).await {
                Ok(status) if self.core.is_of_cluster(&status) && !status.partitions.is_empty() => {
                    return Ok(u32::try_from(status.partitions.len()).unwrap_or(u32::MAX));
                }
                Ok(_) => {}
                Err(error) => {
                    refusals.extend(error.unauthenticated().cloned());
                    last = error.reason();
                }
            }
        }
        if let Some(denied) = refusals.into_iter().nth(endpoints.len() / 2) {
            return Err(denied.into());
        }
        Err(ClientError::Unreachable {
            endpoints: self.endpoints_text(),
            timeout: self.timeout,
            last,
        })
    }

    /// Requests the status of all endpoints in parallel, with a timeout of half of `timeout`. `None` if the endpoints
    /// must be asked again; the reasons are then kept in the core, where concurrent calls find them too.
    async fn request_cluster(&self, timeout: Duration) -> Result<Option<ClusterId>, ClientError> {
        let core = &*self.core;
        let (sender, mut answers) = mpsc::channel(core.endpoints.len());
        for endpoint in &core.endpoints {
            let (sender, endpoint) = (sender.clone(), endpoint.clone());
            let call = core
                .env
                .caller
                .status(endpoint.as_str(), (timeout / 2).min(STATUS_TIMEOUT_MAX));
            let ask = async move {
                // The send fails if the client has found its cluster in the meantime.
                let _ = sender.send((endpoint, call.await)).await;
            };
            core.env.spawn.spawn("client cluster", Box::pin(ask));
        }
        drop(sender);
        let mut choice = ClusterChoice::new(core.configured.as_deref(), &core.endpoints);
        let (mut answers_by, mut leaderless) = (Vec::new(), None);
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
                    leaderless = leaderless.or_else(|| without_leader(&status));
                    answers_by.push((endpoint, None));
                }
                Some((endpoint, Err(error))) => {
                    refusals.extend(error.unauthenticated().cloned());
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
        let answers = answers_by
            .iter()
            .map(|(endpoint, reason)| (endpoint.as_str(), reason.as_deref()));
        let answers = count_answers(answers);
        *lock(&core.reasons) = match leaderless.filter(|_| choice.is_one_cluster()) {
            Some(partition) => Reasons::NoLeader(format!("partition {partition} has no leader: {answers}")),
            None if answers_by.iter().all(|(_, reason)| reason.is_some()) => Reasons::Other(answers),
            None => Reasons::Other(format!("{}; {answers}", choice.explain())),
        };
        match (
            choice.decide().map_err(ClientError::WhichCluster)?,
            refusals.into_iter().nth(core.endpoints.len() / 2),
        ) {
            (None, Some(denied)) => Err(ClientError::Denied(denied)),
            (cluster, _) => Ok(cluster),
        }
    }
}
