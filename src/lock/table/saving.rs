//! Saving and restoring a lock table: its changed rows, and the digest of its state.

use std::mem;

use xxhash_rust::xxh3::Xxh3;

use super::Table;
use crate::lock::holds::{Hold, Slot};
use crate::lock::rows::{self, Saved};
use crate::lock::waiters::{Turn, Waiter};
use crate::machine::{RestoreError, Row};
use crate::types::{FencingToken, Resource};

impl Table {
    /// The maximum number of rows that [`Table::take_changes`] would return.
    #[must_use]
    pub fn changes(&self) -> usize {
        self.unsaved.len() + self.changed.len() + self.changed_turns.len() + usize::from(self.counter_changed)
    }

    /// Returns the rows that changed since the last call, ordered by key; the row of a hold that has ended has no
    /// value. Locks that were taken and freed between two calls, which are most of them, have no row, and neither have
    /// waiters that came and left.
    pub fn take_changes(&mut self) -> Vec<Row> {
        let mut rows = Vec::with_capacity(self.changes());
        if mem::take(&mut self.counter_changed) {
            rows.push(rows::encode_counter(self.last_token, self.paused_until));
        }
        let mut changed = mem::take(&mut self.changed);
        changed.extend(
            mem::take(&mut self.unsaved)
                .into_iter()
                .map(|(_, resource, slot)| (resource, slot)),
        );
        let row = |(resource, slot): &(Resource, Slot)| match self.holds.get(resource, *slot) {
            Some(hold) => rows::encode_hold(resource, hold),
            None => rows::encode_ended(resource, *slot),
        };
        rows.extend(changed.iter().map(row));
        let changed = mem::take(&mut self.changed_turns);
        let row = |(turn, had_row): (&Turn, &bool)| match self.waiters.get(*turn) {
            Some(waiter) => Some(rows::encode_waiter(*turn, waiter)),
            None => had_row.then(|| rows::encode_left(*turn)),
        };
        rows.extend(changed.iter().filter_map(row));
        rows
    }

    /// Adds a saved row to a new table. Rows must come in the order of keys: the grant counter, the locks, the waiters.
    ///
    /// # Errors
    /// If no table could have written this row, or not together with the earlier rows. The table must not be used after
    /// an error.
    pub fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        match rows::decode(key, value)? {
            Saved::Counter(token, paused_until) if self.last_token == FencingToken::default() => {
                (self.last_token, self.paused_until) = (token, paused_until);
            }
            Saved::Counter(..) => return Err(RestoreError("there are two rows of the grant counter".into())),
            Saved::Hold(resource, hold) => self.restore_hold(&resource, hold)?,
            Saved::Waiter(turn, waiter) => self.restore_waiter(turn, waiter)?,
        }
        Ok(())
    }

    fn restore_waiter(&mut self, turn: Turn, waiter: Waiter) -> Result<(), RestoreError> {
        let Waiter { owner, resource, .. } = &waiter;
        if !self.is_held(resource.as_str()) {
            return Err(RestoreError(format!("{owner} waits for {resource}, which is free")));
        }
        if !self.waiters.admits(turn, &waiter) {
            return Err(RestoreError(format!("{owner} waits twice for {resource}")));
        }
        self.waiters.insert(turn, waiter);
        Ok(())
    }

    fn restore_hold(&mut self, resource: &Resource, hold: Hold) -> Result<(), RestoreError> {
        let token = hold.fencing_token;
        if token > self.last_token {
            let counter = self.last_token;
            let reason = format!("lock {resource} has token {token}, above the grant counter {counter}");
            return Err(RestoreError(reason));
        }
        let broken = |rule| RestoreError(format!("lock {resource} with token {token} breaks this rule: {rule}"));
        self.holds.try_insert(resource.clone(), hold).map_err(broken)
    }

    /// A hash of the grant counter, all holds and all waiters. Replicas that applied the same entries have the same
    /// digest. O(n) of the held locks and the waiters.
    ///
    /// Log time is not included: a restored table gets it from the mark that is saved with the rows.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut hash = Xxh3::new();
        let mut add = |bytes: &[u8]| {
            hash.update(&(bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
        };
        add(&self.last_token.0.to_le_bytes());
        add(&self.paused_until.0.to_le_bytes());
        for (resource, hold) in self.holds.iter() {
            add(resource.as_str().as_bytes());
            add(&hold.slot.to_le_bytes());
            add(hold.owner.as_bytes());
            add(hold.owner.identity().as_bytes());
            add(hold.info.as_str().as_bytes());
            let times = [hold.since.0, hold.lease_end.0];
            let ids = [hold.acquisition.0, hold.fencing_token.0, hold.permits.0.into()];
            let delay = [
                u64::from(hold.lock_delay_ms),
                hold.is_confirmed.into(),
                hold.is_lost.into(),
            ];
            times
                .iter()
                .chain(&ids)
                .chain(&delay)
                .for_each(|number| add(&number.to_le_bytes()));
        }
        for (turn, waiter) in self.waiters.iter() {
            add(&turn.0.to_le_bytes());
            add(waiter.resource.as_str().as_bytes());
            add(waiter.owner.as_bytes());
            add(waiter.owner.identity().as_bytes());
            add(waiter.info.as_str().as_bytes());
            let numbers = [
                waiter.acquisition.0,
                waiter.lease_end.0,
                waiter.permits.0.into(),
                waiter.lock_delay_ms.into(),
            ];
            numbers.iter().for_each(|number| add(&number.to_le_bytes()));
        }
        hash.digest()
    }
}
