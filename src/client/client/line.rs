//! The single requests of an acquisition: for a place in a line, and for the confirmation of a grant.

use std::time::Duration;

use super::{Answer, Client};
use crate::client::ClientError;
use crate::clock::millis;
use crate::limits::WAITER_TTL_MS_MAX;
use crate::lock::{Acquire, Command, HoldId, Outcome, Request};
use crate::types::FencingToken;
use crate::wire::timeout_for_wait;

/// The minimum timeout of a request that waits, also if the lease is shorter.
const WAIT_MIN: Duration = Duration::from_millis(100);
/// The maximum time for which a node may wait before it replies. If a node hangs, its waiters ask another one after a
/// third more than this time. The time is random, so that the waiters of a lock do not ask at the same moment.
pub(in crate::client) const WAIT_MAX: Duration = Duration::from_secs(4);

/// The last grant of an acquisition, if it has a lock delay and [`Client::confirm`] has failed. The extend may have
/// taken effect all the same. If the lease then ends, the lock stays closed, also for this acquisition.
#[derive(Default)]
pub(crate) struct Unconfirmed(Option<FencingToken>);

/// The start of the requests of an acquisition that have failed in a row, because the cluster did not reply.
#[derive(Default)]
pub(crate) struct Outage(Option<Duration>);

impl Outage {
    /// Awaits `request`. Its error names the time of the whole outage, and not only that of this request.
    pub(crate) async fn measure<T>(
        &mut self,
        client: &Client,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let (since, start) = (self.0.take(), client.now());
        request.await.map_err(|error| {
            self.0 = error.is_retryable().then(|| since.unwrap_or(start));
            match since {
                Some(since) => error.with_timeout(Duration::from_millis(millis(client.now() - since))),
                None => error,
            }
        })
    }
}

impl Client {
    /// Frees the hold, if there is one. Call it before the next request of the acquisition.
    pub(in crate::client) async fn free_unconfirmed(
        &self,
        wanted: &Acquire,
        unconfirmed: &mut Unconfirmed,
    ) -> Result<(), ClientError> {
        if let Some(token) = unconfirmed.0 {
            let unlock = Command::Unlock {
                resource: wanted.resource.clone(),
                owner: wanted.owner.clone(),
                hold: HoldId::Token(token),
            };
            self.perform(&Request::Command(unlock), self.timeout()).await?;
            unconfirmed.0 = None;
        }
        Ok(())
    }

    /// Requests a lock, and waits in its line for about `wait`. To keep the place, the caller must repeat this before
    /// the ttl is over. The attempts end soon after `left`. A grant needs [`Client::confirm`].
    pub(in crate::client) async fn perform_in_line(
        &self,
        mut wanted: Acquire,
        wait: Duration,
        left: Duration,
    ) -> Result<Answer, ClientError> {
        wanted.ttl_ms = wanted.ttl_ms.min(WAITER_TTL_MS_MAX);
        // The node replies after three quarters of the timeout. The place is lost after the ttl.
        let timeout = timeout_for_wait(wait).min(Duration::from_millis(wanted.ttl_ms) / 3);
        let request = Request::from(wanted.waiting());
        let limit = timeout_for_wait(left).max(WAIT_MIN);
        self.perform_waiting(&request, timeout.max(WAIT_MIN), limit).await
    }

    /// Extends a new hold if it has only the short lease of a waiter, or if it has a lock delay, which applies from the
    /// first extend on. Returns the grant with the new lease, or the refusal of the extend. Returns any other
    /// answer unchanged.
    pub(in crate::client) async fn confirm(
        &self,
        wanted: &Acquire,
        answer: Answer,
        unconfirmed: &mut Unconfirmed,
    ) -> Result<Answer, ClientError> {
        let Outcome::Locked {
            fencing_token,
            expires_in_ms,
            slot,
        } = answer.outcome
        else {
            return Ok(answer);
        };
        // The hold of a session has the lease of the session, and cannot be extended alone.
        if expires_in_ms >= wanted.ttl_ms && wanted.lock_delay_ms == 0 || wanted.owner.session().is_some() {
            return Ok(answer);
        }
        let extend = Request::Command(Command::Extend {
            resource: wanted.resource.clone(),
            owner: wanted.owner.clone(),
            ttl_ms: wanted.ttl_ms,
            hold: HoldId::Token(fencing_token),
            is_final: false,
        });
        unconfirmed.0 = (wanted.lock_delay_ms > 0).then_some(fencing_token);
        let mut answer = self.perform(&extend, self.timeout()).await?;
        if let Outcome::Extended { expires_in_ms, .. } = answer.outcome {
            unconfirmed.0 = None;
            answer.outcome = Outcome::Locked {
                fencing_token,
                expires_in_ms,
                slot,
            };
        }
        Ok(answer)
    }

    /// One attempt without waiting. Confirms a grant.
    #[cfg(feature = "cli")]
    pub(crate) async fn request_at_once(
        &self,
        wanted: &Acquire,
        unconfirmed: &mut Unconfirmed,
    ) -> Result<Outcome, ClientError> {
        let answer = self.perform(&wanted.clone().into(), self.timeout()).await?;
        let confirmed = self.confirm(wanted, answer, unconfirmed).await;
        Ok(confirmed.map_err(may_be_held)?.outcome)
    }

    /// Waits in the line for at most a few seconds, and confirms a grant. Another node is asked if one hangs.
    #[cfg(feature = "cli")]
    pub(crate) async fn request_in_line(
        &self,
        wanted: &Acquire,
        wait: Duration,
        unconfirmed: &mut Unconfirmed,
    ) -> Result<Outcome, ClientError> {
        self.free_unconfirmed(wanted, unconfirmed).await.map_err(may_be_held)?;
        let attempt = wait.min(WAIT_MAX);
        let answer = self.perform_in_line(wanted.clone(), attempt, wait).await?;
        let confirmed = self.confirm(wanted, answer, unconfirmed).await;
        Ok(confirmed.map_err(may_be_held)?.outcome)
    }
}

/// After a failed extend, the lock is held all the same, so the error must not be a definite one.
#[cfg(feature = "cli")]
fn may_be_held(error: ClientError) -> ClientError {
    ClientError::Unknown {
        last: format!("the lock was granted, but its first extend failed: {error}"),
    }
}
