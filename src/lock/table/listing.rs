//! What others see of a lock table: the holder of a lock, and lists.

use std::ops::Bound;

use super::Table;
use crate::limits;
use crate::lock::command::{ListRange, Query};
use crate::lock::holds::Hold;
use crate::lock::outcome::{Holder, Listed, Outcome};
use crate::lock::waiters::Turn;
use crate::types::{FencingToken, LogTime, Resource};

/// The approximate size of an item in a reply, without its texts, in bytes.
const ITEM_COST_BYTES: usize = 64;

impl Table {
    /// Answers `query` from the current state, at log time `now`.
    ///
    /// `now` may be ahead of the log. If a lease has ended by `now`, but no applied entry has that time yet, the
    /// outcome is `Got` with zero milliseconds left: the lock is still held in the log, and the log time of a new
    /// leader may continue before `now`.
    #[must_use]
    pub fn query(&self, now: LogTime, query: &Query) -> Outcome {
        match query {
            Query::Get { resource } => match self.holder(resource, now) {
                None => Outcome::LockDoesNotExist,
                Some(holder) => Outcome::Got {
                    holder,
                    holders: self.holds.of(resource.as_str()).len() as u64,
                    waiters: self.waiters.of(resource.as_str()),
                },
            },
            Query::List { range, .. } => {
                let now = self.now.max(now);
                let mut bytes = 0;
                let has_room = |item: &Listed| {
                    let holder = &item.holder;
                    let texts = [
                        item.resource.as_str().len(),
                        holder.owner.size(),
                        holder.info.as_str().len(),
                    ];
                    bytes += ITEM_COST_BYTES + texts.iter().sum::<usize>();
                    bytes <= limits::LIST_BYTES_MAX
                };
                let items = match range.waiters {
                    true => self.list_waiters(now, range).take_while(has_room).collect(),
                    false => self.list_holds(now, range).take_while(has_room).collect(),
                };
                Outcome::Listed {
                    items,
                    partitions: None,
                    // `bytes` includes the first item that had no room.
                    is_last: bytes <= limits::LIST_BYTES_MAX,
                }
            }
        }
    }

    /// The first holder of a lock, at log time `now`, which may be ahead of the log. One that has lost the lock only if
    /// there is no other.
    pub(super) fn holder(&self, resource: &Resource, now: LogTime) -> Option<Holder> {
        let hold = self
            .holds
            .of(resource.as_str())
            .iter()
            .min_by_key(|hold| hold.is_lost)?;
        Some(hold.describe(self.now.max(now)))
    }

    fn list_holds(&self, now: LogTime, range: &ListRange) -> impl Iterator<Item = Listed> {
        let after = range.after.as_ref().map(|(resource, slot)| (resource.as_str(), *slot));
        let first = after.map_or("", |(name, _)| name).max(&range.prefix);
        let holds = self.holds.from(first);
        let is_before = move |resource: &Resource, slot| Some((resource.as_str(), slot)) <= after;
        let holds = holds.skip_while(move |(resource, hold)| is_before(resource, hold.slot.into()));
        let holds = holds.take_while(|(resource, _)| resource.as_str().starts_with(&range.prefix));
        holds.map(move |(resource, hold)| Listed {
            resource: resource.clone(),
            number: hold.slot.into(),
            holder: hold.describe(now),
            permits: hold.permits,
        })
    }

    fn list_waiters(&self, now: LogTime, range: &ListRange) -> impl Iterator<Item = Listed> {
        let waiters = self.waiters.from(start(range));
        let waiters = waiters.take_while(|(_, waiter)| waiter.resource.as_str().starts_with(&range.prefix));
        waiters.map(move |(turn, waiter)| Listed {
            resource: waiter.resource.clone(),
            number: turn.0,
            holder: Holder {
                owner: waiter.owner.clone(),
                info: waiter.info.clone(),
                fencing_token: FencingToken(0),
                held_for_ms: 0,
                expires_in_ms: now.until(waiter.lease_end),
                is_lost: false,
            },
            permits: waiter.permits,
        })
    }
}

/// Where a part of the list of waiters begins.
fn start(range: &ListRange) -> Bound<(Resource, Turn)> {
    match (&range.after, Resource::new(&range.prefix)) {
        (Some((resource, last)), _) if resource.as_str() >= range.prefix.as_str() => {
            Bound::Excluded((resource.clone(), Turn(*last)))
        }
        (_, Ok(prefix)) => Bound::Included((prefix, Turn::default())),
        // The prefix is empty.
        (_, Err(_)) => Bound::Unbounded,
    }
}

impl Hold {
    fn describe(&self, now: LogTime) -> Holder {
        Holder {
            owner: self.owner.clone(),
            info: self.info.clone(),
            fencing_token: self.fencing_token,
            held_for_ms: self.since.until(now),
            expires_in_ms: now.until(self.lease_end),
            is_lost: self.is_lost,
        }
    }
}
