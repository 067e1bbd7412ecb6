//! The start of the ring: finds its blobs, and repairs what a crash or the disk has left.

use std::collections::VecDeque;
use std::sync::Mutex;

use super::{Found, GROWTH, HEAD, HEADER, NoBlob, Ring, SECTOR, State, Trailer, UNUSED};
use crate::storage::blobs::Place;
use crate::storage::named_file::NamedFile;
use crate::storage::redb::LOG_FILE;
use crate::storage::{StorageError, advice};
use crate::types::StorageId;

/// The number of sectors that are read together to search the file.
const SEARCH: u64 = 2048;

impl Ring {
    /// Finds the blobs from `first` on. The file of a new data directory is empty.
    ///
    /// It then reads the whole file once, because only a sector of a later blob can prove that a missing blob was
    /// acknowledged. So the time grows with the size of the file.
    ///
    /// # Errors
    /// [`StorageError`]
    pub fn open(file: NamedFile, storage_id: StorageId, first: Place) -> Result<Self, StorageError> {
        let mut ring = Self {
            file,
            storage_id,
            last_epoch: 0,
            end: NoBlob::Unwritten,
            damaged_sectors: Vec::new(),
            state: Mutex::new(State {
                epoch: 0,
                next: first,
                blobs: VecDeque::new(),
                length: 0,
            }),
        };
        ring.last_epoch = ring.read_head()?;
        ring.end = ring.find_blobs()?;
        ring.damaged_sectors = ring.scan_sectors()?;
        Ok(ring)
    }

    /// Reads the number of filled sectors, and returns the epoch; zero if the first start was interrupted.
    fn read_head(&self) -> Result<u64, StorageError> {
        let length = self.file.len()? / SECTOR as u64;
        let mut sector = vec![0; SECTOR];
        if length > 0 {
            self.file.read(0, &mut sector)?;
        }
        if sector.iter().all(|byte| *byte == 0) {
            return Ok(0);
        }
        let Found::Expected { epoch, payload } = self.inspect(&sector, HEAD.seq, HEAD.first_number) else {
            let reason =
                format!("its first sector is damaged, or this file and {LOG_FILE} come from different directories");
            return Err(self.file.corrupt(reason));
        };
        let filled = u64::from_le_bytes(payload[HEADER..HEADER + 8].try_into().expect("eight bytes"));
        if filled > length {
            return Err(self
                .file
                .corrupt(format!("{filled} sectors were written, but it has only {length}")));
        }
        self.lock().length = filled;
        Ok(epoch)
    }

    /// Builds the list of blobs. A blob follows the last one directly, or is at the start of the file. Returns why the
    /// list ends.
    fn find_blobs(&self) -> Result<NoBlob, StorageError> {
        loop {
            let (next, mut found, mut end) = (self.lock().next, None, NoBlob::Unwritten);
            for place in [next.position, Place::FIRST.position].map(|position| Place { position, ..next }) {
                match self.read_blob(place)? {
                    Ok(blob) => {
                        found = Some((place, blob));
                        break;
                    }
                    Err(NoBlob::Damaged) => end = NoBlob::Damaged,
                    Err(NoBlob::Unwritten) => {}
                }
            }
            let Some((place, blob)) = found else {
                return Ok(end);
            };
            self.lock().push(place, blob.len());
        }
    }

    /// Makes `epoch` durable, together with all blobs that were found.
    pub(super) fn begin_epoch(&self, epoch: u64) -> Result<(), StorageError> {
        assert!(epoch > 0, "epochs begin with 1");
        self.lock().epoch = epoch;
        if self.lock().length == 0 {
            self.grow(GROWTH)?;
        }
        self.write_head()?;
        self.rewrite_last()?;
        self.repair()?;
        self.file.sync_data()
    }

    /// Writes the last blob again, so that the next sync makes it durable: the earlier process may have ended between
    /// its write and its sync, and after a failed sync, the system may keep data in memory that no later sync writes.
    fn rewrite_last(&self) -> Result<(), StorageError> {
        let (last, end) = {
            let state = self.lock();
            (state.blobs.back().copied(), state.next.position)
        };
        let Some(Place { position, .. }) = last else {
            return Ok(());
        };
        if let Some(bytes) = self.read_sectors(position, end - position)? {
            self.file.write(position * SECTOR as u64, &bytes)?;
        }
        Ok(())
    }

    /// Overwrites the damaged sectors. Otherwise the list could end at one of them after a later crash.
    fn repair(&self) -> Result<(), StorageError> {
        let (file, count) = (self.file.name(), self.damaged_sectors.len());
        if count > 0 {
            tracing::warn!(
                count,
                "overwriting damaged sectors after the last readable commit in {file}; check the disk"
            );
        }
        let unused = self.encode(UNUSED, 0, &[]);
        let mut positions = self.damaged_sectors.iter();
        positions.try_for_each(|position| self.file.write(position * SECTOR as u64, &unused))
    }

    /// Fails if an intact sector belongs to a blob after the next one: then the next one was acknowledged. Also fails
    /// if a sector of the next blob is beyond the length in the head: then the head is too old. Returns the positions
    /// of the damaged sectors.
    fn scan_sectors(&self) -> Result<Vec<u64>, StorageError> {
        let State { length, next, .. } = *self.lock();
        let (end, mut damaged) = (self.file.len()? / SECTOR as u64, Vec::new());
        for start in (0..end).step_by(SEARCH as usize) {
            for (position, sector) in (start..).zip(self.read_raw(start, SEARCH.min(end - start))?.chunks(SECTOR)) {
                let seq = Trailer::Seq.of(sector);
                let is_later = seq > next.seq || seq == next.seq && position >= length;
                let is_intact = self.is_intact(sector);
                if is_intact && is_later {
                    return Err(match self.end {
                        NoBlob::Damaged => self.damaged(next),
                        NoBlob::Unwritten => self
                            .file
                            .corrupt(advice::missing_at_start(format_args!("blob {}", next.seq))),
                    });
                }
                if !is_intact && position < length {
                    damaged.push(position);
                }
            }
        }
        Ok(damaged)
    }
}
