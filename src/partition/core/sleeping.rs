//! When a replica needs no ticks, and what its event loop must know about it meanwhile.

use std::time::Duration;

use super::Core;
use crate::config::HEARTBEAT_TICKS;
use crate::partition::log_clock::stamp_due;
use crate::partition::sleepers::{Sleep, Summary};
use crate::raft::sleep::Contact;
use crate::raft::{Leadership, Position};

impl Core {
    /// Returns what the replica waits for, if it has no work. It then needs [`Core::wake`] before its next event.
    pub fn try_sleep(&mut self) -> Option<Sleep> {
        if self.awake_ticks > 0 || self.snapshots.is_active() {
            return None;
        }
        if self.has_changes_to_make() || self.next_leader().is_some() || self.should_vacate() {
            return None;
        }
        let contacts = self.raft.try_sleep().filter(|_| !self.can_cut_log())?;
        self.note_followers();
        Some(Sleep {
            contacts,
            until: self.next_deadline(),
        })
    }

    /// As [`crate::raft::Raft::wake`].
    pub fn wake(&mut self, contacts: impl Iterator<Item = Contact>) {
        self.raft.wake(contacts);
    }

    /// Stays awake for a few heartbeats.
    pub(super) const fn stay_awake(&mut self) {
        self.awake_ticks = 4 * HEARTBEAT_TICKS;
    }

    pub(super) fn note_followers(&mut self) {
        let followers = self.raft.follower_statuses();
        if *self.followers != *followers {
            self.followers = followers.into();
        }
    }

    /// The monotonic time at which a leader must write a stamp, or answer a caller.
    fn next_deadline(&self) -> Duration {
        let Some(clock) = &self.clock else { return Duration::MAX };
        let stamp = self
            .machine
            .next_deadline()
            .map(|end| clock.time_of(stamp_due(self.log_time, self.commanded, end)));
        let callers = self.pending.first_deadline().min(self.watches.first_deadline());
        callers.min(stamp.unwrap_or(Duration::MAX))
    }

    /// The state for node heartbeats.
    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary {
            own: Leadership {
                partition: self.partition,
                commit: Position {
                    term: self.raft.term(),
                    index: self.raft.log().commit(),
                },
                compact: self.raft.held_by_live(),
                placed: self.following.placed(),
                requests: self.requests,
            },
            serves: self.raft.may_serve(),
            follows: self.raft.leader().filter(|leader| *leader != self.raft.id()),
            has_state: self.raft.has_state(),
            writes_hang: self.raft.writes_hang(),
            is_saved: self.applied == self.saved.applied,
        }
    }
}
