//! The places for the connections of one port.
//!
//! A *stranger* is a connection that is not authenticated yet. One machine with many of them must not keep others out.
//! So a full port closes a stranger, from the host that has the most.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{FutureExt as _, select};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::tally::Tally;
use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::limits::EVICTION_CANDIDATES_MAX;

/// How long to wait for the slot of a stranger. It keeps the slot if it has just been authenticated.
const EVICTION_MAX: Duration = Duration::from_millis(100);

pub struct Slots {
    free: Arc<Semaphore>,
    by_host: SlotsByHost,
    /// The oldest first. Dropping a sender ends the deadline of its connection.
    strangers: VecDeque<(IpAddr, oneshot::Sender<()>)>,
}

/// The place of one connection. It is free again when this is dropped.
pub struct Slot {
    host: IpAddr,
    by_host: SlotsByHost,
    _permit: OwnedSemaphorePermit,
}

/// The number of open connections of each host, for the warning about a full port.
#[derive(Clone, Default)]
struct SlotsByHost(Arc<Mutex<Tally<IpAddr>>>);

impl Slots {
    pub fn new(count: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(count)),
            by_host: SlotsByHost::default(),
            strangers: VecDeque::new(),
        }
    }

    /// A free slot, or that of a stranger.
    pub async fn take(&mut self, host: IpAddr) -> Option<Slot> {
        let permit = self.take_permit().await?;
        self.by_host.lock().add(host);
        Some(Slot {
            host,
            by_host: self.by_host.clone(),
            _permit: permit,
        })
    }

    /// The host with the most slots, and their number.
    pub fn busiest_host(&self) -> Option<(IpAddr, usize)> {
        self.by_host.lock().greatest()
    }

    async fn take_permit(&mut self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
            return Some(permit);
        }
        self.evict()?;
        tokio::select! {
            biased;
            permit = Arc::clone(&self.free).acquire_owned() => permit.ok(),
            () = SystemClock.sleep(EVICTION_MAX) => None,
        }
    }

    /// Returns a deadline that ends early if the slot is needed. The connection can be evicted until it drops the
    /// returned future.
    pub fn add_stranger(&mut self, from: IpAddr, deadline: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        while self
            .strangers
            .pop_front_if(|(_, stranger)| stranger.is_closed())
            .is_some()
        {}
        let (keep, evicted) = oneshot::channel();
        self.strangers.push_back((from, keep));
        Box::pin(select(deadline, evicted).map(drop))
    }

    fn evict(&mut self) -> Option<()> {
        let (mut by_host, mut place) = (BTreeMap::new(), 0);
        while place < EVICTION_CANDIDATES_MAX
            && let Some((from, stranger)) = self.strangers.get(place)
        {
            if stranger.is_closed() {
                self.strangers.remove(place);
                continue;
            }
            let (count, _oldest) = by_host.entry(*from).or_insert((0, Reverse(place)));
            *count += 1;
            place += 1;
        }
        let (_, Reverse(oldest)) = by_host.into_values().max()?;
        self.strangers.remove(oldest).map(drop)
    }
}

impl SlotsByHost {
    fn lock(&self) -> MutexGuard<'_, Tally<IpAddr>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.by_host.lock().remove(self.host);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: one program leaked connections until the port was full, and the log did not say where it ran.
    #[test]
    fn the_slots_of_each_host_are_counted_until_they_are_free() {
        let (mut slots, host) = (Slots::new(3), |number| IpAddr::from([10, 0, 0, number]));
        let [first, second, other] = [1, 1, 2].map(|number| slots.take(host(number)).now_or_never());
        assert_eq!(slots.busiest_host(), Some((host(1), 2)));
        drop((first, second));
        assert_eq!(slots.busiest_host(), Some((host(2), 1)));
        drop(other);
        assert_eq!(slots.busiest_host(), None);
    }

    #[test]
    fn the_oldest_stranger_of_the_busiest_host_is_evicted() {
        let mut slots = Slots::new(4);
        let add = |host| slots.add_stranger([10, 0, 0, host].into(), Box::pin(std::future::pending()));
        let [node, authenticated, first, second] = [1, 2, 2, 2].map(add);
        drop(authenticated);
        slots.evict().unwrap();
        assert_eq!(
            [node, first, second].map(|deadline| deadline.now_or_never().is_some()),
            [false, true, false]
        );
        assert_eq!(slots.evict(), None);
    }
}
