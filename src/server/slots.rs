//! The places for the connections of one port.
//!
//! A *stranger* is a connection that is not authenticated yet. One machine with many of them must not keep others out.
//! So a full port closes a stranger, from the address that has the most.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt as _, select};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::clock::{BoxFuture, Clock as _, SystemClock};
use crate::limits::EVICTION_CANDIDATES_MAX;

/// How long to wait for the slot of a stranger. It keeps the slot if it has just been authenticated.
const EVICTION_MAX: Duration = Duration::from_millis(100);

pub struct Slots {
    free: Arc<Semaphore>,
    /// The oldest first. Dropping a sender ends the deadline of its connection.
    strangers: VecDeque<(IpAddr, oneshot::Sender<()>)>,
}

impl Slots {
    pub fn new(count: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(count)),
            strangers: VecDeque::new(),
        }
    }

    /// A free slot, or that of a stranger.
    pub async fn take(&mut self) -> Option<OwnedSemaphorePermit> {
        if let Ok(slot) = Arc::clone(&self.free).try_acquire_owned() {
            return Some(slot);
        }
        self.evict()?;
        tokio::select! {
            biased;
            slot = Arc::clone(&self.free).acquire_owned() => slot.ok(),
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
        let (mut by_address, mut place) = (BTreeMap::new(), 0);
        while place < EVICTION_CANDIDATES_MAX
            && let Some((from, stranger)) = self.strangers.get(place)
        {
            if stranger.is_closed() {
                self.strangers.remove(place);
                continue;
            }
            let (count, _oldest) = by_address.entry(*from).or_insert((0, Reverse(place)));
            *count += 1;
            place += 1;
        }
        let (_, Reverse(oldest)) = by_address.into_values().max()?;
        self.strangers.remove(oldest).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_stranger_of_the_busiest_address_is_evicted() {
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
