//! Old entries that a follower needs, and that the leader has only on its disk.
//!
//! A read may take long, and the leader must send heartbeats meanwhile. So it returns a [`Fetch`], and its caller
//! passes the entries to [`Raft::fetched`] later. A leader never replaces its own entries. So the result is valid if it
//! still leads in the same term, and the entries are not compacted.

use std::collections::BTreeSet;

use crate::limits;
use crate::raft::log::fits;
use crate::raft::message::Entry;
use crate::raft::replica::{Raft, RoleState};
use crate::types::{Index, NodeId, Term};

/// While a fetch hangs: the election timeouts before a transfer, and between two of them. The reads of the next leader
/// may hang too. Without this pause, the two would pass the leadership back and forth, and serve no requests.
const TRANSFER_PAUSE_TIMEOUTS: u32 = 4;

/// A request to read durable entries for a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The follower.
    pub to: NodeId,
    /// The term of the leader that asks.
    pub term: Term,
    /// The first entry.
    pub first: Index,
    /// The last entry. The caller may return fewer entries, but at least one.
    pub last: Index,
}

/// The fetches of a replica: at most one for each follower, also across terms.
#[derive(Default)]
pub(super) struct Fetches {
    /// The followers with a fetch that has no result yet.
    waiting: BTreeSet<NodeId>,
    /// The fetches that the caller has not got yet.
    pub(super) unreported: Vec<Fetch>,
}

impl Raft {
    /// Asks for the entries from `first` on, unless the follower already waits for a fetch.
    pub(super) fn fetch(&mut self, to: NodeId, first: Index) {
        if self.fetches.waiting.insert(to) {
            let end = Index(first.0 + limits::FETCH_ENTRIES_MAX);
            let (term, last) = (self.term(), self.log.first_in_memory().min(end).prev());
            self.fetches.unreported.push(Fetch { to, term, first, last });
        }
    }

    /// Handles the result of a fetch: sends the entries if the follower still needs them. If it needs others by now,
    /// the next [`Raft::ready`] asks for those.
    ///
    /// # Errors
    /// The error of `read`, unless a change of the log may have caused it.
    ///
    /// # Panics
    /// If the entries are not those of the log.
    pub fn fetched<E>(&mut self, fetch: Fetch, read: Result<Vec<Entry>, E>) -> Result<(), E> {
        let Fetch { to, term, first, .. } = fetch;
        self.fetches.waiting.remove(&to);
        let leader = match &self.role {
            RoleState::Leader(leader) if term == self.term() => leader,
            // Another leader may have replaced the entries.
            _ => return Ok(()),
        };
        let Some(prev) = self.log.position(first.prev()) else {
            // The entries were compacted meanwhile.
            return Ok(());
        };
        let mut entries = read?;
        let is_right =
            |(index, entry): (u64, &Entry)| entry.index.0 == index && self.log.term_at(entry.index) == Some(entry.term);
        assert!(
            !entries.is_empty() && (first.0..).zip(&entries).all(is_right),
            "the log store has not returned the entries from {first} on"
        );
        let (progress, last) = (leader.progress.get(&to), self.log.last().index);
        if progress.is_some_and(|progress| progress.next() == first && progress.may_send(last)) {
            let mut fits = fits(limits::APPEND_BYTES_MAX);
            entries.truncate(entries.iter().take_while(|entry| fits(entry)).count());
            let before = self.state_before();
            self.send_and_track(to, prev, entries);
            self.check(&before);
        }
        Ok(())
    }

    /// Handles a tick while a fetch of this node hangs. If a follower needs the disk of this leader, the leadership
    /// goes to a voter that has those entries.
    pub fn tick_hung_fetch(&mut self) {
        let interval = TRANSFER_PAUSE_TIMEOUTS * self.config.election_ticks;
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        leader.hung_fetch_ticks = (leader.hung_fetch_ticks + 1) % interval;
        if leader.hung_fetch_ticks == 0
            && let Some(to) = self.successor_for_hung_fetch()
        {
            self.transfer_leader_to(to);
        }
    }

    /// If a live follower waits for this disk: the healthy voter with the most entries that does not wait for it.
    fn successor_for_hung_fetch(&self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        let live = leader
            .progress
            .iter()
            .filter(|(node, _)| self.live_follower(**node).is_some());
        let (waiting, others): (Vec<_>, Vec<_>) =
            live.partition(|(_, progress)| progress.next() < self.log.first_in_memory());
        let voters = others
            .into_iter()
            .filter(|(node, _)| self.membership().has_vote(**node) && !self.is_impaired(**node));
        let (best, _) = voters.max_by_key(|(_, progress)| progress.matched())?;
        (!waiting.is_empty()).then_some(*best)
    }
}
