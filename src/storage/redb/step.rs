//! One step of the removal of old blobs, in one transaction.
//!
//! It moves their live entries to their own rows, and then removes the blobs. [`crate::storage::log`] decides which
//! blobs are removed, and when.

use redb::{Table, WriteTransaction};

use super::log_file::{BASES, LogFile, MOVED};
use crate::storage::StorageError;
use crate::storage::blobs::blob_error;
use crate::storage::log::Saved;
use crate::storage::log::index::{LogIndex, Run};
use crate::storage::log::record::{self, Encoder, Span};
use crate::types::{Index, PartitionId};

/// Live entries in a record: the blob, the partition, the record, and the entries.
type LiveRun = (u64, PartitionId, Span, Run);

/// One step, in one transaction.
pub struct Step<'s> {
    pub file: &'s LogFile,
    pub transaction: &'s WriteTransaction,
    /// The first blob that is kept.
    pub cut: u64,
}

impl Step<'_> {
    pub fn run(&self, indexes: &[LogIndex], saved: &[Saved]) -> Result<(), StorageError> {
        let database = self.file.database();
        let mut moved = self
            .transaction
            .open_table(MOVED)
            .map_err(|error| database.error(error))?;
        let mut bases = self
            .transaction
            .open_table(BASES)
            .map_err(|error| database.error(error))?;
        for (partition, (index, saved)) in (0..).map(PartitionId).zip(indexes.iter().zip(saved)) {
            self.remove_rows(&mut moved, partition, saved.replaced(index))?;
            self.remove_rows(&mut moved, partition, saved.dead(index))?;
            let loses_hard_state = index.has_hard_state_below(self.cut);
            if index.base() != saved.base || loses_hard_state {
                self.save_base(&mut bases, partition, index)?;
            }
        }
        for runs in self.live_runs(indexes).chunk_by(|(a, ..), (b, ..)| a == b) {
            self.move_blob(&mut moved, runs)?;
        }
        self.file.set_first_blob(self.transaction, self.cut)
    }

    /// The live runs in the blobs to remove: sorted.
    fn live_runs(&self, indexes: &[LogIndex]) -> Vec<LiveRun> {
        let mut runs = Vec::new();
        for (partition, index) in (0..).map(PartitionId).zip(indexes) {
            let runs_of = index.in_blobs_below(self.cut);
            runs.extend(runs_of.map(|(seq, span, run)| (seq, partition, span, run)));
        }
        runs.sort_by_key(|&(seq, partition, _, run)| (seq, partition, run.first));
        runs
    }

    /// Copies the entries of `runs`, which are all in one blob, to their own rows.
    fn move_blob(
        &self,
        moved: &mut Table<'_, (u32, u64), &'static [u8]>,
        runs: &[LiveRun],
    ) -> Result<(), StorageError> {
        let database = self.file.database();
        let Some(&(seq, ..)) = runs.first() else { return Ok(()) };
        let blob = self.file.blob(seq)?;
        // The new rows get new checksums, which must not hide damage.
        record::decode(&blob, seq).map_err(|error| blob_error(self.file.blobs().file(), seq, error))?;
        let mut encoder = Encoder::new();
        for &(_, partition, span, run) in runs {
            let entries = record::decode_entries(&blob[span.range()], partition, (run.first, run.last));
            for entry in entries.map_err(|error| blob_error(self.file.blobs().file(), seq, error))? {
                let index = entry.index.0;
                encoder.clear();
                encoder.entries(partition, &[entry]);
                moved
                    .insert((partition.0, index), encoder.seal(index))
                    .map_err(|error| database.error(error))?;
            }
        }
        Ok(())
    }

    fn save_base(
        &self,
        bases: &mut Table<'_, u32, &'static [u8]>,
        partition: PartitionId,
        index: &LogIndex,
    ) -> Result<(), StorageError> {
        let mut encoder = Encoder::new();
        encoder.base(partition, index.base());
        encoder.hard_state(partition, index.hard_state());
        let row = encoder.seal(u64::from(partition.0));
        bases
            .insert(partition.0, row)
            .map_err(|error| self.file.database().error(error))?;
        Ok(())
    }

    fn remove_rows(
        &self,
        moved: &mut Table<'_, (u32, u64), &'static [u8]>,
        partition: PartitionId,
        rows: Option<(Index, Index)>,
    ) -> Result<(), StorageError> {
        let Some((from, end)) = rows else { return Ok(()) };
        let range = (partition.0, from.0)..(partition.0, end.0);
        moved
            .retain_in(range, |_, _| false)
            .map_err(|error| self.file.database().error(error))
    }
}
