//! Turns the rows of a backup into the rows of a new cluster, which may have another number of partitions.
//!
//! - A hold keeps its owner, its token, its age, and the time that its lease had left.
//! - All partitions continue above the highest token of any old partition, because locks move between them.
//! - Waiters are dropped. Their clients repeat the requests.
//! - Sessions end, as with [`Succession::ends_sessions`]. Their locks stay closed for the rest of the lease.

use bytes::Bytes;

use super::rows::{self, Saved};
use super::succession::tokens_skipped;
use super::{Succession, Table};
use crate::machine::{RestoreError, Row};
use crate::types::{FencingToken, LogTime};

/// Collects the rows of all new partitions.
#[derive(Debug)]
pub struct Restoration {
    partitions: u32,
    rows: Vec<Vec<Row>>,
    pause_left_ms: u64,
    /// The highest token that the old cluster had granted.
    pub last_token: FencingToken,
    /// The number of holds.
    pub holds: u64,
    /// How many of them end because they are sessions, or belong to one.
    pub of_sessions: u64,
    /// The longest time that a lease had left, with its lock delay.
    pub lease_ms_max: u64,
}

impl Restoration {
    /// The log time at which the new partitions begin: 34 years, so that each hold has room for its age.
    pub const START: LogTime = LogTime(1 << 40);

    /// For a new cluster with this number of partitions.
    #[must_use]
    pub fn new(partitions: u32) -> Self {
        Self {
            partitions,
            rows: vec![Vec::new(); partitions as usize],
            pause_left_ms: 0,
            last_token: FencingToken(0),
            holds: 0,
            of_sessions: 0,
            lease_ms_max: 0,
        }
    }

    /// Adds a row of an old partition, which was copied at its log time `now`.
    ///
    /// # Errors
    /// If no table could have written the row.
    pub fn add(&mut self, now: LogTime, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        match rows::decode(key, value)? {
            Saved::Waiter(..) => {}
            Saved::Counter(token, paused_until) => {
                self.last_token = self.last_token.max(token);
                self.pause_left_ms = self.pause_left_ms.max(now.until(paused_until));
            }
            Saved::Hold(resource, mut hold) => {
                self.lease_ms_max = self.lease_ms_max.max(hold.left_with_delay_ms(now));
                let left_ms = now.until(hold.lease_end);
                hold.since = LogTime(Self::START.0.saturating_sub(hold.since.until(now)));
                hold.lease_end = Self::START.after(left_ms);
                if hold.is_of_session(&resource) {
                    hold = hold.into_lost();
                    self.of_sessions += 1;
                }
                self.holds += 1;
                self.rows[resource.partition(self.partitions).0 as usize].push(rows::encode_hold(&resource, &hold));
            }
        }
        Ok(())
    }

    /// The first token of the new cluster; `None` if too few are left.
    #[must_use]
    pub fn first_token(&self, wall_ms: u64) -> Option<FencingToken> {
        let first = self.last_token.0.checked_add(tokens_skipped(wall_ms) + 1)?;
        i64::try_from(first).is_ok().then_some(FencingToken(first))
    }

    /// The pause of the new cluster: the given one, or the rest of the old cluster's pause if that is longer.
    #[must_use]
    pub fn pause_ms(&self, given_ms: u64) -> u64 {
        given_ms.max(self.pause_left_ms)
    }

    /// The keys and values of each new partition, in order. They grant from `first_token` on, after `pause_ms`.
    ///
    /// # Errors
    /// If the rows contradict each other, so that a node could not start with them.
    pub fn finish(self, first_token: FencingToken, pause_ms: u64) -> Result<Vec<Vec<(Bytes, Bytes)>>, RestoreError> {
        assert!(first_token > self.last_token, "a fencing token is never given twice");
        let mut empty = Table::default();
        let pause_ms = self.pause_ms(pause_ms);
        empty.succeed(
            Self::START,
            &Succession {
                first_token,
                tokens_skipped: 0,
                pause_ms,
                ends_pause: false,
                ends_sessions: false,
            },
        );
        let counter = empty.take_changes();
        let finish = |rows: Vec<Row>| {
            let rows = rows.into_iter().chain(counter.clone());
            let mut rows: Vec<_> = rows.filter_map(|row| Some((row.key, row.value?))).collect();
            rows.sort_unstable();
            let mut table = Table::default();
            rows.iter().try_for_each(|(key, value)| table.restore(key, value))?;
            Ok(rows)
        };
        self.rows.into_iter().map(finish).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;
    use crate::lock::SKIP_GROWS_FROM_MS;
    use crate::lock::{Acquire, Command, HoldId, Outcome, Query};
    use crate::machine::Ticket;
    use crate::types::{AcquisitionId, Identity, Info, Owner, Resource};

    const START: LogTime = Restoration::START;

    fn name(text: &str) -> Resource {
        Resource::new(text).unwrap()
    }

    fn lock(resource: &str, owner: &str) -> Command {
        let owner = Owner::new(owner.as_bytes()).unwrap();
        Command::Lock(Acquire::new(name(resource), owner, 1_000, AcquisitionId(1)).waiting())
    }

    fn apply(table: &mut Table, command: &Command) -> Option<Outcome> {
        table.apply(START, Ticket::default(), command)
    }

    /// Each old partition has another log time, and is copied 300 ms after its commands.
    fn merged(old: &[&[Command]]) -> Table {
        let mut restoration = Restoration::new(1);
        for (now, commands) in (1..).map(|number| LogTime(number * 5_000)).zip(old) {
            let mut table = Table::default();
            commands
                .iter()
                .for_each(|command| drop(table.apply(now, Ticket::default(), command)));
            for row in table.take_changes() {
                restoration.add(now.after(300), &row.key, &row.value.unwrap()).unwrap();
            }
        }
        let mut table = Table::default();
        for (key, value) in restoration.finish(FencingToken(100), 50).unwrap().concat() {
            table.restore(&key, &value).unwrap();
        }
        table
    }

    #[test]
    fn holds_keep_their_times_and_grants_begin_after_the_pause() {
        let mut table = merged(&[&[lock("a", "x"), lock("a", "waiter")], &[lock("b", "x")]]);
        for resource in ["a", "b"].map(name) {
            let Outcome::Got { holder, waiters: 0, .. } = table.query(START, &Query::Get { resource }) else {
                panic!("it is held, without waiters");
            };
            assert_eq!(
                (holder.fencing_token.0, holder.held_for_ms, holder.expires_in_ms),
                (1, 300, 700)
            );
        }
        assert_eq!(
            apply(&mut table, &lock("c", "x")),
            Some(Outcome::Paused { ends_in_ms: 50 })
        );
        table.apply(START.after(50), Ticket::default(), &lock("c", "x"));
        assert_eq!(table.last_token(), FencingToken(100));
    }

    #[test]
    fn holds_with_the_same_token_are_saved_and_ended_separately() {
        let mut table = merged(&[&[lock("a", "x")], &[lock("b", "x")], &[lock("c", "x")]]);
        let (owner, fencing_token) = (Owner::new(b"x").unwrap(), FencingToken(1));
        let info = Info::new("new").unwrap();
        apply(
            &mut table,
            &Command::SetInfo {
                resource: name("a"),
                owner: owner.clone(),
                fencing_token,
                info,
            },
        );
        apply(
            &mut table,
            &Command::Unlock {
                resource: name("b"),
                owner,
                hold: HoldId::Token(fencing_token),
            },
        );
        let saved: Vec<_> = table.take_changes().iter().map(|row| row.value.is_some()).collect();
        assert_eq!((saved, table.held()), (vec![true, false], 2));
        table.advance(START.after(700));
        assert_eq!(table.held(), 0);
    }

    #[test]
    fn a_later_restore_begins_above_an_earlier_one() {
        let first = |last, wall_ms| {
            Restoration {
                last_token: FencingToken(last),
                ..Restoration::new(1)
            }
            .first_token(wall_ms)
        };
        for (earlier, later) in [(5, 1_000_000), (1_000_000, 5), (5, 5)] {
            let wall_ms = SKIP_GROWS_FROM_MS;
            assert!(first(later, wall_ms + 60_000).unwrap().0 > first(earlier, wall_ms).unwrap().0 + 60 * 500_000);
        }
        assert_eq!(first(5, 0), Some(FencingToken(6 + limits::TOKENS_SKIPPED)));
        assert_eq!(first(u64::MAX / 2, 0), None);
    }

    #[test]
    fn a_session_cannot_be_renewed_and_its_locks_stay_closed() {
        let mut table = merged(&[&[lock(".session/0/s", "x"), lock("a", ".session/0/s")]]);
        let holds = vec![(name(".session/0/s"), FencingToken(1))];
        let renewed = apply(
            &mut table,
            &Command::KeepAlive {
                holds,
                ttl_ms: 9_000,
                by: Identity::default(),
            },
        );
        assert!(matches!(renewed, Some(Outcome::KeptAlive { lost, .. }) if lost == [0]));
        table.advance(START.after(699));
        assert!(table.is_held("a"));
        table.advance(START.after(700));
        assert_eq!(table.held(), 0);
    }
}
