//! The history of one lock, prepared for the search.
//!
//! Owners are numbered. Operations with an outcome are sorted by their call. Operations without an outcome become
//! possible later effects. Refused operations and queries without an answer had no effect and are left out.

use std::collections::BTreeMap;

use super::super::lease::LeaseTime;
use crate::history::{Op, Operation, Seen};

/// The number of an owner within one history.
pub type OwnerId = u32;

/// An operation with a known outcome.
#[derive(Debug)]
pub struct Known<'e> {
    /// The operation.
    pub operation: &'e Operation,
    /// Its owner; for a `Got`, the holder.
    pub owner: OwnerId,
    /// When the client received the outcome.
    pub return_ns: u64,
    /// The token in the outcome; zero if it has none.
    pub token: u64,
    /// The earliest end of the lease in the outcome.
    pub ends_ns: u64,
}

/// A `TryLock` with an unknown outcome, or a `Lock` that waits: the lock may be granted once, at any time after the
/// call.
#[derive(Debug)]
pub struct UnknownTry {
    /// The owner.
    pub owner: OwnerId,
    /// The earliest time of the grant.
    pub call_ns: u64,
    /// The earliest end of its lease.
    pub ends_ns: u64,
}

/// All operations on one lock.
#[derive(Debug, Default)]
pub struct History<'e> {
    /// Sorted by call time.
    pub known: Vec<Known<'e>>,
    /// Sorted by call time.
    pub tries: Vec<UnknownTry>,
    /// The names of the owners, by number.
    pub owners: Vec<&'e str>,
    /// By owner: the time from which an unlock or extend with an unknown outcome may end a hold before its lease.
    ends_early_ns: Vec<u64>,
    /// By owner: the time of the last operation with a known outcome.
    last_used_ns: Vec<u64>,
}

impl<'e> History<'e> {
    /// The history of these operations, which are all on one resource.
    pub fn new(time: LeaseTime, mut operations: Vec<&'e Operation>) -> Self {
        operations.sort_by_key(|operation| operation.call_ns);
        let mut history = Self::default();
        let mut numbers = BTreeMap::new();
        for operation in operations {
            let owner = match operation.outcome {
                Seen::Refused => continue,
                Seen::Got => operation.holder.as_deref().unwrap_or_default(),
                _ => operation.owner.as_str(),
            };
            let owner = *numbers.entry(owner).or_insert_with(|| history.add_owner(owner));
            let is_known = !matches!(operation.outcome, Seen::Unknown | Seen::Waiting);
            match operation.return_ns.filter(|_| is_known) {
                Some(return_ns) => history.add_known(time, operation, owner, return_ns),
                None => history.add_unknown(time, operation, owner),
            }
        }
        history
    }

    /// The earliest end of a hold of `owner` with a lease until `ends_ns`.
    pub fn may_end_ns(&self, owner: OwnerId, ends_ns: u64) -> u64 {
        ends_ns.min(self.ends_early_ns[index(owner)])
    }

    /// Whether `owner` is in a known outcome at `now_ns` or later.
    pub fn is_used_since(&self, owner: OwnerId, now_ns: u64) -> bool {
        self.last_used_ns[index(owner)] >= now_ns
    }

    fn add_owner(&mut self, name: &'e str) -> OwnerId {
        self.owners.push(name);
        self.ends_early_ns.push(u64::MAX);
        self.last_used_ns.push(0);
        OwnerId::try_from(self.owners.len() - 1).expect("a run has fewer owners")
    }

    fn add_known(&mut self, time: LeaseTime, operation: &'e Operation, owner: OwnerId, return_ns: u64) {
        let last_used_ns = &mut self.last_used_ns[index(owner)];
        *last_used_ns = return_ns.max(*last_used_ns);
        self.known.push(Known {
            operation,
            owner,
            return_ns,
            token: operation.token.unwrap_or_default(),
            ends_ns: time.end_ns(operation.call_ns, operation.lease_ms.unwrap_or_default()),
        });
    }

    fn add_unknown(&mut self, time: LeaseTime, operation: &Operation, owner: OwnerId) {
        let call_ns = operation.call_ns;
        let ends_ns = time.end_ns(call_ns, operation.ttl_ms);
        let early = &mut self.ends_early_ns[index(owner)];
        match operation.op {
            Op::TryLock | Op::Lock => self.tries.push(UnknownTry {
                owner,
                call_ns,
                ends_ns,
            }),
            Op::Finish => *early = ends_ns.min(*early),
            Op::Unlock => *early = call_ns.min(*early),
            Op::Extend | Op::Get | Op::ForceRelease | Op::List | Op::Watch => {}
        }
    }
}

fn index(owner: OwnerId) -> usize {
    usize::try_from(owner).expect("a number of 32 bits")
}
