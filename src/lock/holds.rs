//! The holds, indexed by the name of their lock and by the end of their lease.
//!
//! Both indexes are ordered maps and not hash maps: all replicas iterate in the same order, clients cannot cause
//! collisions by their choice of names, and no insertion rehashes a million locks. The rules of locking are in
//! [`super::table`].

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::by_session::BySession;
use super::command::HoldId;
use super::outcome::Outcome;
use crate::limits;
use crate::types::{AcquisitionId, FencingToken, Info, LogTime, Owner, Permits, Resource};

/// The number of a hold among those of its lock.
pub(super) type Slot = u32;

/// A held lock, or a share of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hold {
    /// The lowest number that no other holder had at the time of the grant.
    pub slot: Slot,
    /// The owner.
    pub owner: Owner,
    /// The acquisition that created the hold; zero if the request had none.
    pub acquisition: AcquisitionId,
    /// The fencing token.
    pub fencing_token: FencingToken,
    /// The log time of the grant.
    pub since: LogTime,
    /// The first log time at which the hold has ended.
    pub lease_end: LogTime,
    /// How many holders this one allows.
    pub permits: Permits,
    /// What the owner tells about itself.
    pub info: Info,
    /// How long the lock stays closed if the owner loses it.
    pub lock_delay_ms: u32,
    /// The owner has prolonged the lease, so it knows that it has the lock. Without that, there is no delay: a client
    /// that has died in the line must not close the lock.
    pub is_confirmed: bool,
    /// The owner has lost the lock, and `lease_end` is the end of the delay. The owner can only release this hold.
    pub is_lost: bool,
}

impl Hold {
    /// Whether a request of `owner` for `hold` refers to this hold, which is not lost.
    pub fn is_meant(&self, owner: &Owner, hold: HoldId) -> bool {
        !self.is_lost && self.is_named(owner, hold)
    }

    /// The same for a hold that may be lost.
    pub fn is_named(&self, owner: &Owner, hold: HoldId) -> bool {
        self.owner == *owner && hold.names(self.fencing_token, self.acquisition)
    }

    /// Whether this hold was created by this acquisition of `owner`. Zero matches any acquisition.
    pub fn is_of(&self, owner: &Owner, acquisition: AcquisitionId) -> bool {
        let is_same = acquisition == self.acquisition || acquisition == AcquisitionId::default();
        !self.is_lost && self.owner == *owner && is_same
    }

    /// Whether this hold of `resource` is a session or belongs to one, and is not lost.
    pub fn is_of_session(&self, resource: &Resource) -> bool {
        !self.is_lost && (self.owner.session().is_some() || resource.is_session())
    }

    /// The time after `now` until its lease and its lock delay have ended, in milliseconds.
    pub fn left_with_delay_ms(&self, now: LogTime) -> u64 {
        // The lease of a lost hold includes the delay.
        let delay_ms = if self.is_lost { 0 } else { self.lock_delay_ms };
        now.until(self.lease_end).saturating_add(delay_ms.into())
    }

    /// The hold after its owner has lost it. It keeps the lock closed for the rest of the lease, and for the delay.
    pub fn into_lost(self) -> Self {
        let delay_ms = if self.is_confirmed { self.lock_delay_ms } else { 0 };
        Self {
            lease_end: self.lease_end.after(delay_ms.into()),
            is_lost: true,
            ..self
        }
    }

    /// The key in the order of lease ends.
    fn deadline(&self, resource: &Resource) -> Deadline {
        (self.lease_end, self.fencing_token, resource.clone())
    }
}

/// The token alone is not unique: a restored backup may bring holds of several partitions together.
type Deadline = (LogTime, FencingToken, Resource);

/// All holds.
///
/// - A lock never has more holds than any of them allows.
/// - Each hold has exactly one entry in `by_deadline`: an extend replaces the old entry.
/// - `bytes` is the sum of the costs of all holds.
#[derive(Clone, Debug, Default)]
pub(super) struct Holds {
    by_name: BTreeMap<Resource, Holders>,
    by_deadline: BTreeSet<Deadline>,
    /// The holds of sessions, without those that are lost.
    pub by_session: BySession<(Resource, Slot)>,
    /// Their number.
    holds: usize,
    bytes: usize,
    /// The owners whose holds began or ended.
    pub owner_changes: OwnerChanges,
}

/// The owners that began or ended to hold a lock, or to wait for one.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnerChanges {
    /// `None` if this is not recorded.
    changes: Option<Vec<(Owner, Change)>>,
}

impl OwnerChanges {
    /// Starts to record.
    pub fn watch(&mut self) {
        self.changes = Some(Vec::new());
    }

    /// Returns the changes since the last call, in order.
    pub fn take(&mut self) -> Vec<(Owner, Change)> {
        self.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Adds a change, if changes are recorded.
    pub fn add(&mut self, owner: &Owner, change: Change) {
        if let Some(changes) = &mut self.changes {
            changes.push((owner.clone(), change));
        }
    }
}

/// A change of a hold, or of a place in a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It began.
    Began,
    /// It ended.
    Ended,
}

/// The approximate memory of a hold of `resource` by `owner`, in bytes.
pub fn cost(resource: &Resource, owner: &Owner, info: &Info) -> usize {
    limits::HELD_LOCK_COST_BYTES + resource.as_str().len() + owner.size() + info.as_str().len()
}

/// The holds of one lock, ordered by their slots. Most locks have one, and then it needs no memory of its own.
#[derive(Clone, Debug)]
enum Holders {
    One(Hold),
    /// At least one.
    Many(Vec<Hold>),
}

impl Holders {
    fn as_slice(&self) -> &[Hold] {
        match self {
            Self::One(hold) => std::slice::from_ref(hold),
            Self::Many(holds) => holds,
        }
    }

    fn get_mut(&mut self, slot: Slot) -> Option<&mut Hold> {
        let holds = match self {
            Self::One(hold) => std::slice::from_mut(hold),
            Self::Many(holds) => holds,
        };
        holds.iter_mut().find(|hold| hold.slot == slot)
    }

    fn add(&mut self, hold: Hold) {
        if let Self::One(first) = self {
            *self = Self::Many(vec![first.clone()]);
        }
        if let Self::Many(holds) = self {
            let place = holds.partition_point(|other| other.slot < hold.slot);
            holds.insert(place, hold);
        }
    }

    /// The first hold, which must be the only one.
    fn into_only(self) -> Hold {
        match self {
            Self::One(hold) => hold,
            Self::Many(mut holds) => holds.pop().expect("a held lock has a holder"),
        }
    }
}

/// The lowest free slot beside `holds`, for a new holder that allows `permits` holders. `None` if there is no room.
pub(super) fn free_slot(holds: &[Hold], permits: Permits) -> Option<Slot> {
    let (mut slot, mut permits) = (0, permits.0);
    for (count, hold) in (1..).zip(holds) {
        permits = permits.min(hold.permits.0);
        if count >= permits {
            return None;
        }
        slot += Slot::from(hold.slot == slot);
    }
    Some(slot)
}

impl Holds {
    /// The holds of the lock with this name, ordered by their slots.
    pub fn of(&self, name: &str) -> &[Hold] {
        self.by_name.get(name).map_or(&[], Holders::as_slice)
    }

    /// The hold with this slot.
    pub fn get(&self, resource: &Resource, slot: Slot) -> Option<&Hold> {
        self.of(resource.as_str()).iter().find(|hold| hold.slot == slot)
    }

    /// Adds a hold.
    pub fn insert(&mut self, resource: Resource, hold: Hold) {
        if let Err(invariant) = self.try_insert(resource, hold) {
            panic!("{invariant}");
        }
    }

    /// Adds a hold, or changes nothing and returns the invariant that it would break. Searches each index only once,
    /// because a starting node calls this function for every saved hold.
    pub fn try_insert(&mut self, resource: Resource, hold: Hold) -> Result<(), &'static str> {
        let entry = self.by_name.entry(resource);
        if let Entry::Occupied(entry) = &entry {
            let holds = entry.get().as_slice();
            if free_slot(holds, hold.permits).is_none() || holds.iter().any(|other| other.slot == hold.slot) {
                return Err("a lock never has more holders than any of them allows, and each has its own slot");
            }
        }
        let resource = entry.key();
        if !self.by_deadline.insert(hold.deadline(resource)) {
            return Err("a fencing token is never given twice");
        }
        let cost = cost(resource, &hold.owner, &hold.info);
        (self.holds, self.bytes) = (self.holds + 1, self.bytes + cost);
        self.owner_changes.add(&hold.owner, Change::Began);
        if !hold.is_lost {
            self.by_session.insert(&hold.owner, || (resource.clone(), hold.slot));
        }
        match entry {
            Entry::Vacant(entry) => _ = entry.insert(Holders::One(hold)),
            Entry::Occupied(mut entry) => entry.get_mut().add(hold),
        }
        self.assert_paired();
        Ok(())
    }

    /// Removes and returns the first hold of `resource` that `is_meant`.
    ///
    /// # Errors
    /// The outcome if none is meant.
    pub fn remove(&mut self, resource: &Resource, is_meant: impl Fn(&Hold) -> bool) -> Result<Hold, Outcome> {
        let Entry::Occupied(mut entry) = self.by_name.entry(resource.clone()) else {
            return Err(Outcome::LockDoesNotExist);
        };
        let place = entry.get().as_slice().iter().position(is_meant);
        let place = place.ok_or(Outcome::InvalidOwner)?;
        let hold = match entry.get_mut() {
            Holders::Many(holds) if holds.len() > 1 => holds.remove(place),
            _ => entry.remove().into_only(),
        };
        let had_deadline = self.by_deadline.remove(&hold.deadline(resource));
        assert!(had_deadline, "each hold has its deadline");
        let cost = cost(resource, &hold.owner, &hold.info);
        (self.holds, self.bytes) = (self.holds - 1, self.bytes - cost);
        self.owner_changes.add(&hold.owner, Change::Ended);
        self.by_session.remove(&hold.owner, || (resource.clone(), hold.slot));
        self.assert_paired();
        Ok(hold)
    }

    /// The owner has finished: no delay follows when the lease ends.
    pub fn skip_delay(&mut self, resource: &Resource, slot: Slot) {
        let hold = self.by_name.get_mut(resource).and_then(|holders| holders.get_mut(slot));
        hold.expect("only a held lock is extended").lock_delay_ms = 0;
    }

    /// Changes the end of a lease, and returns the token of its hold. `confirms` means that the owner knows that it has
    /// the lock.
    pub fn set_lease_end(
        &mut self,
        resource: &Resource,
        slot: Slot,
        lease_end: LogTime,
        confirms: bool,
    ) -> FencingToken {
        let hold = self.by_name.get_mut(resource).and_then(|holders| holders.get_mut(slot));
        let hold = hold.expect("only a held lock is prolonged");
        let old = self.by_deadline.take(&hold.deadline(resource));
        let (_, fencing_token, name) = old.expect("each hold has its deadline");
        hold.lease_end = lease_end;
        hold.is_confirmed |= confirms;
        self.by_deadline.insert((lease_end, fencing_token, name));
        self.assert_paired();
        fencing_token
    }

    /// Removes the hold with the earliest lease end if that is at or before `now`, and returns it with its lock.
    pub fn pop_ended(&mut self, now: LogTime) -> Option<(Resource, Hold)> {
        if self.first_lease_end()? > now {
            return None;
        }
        let (_, fencing_token, resource) = self.by_deadline.first()?.clone();
        let hold = self.remove(&resource, |hold| hold.fencing_token == fencing_token);
        Some((resource, hold.expect("each deadline has its hold")))
    }

    /// The earliest lease end.
    pub fn first_lease_end(&self) -> Option<LogTime> {
        self.by_deadline.first().map(|(end, ..)| *end)
    }

    pub const fn count(&self) -> usize {
        self.holds
    }

    /// The approximate memory of all holds, in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// All holds of the locks whose names are not before `first`, ordered by name and slot.
    pub fn from(&self, first: &str) -> impl Iterator<Item = (&Resource, &Hold)> {
        let locks = self.by_name.range::<str, _>((Bound::Included(first), Bound::Unbounded));
        locks.flat_map(|(resource, holders)| holders.as_slice().iter().map(move |hold| (resource, hold)))
    }

    /// All holds, ordered by name and slot.
    pub fn iter(&self) -> impl Iterator<Item = (&Resource, &Hold)> {
        self.from("")
    }

    fn assert_paired(&self) {
        assert_eq!(self.holds, self.by_deadline.len(), "holds and deadlines come in pairs");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resource(name: &str) -> Resource {
        Resource::new(name).unwrap()
    }

    fn hold(token: u64, lease_end: u64) -> Hold {
        shared(token, lease_end, 1)
    }

    fn shared(token: u64, lease_end: u64, permits: u32) -> Hold {
        Hold {
            slot: 0,
            owner: Owner::new(b"o").unwrap(),
            acquisition: AcquisitionId(token),
            fencing_token: FencingToken(token),
            since: LogTime(0),
            lease_end: LogTime(lease_end),
            permits: Permits(permits),
            info: Info::default(),
            lock_delay_ms: 0,
            is_confirmed: false,
            is_lost: false,
        }
    }

    #[test]
    fn holds_end_in_the_order_of_their_leases() {
        let mut holds = Holds::default();
        holds.insert(resource("late"), hold(1, 30));
        holds.insert(resource("early"), hold(2, 10));
        holds.insert(resource("middle"), hold(3, 20));
        assert_eq!(holds.pop_ended(LogTime(9)), None);
        assert_eq!(holds.pop_ended(LogTime(20)), Some((resource("early"), hold(2, 10))));
        assert_eq!(holds.pop_ended(LogTime(20)), Some((resource("middle"), hold(3, 20))));
        assert_eq!(holds.pop_ended(LogTime(20)), None);
        assert_eq!(holds.first_lease_end(), Some(LogTime(30)));
    }

    #[test]
    fn many_extends_leave_one_deadline() {
        let mut holds = Holds::default();
        holds.insert(resource("a"), hold(1, 1));
        for end in 2..10_000 {
            holds.set_lease_end(&resource("a"), 0, LogTime(end), true);
        }
        assert_eq!(holds.by_deadline.len(), 1);
        assert_eq!(holds.first_lease_end(), Some(LogTime(9_999)));
    }

    #[test]
    fn a_removed_hold_leaves_no_deadline() {
        let mut holds = Holds::default();
        holds.insert(resource("a"), hold(1, 10));
        holds.remove(&resource("a"), |_| true).unwrap();
        assert_eq!(holds.bytes(), 0);
        assert_eq!(holds.first_lease_end(), None);
    }

    #[test]
    fn each_holder_limits_the_number_of_holders() {
        let mut holds = Holds::default();
        let a = resource("a");
        let slot = |holds: &Holds, permits| free_slot(holds.of("a"), Permits(permits));
        assert_eq!(slot(&holds, 1), Some(0));
        let add = |holds: &mut Holds, slot, hold| holds.insert(a.clone(), Hold { slot, ..hold });
        add(&mut holds, 0, shared(1, 10, 9));
        assert_eq!((slot(&holds, 1), slot(&holds, 3)), (None, Some(1)));
        add(&mut holds, 1, shared(2, 10, 3));
        add(&mut holds, 2, shared(3, 10, 9));
        assert_eq!(slot(&holds, 9), None, "the second one allows three");
        holds.remove(&a, |hold| hold.slot == 0).unwrap();
        assert_eq!(slot(&holds, 9), Some(0), "the lowest free one");
        holds.remove(&a, |hold| hold.slot == 1).unwrap();
        assert_eq!((slot(&holds, 2), slot(&holds, 1)), (Some(0), None));
    }

    #[test]
    #[should_panic(expected = "never has more holders")]
    fn a_second_hold_of_an_exclusive_lock_is_refused() {
        let mut holds = Holds::default();
        holds.insert(resource("a"), hold(1, 10));
        holds.insert(resource("a"), Hold { slot: 1, ..hold(2, 10) });
    }

    #[test]
    #[should_panic(expected = "never given twice")]
    fn a_second_hold_of_a_token_is_refused() {
        let mut holds = Holds::default();
        holds.insert(resource("a"), shared(1, 10, 2));
        holds.insert(
            resource("a"),
            Hold {
                slot: 1,
                ..shared(1, 10, 2)
            },
        );
    }
}
