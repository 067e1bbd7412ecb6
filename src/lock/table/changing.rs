//! How holds change: their leases, and the information of their owners.

use super::Table;
use crate::lock::command::HoldId;
use crate::lock::event::EventKind;
use crate::lock::holds::{Hold, Slot};
use crate::lock::outcome::Outcome;
use crate::types::{FencingToken, Identity, Info, LogTime, Owner, Resource};

impl Table {
    /// Only a final extend shortens a lease: it sets the lease to exactly `ttl_ms` from now. So a delayed request with
    /// a short ttl never takes away what the holder got since then.
    pub(super) fn extend(
        &mut self,
        resource: &Resource,
        owner: &Owner,
        hold: HoldId,
        (ttl_ms, is_final): (u64, bool),
    ) -> Outcome {
        let holds = self.holds.of(resource.as_str());
        let meant = holds.iter().find(|held| held.is_meant(owner, hold));
        let Some(&Hold {
            slot,
            fencing_token,
            lease_end: earlier,
            ..
        }) = meant.filter(|_| owner.session().is_none())
        else {
            return self.not_held(resource);
        };
        if self.is_uncertain(hold == HoldId::Any) {
            return self.paused();
        }
        let lease_end = self.now.after(ttl_ms);
        let lease_end = if is_final { lease_end } else { lease_end.max(earlier) };
        self.set_lease_end(resource, slot, lease_end, true);
        if is_final {
            self.holds.skip_delay(resource, slot);
        }
        if hold == HoldId::Any {
            let hold = self.holds.get(resource, slot).expect("it was just extended").clone();
            self.report(EventKind::Extended, resource, &hold);
        }
        Outcome::Extended {
            fencing_token,
            expires_in_ms: self.now.until(lease_end),
            waiters: self.waiters.of(resource.as_str()),
        }
    }

    pub(super) fn keep_alive(&mut self, holds: &[(Resource, FencingToken)], ttl_ms: u64, by: &Identity) -> Outcome {
        let lease_end = self.now.after(ttl_ms);
        let (mut lost, mut wanted) = (Vec::new(), Vec::new());
        for (place, (resource, fencing_token)) in holds.iter().enumerate() {
            let mut all = self.holds.of(resource.as_str()).iter();
            let hold = all.find(|hold| hold.fencing_token == *fencing_token && !hold.is_lost);
            let hold = hold.filter(|hold| hold.owner.identity() == by.as_str());
            let Some(hold) = hold.filter(|hold| hold.owner.session().is_none()) else {
                lost.push(place);
                continue;
            };
            let (slot, lease_end) = (hold.slot, hold.lease_end.max(lease_end));
            self.set_lease_end(resource, slot, lease_end, true);
            let waiters = self.waiters.of(resource.as_str());
            wanted.extend((waiters > 0).then_some((place, waiters)));
        }
        Outcome::KeptAlive {
            lost,
            wanted,
            failed: Vec::new(),
        }
    }

    pub(super) fn set_lease_end(&mut self, resource: &Resource, slot: Slot, lease_end: LogTime, confirms: bool) {
        let fencing_token = self.holds.set_lease_end(resource, slot, lease_end, confirms);
        if !self.unsaved.contains(&(fencing_token, resource.clone(), slot)) {
            self.changed.insert((resource.clone(), slot));
        }
        self.renew_session(resource, lease_end);
    }

    /// Replaces the information of a hold. The lease stays.
    pub(super) fn set_info(
        &mut self,
        resource: &Resource,
        owner: &Owner,
        fencing_token: FencingToken,
        info: &Info,
    ) -> Outcome {
        let mut holds = self.holds.of(resource.as_str()).iter();
        let Some(hold) = holds.find(|hold| hold.is_meant(owner, HoldId::Token(fencing_token))) else {
            return self.not_held(resource);
        };
        let hold = self.change_hold(resource, hold.slot, |hold| hold.info = info.clone());
        self.report(EventKind::Updated, resource, &hold);
        Outcome::Extended {
            fencing_token,
            expires_in_ms: self.now.until(hold.lease_end),
            waiters: self.waiters.of(resource.as_str()),
        }
    }

    /// Changes a hold, and returns it.
    pub(super) fn change_hold(&mut self, resource: &Resource, slot: Slot, change: impl FnOnce(&mut Hold)) -> Hold {
        let hold = self.remove_hold(resource, |hold| hold.slot == slot);
        let mut hold = hold.expect("only a hold is changed");
        change(&mut hold);
        self.insert_hold(resource, hold.clone());
        hold
    }

    /// The outcome of a command for a hold that does not exist.
    fn not_held(&self, resource: &Resource) -> Outcome {
        match self.is_held(resource.as_str()) {
            true => Outcome::InvalidOwner,
            false => Outcome::LockDoesNotExist,
        }
    }
}
