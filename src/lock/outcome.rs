//! The outcomes of commands and queries.

use super::command::Bookmark;
use super::event::Event;
use crate::types::{FencingToken, Info, Owner, Permits, Resource, Revision};

/// One of the holders of a lock, as others see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The owner.
    pub owner: Owner,
    /// What the owner tells about itself.
    pub info: Info,
    /// The fencing token of the hold.
    pub fencing_token: FencingToken,
    /// How long it has held the lock, in milliseconds of log time.
    pub held_for_ms: u64,
    /// The time left of the lease; zero if it is about to end.
    pub expires_in_ms: u64,
    /// It has lost the lock, which stays closed for `expires_in_ms`.
    pub is_lost: bool,
}

/// The outcome of a command or a query. All outcomes except `Waiting` are definite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The caller holds the lock.
    Locked {
        /// The fencing token.
        fencing_token: FencingToken,
        /// The lease, in milliseconds of log time since the request.
        expires_in_ms: u64,
        /// The lowest number that no other holder had at the time of the grant. It is less than the permits of the
        /// request.
        slot: u32,
    },
    /// Others hold the lock, or wait for it. Another acquisition of the same owner counts as another owner.
    Busy(Holder),
    /// The cluster grants no locks at the moment, because it was recovered from a node that may not know all holds.
    /// `Lock` gets this outcome also for a lock that others hold. During this pause, `Extend` must name a token or an
    /// acquisition.
    Paused {
        /// When it grants locks again, in milliseconds of log time.
        ends_in_ms: u64,
    },
    /// Others hold the lock, and the caller waits in its line. To keep its place, it must repeat the command before its
    /// lease would have ended.
    Waiting {
        /// The number of waiters before it, counted up to [`AHEAD_MAX`](crate::limits::AHEAD_MAX).
        ahead: u64,
        /// The current holder.
        holder: Holder,
    },
    /// The lease or the information was set.
    Extended {
        /// The token, unchanged.
        fencing_token: FencingToken,
        /// The time left of the lease.
        expires_in_ms: u64,
        /// The number of waiters.
        waiters: u64,
    },
    /// The leases of all holds were prolonged, except those in `lost` and `failed`.
    KeptAlive {
        /// The holds that have ended, by their positions in the request.
        lost: Vec<usize>,
        /// The holds for which others wait, with the number of waiters.
        wanted: Vec<(usize, u64)>,
        /// The holds whose result is unknown, because their partitions have another leader or did not reply.
        failed: Vec<usize>,
    },
    /// The hold has ended, or with `Leave` the waiting.
    Unlocked,
    /// The lock is held.
    Got {
        /// The holder with the lowest slot.
        holder: Holder,
        /// The number of holders.
        holders: u64,
        /// The number of waiters.
        waiters: u64,
    },
    /// The lock is free. For `Leave`: the acquisition does not wait. For `Lock`: its session does not exist.
    LockDoesNotExist,
    /// The lock is held by another owner, or by another hold of the same owner, so it was not extended or unlocked.
    InvalidOwner,
    /// A part of a list.
    Listed {
        /// The next items. Empty after the end of the list.
        items: Vec<Listed>,
        /// The number of partitions of the cluster. `LockHandle::submit` sets it. `None` from earlier versions.
        partitions: Option<u32>,
        /// Whether no items follow in this partition. Always true without items.
        is_last: bool,
    },
    /// All events up to `next` that the caller asked for, perhaps none.
    Watched {
        /// The events, in order.
        events: Vec<WatchedEvent>,
        /// The next request continues here.
        next: Bookmark,
    },
    /// Some events after the bookmark of the caller are not known any more.
    Compacted {
        /// The position after all events so far.
        next: Bookmark,
    },
}

/// An event with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedEvent {
    /// The revision after the event.
    pub revision: Revision,
    /// The event.
    pub event: Event,
}

/// A hold or a waiter in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The lock.
    pub resource: Resource,
    /// The slot of a hold; for a waiter, a number that grows along the line.
    pub number: u64,
    /// The hold. For a waiter, the token is zero.
    pub holder: Holder,
    /// How many holders its owner allows.
    pub permits: Permits,
}
