//! A file of blobs that is used in a circle: one write and one sync for each group commit.
//!
//! redb needs several writes for a commit, and updates a tree. Here, a blob is written behind the last one. When the
//! first blobs are removed, their space is used again, so the file stops growing, and a sync changes no metadata.
//!
//! The file consists of sectors of 512 bytes, the smallest unit that a disk writes completely or not at all:
//!
//! ```text
//! sector   payload (480 bytes) | epoch u64 | sequence number of the blob u64 | number of the sector u64 | checksum u64
//! blob     the payloads of its sectors: length u32 | bytes | zeros
//! ```
//!
//! Sectors are numbered without gaps in the order of writing, and the epoch grows at each start. So after a crash, each
//! sector of the last blob is either complete, or still has its earlier content, which has other numbers. If a sector
//! has its earlier content, the write was interrupted and never acknowledged, so the blob is dropped. If a sector has
//! any other content, the blob may have been acknowledged: [`Blobs::check_end`] fails. If the file contains a later
//! blob, this one was certainly acknowledged, and the file cannot be opened.
//!
//! A blob is never split. If it does not fit before the end of the file, it goes to the start, if there is room;
//! otherwise the file grows. New space is filled with valid sectors first, so zeros are always damage. The first sector
//! of the file, the head, belongs to no blob: it has the epoch of the last start, and the number of sectors that were
//! filled.

mod start;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Blobs, Part, Place};
use crate::storage::StorageError;
use crate::storage::named_file::NamedFile;
use crate::types::StorageId;

const SECTOR: usize = 512;
const PAYLOAD: usize = SECTOR - 32;
/// The length at the start of a blob.
const HEADER: usize = 4;
/// The file grows by multiples of this number of sectors: 128 KiB.
const GROWTH: u64 = 256;
/// Parts of blobs are read together if at most this number of sectors is between them: 16 KiB.
const GAP_MAX: u64 = 32;
/// The maximum number of sectors in such a read: 1 MiB.
const READ_MAX: u64 = 2048;

/// The place of the head.
const HEAD: Place = Place {
    seq: 0,
    first_number: 0,
    position: 0,
};
/// The numbers of sectors that belong to no blob yet.
const UNUSED: Place = Place {
    first_number: 1,
    ..HEAD
};

/// The open file.
///
/// - Blobs have consecutive sequence numbers.
/// - A blob in the list is durable, and no later write changes its sectors.
#[derive(Debug)]
pub struct Ring {
    file: NamedFile,
    storage_id: StorageId,
    last_epoch: u64,
    /// Why no further blob was found when the file was opened.
    end: NoBlob,
    /// The positions of all damaged sectors. None of them belongs to a blob in the list.
    damaged_sectors: Vec<u64>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    epoch: u64,
    /// The place of the next blob, unless it does not fit there.
    next: Place,
    /// The places of all blobs.
    blobs: VecDeque<Place>,
    /// The number of sectors that were filled.
    length: u64,
}

/// The content of a sector, compared with the expected one.
enum Found<'s> {
    /// The sector with the expected numbers.
    Expected {
        epoch: u64,
        payload: &'s [u8],
    },
    /// It has other numbers.
    Earlier,
    Damaged,
}

/// Why there is no blob at a place.
#[derive(Debug)]
enum NoBlob {
    /// It was never written completely.
    Unwritten,
    Damaged,
}

impl Ring {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn encode(&self, place: Place, epoch: u64, blob: &[u8]) -> Vec<u8> {
        let mut content = Vec::with_capacity(HEADER + blob.len());
        content.extend(u32::try_from(blob.len()).expect("a blob is below 4 GiB").to_le_bytes());
        content.extend(blob);
        let mut bytes = Vec::with_capacity(content.len().div_ceil(PAYLOAD) * SECTOR);
        for (number, payload) in (place.first_number..).zip(content.chunks(PAYLOAD)) {
            let start = bytes.len();
            bytes.extend(payload);
            bytes.resize(start + PAYLOAD, 0);
            bytes.extend(epoch.to_le_bytes());
            bytes.extend(place.seq.to_le_bytes());
            bytes.extend(number.to_le_bytes());
            let checksum = xxh3_64_with_seed(&bytes[start..], self.storage_id.0);
            bytes.extend(checksum.to_le_bytes());
        }
        bytes
    }

    /// Writes the head. The next sync makes it durable.
    fn write_head(&self) -> Result<(), StorageError> {
        let (epoch, length) = {
            let state = self.lock();
            (state.epoch, state.length)
        };
        self.file.write(0, &self.encode(HEAD, epoch, &length.to_le_bytes()))
    }

    /// Grows the file to `length` sectors. The order matters: sync the new sectors, then sync the new length in the
    /// head, and only then write blobs there. So a blob beyond the length in the head proves that the head is too old.
    fn grow(&self, length: u64) -> Result<(), StorageError> {
        let filled = self.lock().length.max(1);
        self.file.set_len(length * SECTOR as u64)?;
        let unused = self.encode(UNUSED, 0, &[]);
        let count = usize::try_from(length - filled).expect("a blob fits into memory");
        self.file.write(filled * SECTOR as u64, &unused.repeat(count))?;
        self.file.sync_data()?;
        self.lock().length = length;
        self.write_head()?;
        self.file.sync_data()
    }

    /// The blob that should be at `place`.
    fn read_blob(&self, place: Place) -> Result<Result<Vec<u8>, NoBlob>, StorageError> {
        let Some(first) = self.read_sectors(place.position, 1)? else {
            return Ok(Err(NoBlob::Unwritten));
        };
        let (epoch, start) = match self.inspect(&first, place.seq, place.first_number) {
            Found::Expected { epoch, payload } => (epoch, payload),
            Found::Earlier => return Ok(Err(NoBlob::Unwritten)),
            Found::Damaged => return Ok(Err(NoBlob::Damaged)),
        };
        let (length, start) = start.split_at(HEADER);
        let length = u32::from_le_bytes(length.try_into().expect("a length has four bytes")) as usize;
        let Some(rest) = self.read_sectors(place.position + 1, sectors(length) - 1)? else {
            return Ok(Err(NoBlob::Unwritten));
        };
        let mut blob = start.to_vec();
        for (number, sector) in (place.first_number + 1..).zip(rest.chunks(SECTOR)) {
            match self.inspect(sector, place.seq, number) {
                Found::Expected { epoch: other, payload } if other == epoch => blob.extend(payload),
                Found::Expected { .. } | Found::Earlier => return Ok(Err(NoBlob::Unwritten)),
                Found::Damaged => return Ok(Err(NoBlob::Damaged)),
            }
        }
        blob.truncate(length);
        Ok(Ok(blob))
    }

    /// The first parts that one read can get, and the positions of their sectors with all sectors in between.
    fn neighbours(&self, parts: &[Part]) -> (Vec<(Place, Range<usize>)>, Range<u64>) {
        let (mut near, mut span) = (Vec::new(), 0..0);
        for Part { seq, bytes } in parts {
            let Some(place) = self.place(*seq) else { break };
            let next = positions(place, bytes);
            if near.is_empty() {
                span = next;
            } else if (span.start..=span.end + GAP_MAX).contains(&next.start) && next.end <= span.start + READ_MAX {
                span.end = span.end.max(next.end);
            } else {
                break;
            }
            near.push((place, bytes.clone()));
        }
        (near, span)
    }

    /// Checks the sectors with a part of the blob at `place`, and returns that part.
    fn extract(&self, place: Place, part: &Range<usize>, sectors: &[u8]) -> Result<Vec<u8>, StorageError> {
        let skipped = (HEADER + part.start) / PAYLOAD;
        let mut bytes = Vec::with_capacity(sectors.len());
        for (number, sector) in (place.first_number + skipped as u64..).zip(sectors.chunks(SECTOR)) {
            let Found::Expected { payload, .. } = self.inspect(sector, place.seq, number) else {
                return Err(self.damaged(place));
            };
            bytes.extend(payload);
        }
        bytes.drain(..HEADER + part.start - skipped * PAYLOAD);
        bytes.truncate(part.len());
        Ok(bytes)
    }

    /// Reads `count` sectors; `None` if not all of them were filled.
    fn read_sectors(&self, position: u64, count: u64) -> Result<Option<Vec<u8>>, StorageError> {
        if position + count > self.lock().length {
            return Ok(None);
        }
        self.read_raw(position, count).map(Some)
    }

    fn read_raw(&self, position: u64, count: u64) -> Result<Vec<u8>, StorageError> {
        let mut bytes = vec![0; usize::try_from(count).expect("a blob fits into memory") * SECTOR];
        self.file.read(position * SECTOR as u64, &mut bytes)?;
        Ok(bytes)
    }

    /// Compares a sector with the one of the blob `seq` that has this `number`.
    fn inspect<'s>(&self, sector: &'s [u8], seq: u64, number: u64) -> Found<'s> {
        if !self.is_intact(sector) {
            return Found::Damaged;
        }
        if (Trailer::Seq.of(sector), Trailer::Number.of(sector)) != (seq, number) {
            return Found::Earlier;
        }
        let (epoch, payload) = (Trailer::Epoch.of(sector), &sector[..PAYLOAD]);
        Found::Expected { epoch, payload }
    }

    fn damaged(&self, place: Place) -> StorageError {
        self.file.corrupt(format!("blob {} is damaged", place.seq))
    }

    fn is_intact(&self, sector: &[u8]) -> bool {
        xxh3_64_with_seed(&sector[..SECTOR - 8], self.storage_id.0) == Trailer::Checksum.of(sector)
    }
}

impl Blobs for Ring {
    fn file(&self) -> &str {
        self.file.name()
    }

    fn last_epoch(&self) -> u64 {
        self.last_epoch
    }

    fn check_end(&self) -> Result<(), StorageError> {
        match self.end {
            NoBlob::Damaged => Err(self.damaged(self.lock().next)),
            NoBlob::Unwritten => Ok(()),
        }
    }

    fn start(&self, epoch: u64) -> Result<(), StorageError> {
        self.begin_epoch(epoch)
    }

    fn seqs(&self) -> Range<u64> {
        let state = self.lock();
        state.blobs.front().unwrap_or(&state.next).seq..state.next.seq
    }

    fn place(&self, seq: u64) -> Option<Place> {
        self.lock().find(seq)
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.lock().position(sectors(bytes)).is_some()
    }

    fn append(&self, seq: u64, blob: &[u8]) -> Result<(), StorageError> {
        let count = sectors(blob.len());
        let (place, epoch, grow) = {
            let state = self.lock();
            assert_eq!(seq, state.next.seq, "blobs have consecutive numbers");
            assert!(state.epoch > 0, "an epoch begins before the first write");
            let position = state.position(count).expect("the caller has made room");
            let needed = position + count;
            let grow = (needed > state.length).then(|| needed.next_multiple_of(GROWTH));
            (Place { position, ..state.next }, state.epoch, grow)
        };
        if let Some(length) = grow {
            self.grow(length)?;
        }
        let bytes = self.encode(place, epoch, blob);
        self.file.write(place.position * SECTOR as u64, &bytes)?;
        self.file.sync_data()?;
        self.lock().push(place, blob.len());
        Ok(())
    }

    fn read(&self, seq: u64) -> Result<Option<Vec<u8>>, StorageError> {
        let Some(place) = self.place(seq) else { return Ok(None) };
        let blob = self.read_blob(place)?;
        blob.map(Some).map_err(|_| self.damaged(place))
    }

    fn read_parts(&self, parts: &[Part]) -> Result<Vec<Vec<u8>>, StorageError> {
        let (near, span) = self.neighbours(parts);
        let Some((first, _)) = near.first() else {
            return Ok(Vec::new());
        };
        let sectors = self.read_sectors(span.start, span.end - span.start)?;
        let sectors = sectors.ok_or_else(|| self.damaged(*first))?;
        let of_part = |(place, bytes): &(Place, Range<usize>)| {
            let wanted = positions(*place, bytes);
            let at = |position| usize::try_from(position - span.start).expect("they are in memory") * SECTOR;
            self.extract(*place, bytes, &sectors[at(wanted.start)..at(wanted.end)])
        };
        near.iter().map(of_part).collect()
    }

    fn remove_below(&self, seq: u64) {
        let mut state = self.lock();
        while state.blobs.pop_front_if(|place| place.seq < seq).is_some() {}
        let first = state.blobs.front().map(|place| place.seq);
        assert_eq!(first, Some(seq), "the first remaining blob exists");
    }
}

/// The positions of the sectors with a part of the blob at `place`.
const fn positions(place: Place, part: &Range<usize>) -> Range<u64> {
    let (start, end) = ((HEADER + part.start) / PAYLOAD, (HEADER + part.end).div_ceil(PAYLOAD));
    place.position + start as u64..place.position + end as u64
}

impl State {
    fn find(&self, seq: u64) -> Option<Place> {
        let first = self.blobs.front()?;
        let at = usize::try_from(seq.checked_sub(first.seq)?).ok()?;
        self.blobs.get(at).copied()
    }

    /// The position for a blob of `count` sectors; `None` if there is no room.
    fn position(&self, count: u64) -> Option<u64> {
        let (next, start) = (self.next.position, Place::FIRST.position);
        match self.blobs.front() {
            // The free space is between the last blob and the first one.
            Some(first) if next <= first.position => (next + count <= first.position).then_some(next),
            Some(first) if next + count > self.length && start + count <= first.position => Some(start),
            _ => Some(next),
        }
    }

    fn push(&mut self, place: Place, length: usize) {
        let count = sectors(length);
        self.blobs.push_back(place);
        self.next = Place {
            seq: place.seq + 1,
            first_number: place.first_number + count,
            position: place.position + count,
        };
    }
}

/// The number of sectors of a blob with `bytes` bytes.
fn sectors(bytes: usize) -> u64 {
    (HEADER + bytes).div_ceil(PAYLOAD) as u64
}

/// The numbers after the payload of a sector, in their order.
#[derive(Clone, Copy)]
enum Trailer {
    Epoch,
    Seq,
    Number,
    Checksum,
}

impl Trailer {
    fn of(self, sector: &[u8]) -> u64 {
        let start = PAYLOAD + self as usize * 8;
        u64::from_le_bytes(sector[start..start + 8].try_into().expect("eight bytes"))
    }
}

#[cfg(test)]
mod tests;
