//! A held lock: renewed in the background, with a notification when it is lost, and freed when it is dropped.
//!
//! A guard reports what the client can be certain of, not the state of the server: it counts as lost before the lease
//! ends (see [`super::lease`]). A lost guard never becomes valid again. The guard does not stop the work that the lock
//! protects; only a check of the fencing token does.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::watch;

use super::ClientError;
use super::client::Client;
use super::lease::Lease;
use crate::clock::{SUSPEND_CHECK, millis};
use crate::error::Denied;
use crate::limits;
use crate::lock::{Command, HoldId, Outcome, Request};
use crate::types::{FencingToken, Owner, Resource};

/// A held lock. It is renewed in the background, unless [`LockBuilder::without_renewal`](super::LockBuilder) was set,
/// and freed by [`LockGuard::release`]. A drop frees it in the background, which needs [`Client::flush`] if the program
/// ends soon.
///
/// - It is held until the certain part of its lease ends, a reply says that the lock is gone, or it is released.
/// - Once it is lost, it stays lost.
pub struct LockGuard {
    held: Arc<Held>,
    /// Its number in [`Renewals`](super::renewal::Renewals), if it is renewed in the background.
    renewal: Option<u64>,
    /// The program has called [`LockGuard::release`]. So the lock need not stay closed for its delay.
    is_released: bool,
    freed: bool,
}

/// The state that the guard shares with the renewals.
pub(super) struct Held {
    pub client: Client,
    pub grant: Grant,
    state: watch::Sender<State>,
}

/// What does not change while a lock is held. The times are those of the client's clock.
pub(super) struct Grant {
    pub resource: Resource,
    pub owner: Owner,
    /// The duration of the lease.
    pub ttl: Duration,
    pub fencing_token: FencingToken,
    pub slot: u32,
    /// How long the lock stays closed after a loss.
    pub lock_delay: Duration,
}

/// How long a program holds a lock, independent of what it does.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HoldTime {
    pub at_least: Option<Duration>,
    pub at_most: Option<Duration>,
}

struct State {
    lease: Lease,
    ended: bool,
    /// The number of waiters in the last reply.
    waiters: u64,
    /// Why the cluster has refused a renewal since the last successful one.
    denied: Option<Denied>,
    /// Until this time, nobody else gets the lock, also if it is released.
    at_least_until: Duration,
    /// At this time, the lock is lost.
    at_most_until: Duration,
}

impl LockGuard {
    pub(super) fn new(client: Client, grant: Grant, lease: Lease) -> Self {
        let (state, _) = watch::channel(State {
            lease,
            ended: false,
            waiters: 0,
            denied: None,
            at_least_until: Duration::ZERO,
            at_most_until: Duration::MAX,
        });
        let held = Arc::new(Held { client, grant, state });
        held.client.guarded().add(&held);
        Self {
            held,
            renewal: None,
            is_released: false,
            freed: false,
        }
    }

    /// Starts the times `at_least` and `at_most`.
    pub(super) async fn start_hold_time(&self, hold_time: HoldTime) {
        if let Some(at_most) = hold_time.at_most {
            let at_most_until = self.held.client.now().saturating_add(at_most);
            self.held.state.send_modify(|state| state.at_most_until = at_most_until);
        }
        self.hold_at_least(hold_time.at_least.unwrap_or_default()).await;
    }

    /// Keeps the lock for at least this time from now on, at most 24 h, also if the program releases it earlier or
    /// ends.
    pub async fn hold_at_least(&self, time: Duration) {
        let time = time.min(Duration::from_millis(limits::TTL_MS_MAX));
        let until = self.held.client.now().saturating_add(time);
        self.held
            .state
            .send_modify(|state| state.at_least_until = state.at_least_until.max(until));
        if time > self.expires_in() {
            // If this fails, the next renewal repeats it. Without renewals, only the release does.
            let _ = self.extend().await;
        }
    }

    #[cfg(feature = "cli")]
    pub(super) fn cancel_at_least(&self) {
        self.held
            .state
            .send_modify(|state| state.at_least_until = Duration::ZERO);
    }

    /// Whether the lease is over. If a lock is lost before that, the cluster has ended the hold.
    #[cfg(feature = "cli")]
    pub(crate) fn has_expired(&self) -> bool {
        self.held
            .state
            .borrow()
            .lease
            .expires_in(self.held.client.now())
            .is_zero()
    }

    /// Renews the lease in the background from now on.
    pub(super) fn start_renewal(&mut self) {
        self.renewal = Some(self.held.client.renewals().add(&self.held));
    }

    /// Runs `work` until it is complete or the lock is lost. Checks the lease before each step: timers may be late.
    pub(super) async fn cancel_if_lost<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let steps = poll_fn(|context| match self.is_held() {
            true => work.as_mut().poll(context).map(Some),
            false => Poll::Ready(None),
        });
        tokio::select! {
            biased;
            result = steps => result,
            () = self.lost() => None,
        }
    }

    /// The fencing token of this hold. Send it with each write to the protected resource.
    #[must_use]
    pub fn fencing_token(&self) -> FencingToken {
        self.held.grant.fencing_token
    }

    /// The lowest number that no other holder had when this one got the lock. If all holders use the same number of
    /// permits, it is less than that: useful as the id of a worker. Zero for an exclusive lock.
    #[must_use]
    pub fn slot(&self) -> u32 {
        self.held.grant.slot
    }

    /// The number of clients that waited for the lock at the last renewal.
    #[must_use]
    pub fn waiters(&self) -> u64 {
        self.held.state.borrow().waiters
    }

    /// Whether the renewals have failed for half of the lease. The lock is still held for [`LockGuard::expires_in`],
    /// and lost after that if no renewal succeeds. Always true in the second half of a lease that is not renewed.
    #[must_use]
    pub fn is_late(&self) -> bool {
        let renewed = self.held.state.borrow().lease.sent();
        self.is_held() && self.held.client.now() >= renewed.saturating_add(self.held.grant.ttl / 2)
    }

    /// Why the cluster has denied a renewal since the last successful one: wrong credentials or a missing permission.
    /// Renewals in the background continue until the lease ends, because an operator may correct that.
    #[must_use]
    pub fn renewal_denied(&self) -> Option<Denied> {
        self.held.state.borrow().denied.clone()
    }

    /// The name of the lock.
    #[must_use]
    pub fn resource(&self) -> &Resource {
        &self.held.grant.resource
    }

    /// The owner of the lock.
    #[must_use]
    pub fn owner(&self) -> &Owner {
        &self.held.grant.owner
    }

    /// Whether the lock is certainly held now. Checks the clock, so the answer is correct also right after the process
    /// was suspended.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.expires_in().is_zero()
    }

    /// The time that remains of the certain part of the lease if no renewal succeeds; zero if the lock is lost.
    #[must_use]
    pub fn expires_in(&self) -> Duration {
        self.held.expires_in()
    }

    /// Renews the lease now, and returns whether the lock is still held. A guard that is renewed in the background does
    /// not need this, except to start a long step with the whole lease.
    ///
    /// The lease gets the duration that it was acquired with, or the rest of `at_least` if that is longer.
    ///
    /// # Errors
    /// [`ClientError`] if the cluster does not reply within the timeout or before the lease ends. The lock may still be
    /// held: see [`LockGuard::is_held`].
    pub async fn extend(&self) -> Result<bool, ClientError> {
        let left = self.expires_in();
        if left.is_zero() {
            return Ok(false);
        }
        self.held.extend(left.min(self.held.client.timeout())).await
    }

    /// Completes when the lock is lost, or at once if it is lost already. After the machine was suspended,
    /// it completes within half a second of waking up.
    ///
    /// ```no_run
    /// # async fn example(guard: kapu::LockGuard) -> Result<(), kapu::ClientError> {
    /// tokio::select! {
    ///     () = write_report(guard.fencing_token().0) => println!("done"),
    ///     () = guard.lost() => println!("stopped: the lock is lost, and another program may hold it now"),
    /// }
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// # async fn write_report(fencing_token: u64) {}
    /// ```
    pub async fn lost(&self) {
        let mut state = self.held.state.subscribe();
        loop {
            state.mark_unchanged();
            let left = self.held.expires_in();
            if left.is_zero() {
                return;
            }
            let timer = self.held.client.env().clock.sleep(left.min(SUSPEND_CHECK));
            tokio::select! {
                biased;
                _ = state.changed() => {}
                () = timer => {}
            }
        }
    }

    /// Stops the renewals, frees the lock, and returns whether the lock was still held. If the guard knows already that
    /// the lock is lost, it returns at once, but opens it first if it is closed for `lock_delay`.
    ///
    /// If `at_least` was set, the lock stays closed to others until that time is over.
    ///
    /// If the reply to an attempt was lost and a retry finds the lock gone, the result is true.
    ///
    /// # Errors
    /// [`ClientError`] if the cluster does not reply within the timeout. The client continues to free the lock in the
    /// background; the lease ends in any case.
    pub async fn release(mut self) -> Result<bool, ClientError> {
        self.is_released = true;
        let was_held = self.is_held();
        if !was_held && self.held.grant.lock_delay.is_zero() {
            return Ok(false);
        }
        // The program has finished, so a lost lock need not stay closed for its delay.
        self.held.mark_released();
        let request = Request::Command(self.held.final_command());
        let answer = self.held.client.perform(&request, self.held.client.timeout()).await?;
        self.freed = true;
        match answer.into_freed() {
            _ if !was_held => Ok(false),
            Outcome::Unlocked | Outcome::Extended { .. } => Ok(true),
            Outcome::LockDoesNotExist | Outcome::InvalidOwner => Ok(false),
            outcome => Err(ClientError::unexpected(&outcome)),
        }
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("resource", self.resource())
            .field("owner", self.owner())
            .field("fencing_token", &self.fencing_token())
            .field("expires_in", &self.expires_in())
            .finish_non_exhaustive()
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        // After a loss, the delay gives time to what the program has started.
        let stays_closed = !self.held.grant.lock_delay.is_zero() && !self.is_released && !self.is_held();
        self.held.mark_released();
        if let Some(number) = self.renewal {
            self.held.client.renewals().remove(number);
        }
        self.held.client.guarded().remove(&self.held);
        if !self.freed && !stays_closed {
            let held = Arc::clone(&self.held);
            let lease = held.grant.ttl.max(held.at_least_left());
            let time = lease.saturating_add(held.grant.lock_delay);
            self.held
                .client
                .finish_in_background(move || held.final_command(), time);
        }
    }
}

impl State {
    /// Renews the lease unless it has expired. Returns true if the hold has ended or the lease became shorter: only
    /// then must a wait for the loss wake up.
    fn renew(&mut self, now: Duration, sent: Duration, expires_in_ms: u64) -> bool {
        let left = self.lease.expires_in(now);
        match left.is_zero() {
            true => self.ended = true,
            false => self.lease.renew(sent, expires_in_ms),
        }
        self.ended || self.lease.expires_in(now) < left
    }
}

impl Held {
    /// When to renew the lease.
    pub fn renew_at(&self) -> Duration {
        self.state.borrow().lease.renew_at(self.grant.ttl)
    }

    /// Whether the time of [`LockGuard::hold_at_least`] is not over. Until then, the lock is renewed alone, because its
    /// lease may be longer than `ttl`.
    pub fn is_in_at_least(&self) -> bool {
        self.state.borrow().at_least_until > self.client.now()
    }

    /// Completes when the program has released the lock, or a reply has said that it is lost.
    pub async fn ended(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.ended).await;
    }

    /// Renews the lease within `timeout`, and returns whether the lock is still held.
    pub async fn extend(&self, timeout: Duration) -> Result<bool, ClientError> {
        let lease = self.grant.ttl.max(self.at_least_left());
        let request = Request::Command(self.extend_command(lease, false));
        let answer = self.client.perform(&request, timeout).await;
        let answer = answer.inspect_err(|error| self.renewal_failed(error))?;
        match answer.outcome {
            Outcome::Extended {
                fencing_token,
                expires_in_ms,
                waiters,
            } if fencing_token == self.grant.fencing_token => self.extended(answer.sent, expires_in_ms, waiters),
            // The lock is gone, or there is a newer hold: of another owner, or of this owner with another token.
            _ => self.lose(),
        }
        Ok(!self.expires_in().is_zero())
    }

    /// Applies a renewal, unless the guard was lost in the meantime: a loss that was reported must stay.
    pub fn extended(&self, sent: Duration, expires_in_ms: u64, waiters: u64) {
        self.state.send_if_modified(|state| {
            (state.waiters, state.denied) = (waiters, None);
            state.renew(self.client.now(), sent, expires_in_ms)
        });
    }

    /// Keeps the error for [`LockGuard::renewal_denied`], if it is of that kind.
    pub fn renewal_failed(&self, error: &ClientError) {
        if let ClientError::Denied(denied) = error {
            self.state.send_modify(|state| state.denied = Some(denied.clone()));
        }
    }

    /// The program has finished.
    fn mark_released(&self) {
        self.state.send_modify(|state| state.ended = true);
    }

    /// The cluster says that the hold has ended. So it does not stay for `at_least` either.
    pub fn lose(&self) {
        self.state.send_modify(|state| {
            state.ended = true;
            state.at_least_until = Duration::ZERO;
        });
    }

    /// Reads the clock while the state is locked, like [`Held::extended`], so that both see the same order of events.
    pub fn expires_in(&self) -> Duration {
        let state = self.state.borrow();
        let now = self.client.now();
        match state.ended {
            true => Duration::ZERO,
            false => state.lease.expires_in(now).min(state.at_most_until.saturating_sub(now)),
        }
    }

    /// Frees the lock, or sets the lease to the time for which it must stay.
    fn final_command(&self) -> Command {
        match self.at_least_left() {
            Duration::ZERO => self.unlock_command(),
            rest => self.extend_command(rest, true),
        }
    }

    fn unlock_command(&self) -> Command {
        Command::Unlock {
            resource: self.grant.resource.clone(),
            owner: self.grant.owner.clone(),
            hold: self.id(),
        }
    }

    fn extend_command(&self, lease: Duration, is_final: bool) -> Command {
        Command::Extend {
            resource: self.grant.resource.clone(),
            owner: self.grant.owner.clone(),
            ttl_ms: millis(lease),
            hold: self.id(),
            is_final,
        }
    }

    /// The rest of the time for which nobody else may get the lock, in whole milliseconds.
    fn at_least_left(&self) -> Duration {
        let rest = self.state.borrow().at_least_until.saturating_sub(self.client.now());
        Duration::from_millis(u64::try_from(rest.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
    }

    /// Identifies this hold, so that delayed requests do not affect a later hold of the same owner.
    const fn id(&self) -> HoldId {
        HoldId::Token(self.grant.fencing_token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: `kapu lock` blamed a forced release, because the lost lock had a valid lease.
    #[test]
    fn a_lease_stays_expired_after_a_late_renewal() {
        let mut state = State {
            lease: Lease::granted(Duration::ZERO, 3000),
            ended: false,
            waiters: 0,
            denied: None,
            at_least_until: Duration::ZERO,
            at_most_until: Duration::MAX,
        };
        let now = Duration::from_secs(3);
        assert!(state.renew(now, now / 3, 3000));
        assert!(state.ended && state.lease.expires_in(now).is_zero());
    }
}
