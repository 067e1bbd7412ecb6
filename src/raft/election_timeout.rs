//! The election timeout, which grows while elections fail or syncs are slow.
//!
//! An election needs a sync at the candidate and at each voter. If a sync takes as long as the election timeout, no
//! candidate can win. So the timeout grows to twice the longest time of a write, and doubles after each election that
//! this replica has lost. It decreases after several consecutive writes were faster.
//!
//! Only a replica that has just voted waits longer for a leader, because heartbeats and pre-votes need no sync.

use crate::limits;

/// The election timeout of one replica, in ticks.
///
/// - `shortest <= raised <= shortest * ELECTION_TIMEOUT_RAISED_MAX`.
#[derive(Clone, Debug)]
pub struct ElectionTimeout {
    /// The configured timeout.
    shortest: u32,
    raised: u32,
    /// Ticks since the last write was completed while another one was in progress.
    silent: u32,
    /// Ticks since a write was in progress.
    idle: u32,
    /// How long the current write had taken when other nodes had stored the same entries.
    others_took: Option<u32>,
    /// The number of writes since the timeout was last adjusted, and the longest time of one of them.
    writes: u32,
    slowest: u32,
}

impl ElectionTimeout {
    /// Starts with the configured timeout of `election_ticks`.
    #[must_use]
    pub const fn new(election_ticks: u32) -> Self {
        Self {
            shortest: election_ticks,
            raised: election_ticks,
            silent: 0,
            idle: 0,
            others_took: None,
            writes: 0,
            slowest: 0,
        }
    }

    /// The current election timeout.
    #[must_use]
    pub const fn ticks(&self) -> u32 {
        self.raised
    }

    /// Scales a time that was chosen for the configured timeout to the current one.
    #[must_use]
    pub const fn stretch(&self, ticks: u32) -> u32 {
        ticks * self.raised / self.shortest
    }

    /// Handles a tick. `is_writing` says whether a write is in progress.
    pub const fn tick(&mut self, is_writing: bool) {
        (self.silent, self.idle) = if is_writing {
            (self.silent.saturating_add(1), 0)
        } else {
            (0, self.idle.saturating_add(1))
        };
    }

    /// Whether the recent writes were so slow that the timeout is raised. Without writes, the state of the disk is
    /// unknown after some time.
    #[must_use]
    pub const fn writes_raise_timeout(&self) -> bool {
        self.raised > self.shortest && self.idle < self.shortest
    }

    /// Whether a write is in progress, and none was completed for the current election timeout. If recent writes were
    /// slow, it may take up to twice as long, because the next one may be slower.
    #[must_use]
    pub const fn write_is_overdue(&self) -> bool {
        let patience = 2 * self.raised - self.shortest;
        self.silent >= patience || self.write_hangs()
    }

    /// Whether no write was completed for the longest election timeout.
    #[must_use]
    pub const fn write_hangs(&self) -> bool {
        self.silent >= self.longest()
    }

    /// Compares the current write with those of the others, at each tick of a leader. Returns whether it is overdue and
    /// takes at least twice as long. `others_are_done` says whether a majority has stored the same entries.
    pub fn compare_with_others(&mut self, others_are_done: bool) -> bool {
        let others_took = others_are_done.then(|| self.others_took.unwrap_or(self.silent));
        self.others_took = others_took;
        others_took.is_some_and(|took| self.write_is_overdue() && self.silent >= took.saturating_mul(2))
    }

    /// Records that a write is durable.
    pub fn written(&mut self) {
        self.others_took = None;
        let took = std::mem::take(&mut self.silent);
        self.slowest = self.slowest.max(took);
        self.writes += 1;
        let is_slow = took.saturating_mul(2) > self.raised;
        if took >= self.longest() {
            // The disk hung during this write. The timeout is not raised, so that another node takes over as quickly
            // the next time.
            (self.writes, self.slowest) = (0, 0);
        } else if is_slow || self.writes >= limits::FAST_WRITES_MIN {
            self.set(self.slowest.saturating_mul(2));
        }
    }

    /// Records an election without a winner.
    pub fn election_failed(&mut self) {
        self.set(self.raised.saturating_mul(2));
    }

    fn set(&mut self, ticks: u32) {
        self.raised = ticks.clamp(self.shortest, self.longest());
        (self.writes, self.slowest) = (0, 0);
    }

    const fn longest(&self) -> u32 {
        self.shortest.saturating_mul(limits::ELECTION_TIMEOUT_RAISED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(timeout: &mut ElectionTimeout, ticks: u32) {
        (0..ticks).for_each(|_| timeout.tick(true));
        timeout.written();
    }

    #[test]
    fn one_slow_write_raises_the_timeout_and_several_fast_ones_lower_it() {
        let mut timeout = ElectionTimeout::new(20);
        write(&mut timeout, 50);
        assert_eq!(timeout.ticks(), 100);
        assert_eq!(timeout.stretch(30), 150);
        (1..limits::FAST_WRITES_MIN).for_each(|_| write(&mut timeout, 1));
        assert_eq!(timeout.ticks(), 100);
        write(&mut timeout, 1);
        assert_eq!(timeout.ticks(), 20);
    }

    #[test]
    fn a_disk_without_writes_is_not_slow() {
        let mut timeout = ElectionTimeout::new(20);
        write(&mut timeout, 50);
        assert!(timeout.writes_raise_timeout());
        (0..20).for_each(|_| timeout.tick(false));
        assert!(!timeout.writes_raise_timeout());
    }

    #[test]
    fn a_disk_that_stays_slow_keeps_the_timeout_raised() {
        let mut timeout = ElectionTimeout::new(20);
        for round in 0..100 {
            write(&mut timeout, 25 + round % 7 * 10);
            assert!(timeout.ticks() >= 50, "round {round}: {}", timeout.ticks());
        }
    }

    #[test]
    fn a_disk_that_had_hung_does_not_raise_the_timeout() {
        let mut timeout = ElectionTimeout::new(20);
        write(&mut timeout, 20 * limits::ELECTION_TIMEOUT_RAISED_MAX);
        assert_eq!(timeout.ticks(), 20);
    }

    #[test]
    fn each_failed_election_doubles_the_timeout_up_to_its_limit() {
        let mut timeout = ElectionTimeout::new(20);
        timeout.election_failed();
        timeout.election_failed();
        assert_eq!(timeout.ticks(), 80);
        (0..100).for_each(|_| timeout.election_failed());
        assert_eq!(timeout.ticks(), 20 * limits::ELECTION_TIMEOUT_RAISED_MAX);
    }

    #[test]
    fn a_write_is_overdue_only_while_one_is_in_progress() {
        let mut timeout = ElectionTimeout::new(5);
        (0..9).for_each(|_| timeout.tick(false));
        assert!(!timeout.write_is_overdue());
        (0..4).for_each(|_| timeout.tick(true));
        assert!(!timeout.write_is_overdue());
        timeout.tick(true);
        assert!(timeout.write_is_overdue());
    }
}
