//! The attempts of one request: each is routed, sent, and repeated after a failure.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Answer, Client, lock};
use crate::client::retry::{Next, Retry};
use crate::client::router::Route;
use crate::client::{CallOptions, ClientError};
use crate::clock::millis;
use crate::error::{CallError, RequestError};
use crate::lock::{Command, Outcome, Request};

/// The timeout of a request that waits for a lock, without the time in the line. It is short, because the program wants
/// to know soon if the cluster does not reply. Then the request is repeated.
const WAITING_TIMEOUT_MAX: Duration = Duration::from_secs(2);

impl Client {
    /// Makes a single attempt. Returns `None` if it fails, and does not learn the leader: the caller must make another
    /// request, which finds it.
    pub(in crate::client) async fn try_once(&self, request: &Request, timeout: Duration) -> Option<Answer> {
        let route = Route {
            // If the reply is late, other attempts may have taken the node for dead.
            expected: false,
            ..lock(&self.core.router).route(request, None)
        };
        self.send(request, &route, self.now(), timeout).await.ok()
    }

    /// Makes an attempt that begins `now`, and learns from the reply if it succeeds.
    async fn send(
        &self,
        request: &Request,
        route: &Route,
        now: Duration,
        timeout: Duration,
    ) -> Result<Answer, CallError> {
        let (caller, endpoint) = (&self.core.env.caller, &route.endpoint);
        let options = CallOptions {
            forward: route.unreachable_leader.is_some(),
            ..self.request_cluster_id().into()
        };
        let attempt = caller.call(endpoint.as_str(), options, request.clone(), timeout);
        let outcome = attempt.await?;
        // A node that has renewed some locks need not lead the partition of the first one.
        let leads = !matches!(&outcome, Outcome::KeptAlive { failed, .. } if failed.contains(&0));
        if leads && !route.expected {
            lock(&self.core.router).answered(request, endpoint);
        }
        self.learn_cluster(endpoint);
        match &route.unreachable_leader {
            None if self.core.refresh_timer.is_due(now) => self.refresh_members(endpoint, true),
            Some(leader) if self.core.refresh_timer.is_due_without_leader(now) => {
                // The leader may reply again, or another node may lead by now.
                self.refresh_members(leader, false);
                self.refresh_members(endpoint, false);
            }
            _ => {}
        }
        Ok(Answer {
            outcome,
            sent: now,
            in_doubt: false,
        })
    }

    /// Makes attempts until there is an outcome, for at most `timeout`.
    pub(in crate::client) async fn perform(&self, request: &Request, timeout: Duration) -> Result<Answer, ClientError> {
        let mut retry = Retry::new(request, self.now(), timeout);
        if self.core.env.caller.finds_leader() {
            retry = retry.with_attempt_timeout(timeout);
        }
        self.perform_with(request, retry).await
    }

    /// The same for a request that waits for a lock or for events: an attempt may take `waiting_timeout`, and there is
    /// time to repeat it, but at most `limit`.
    pub(in crate::client) async fn perform_waiting(
        &self,
        request: &Request,
        waiting_timeout: Duration,
        limit: Duration,
    ) -> Result<Answer, ClientError> {
        let timeout = self.timeout.min(WAITING_TIMEOUT_MAX).saturating_add(waiting_timeout);
        // Errors show the timeout.
        let timeout = Duration::from_millis(millis(timeout.min(limit)));
        let retry = Retry::new(request, self.now(), timeout).with_attempt_timeout(waiting_timeout);
        self.perform_with(request, retry).await
    }

    /// Makes attempts until there is an outcome, or until `retry` gives up.
    async fn perform_with(&self, request: &Request, mut retry: Retry) -> Result<Answer, ClientError> {
        let core = &*self.core;
        let (mut tried, mut now) = (None, retry.start());
        if self.must_find_cluster() {
            // Boxed, because it is large and rarely needed.
            Box::pin(self.find_cluster(retry.timeout())).await?;
            now = self.now();
        }
        loop {
            let route = lock(&core.router).route(request, tried.as_ref());
            let timeout = retry.attempt_timeout(route.endpoint.as_str(), now);
            match self.send(request, &route, now, timeout).await {
                Ok(answer) => {
                    let in_doubt = retry.in_doubt();
                    return Ok(Answer { in_doubt, ..answer });
                }
                Err(error) => match self.after_failure(&mut retry, request, &route, error) {
                    Next::Follow => {}
                    Next::Pause(pause) => core.env.clock.sleep(pause).await,
                    Next::GiveUp => return Err(self.explain(retry.into_error(&self.endpoints_text()))),
                },
            }
            tried = Some(route.endpoint);
            now = self.now();
        }
    }

    fn after_failure(&self, retry: &mut Retry, request: &Request, route: &Route, error: CallError) -> Next {
        let (endpoint, mut router) = (&route.endpoint, lock(&self.core.router));
        let redirected = router.record_failure(request, route, &error);
        retry.set_tests_credentials(endpoint.as_str(), router.tests_credentials(endpoint, &error));
        let should_reconnect = router.should_reconnect(endpoint, &error);
        drop(router);
        if should_reconnect {
            self.core.env.caller.reconnect(endpoint.as_str());
        }
        if matches!(request, Request::Command(Command::Lock(_))) && !error.is_definite() {
            self.core.has_lost_lock_attempt.store(true, Relaxed);
        }
        let now = self.now();
        let is_not_leader = matches!(error, CallError::Request(RequestError::NotLeader(_)));
        if is_not_leader && !redirected && self.core.refresh_timer.is_due_without_leader(now) {
            self.refresh_members(endpoint, false);
        }
        retry.failed(endpoint.as_str(), error, redirected, now, &mut *lock(&self.core.rng))
    }

    /// Whether any attempt to take a lock got no reply. If it is only delayed, it can get the lock after an unlock.
    ///
    /// This covers all locks of the client, and is never reset. So it suits only a process with one acquisition.
    #[cfg(feature = "cli")]
    pub(crate) fn has_lost_lock_attempt(&self) -> bool {
        self.core.has_lost_lock_attempt.load(Relaxed)
    }

    /// Replaces the reason of an error if the cluster is not founded yet, or if the count of the nodes that answer
    /// would mislead.
    fn explain(&self, error: ClientError) -> ClientError {
        match (error, &*lock(&self.core.founding)) {
            (ClientError::NoLeader { timeout, .. }, Some(waits_for)) => {
                let reason = format!("the cluster is not founded yet: {waits_for}");
                ClientError::NoLeader { timeout, reason }
            }
            (ClientError::NoLeader { timeout, .. }, None) if self.core.env.caller.finds_leader() => {
                let reason = "a partition has no leader, or this node cannot reach it. Try another node; if that fails too, \
                              `kapu status` shows which nodes are missing";
                let reason = reason.to_owned();
                ClientError::NoLeader { timeout, reason }
            }
            (error, _) => error,
        }
    }
}
