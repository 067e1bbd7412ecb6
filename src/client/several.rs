//! Several locks at once: all or none.
//!
//! The locks are acquired one after the other, in the order of their names. So programs cannot deadlock: each waits
//! only for a lock whose name comes after the names of all locks that it holds. If one lock is not acquired in time,
//! the others are released.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, select_all};

use super::error::none_if_busy;
use super::{ClientError, LockBuilder, LockGuard};

/// Several locks to acquire, see [`Client::lock_all`](super::Client::lock_all).
#[derive(Clone, Debug)]
#[must_use = "nothing is locked before `acquire`"]
pub struct LockAllBuilder {
    /// Has the options of all locks.
    lock: LockBuilder,
    names: Vec<String>,
}

/// Several held locks. They are released together.
///
/// They count as held only while all of them are held.
#[derive(Debug)]
pub struct LockGuards(Vec<LockGuard>);

impl LockAllBuilder {
    pub(super) const fn new(lock: LockBuilder, names: Vec<String>) -> Self {
        Self { lock, names }
    }

    /// Sets the options of all locks: `client.lock_all(names).each(|lock| lock.wait(MINUTE))`. The wait is the time for
    /// all of them together.
    pub fn each(self, options: impl FnOnce(LockBuilder) -> LockBuilder) -> Self {
        let lock = options(self.lock);
        Self { lock, ..self }
    }

    /// Acquires all locks, or none. A name that is given twice is locked once.
    ///
    /// # Errors
    /// As [`LockBuilder::acquire`].
    pub async fn acquire(self) -> Result<LockGuards, ClientError> {
        let client = self.lock.client().clone();
        let deadline = client.now().saturating_add(self.lock.waits());
        let (lock, hold_time) = self.lock.split_hold_time();
        let names: BTreeSet<&String> = self.names.iter().collect();
        loop {
            let mut guards = acquire_in_order(&lock, &names, deadline).await?;
            if let Some(lost) = guards.0.iter().find(|guard| !guard.is_held()) {
                // An earlier lock was lost during the wait for a later one.
                let resource = lost.resource().as_str().to_owned();
                guards.give_up().await;
                if client.now() >= deadline {
                    return Err(ClientError::Busy { resource });
                }
                continue;
            }
            // The times begin when the program has all locks.
            join_all(guards.0.iter().map(|guard| guard.start_hold_time(hold_time))).await;
            let place = |guard: &LockGuard| self.names.iter().position(|name| name == guard.resource().as_str());
            guards.0.sort_by_key(place);
            return Ok(guards);
        }
    }

    /// Like [`Self::acquire`], but returns `None` in place of [`ClientError::Busy`].
    ///
    /// # Errors
    /// As [`LockBuilder::acquire_or_none`].
    pub async fn acquire_or_none(self) -> Result<Option<LockGuards>, ClientError> {
        none_if_busy(self.acquire().await)
    }
}

async fn acquire_in_order(
    lock: &LockBuilder,
    names: &BTreeSet<&String>,
    deadline: Duration,
) -> Result<LockGuards, ClientError> {
    let mut guards = LockGuards(Vec::with_capacity(names.len()));
    for name in names {
        let left = deadline.saturating_sub(lock.client().now());
        match lock.named(name).wait(left).acquire().await {
            Ok(guard) => guards.0.push(guard),
            Err(error) => {
                guards.give_up().await;
                return Err(error);
            }
        }
    }
    Ok(guards)
}

impl LockGuards {
    /// The guards of the locks, in the order in which their names were given.
    #[must_use]
    pub fn guards(&self) -> &[LockGuard] {
        &self.0
    }

    /// Whether all locks are certainly held now.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.iter().all(LockGuard::is_held)
    }

    /// The time until the first of them is lost if no renewal succeeds.
    #[must_use]
    pub fn expires_in(&self) -> Duration {
        self.0.iter().map(LockGuard::expires_in).min().unwrap_or(Duration::MAX)
    }

    /// Completes when one of the locks is lost.
    pub async fn lost(&self) {
        let lost = self.0.iter().map(|guard| Box::pin(guard.lost()));
        match self.0.is_empty() {
            true => std::future::pending().await,
            false => _ = select_all(lost).await,
        }
    }

    /// Keeps all locks for at least this time from now on, at most 24 h, also if the program releases them earlier or
    /// ends.
    pub async fn hold_at_least(&self, time: Duration) {
        join_all(self.0.iter().map(|guard| guard.hold_at_least(time))).await;
    }

    /// The locks need not stay any longer, because the work has not begun.
    #[cfg(feature = "cli")]
    pub(crate) fn cancel_at_least(&self) {
        self.0.iter().for_each(LockGuard::cancel_at_least);
    }

    async fn give_up(self) {
        // A failure has no consequence: the guards free their locks in the background.
        let _ = self.release().await;
    }

    /// Releases all locks, and returns whether all of them were still held.
    ///
    /// # Errors
    /// The first error of [`LockGuard::release`]. The other locks are released in any case.
    pub async fn release(self) -> Result<bool, ClientError> {
        let released = join_all(self.0.into_iter().map(LockGuard::release)).await;
        let released: Result<Vec<bool>, _> = released.into_iter().collect();
        Ok(released?.into_iter().all(|was_held| was_held))
    }
}
