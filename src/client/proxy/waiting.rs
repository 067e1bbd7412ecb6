//! Keeps the place of another client in a line, and gives it up when that client has gone.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::{Proxy, stopped};
use crate::client::ClientError;
use crate::limits;
use crate::lock::{Acquire, Command, Outcome, Request};
use crate::types::{FencingToken, Resource};

/// A request is repeated after a third of its lease, or after this time.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);
/// The minimum time for a request after a failed one.
const RETRY_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The pause after a request that got no place.
const PAUSE: Duration = Duration::from_millis(100);
/// The minimum lease of a place without a session, so that it lasts until the next request.
const PLACE_MS_MIN: u64 = 1_500;
/// The maximum time for which the command that gives up a place is repeated.
const GIVE_UP_MAX: Duration = Duration::from_mins(10);
/// After this time, a lost request cannot take effect any more. The leader closes a silent connection after two
/// ping intervals. A request that arrived earlier expires after [`ATTEMPT_MAX`]. The rest is a margin for a busy node.
pub const LATE_MAX: Duration = Duration::from_secs(15);
const _: () = assert!(2 * limits::PEER_PING_INTERVAL.as_secs() + ATTEMPT_MAX.as_secs() < LATE_MAX.as_secs());

/// A place in a line. Dropping it sends the command that gives it up, and again after any late requests. If a request
/// is in progress, the forwarder also sends a `Leave`.
pub(super) struct Place {
    proxy: Proxy,
    give_up: Option<(Command, OwnedSemaphorePermit)>,
    retry_for: Duration,
}

impl Place {
    /// The waiting has ended, and there is nothing to give up.
    pub fn forget(mut self) {
        self.give_up = None;
    }

    /// The waiting has ended with the hold `token`, but a lost request may still arrive. If the hold is released before
    /// that, the request takes the lock again, and a session would keep it. So this gives up the place later, unless
    /// the hold still exists. A node that stops checks at once, because it waits for all tasks.
    pub fn undo_late_request(mut self, resource: Resource, token: FencingToken) {
        // Dropping the task must not end the hold.
        let (proxy, give_up, retry_for) = (self.proxy.clone(), self.give_up.take(), self.retry_for);
        let later = async move {
            let mut was_denied = false;
            for attempt in 0..GIVE_UP_MAX.as_secs() / LATE_MAX.as_secs() {
                let pause = proxy.client.env().clock.sleep(LATE_MAX);
                let is_stopping = proxy.stop.run_until_cancelled(pause).await.is_none();
                if is_stopping && attempt == 0 {
                    tracing::warn!(
                        lock = resource.as_str(),
                        "this node is stopping, and a delayed `Lock` of an etcd client may take this lock again after its unlock. If `kapu get` shows a holder that has finished, use `kapu force-release`"
                    );
                }
                match proxy.client.holder(resource.as_str()).await {
                    Ok(Some(holder)) if holder.fencing_token == token => return,
                    // Dropping a place sends its command.
                    Ok(_) => {
                        return drop(Self {
                            proxy,
                            give_up,
                            retry_for,
                        });
                    }
                    Err(ClientError::Denied(denied)) if !was_denied => {
                        was_denied = true;
                        tracing::warn!(
                            lock = resource.as_str(),
                            "a delayed `Lock` of an etcd client may take this lock again after its unlock, and this node cannot check that in its name: {denied}. If `kapu get` shows a holder that has finished, use `kapu force-release`"
                        );
                    }
                    Err(_) => {}
                }
            }
        };
        let spawn = &self.proxy.client.env().spawn;
        spawn.spawn("undo a late request", Box::pin(later));
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Some(give_up) = self.give_up.take().map(Arc::new) else {
            return;
        };
        // The place counts towards the limit until all copies of this closure are dropped.
        let command = move || Command::clone(&give_up.0);
        let (Proxy { client, stop, .. }, retry_for) = (self.proxy.clone(), self.retry_for);
        let give_up = async move {
            client.finish(command.clone(), retry_for).await;
            // Only now: a cancelled request is not recorded, but the command after it in the same connection is.
            if let Some(expiry) = client.env().caller.late_requests() {
                stop.run_until_cancelled(expiry).await;
                client.finish(command, retry_for).await;
            }
        };
        self.proxy
            .client
            .env()
            .spawn
            .spawn("give up a place", Box::pin(give_up));
    }
}

impl Proxy {
    /// Waits in the line until `wanted` has the lock, or until `time` is over. With `Ok`, `wanted` has left the line,
    /// and may hold the lock with a shorter lease. The caller then sends `wanted` again, to get the result and the
    /// whole lease.
    ///
    /// This also waits for the [late requests](crate::client::Caller::late_requests) of the call. For etcd, the node
    /// releases a lock that such a request has taken. That is not safe here: the caller may reuse its acquisition.
    ///
    /// # Errors
    /// [`ClientError`] if a limit is reached, or if the cluster does not reply. `wanted` may hold the lock all the
    /// same. If the node stops, this fails and keeps the place, for a call at another node. A place
    /// without a session also stays if the cluster does not reply during the wait.
    pub async fn wait_for_turn(&self, wanted: &Acquire, time: Duration) -> Result<(), ClientError> {
        let ttl_ms = wanted.ttl_ms.clamp(PLACE_MS_MIN, limits::KEPT_PLACE_TTL_MS_MAX);
        // The place of a session lasts as long as the session, so only a `Leave` ends it.
        let is_of_session = wanted.owner.session().is_some();
        let retry_for = match is_of_session {
            true => GIVE_UP_MAX,
            false => Duration::from_millis(ttl_ms),
        };
        let place = self.place(wanted.leave(), retry_for)?;
        // All attempts must expire before the `Leave` below times out. Otherwise one that is delayed in the same
        // connection could take the lock after this call has returned.
        let until = self
            .client
            .now()
            .saturating_add(time)
            .saturating_add(self.client.timeout() / 2);
        let waiter = Acquire {
            ttl_ms,
            ..wanted.clone()
        };
        let waiting = self.wait_in_line(waiter, until);
        let keeps_place = |error: &ClientError| error.is_retryable() && !is_of_session;
        // An early return gives up the place.
        let result = tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(stopped()),
            // After a stall of this node, `waiting` has a timeout error. So the end of the wait comes first.
            () = self.client.env().clock.sleep(time) => {
                self.client.request(Request::Command(wanted.leave())).await?;
                self.leave_after_late_requests(wanted).await?;
                Ok(())
            }
            turn = waiting => match turn {
                Ok(_) => {
                    self.leave_after_late_requests(wanted).await?;
                    Ok(())
                }
                // A late request may have got the lock, so the refusal is not definite.
                Err(ClientError::Full(full)) if self.leave_after_late_requests(wanted).await? => {
                    Err(ClientError::Unknown { last: full.to_string() })
                }
                Err(error) if keeps_place(&error) => Err(error),
                Err(error) => return Err(error),
            },
        };
        place.forget();
        result
    }

    /// If the call has late requests, waits until they cannot join the line any more, and leaves it. Returns whether it
    /// had any.
    async fn leave_after_late_requests(&self, wanted: &Acquire) -> Result<bool, ClientError> {
        let Some(expiry) = self.client.env().caller.late_requests() else {
            return Ok(false);
        };
        self.stop.run_until_cancelled(expiry).await.ok_or_else(stopped)?;
        self.client.request(Request::Command(wanted.leave())).await?;
        Ok(true)
    }

    /// Takes a task permit. Dropping the result sends `give_up`, and repeats it for `retry_for` if that fails.
    pub(super) fn place(&self, give_up: Command, retry_for: Duration) -> Result<Place, ClientError> {
        Ok(Place {
            proxy: self.clone(),
            give_up: Some((give_up, self.task_permit()?)),
            retry_for: retry_for.min(GIVE_UP_MAX),
        })
    }

    /// Repeats the request until it has the lock, or its session has ended. Fails if there is no leader for the timeout
    /// of the client, so that the other client can try another node. Also returns whether an attempt was lost.
    /// No attempt waits beyond the time `until`; the caller must drop this future before then.
    pub(super) async fn wait_in_line(&self, wanted: Acquire, until: Duration) -> Result<(Outcome, bool), ClientError> {
        let client = &self.client;
        let attempt = Duration::from_millis(wanted.ttl_ms / 3).min(ATTEMPT_MAX);
        let (request, mut replied, mut in_doubt) = (wanted.waiting().into(), client.now(), false);
        // After a failure: the time for the next request. The call must end while the place still exists.
        let mut retry_timeout = None;
        loop {
            let left = until
                .saturating_sub(client.now())
                .min(retry_timeout.unwrap_or(Duration::MAX));
            match client.perform_waiting(&request, attempt, left).await {
                Ok(answer) => {
                    (replied, retry_timeout, in_doubt) = (client.now(), None, in_doubt || answer.in_doubt);
                    match answer.outcome {
                        Outcome::Waiting { .. } => continue,
                        Outcome::Busy(_) | Outcome::Paused { .. } => {}
                        outcome => return Ok((outcome, in_doubt)),
                    }
                }
                Err(error) => {
                    let rest = client.timeout().saturating_sub(client.now() - replied);
                    // One failure is not enough: this node itself may have been frozen.
                    if !error.is_retryable() || (rest < RETRY_TIMEOUT_MIN && retry_timeout.is_some()) {
                        return Err(error.with_elapsed(client.timeout()));
                    }
                    in_doubt |= !error.is_definite();
                    retry_timeout = Some(rest.max(RETRY_TIMEOUT_MIN));
                }
            }
            client.env().clock.sleep(PAUSE).await;
        }
    }
}
