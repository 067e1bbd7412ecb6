//! Removal of old blobs. Entries in them that are still live are moved to their own rows in `log.redb`.
//!
//! If there are more blobs than the limits allow, the oldest ones are removed, a limited number at a time. Live entries
//! are moved to `rewrite`, hard states and bases to `parts`, all in the same transaction, so after a crash either the
//! blobs or the rows exist. The entries of an idle partition are moved only once, and do not prevent the removal of
//! later blobs.
//!
//! The indexes determine which entries are live.

use std::collections::{BTreeSet, VecDeque};

use super::index::LogIndex;
use crate::limits;
use crate::raft::Position;
use crate::storage::StorageError;
use crate::storage::redb::log_file::LogFile;
use crate::storage::redb::scan::Scanned;
use crate::storage::redb::step::Step;
use crate::types::Index;

/// One step removes this part of all blobs, so that a large group commit soon has room even if all blobs are small.
const STEP_DIVISOR: usize = 8;
/// If there are few blobs, one step removes up to this number.
const BLOBS_MIN: usize = 256;

/// The limits for old blobs.
#[derive(Clone, Copy, Debug)]
pub struct CollectBounds {
    /// The maximum number of blobs.
    pub blobs_max: usize,
    /// The maximum size of all blobs in bytes.
    pub bytes_max: usize,
}

/// The state of the file that is needed to remove blobs.
#[derive(Debug)]
pub struct Collector {
    bounds: CollectBounds,
    first_blob: u64,
    blob_bytes: VecDeque<usize>,
    bytes: usize,
    saved: Vec<Saved>,
}

/// The rows of one partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct Saved {
    /// The base in `parts`.
    pub base: Position,
    /// The first and the last row in `rewrite`; there may be gaps.
    rows: Option<(Index, Index)>,
}

impl Collector {
    /// Starts with the result of the scan.
    #[must_use]
    pub fn new(bounds: CollectBounds, scanned: Scanned) -> Self {
        let saved = scanned
            .saved_bases
            .into_iter()
            .zip(scanned.moved)
            .map(|(base, rows)| Saved { base, rows });
        Self {
            bounds,
            first_blob: scanned.first_blob,
            bytes: scanned.blob_bytes.iter().sum(),
            blob_bytes: scanned.blob_bytes.into(),
            saved: saved.collect(),
        }
    }

    /// The number of the next blob.
    #[must_use]
    pub fn next_blob(&self) -> u64 {
        self.first_blob + self.blob_bytes.len() as u64
    }

    /// Records a new blob of `bytes`.
    pub fn push(&mut self, bytes: usize) {
        assert!(bytes > 0, "a blob contains its header");
        self.blob_bytes.push_back(bytes);
        self.bytes += bytes;
    }

    /// Whether there are more blobs than the limits allow. The last blob is never removed.
    #[must_use]
    pub fn is_due(&self) -> bool {
        let over = self.blob_bytes.len() > self.bounds.blobs_max || self.bytes > self.bounds.bytes_max;
        over && self.blob_bytes.len() > 1
    }

    /// Removes some of the oldest blobs. Readers wait only until the index has the new locations. The old ones are
    /// valid until then, because this is the only writer.
    ///
    /// # Errors
    /// [`StorageError`]. The state of the file is unknown then.
    pub fn step(&mut self, file: &LogFile) -> Result<(), StorageError> {
        let count = self.count(&file.indexes());
        let cut = self.first_blob + count as u64;
        assert!(cut < self.next_blob(), "the last blob is never removed");
        let transaction = file.database().begin_write()?;
        Step {
            file,
            transaction: &transaction,
            cut,
        }
        .run(&file.indexes(), &self.saved)?;
        // Without this commit, a start reads the old blobs again, or fails if they are gone.
        file.database().commit_with_one_sync(transaction)?;
        let mut indexes = file.indexes_mut();
        file.blobs().remove_below(cut);
        for (index, saved) in indexes.iter_mut().zip(&mut self.saved) {
            index.move_below(cut);
            *saved = saved.after(index);
        }
        self.first_blob = cut;
        self.bytes -= self.blob_bytes.drain(..count).sum::<usize>();
        Ok(())
    }

    /// The number of blobs to remove in one step: a fixed part of all, but fewer if too many of them have live entries,
    /// which must be moved. At least one, and never the last one.
    fn count(&self, indexes: &[LogIndex]) -> usize {
        let last = self.blob_bytes.len() - 1;
        let count = (last / STEP_DIVISOR).max(BLOBS_MIN).min(last);
        let cut = self.first_blob + count as u64;
        let live = indexes.iter().flat_map(|index| index.in_blobs_below(cut));
        let live: BTreeSet<_> = live.map(|(seq, ..)| (seq - self.first_blob) as usize).collect();
        let mut bytes = 0;
        let mut moved = live.into_iter().enumerate().skip_while(|(moved, at)| {
            bytes += self.blob_bytes[*at];
            *moved < limits::COLLECT_BLOBS_MAX && bytes <= limits::COLLECT_BYTES_MAX
        });
        moved.next().map_or(count, |(_, at)| at.max(1))
    }
}

impl Saved {
    /// The rows after a step that has resulted in `index`.
    fn after(self, index: &LogIndex) -> Self {
        let dead_from = self.dead(index).map(|(_, end)| end);
        let live = index.moved();
        let first = match (dead_from, self.rows) {
            (Some(next), Some((_, last))) if next <= last.min(index.base().index) => Some(next),
            _ => live.map(|(first, _)| first),
        };
        let last = live.map_or(index.base().index, |(_, last)| last);
        Self {
            base: index.base(),
            rows: first.map(|first| (first, last)),
        }
    }

    /// The rows at or below the base that one step removes; the end is excluded. The number is limited, and the rest
    /// remains for later steps.
    #[must_use]
    pub fn dead(self, index: &LogIndex) -> Option<(Index, Index)> {
        let (first, _) = self.rows?;
        let end = index
            .base()
            .index
            .next()
            .min(Index(first.0.saturating_add(limits::COLLECT_ROWS_MAX)));
        (first < end).then_some((first, end))
    }

    /// The rows of entries that were replaced; the end is excluded. All of them must be removed before a blob that
    /// replaced them.
    #[must_use]
    pub fn replaced(self, index: &LogIndex) -> Option<(Index, Index)> {
        let (first, last) = self.rows?;
        let live = index.moved().map_or(index.base().index, |(_, last)| last);
        let from = live.next().max(first);
        (from <= last).then_some((from, last.next()))
    }
}
