//! What a request may add to the table. A leader checks its limits with this.

use super::Table;
use crate::lock::command::{Acquire, Command, HoldId};
use crate::lock::holds::{self, Hold};
use crate::lock::waiters;
use crate::types::{AcquisitionId, FencingToken, Info, LogTime, Resource};

/// A request that has a hold or a place in the line already. If that ends before the request is applied, the request
/// gets a new one.
pub struct Repetition<'t> {
    wanted: &'t Acquire,
    info: &'t Info,
    acquisition: AcquisitionId,
    lock_delay_ms: u32,
    /// `None` for a waiter. It may get any token after `last_token`.
    fencing_token: Option<FencingToken>,
    last_token: FencingToken,
}

impl Table {
    /// The memory of a new hold or a new place in the line for `wanted`, in bytes.
    #[must_use]
    pub fn cost(&self, wanted: &Acquire) -> usize {
        let (resource, owner, info) = (&wanted.resource, &wanted.owner, &wanted.info);
        match wanted.waits && self.room(self.holds.of(resource.as_str()), wanted).is_none() {
            true => waiters::cost(resource, owner, info),
            false => holds::cost(resource, owner, info),
        }
    }

    /// The number of bytes that the hold with this token grows if it gets `info`; `None` if that hold has ended.
    #[must_use]
    pub fn info_growth(&self, resource: &Resource, fencing_token: FencingToken, info: &Info) -> Option<usize> {
        let mut holds = self.holds.of(resource.as_str()).iter();
        match holds.find(|hold| hold.fencing_token == fencing_token) {
            Some(hold) => Some(longer_by(info, &hold.info)),
            // The token may be granted before the command is applied.
            None => (fencing_token > self.last_token).then_some(info.as_str().len()),
        }
    }

    /// `None` if `wanted` has neither a hold nor a place at log time `now`, which may be ahead of the log.
    #[must_use]
    pub fn repetition<'t>(&'t self, now: LogTime, wanted: &'t Acquire) -> Option<Repetition<'t>> {
        let (resource, owner, last_token) = (&wanted.resource, &wanted.owner, self.last_token);
        // All acquisitions of a session share one hold or place.
        let is_session = owner.session().is_some();
        let is_own = |hold: &&Hold| match is_session {
            true => hold.is_meant(owner, HoldId::Any),
            false => hold.is_of(owner, wanted.acquisition),
        };
        if let Some(hold) = self.holds.of(resource.as_str()).iter().find(is_own) {
            return (now < hold.lease_end).then_some(Repetition {
                wanted,
                info: &hold.info,
                acquisition: hold.acquisition,
                lock_delay_ms: hold.lock_delay_ms,
                fencing_token: Some(hold.fencing_token),
                last_token,
            });
        }
        let turn = match is_session {
            true => self.waiters.find_meant(resource, owner, HoldId::Any),
            false => self.waiters.find(resource, owner, wanted.acquisition),
        };
        let waiter = self.waiters.get(turn?)?;
        (now < waiter.lease_end).then_some(Repetition {
            wanted,
            info: &waiter.info,
            acquisition: waiter.acquisition,
            lock_delay_ms: waiter.lock_delay_ms,
            fencing_token: None,
            last_token,
        })
    }
}

impl Repetition<'_> {
    /// The number of bytes that it adds if the old hold or place stays. Only a session stores the new information.
    #[must_use]
    pub fn growth(&self) -> usize {
        let session = self.wanted.owner.session();
        session.map_or(0, |_| longer_by(&self.wanted.info, self.info))
    }

    /// Whether this request needs no more memory than its old hold or place frees. It needs more if:
    /// - its information is longer;
    /// - the old hold has a lock delay, which keeps the memory after the hold ends;
    /// - the request asks for a lock delay. The new hold would keep its memory, and a client could repeat this;
    /// - it lacks the acquisition of the old hold. Both requests may then be repeated, and get two holds.
    #[must_use]
    pub fn fits_in_old(&self) -> bool {
        let is_same = self.wanted.acquisition == self.acquisition || self.wanted.owner.session().is_some();
        let has_delay = self.lock_delay_ms > 0 || self.wanted.lock_delay_ms > 0;
        is_same && !has_delay && longer_by(&self.wanted.info, self.info) == 0
    }

    /// Whether `command` may end the old hold or place, or its session.
    #[must_use]
    pub fn may_end_by(&self, command: &Command) -> bool {
        let (resource, owner, hold) = match command {
            Command::Unlock { resource, owner, hold }
            | Command::Extend {
                resource,
                owner,
                hold,
                is_final: true,
                ..
            } => (resource, Some(owner), *hold),
            Command::Leave {
                resource,
                owner,
                acquisition,
            } => (resource, Some(owner), HoldId::Acquisition(*acquisition)),
            Command::ForceRelease {
                resource,
                fencing_token,
                ..
            } => (resource, None, HoldId::Token(*fencing_token)),
            Command::Lock(_) | Command::Extend { .. } | Command::SetInfo { .. } | Command::KeepAlive { .. } => {
                return false;
            }
        };
        // A waiter has no token yet. The other kinds of id do not compare tokens.
        let is_named = match (self.fencing_token, hold) {
            (None, HoldId::Token(token)) => token > self.last_token,
            (token, hold) => hold.names(token.unwrap_or_default(), self.acquisition),
        };
        let is_own = *resource == self.wanted.resource && owner.is_none_or(|owner| *owner == self.wanted.owner);
        (is_own && is_named) || self.wanted.owner.session() == Some(resource.as_str())
    }
}

/// By how many bytes `new` is longer than `old`; zero if it is not.
fn longer_by(new: &Info, old: &Info) -> usize {
    new.as_str().len().saturating_sub(old.as_str().len())
}
