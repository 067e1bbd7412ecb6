//! Room for the keep-alives of etcd that wait for a leader, so that they do not fill their streams.
//!
//! A keep-alive may need any partition. So it counts as waiting if it is slow while some partition has no leader. Time
//! alone is not enough: in a cluster that is only busy, more requests in progress would all get slower, and time out.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::clock::Clock;
use crate::limits;

/// All streams of a node share these slots.
pub struct SlowSlots {
    slots: Semaphore,
    clock: Arc<dyn Clock>,
    lacks_leader: Box<dyn Fn() -> bool + Send + Sync>,
    /// The last result of `lacks_leader`, and until when it is used. That function looks at each partition.
    last_check: Mutex<(bool, Duration)>,
}

impl SlowSlots {
    pub fn new(clock: Arc<dyn Clock>, lacks_leader: impl Fn() -> bool + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            slots: Semaphore::new(limits::SLOW_KEEP_ALIVES_MAX),
            clock,
            lacks_leader: Box::new(lacks_leader),
            last_check: Mutex::default(),
        })
    }

    /// Waits until a keep-alive that begins now counts as waiting, and takes a slot for it. Its stream must be over
    /// half full: otherwise thousands of clients with one lease each would take all slots.
    pub async fn take(&self, slots_of_stream: &Semaphore) -> SemaphorePermit<'_> {
        loop {
            self.clock.sleep(limits::KEEP_ALIVE_SLOW_AFTER).await;
            if slots_of_stream.available_permits() < limits::STREAM_REQUESTS_MAX / 2
                && self.lacks_leader()
                && let Ok(slot) = self.slots.try_acquire()
            {
                return slot;
            }
        }
    }

    fn lacks_leader(&self) -> bool {
        let now = self.clock.now();
        let (result, until) = &mut *self.last_check.lock().unwrap_or_else(PoisonError::into_inner);
        if now >= *until {
            (*result, *until) = ((self.lacks_leader)(), now + limits::KEEP_ALIVE_SLOW_AFTER);
        }
        *result
    }

    #[cfg(test)]
    pub fn available(&self) -> usize {
        self.slots.available_permits()
    }
}
