//! The log of one replica in memory: the positions of all entries, and the content of the last ones.
//!
//! After a restart, the entries to apply are read through [`EntryReader`]. Older entries for a follower come through a
//! [fetch](super::fetch). The log does not write to the disk: it returns the [unwritten](Log::take_unwritten) entries,
//! and is notified when they are [durable](Log::persisted).

use std::collections::VecDeque;
use std::sync::Arc;

use crate::limits;
use crate::raft::membership::Membership;
use crate::raft::memberships::Memberships;
use crate::raft::message::{Entry, Position};
use crate::raft::sizes::Sizes;
use crate::types::{Index, PersistId, Term};

/// The log of a replica as found on the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableLog {
    /// The last compacted entry; zero if nothing was compacted.
    pub base: Position,
    /// The last entry; equal to `base` if the log is empty.
    pub last: Position,
    /// The first position of each range of entries with the same term above `base`, in order.
    pub term_runs: Vec<Position>,
    /// Whether the disk still contains the old log that the snapshot up to `base` has replaced.
    pub replaced: bool,
}

impl DurableLog {
    /// Whether it contains the entry at `position`, or is compacted exactly up to it.
    #[must_use]
    pub fn has(&self, position: Position) -> bool {
        let run = self.term_runs.iter().rev().find(|run| run.index <= position.index);
        let term = run.map_or(self.base.term, |run| run.term);
        (self.base.index..=self.last.index).contains(&position.index) && term == position.term
    }

    /// An empty log after a snapshot up to `at`, which replaces the log on the disk.
    #[must_use]
    pub const fn after_snapshot(at: Position) -> Self {
        Self {
            base: at,
            last: at,
            term_runs: Vec::new(),
            replaced: true,
        }
    }
}

/// Reads durable entries.
pub trait EntryReader: Send {
    /// The entries from `first` to `last`, both included, limited to `bytes_max` bytes of payload but with at least one
    /// entry. Empty if they cannot be read; the node is then already stopping.
    fn read(&self, first: Index, last: Index, bytes_max: usize) -> Vec<Entry>;
}

/// The log of one replica.
///
/// - `base <= applied <= commit <= last`, and `applied <= durable <= last`.
/// - `tail` contains the last entries without a gap, including all that are not durable.
/// - Entries up to `commit` never change.
pub struct Log {
    base: Position,
    last: Position,
    runs: VecDeque<Position>,
    tail: VecDeque<Entry>,
    tail_bytes: usize,
    written: Index,
    durable: Index,
    writes: VecDeque<(PersistId, Index)>,
    commit: Index,
    applied: Index,
    memberships: Memberships,
    sizes: Sizes,
    /// Set if the log was replaced and the disk has not received that yet.
    reset: Option<Position>,
    reader: Box<dyn EntryReader>,
}

/// The memory of an entry in addition to its payload.
pub(super) const ENTRY_OVERHEAD: usize = 64;

/// A predicate for `take_while`: accepts entries up to a total of `bytes_max` bytes, and always the first one.
pub(super) fn fits(bytes_max: usize) -> impl FnMut(&Entry) -> bool {
    let mut bytes = 0;
    move |entry| {
        let is_first = bytes == 0;
        bytes += entry.payload.len() + ENTRY_OVERHEAD;
        is_first || bytes <= bytes_max
    }
}

impl Log {
    /// The log as found on the disk. Entries up to `applied` are applied, and `membership` was in force there. Reads
    /// the later entries once, to find later memberships.
    ///
    /// # Panics
    /// If `applied` is outside of the log: then state and log do not belong together.
    #[must_use]
    pub fn new(found: DurableLog, applied: Index, membership: Arc<Membership>, reader: Box<dyn EntryReader>) -> Self {
        let DurableLog {
            base,
            last,
            term_runs,
            replaced,
        } = found;
        assert!(
            base.index <= applied,
            "the state contains entries up to {applied}, but the log starts after entry {}",
            base.index
        );
        assert!(
            applied <= last.index,
            "the state contains entries up to {applied}, but the log ends at {}",
            last.index
        );
        let mut log = Self {
            base,
            last,
            runs: term_runs.into(),
            tail: VecDeque::new(),
            tail_bytes: 0,
            written: last.index,
            durable: last.index,
            writes: VecDeque::new(),
            commit: applied,
            applied,
            memberships: Memberships::new(applied, membership),
            sizes: Sizes::default(),
            reset: replaced.then_some(base),
            reader,
        };
        log.find_memberships();
        log
    }

    /// Finds the memberships in the entries after the applied one.
    fn find_memberships(&mut self) {
        let mut next = self.applied.next();
        loop {
            let entries = self.range(next, self.last.index, limits::APPLY_BYTES_MAX);
            let Some(entry) = entries.last() else { return };
            next = entry.index.next();
            entries.iter().for_each(|entry| self.memberships.push(entry));
        }
    }

    /// The memberships in the log.
    #[must_use]
    pub const fn memberships(&self) -> &Memberships {
        &self.memberships
    }

    /// The last compacted entry.
    #[must_use]
    pub const fn base(&self) -> Position {
        self.base
    }

    /// The last entry.
    #[must_use]
    pub const fn last(&self) -> Position {
        self.last
    }

    /// The content of the entries before this one is only on the disk.
    #[must_use]
    pub fn first_in_memory(&self) -> Index {
        Index(self.last.index.0 + 1 - self.tail.len() as u64)
    }

    /// The last durable entry.
    #[must_use]
    pub const fn durable(&self) -> Index {
        self.durable
    }

    /// The last entry known to be committed.
    #[must_use]
    pub const fn commit(&self) -> Index {
        self.commit
    }

    /// The last entry that may be applied: it is committed, and on the disk of this replica.
    #[must_use]
    pub fn last_applicable(&self) -> Index {
        self.commit.min(self.durable)
    }

    /// The last entry that was returned to be applied.
    #[must_use]
    pub const fn applied(&self) -> Index {
        self.applied
    }

    /// The number of writes in progress.
    #[must_use]
    pub fn writes_under_way(&self) -> usize {
        self.writes.len()
    }

    /// Whether a write is in progress.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The term of the entry at `index`; `None` if it is compacted or after the last entry.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last.index {
            return None;
        }
        let run = self.runs.partition_point(|run| run.index <= index);
        Some(self.runs[run - 1].term)
    }

    /// The position of the entry at `index`.
    #[must_use]
    pub fn position(&self, index: Index) -> Option<Position> {
        self.term_at(index).map(|term| Position { term, index })
    }

    /// Whether the log contains the entry at `position`. For committed entries this is always true, because every
    /// leader has the same ones.
    #[must_use]
    pub fn matches(&self, position: Position) -> bool {
        position.index <= self.commit || self.term_at(position.index) == Some(position.term)
    }

    /// The last entry at or below `bound.index` with a term at or below `bound.term`: the last point at which two logs
    /// may be equal (Raft section 5.3). Returns the base if there is no such entry, even if the base is above `bound`.
    #[must_use]
    pub fn meeting_point(&self, bound: Position) -> Position {
        let mut index = bound.index.min(self.last.index);
        while index > self.base.index {
            let run = self.runs[self.runs.partition_point(|run| run.index <= index) - 1];
            if run.term <= bound.term {
                return Position { term: run.term, index };
            }
            index = run.index.prev();
        }
        self.base
    }

    /// Appends an entry of `term` and returns its index.
    pub fn append(&mut self, term: Term, payload: bytes::Bytes) -> Index {
        assert!(
            term >= self.last.term,
            "an entry of term {term} does not follow one of term {}",
            self.last.term
        );
        let index = self.last.index.next();
        self.push(Entry { index, term, payload });
        index
    }

    /// Adds a leader's entries after a position that matches. Skips entries that exist, and truncates only at a
    /// conflict. Returns whether any entry is new.
    pub fn splice(&mut self, entries: Vec<Entry>) -> bool {
        let known = |entry: &Entry| {
            self.matches(Position {
                term: entry.term,
                index: entry.index,
            })
        };
        let skip = entries.iter().take_while(|entry| known(entry)).count();
        let mut new = entries.into_iter().skip(skip).peekable();
        let Some(first) = new.peek() else { return false };
        if first.index <= self.last.index {
            self.truncate(first.index);
        }
        new.for_each(|entry| self.push(entry));
        true
    }

    fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last.index.next(), "the log has no gaps");
        if self.runs.back().is_none_or(|run| run.term != entry.term) {
            self.runs.push_back(Position {
                term: entry.term,
                index: entry.index,
            });
        }
        self.last = Position {
            term: entry.term,
            index: entry.index,
        };
        self.tail_bytes += entry.payload.len() + ENTRY_OVERHEAD;
        self.sizes.push(&entry);
        self.memberships.push(&entry);
        self.tail.push_back(entry);
    }

    /// Removes the entries from `from` on. Later completions of writes with removed entries have no effect.
    fn truncate(&mut self, from: Index) {
        assert!(
            from > self.commit,
            "entry {from} is committed (up to {}) and must not be truncated",
            self.commit
        );
        while let Some(entry) = self.tail.pop_back_if(|entry| entry.index >= from) {
            self.tail_bytes -= entry.payload.len() + ENTRY_OVERHEAD;
        }
        while self.runs.pop_back_if(|run| run.index >= from).is_some() {}
        self.sizes.truncate(from);
        self.memberships.truncate(from);
        let keep = from.prev();
        self.last = self.position_of_last(keep);
        self.written = self.written.min(keep);
        self.durable = self.durable.min(keep);
        for (_, through) in &mut self.writes {
            *through = (*through).min(keep);
        }
    }

    fn position_of_last(&self, index: Index) -> Position {
        let term = self.runs.back().map_or(self.base.term, |run| run.term);
        Position { term, index }
    }

    /// The entries from `first` on, limited to `bytes_max` bytes but with at least one entry. The size of an entry
    /// includes its overhead, so that thousands of small entries still fit into a frame. Before
    /// [`Log::first_in_memory`], this waits for the disk.
    #[must_use]
    pub fn entries(&self, first: Index, bytes_max: usize) -> Vec<Entry> {
        assert!(
            first > self.base.index,
            "entry {first} is compacted (up to {})",
            self.base.index
        );
        self.range(first, self.last.index, bytes_max)
    }

    fn range(&self, first: Index, last: Index, bytes_max: usize) -> Vec<Entry> {
        if first > last {
            return Vec::new();
        }
        let mut fits = fits(bytes_max);
        let Index(tail_first) = self.first_in_memory();
        if first.0 < tail_first {
            // The reader counts no overhead, so it would read many small entries that do not fit.
            let last_fitting = first.0.saturating_add((bytes_max / ENTRY_OVERHEAD) as u64);
            let read = self
                .reader
                .read(first, last.min(Index(last_fitting.min(tail_first - 1))), bytes_max);
            return read.into_iter().take_while(fits).collect();
        }
        let skip = usize::try_from(first.0 - tail_first).expect("the tail fits in memory");
        let wanted = |entry: &&Entry| entry.index <= last && fits(entry);
        let count = self.tail.range(skip..).take_while(wanted).count();
        self.tail.range(skip..skip + count).cloned().collect()
    }

    /// Returns the entries that are not written yet, and marks them as part of write `id`.
    #[must_use]
    pub fn take_unwritten(&mut self, id: PersistId) -> Vec<Entry> {
        let entries = self.range(self.written.next(), self.last.index, usize::MAX);
        self.written = self.last.index;
        self.writes.push_back((id, self.written));
        entries
    }

    /// Whether there is anything to write.
    #[must_use]
    pub fn has_unwritten(&self) -> bool {
        self.written < self.last.index || self.reset.is_some()
    }

    /// Returns the start of a replaced log, if it is not written yet, and marks it as written.
    #[must_use]
    pub const fn take_reset(&mut self) -> Option<Position> {
        self.reset.take()
    }

    /// Records that write `id` and all earlier ones are durable. Returns whether the durable index has changed.
    pub fn persisted(&mut self, id: PersistId) -> bool {
        let before = self.durable;
        while let Some((_, through)) = self.writes.pop_front_if(|(written, _)| *written <= id) {
            self.durable = self.durable.max(through);
        }
        self.evict_above_limit();
        self.durable > before
    }

    /// Records that all entries up to `index` are committed. Returns whether the commit index has changed.
    pub fn commit_to(&mut self, index: Index) -> bool {
        let index = index.min(self.last.index);
        let moved = index > self.commit;
        self.commit = self.commit.max(index);
        moved
    }

    /// Returns the next entries to apply, and marks them as applied.
    #[must_use]
    pub fn take_unapplied(&mut self) -> Vec<Entry> {
        let entries = self.range(self.applied.next(), self.last_applicable(), limits::APPLY_BYTES_MAX);
        if let Some(entry) = entries.last() {
            self.applied = entry.index;
            self.memberships.apply_to(entry.index);
        }
        self.evict_above_limit();
        entries
    }

    /// Removes the content of old entries from memory if the tail is above its limit.
    fn evict_above_limit(&mut self) {
        let keep = self.durable.min(self.applied);
        while self.tail_bytes > limits::LOG_TAIL_BYTES_MAX {
            let Some(entry) = self.tail.pop_front_if(|entry| entry.index <= keep) else {
                return;
            };
            self.tail_bytes -= entry.payload.len() + ENTRY_OVERHEAD;
        }
    }

    /// Removes the content of the applied entries up to `through` from memory. They can still be read from the disk.
    pub fn evict_through(&mut self, through: Index) {
        let through = through.min(self.applied);
        while let Some(entry) = self.tail.pop_front_if(|entry| entry.index <= through) {
            self.tail_bytes -= entry.payload.len() + ENTRY_OVERHEAD;
        }
    }

    /// Compacts the log up to `through`, which must be applied, and returns the position of that entry.
    pub fn compact(&mut self, through: Index) -> Position {
        assert!(
            through <= self.applied,
            "entry {through} is not applied yet (up to {})",
            self.applied
        );
        let Some(base) = self.position(through) else {
            return self.base;
        };
        self.evict_through(through);
        while self.runs.len() > 1 && self.runs[1].index <= through.next() {
            self.runs.pop_front();
        }
        match self.runs.front_mut() {
            Some(_) if through == self.last.index => self.runs.clear(),
            Some(run) => run.index = run.index.max(through.next()),
            None => {}
        }
        self.sizes.compact(through);
        self.base = base;
        base
    }

    /// Replaces the log with a snapshot that is durable here. The log is then empty, and `at` is committed and applied.
    ///
    /// # Panics
    /// If the log contains that entry or has committed later ones: then it must not be replaced.
    pub fn install(&mut self, at: Position, membership: Membership) {
        assert!(
            at.index > self.commit && self.term_at(at.index) != Some(at.term),
            "a snapshot up to entry {} would replace a log that does not need it (committed up to {})",
            at.index,
            self.commit
        );
        self.tail.clear();
        self.tail_bytes = 0;
        self.runs.clear();
        self.sizes = Sizes::default();
        // Writes in progress belong to the old log. They have no effect when they complete.
        for (_, through) in &mut self.writes {
            *through = Index(0);
        }
        self.base = at;
        self.last = at;
        self.written = at.index;
        self.durable = at.index;
        self.commit = at.index;
        self.applied = at.index;
        self.memberships = Memberships::new(at.index, Arc::new(membership));
        self.reset = Some(at);
    }

    /// The last entry to remove, so that at most `entries_max` entries and about `bytes_max` bytes remain.
    #[must_use]
    pub fn surplus(&self, entries_max: u64, bytes_max: u64) -> Index {
        let by_count = Index(self.last.index.0.saturating_sub(entries_max));
        by_count.max(self.sizes.surplus(bytes_max))
    }
}

#[cfg(test)]
mod tests;
