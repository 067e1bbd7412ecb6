//! What a leader knows about one follower, and how much it may send to it.
//!
//! The design is that of etcd-io/raft. In `Probe` mode, the leader sends one append at a time until it knows where the
//! two logs are equal. Then it sends entries in a pipeline, with a limit of messages and bytes in flight. This module
//! does not create messages.

use std::collections::VecDeque;

use crate::limits;
use crate::types::Index;

/// How the leader sends entries to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One append at a time, until one is accepted.
    Probe {
        /// Whether a probe is in flight. The next one is sent after its reply, or after the reply to a heartbeat.
        waiting: bool,
    },
    /// A pipeline of appends.
    Replicate,
}

/// The progress of one follower.
///
/// - `matched < next`. Up to `matched`, the follower's log equals the leader's and is durable.
/// - In `Replicate` mode, the entries from `matched + 1` to `next - 1` are in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    matched: Index,
    next: Index,
    mode: Mode,
    in_flight: VecDeque<(Index, usize)>,
    bytes_in_flight: usize,
    /// The latest read round in a reply of the follower.
    pub round: u64,
    /// Whether it has replied since the last check of the quorum.
    pub active: bool,
    /// Ticks since the last reply, or since this leader began.
    pub silent_ticks: u32,
    /// Ticks since it was last silent for an election timeout, or since this leader began.
    pub live_ticks: u32,
    stalled: bool,
}

impl Progress {
    /// A follower without known state, to be probed from `next`.
    #[must_use]
    pub fn new(next: Index) -> Self {
        Self {
            matched: Index(0),
            next,
            mode: Mode::Probe { waiting: false },
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            round: 0,
            active: false,
            silent_ticks: 0,
            live_ticks: 0,
            stalled: false,
        }
    }

    /// Handles a tick.
    pub const fn tick(&mut self, election_ticks: u32) {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        self.live_ticks = match self.silent_ticks > election_ticks {
            true => 0,
            false => self.live_ticks.saturating_add(1),
        };
    }

    /// The last entry that is known to be durable at the follower.
    #[must_use]
    pub const fn matched(&self) -> Index {
        self.matched
    }

    /// The next entry to send.
    #[must_use]
    pub const fn next(&self) -> Index {
        self.next
    }

    /// The current mode.
    #[must_use]
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Whether an append may be sent now, if the log ends at `last`. A probe is sent even without entries.
    #[must_use]
    pub fn may_send(&self, last: Index) -> bool {
        match self.mode {
            Mode::Probe { waiting } => !waiting,
            Mode::Replicate => self.next <= last && self.has_room(),
        }
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() < limits::APPENDS_IN_FLIGHT_MAX
            && self.bytes_in_flight < limits::APPEND_BYTES_IN_FLIGHT_MAX
    }

    /// Records an append with the last entry `last` and a size of `bytes`.
    pub fn sent(&mut self, last: Index, bytes: usize) {
        match &mut self.mode {
            Mode::Probe { waiting } => *waiting = true,
            Mode::Replicate if last >= self.next => {
                self.in_flight.push_back((last, bytes));
                self.bytes_in_flight += bytes;
                self.next = last.next();
            }
            Mode::Replicate => {}
        }
    }

    /// Records that the follower has all entries up to `matched`. Returns whether `matched` has increased.
    pub fn accepted(&mut self, matched: Index) -> bool {
        let news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes_in_flight -= bytes;
        }
        self.stalled &= !news;
        if let Mode::Probe { .. } = self.mode {
            self.mode = Mode::Replicate;
            self.next = self.matched.next();
        }
        news
    }

    /// Records that the follower does not have the entry at `prev`. The logs may be equal up to `meeting`. An outdated
    /// rejection has no effect.
    pub fn rejected(&mut self, prev: Index, meeting: Index) {
        let probed = match self.mode {
            Mode::Probe { .. } => prev == self.next.prev(),
            Mode::Replicate => true,
        };
        // The follower rejects an entry that it has acknowledged. Another probe would cause an endless exchange of
        // messages.
        if !probed || prev <= self.matched {
            return;
        }
        self.next = meeting.min(prev.prev()).max(self.matched).next();
        self.mode = Mode::Probe { waiting: false };
        self.in_flight.clear();
        self.bytes_in_flight = 0;
    }

    /// Records that the follower needs compacted entries. It gets no appends until it replies to a heartbeat.
    pub fn lacks_compacted(&mut self) {
        self.next = self.matched.next();
        self.mode = Mode::Probe { waiting: true };
        self.in_flight.clear();
        self.bytes_in_flight = 0;
    }

    /// Records the reply to a heartbeat. Returns whether appends may have been lost; the leader then sends an empty one
    /// to find out.
    pub fn answered_heartbeat(&mut self) -> bool {
        match &mut self.mode {
            Mode::Probe { waiting } => {
                *waiting = false;
                false
            }
            Mode::Replicate => {
                let in_flight = !self.in_flight.is_empty();
                std::mem::replace(&mut self.stalled, in_flight) && in_flight
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicating(matched: u64) -> Progress {
        let mut progress = Progress::new(Index(matched + 1));
        progress.accepted(Index(matched));
        progress
    }

    #[test]
    fn one_probe_is_out_at_a_time() {
        let mut progress = Progress::new(Index(5));
        assert!(progress.may_send(Index(4)));
        progress.sent(Index(4), 0);
        assert!(!progress.may_send(Index(9)));
        progress.answered_heartbeat();
        assert!(progress.may_send(Index(9)));
    }

    #[test]
    fn pipeline_stops_at_the_limit_of_messages() {
        let mut progress = replicating(0);
        for index in 1..=limits::APPENDS_IN_FLIGHT_MAX as u64 {
            assert!(progress.may_send(Index(1_000_000)));
            progress.sent(Index(index), 1);
        }
        assert!(!progress.may_send(Index(1_000_000)));
        progress.accepted(Index(1));
        assert!(progress.may_send(Index(1_000_000)));
    }

    #[test]
    fn pipeline_stops_at_the_limit_of_bytes() {
        let mut progress = replicating(0);
        progress.sent(Index(1), limits::APPEND_BYTES_IN_FLIGHT_MAX);
        assert!(!progress.may_send(Index(2)));
        progress.accepted(Index(1));
        assert!(progress.may_send(Index(2)));
    }

    #[test]
    fn next_never_falls_to_matched_after_a_rejection() {
        let mut progress = replicating(7);
        progress.sent(Index(9), 2);
        progress.rejected(Index(9), Index(2));
        assert_eq!((progress.matched(), progress.next()), (Index(7), Index(8)));
    }

    #[test]
    fn stale_rejection_changes_nothing() {
        let mut progress = replicating(7);
        let before = progress.clone();
        progress.rejected(Index(6), Index(0));
        assert_eq!(progress, before);
    }

    #[test]
    fn late_answer_never_lowers_matched() {
        let mut progress = replicating(7);
        assert!(!progress.accepted(Index(3)));
        assert_eq!(progress.matched(), Index(7));
    }

    #[test]
    fn lost_appends_are_suspected_after_two_heartbeats_without_news() {
        let mut progress = replicating(0);
        progress.sent(Index(1), 1);
        assert!(!progress.answered_heartbeat());
        assert!(progress.answered_heartbeat());
        progress.accepted(Index(1));
        assert!(!progress.answered_heartbeat());
    }
}
