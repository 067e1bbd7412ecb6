//! The single requests of an acquisition: for a place in a line, and for the confirmation of a grant.

use std::ops::Range;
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

/// What an acquisition remembers of its earlier requests.
#[derive(Default)]
pub(crate) struct Earlier {
    /// The last grant, if it has a lock delay and [`Client::confirm`] has failed. The extend may have taken effect all
    /// the same. If the lease then ends, the lock stays closed, also for this acquisition.
    unconfirmed: Option<FencingToken>,
    /// When the current series of retryable errors began. `None` after any other result.
    outage_since: Option<Duration>,
    /// Whether a request may have got the lock or a place in the line. If so, a failed unlock makes the result unknown.
    #[cfg(feature = "cli")]
    pub(crate) may_get_lock: bool,
}

impl Earlier {
    /// The next request will not free the last grant.
    #[cfg(feature = "cli")]
    pub(crate) const fn keep_lock_delay(&mut self) {
        self.unconfirmed = None;
    }

    /// Notes the result of a request that ran during `time`. An error then names the time of the whole outage.
    pub(in crate::client) fn note(
        &mut self,
        time: Range<Duration>,
        result: Result<Answer, ClientError>,
    ) -> Result<Answer, ClientError> {
        let since = self.outage_since.take();
        result.map_err(|error| {
            self.outage_since = error.is_retryable().then(|| since.unwrap_or(time.start));
            match since {
                // Whole milliseconds, for the message.
                Some(since) => error.with_elapsed(Duration::from_millis(millis(time.end - since))),
                None => error,
            }
        })
    }
}

impl Client {
    /// Frees the unconfirmed grant, if there is one. Call it before the next request of the acquisition.
    pub(in crate::client) async fn free_unconfirmed(
        &self,
        wanted: &Acquire,
        earlier: &mut Earlier,
    ) -> Result<(), ClientError> {
        if let Some(token) = earlier.unconfirmed {
            let unlock = Command::Unlock {
                resource: wanted.resource.clone(),
                owner: wanted.owner.clone(),
                hold: HoldId::Token(token),
            };
            self.perform(&Request::Command(unlock), self.timeout()).await?;
            earlier.unconfirmed = None;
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
        earlier: &mut Earlier,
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
        earlier.unconfirmed = (wanted.lock_delay_ms > 0).then_some(fencing_token);
        let mut answer = self.perform(&extend, self.timeout()).await?;
        if let Outcome::Extended { expires_in_ms, .. } = answer.outcome {
            earlier.unconfirmed = None;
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
        earlier: &mut Earlier,
    ) -> Result<Outcome, ClientError> {
        let request = wanted.clone().into();
        self.request_and_confirm(wanted, earlier, self.perform(&request, self.timeout()))
            .await
    }

    /// Waits in the line for at most a few seconds, and confirms a grant. Another node is asked if one hangs.
    #[cfg(feature = "cli")]
    pub(crate) async fn request_in_line(
        &self,
        wanted: &Acquire,
        wait: Duration,
        earlier: &mut Earlier,
    ) -> Result<Outcome, ClientError> {
        self.free_unconfirmed(wanted, earlier).await.map_err(may_be_held)?;
        let request = self.perform_in_line(wanted.clone(), wait.min(WAIT_MAX), wait);
        self.request_and_confirm(wanted, earlier, request).await
    }

    #[cfg(feature = "cli")]
    async fn request_and_confirm(
        &self,
        wanted: &Acquire,
        earlier: &mut Earlier,
        request: impl Future<Output = Result<Answer, ClientError>>,
    ) -> Result<Outcome, ClientError> {
        let (start, answer) = (self.now(), request.await);
        earlier.may_get_lock |= match &answer {
            Ok(answer) => answer.in_doubt || matches!(answer.outcome, Outcome::Waiting { .. } | Outcome::Locked { .. }),
            Err(error) => !error.is_definite(),
        };
        let answer = earlier.note(start..self.now(), answer)?;
        let confirmed = self.confirm(wanted, answer, earlier).await;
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
