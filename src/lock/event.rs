//! What happens to locks, for those who watch them.

use std::fmt;

use super::holds::Hold;
use super::waiters::Waiter;
use crate::machine::StateEvent;
use crate::types::{ClusterId, FencingToken, Info, LogTime, Owner, Resource};

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// An acquisition waits for the lock.
    Queued,
    /// An acquisition has left the line without the lock.
    Left,
    /// An owner got the lock.
    Granted,
    /// The owner has set a new lease by hand, such as with `kapu extend`. Renewals are not reported, because there are
    /// too many: clients name their hold in them.
    Extended,
    /// The owner released the lock.
    Released,
    /// The lease of the owner ended.
    Expired,
    /// `ForceRelease` ended the hold.
    Forced,
    /// The owner has replaced its information.
    Updated,
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Queued => "queued",
            Self::Left => "left",
            Self::Granted => "granted",
            Self::Extended => "extended",
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Forced => "forced",
            Self::Updated => "updated",
        })
    }
}

/// The notice to all clients of a node that a hold was ended by force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForcedRelease {
    /// The cluster. A client may also have connections to nodes of others.
    pub cluster: ClusterId,
    /// The lock.
    pub resource: Resource,
    /// The token of the hold.
    pub fencing_token: FencingToken,
}

/// One event of one lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// The lock.
    pub resource: Resource,
    /// The owner that it happened to.
    pub owner: Owner,
    /// What the owner tells about itself.
    pub info: Info,
    /// The token of the hold; zero for a waiter.
    pub fencing_token: FencingToken,
    /// With `Granted` and `Extended`, the time left of the lease, in milliseconds. With `Expired` and `Forced`, the
    /// time for which the lock stays closed.
    pub expires_in_ms: u64,
    /// When it happened, in milliseconds since the Unix epoch. For display: the clocks of the nodes may differ. Zero if
    /// it is not known.
    pub at_ms: u64,
}

impl Event {
    /// An event of a hold at log time `now`.
    pub(super) fn of_hold(kind: EventKind, resource: &Resource, hold: &Hold, now: LogTime) -> Self {
        Self {
            kind,
            resource: resource.clone(),
            owner: hold.owner.clone(),
            info: hold.info.clone(),
            fencing_token: hold.fencing_token,
            expires_in_ms: match kind {
                EventKind::Released => 0,
                _ => now.until(hold.lease_end),
            },
            at_ms: 0,
        }
    }

    /// An event of a waiter.
    pub(super) fn of_waiter(kind: EventKind, waiter: &Waiter) -> Self {
        Self {
            kind,
            resource: waiter.resource.clone(),
            owner: waiter.owner.clone(),
            info: waiter.info.clone(),
            fencing_token: FencingToken(0),
            expires_in_ms: 0,
            at_ms: 0,
        }
    }
}

impl StateEvent for Event {
    fn key(&self) -> &str {
        self.resource.as_str()
    }

    fn bytes(&self) -> usize {
        self.resource.as_str().len() + self.owner.as_bytes().len() + self.info.as_str().len()
    }
}
