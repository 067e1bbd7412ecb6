//! The durable state of a partition beside its log: saved rows, log compaction, and received snapshots.
//!
//! Changed rows are saved at intervals. Log entries whose effects are saved can be removed. A received snapshot
//! replaces both. [`crate::storage`] defines how the data is written.

use bytes::Bytes;

use super::{Core, Effects};
use crate::limits;
use crate::machine::{Answer, Outbox, Row};
use crate::partition::event::Reply;
use crate::partition::log_clock::Passed;
use crate::partition::snapshots::Step;
use crate::raft::SnapshotEnd;
use crate::storage::StateMark;
use crate::types::Index;

/// The callers that wait for a checkpoint, and the index up to which the log should be removed.
#[derive(Default)]
pub struct Checkpoints {
    waiting: Vec<(Index, Reply)>,
    cut: Index,
}

impl Checkpoints {
    fn complete(&mut self, saved: Index) {
        for (_, reply) in self.waiting.extract_if(.., |(wanted, _)| *wanted <= saved) {
            reply.send(Ok(Answer::new(())));
        }
    }
}

impl Core {
    /// Saves the state at the next flush, and replies when everything that is applied now is saved. The log up to there
    /// is then removed as soon as possible.
    pub(super) fn begin_checkpoint(&mut self, reply: Reply) {
        self.checkpoints.waiting.push((self.applied.index, reply));
        self.checkpoints.cut = self.applied.index;
        self.checkpoints.complete(self.saved.applied.index);
    }

    /// Whether the next flush removes entries for a checkpoint.
    pub(super) fn can_cut_log(&self) -> bool {
        self.raft.log().base().index < self.checkpoints.cut.min(self.removable())
    }

    pub(super) fn state_saved(&mut self, mark: StateMark) {
        assert!(mark.applied >= self.saved.applied, "saved state never goes back");
        self.saved = mark;
        self.saving = false;
        self.checkpoints.complete(self.saved.applied.index);
    }

    /// Returns the changed rows at intervals, with one write at a time.
    pub(super) fn save_state(&mut self, effects: &mut Effects) {
        let news = self.applied > self.saved.applied;
        let wanted = !self.checkpoints.waiting.is_empty();
        let due = wanted || self.is_save_due || self.machine.changes() >= self.keeping.save_rows;
        if self.saving || !news || !due {
            return;
        }
        self.saving = true;
        self.is_save_due = false;
        let mark = StateMark {
            applied: self.applied,
            log_time: self.log_time,
            hlc: self.hlc,
            membership: (**self.raft.log().memberships().applied()).clone(),
        };
        let rows = self.machine.take_changes();
        rows.iter().for_each(check_row);
        effects.save = Some((mark, rows));
    }

    /// The last entry that may be removed: every follower has it, or is too far behind.
    ///
    /// A snapshot costs more than a log of the same size, so all limits grow with the state. Only the leader knows of
    /// silent followers and of snapshots.
    fn removable(&self) -> Index {
        let (log, keeping) = (self.raft.log(), self.keeping);
        let for_state = self.machine.bytes() as u64 / keeping.log_bytes_max.max(1);
        // Keeps the entries after `held`, up to a multiple of the limits.
        let keep = |held: Option<Index>, times: u64| {
            let entries_max = keeping.log_entries_max.saturating_mul(times);
            let surplus = || log.surplus(entries_max, keeping.log_bytes_max.saturating_mul(times));
            held.map_or(self.applied.index, |held| held.max(surplus()))
        };
        let held_by_recent = self.raft.held_by_followers(limits::LOG_KEPT_FOR_SILENT_TICKS);
        let pinned = self.snapshots.pinned().map(|at| at.index);
        let for_silent = keep(held_by_recent, for_state);
        let for_live = keep(Some(self.raft.held_by_live()), for_state + 1);
        let for_snapshot = keep(pinned, for_state + limits::LOG_KEPT_FOR_SNAPSHOT_MAX);
        for_silent.min(for_live).min(for_snapshot)
    }

    /// Removes the log entries that no follower needs, and the first one of a large log. Their effects must be saved.
    pub(super) fn compact(&mut self, effects: &mut Effects) {
        let base = self.raft.log().base().index;
        // After the first entry is removed, a new replica gets a snapshot and not the whole log. Only a snapshot adapts
        // its pace to a slow link.
        let is_whole = base == Index(0) && self.saved.applied.index > base;
        if is_whole && self.has_large_log() {
            effects.compact = Some(self.raft.compact(Index(1)));
            return;
        }
        let step = if base < self.checkpoints.cut {
            1
        } else {
            self.keeping.compact_entries
        };
        // Most flushes end here, and need not look at the followers and the size of the log.
        if self.saved.applied.index.0 < base.0 + step {
            return;
        }
        let through = self.removable().min(self.saved.applied.index);
        if through.0 >= base.0 + step {
            effects.compact = Some(self.raft.compact(through));
        }
    }

    /// After a restart, the size of older entries is unknown, so their number and the size of the state count too.
    fn has_large_log(&self) -> bool {
        let (entries_max, bytes_max) = (limits::WHOLE_LOG_ENTRIES_MAX, limits::WHOLE_LOG_BYTES_MAX);
        self.raft.log().surplus(entries_max, bytes_max) > Index(0) || self.machine.bytes() as u64 > bytes_max
    }

    /// Starts to install a completely received snapshot, if it is still needed. Until that is done, the partition
    /// applies and saves nothing, because the current state is about to be replaced.
    pub(super) fn begin_install(&mut self, effects: &mut Effects) {
        effects.install = self.snapshots.begin_install(&self.raft);
    }

    /// Continues with the received state after it was installed durably.
    pub(super) fn finish_install(&mut self) {
        let (at, finished) = self.snapshots.finish_install();
        let SnapshotEnd {
            log_time,
            hlc,
            membership,
        } = finished.end;
        assert!(at > self.applied, "a snapshot never goes back");
        self.raft.install(at, membership.clone());
        let old = std::mem::replace(&mut self.machine, finished.machine);
        self.snapshots.steps.push(Step::Discard(old));
        self.machine.advance(log_time, &mut Outbox::discarding());
        self.watches.restart(at);
        self.applied = at;
        self.log_time = log_time;
        self.commanded = log_time;
        self.passed = Passed::default();
        self.hlc = hlc;
        self.saved = StateMark {
            applied: at,
            log_time,
            hlc,
            membership,
        };
        self.saving = false;
        self.installed_now = true;
        self.checkpoints.complete(at.index);
    }
}

/// Checks the size of a row: a greater one could be saved here, but not sent to a replica in a snapshot.
fn check_row(row: &Row) {
    let (key, value) = (row.key.len(), row.value.as_ref().map_or(0, Bytes::len));
    assert!(
        key <= limits::ROW_KEY_BYTES_MAX && value <= limits::ROW_VALUE_BYTES_MAX,
        "the state machine returned a row above the size limit: a key of {key} bytes and a value of {value} bytes"
    );
}
