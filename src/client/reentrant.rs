//! A lock that one program can acquire several times.

use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Mutex;

use super::error::none_if_busy;
use super::{ClientError, LockBuilder, LockGuard};

/// How long an acquisition waits at least if this program held the lock before.
const OWN_RELEASE_MAX: Duration = Duration::from_millis(500);

/// A lock that the tasks of one program hold together: while one of them has it, the others get it at once. It is
/// released when the last of them has dropped its guard. Clones are the same lock.
#[derive(Clone, Debug)]
pub struct ReentrantLock {
    lock: LockBuilder,
    held: Arc<Mutex<Option<Weak<LockGuard>>>>,
}

/// A hold of a [`ReentrantLock`].
#[derive(Clone, Debug)]
pub struct ReentrantGuard(Arc<LockGuard>);

impl Deref for ReentrantGuard {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.0
    }
}

impl ReentrantLock {
    pub(super) fn new(lock: LockBuilder) -> Self {
        let held = Arc::default();
        Self { lock, held }
    }

    /// Acquires the lock, or joins a task that has it. While one task waits for the lock, the others wait for that
    /// task. That counts towards their own wait.
    ///
    /// # Errors
    /// As [`LockBuilder::acquire`].
    pub async fn acquire(&self) -> Result<ReentrantGuard, ClientError> {
        let client = self.lock.client();
        let deadline = client.now().saturating_add(self.lock.waits());
        let mut held = self.held.lock().await;
        let earlier = held.take();
        let joined = earlier.as_ref().and_then(Weak::upgrade).filter(|guard| guard.is_held());
        let guard = match joined {
            Some(guard) => guard,
            None => {
                // The last guard may have been dropped a moment ago, and frees the lock in the background.
                let least = earlier.map_or(Duration::ZERO, |_| OWN_RELEASE_MAX);
                let wait = deadline.saturating_sub(client.now()).max(least);
                Arc::new(self.lock.clone().wait(wait).acquire().await?)
            }
        };
        *held = Some(Arc::downgrade(&guard));
        Ok(ReentrantGuard(guard))
    }

    /// Like [`Self::acquire`], but returns `None` in place of [`ClientError::Busy`].
    ///
    /// # Errors
    /// As [`LockBuilder::acquire_or_none`].
    pub async fn acquire_or_none(&self) -> Result<Option<ReentrantGuard>, ClientError> {
        none_if_busy(self.acquire().await)
    }
}
