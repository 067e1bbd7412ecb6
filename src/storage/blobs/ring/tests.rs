//! Tests of the ring: reuse of space, interrupted writes, and damage.

use std::io;
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::env::{BoxFuture, Disk, DiskFile};
use crate::storage::MemoryDisk;
use crate::storage::blobs::PartReader;

const ID: StorageId = StorageId(7);

fn find(disk: &dyn Disk, first: Place) -> Result<Ring, StorageError> {
    Ring::open(NamedFile::open(disk, "log")?, ID, first)
}

fn open(disk: &MemoryDisk, first: Place, epoch: u64) -> Ring {
    let ring = find(disk, first).unwrap();
    ring.start(epoch).unwrap();
    ring
}

fn blob(seq: u64, length: usize) -> Vec<u8> {
    (0..length).map(|at| (seq as usize * 31 + at) as u8).collect()
}

fn check(ring: &Ring, lengths: &[usize]) {
    for seq in ring.seqs() {
        let length = lengths[seq as usize - 1];
        assert_eq!(ring.read(seq).unwrap(), Some(blob(seq, length)));
    }
    let parts = |seq: u64| {
        let length = lengths[seq as usize - 1];
        [length / 3..length / 2, length / 2..length].map(|bytes| Part { seq, bytes })
    };
    let parts = Vec::from_iter(ring.seqs().flat_map(parts));
    let mut reader = PartReader::new(ring, &parts);
    for Part { seq, bytes } in &parts {
        let whole = blob(*seq, lengths[*seq as usize - 1]);
        assert_eq!(reader.next_part().unwrap().unwrap(), whole[bytes.clone()]);
    }
    assert_eq!(reader.next_part().unwrap(), None);
}

/// Symptom: on a disk with slow reads, a follower fell further and further behind.
/// Cause: the leader needed one read for each entry, and appended entries faster than that.
#[test]
fn parts_share_a_read_up_to_the_limits_of_gap_and_size() {
    let ring = open(&MemoryDisk::default(), Place::FIRST, 1);
    // Each blob has one sector.
    (1..=2 * READ_MAX).for_each(|seq| ring.append(seq, &blob(seq, 10)).unwrap());
    let in_one_read = |seqs: &[u64]| {
        let parts = Vec::from_iter(seqs.iter().map(|&seq| Part { seq, bytes: 0..10 }));
        ring.read_parts(&parts).unwrap().len() as u64
    };
    assert_eq!(in_one_read(&[1, 2 + GAP_MAX]), 2);
    assert_eq!(in_one_read(&[1, 3 + GAP_MAX]), 1);
    assert_eq!(in_one_read(&Vec::from_iter(ring.seqs())), READ_MAX);
    ring.remove_below(2);
    assert_eq!(in_one_read(&[1, 2]), 0);
}

#[test]
fn space_is_used_again_and_the_file_stops_growing() {
    let disk = MemoryDisk::default();
    let (mut ring, mut first) = (open(&disk, Place::FIRST, 1), Place::FIRST);
    for seq in 1..=4000 {
        ring.append(seq, &blob(seq, 3000)).unwrap();
        if seq > 50 {
            first = ring.place(seq - 50).unwrap();
            ring.remove_below(seq - 50);
        }
        if seq % 1000 == 0 {
            drop(ring);
            ring = open(&disk, first, 1 + seq);
            assert_eq!(ring.seqs(), seq - 50..seq + 1);
        }
    }
    check(&ring, &[3000; 4000]);
    drop(ring);
    assert_eq!(disk.open("log").unwrap().len().unwrap(), 256 * 1024);
}

/// A step of a run: a blob of this length, or the removal of this share of the blobs, or a crash during a write.
#[derive(Clone, Debug)]
enum Op {
    Append(usize),
    Remove(usize),
    Reopen,
    /// The sectors of the write that reach the disk.
    Crash(usize, u64),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0..100_000_usize).prop_map(Op::Append),
        3 => (0..=100_usize).prop_map(Op::Remove),
        1 => Just(Op::Reopen),
        3 => (0..20_000_usize, any::<u64>()).prop_map(|(length, sectors)| Op::Crash(length, sectors)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 50, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn acknowledged_blobs_survive_and_interrupted_ones_are_dropped(ops in prop::collection::vec(op(), 1..60)) {
        let disk = MemoryDisk::default();
        let (mut epoch, mut first, mut lengths) = (1, Place::FIRST, Vec::new());
        let mut ring = open(&disk, first, epoch);
        for op in ops {
            let next = ring.seqs().end;
            match op {
                Op::Append(length) => {
                    if ring.has_room(length) {
                        ring.append(next, &blob(next, length)).unwrap();
                        lengths.push(length);
                    }
                }
                Op::Remove(percent) if !ring.seqs().is_empty() => {
                    let blobs = ring.seqs();
                    let cut = blobs.start + (blobs.end - 1 - blobs.start) * percent as u64 / 100;
                    first = ring.place(cut).unwrap();
                    ring.remove_below(cut);
                }
                Op::Remove(_) => {}
                Op::Reopen => {
                    drop(ring);
                    epoch += 1;
                    ring = open(&disk, first, epoch);
                }
                Op::Crash(length, reached) => {
                    if ring.has_room(length) {
                        interrupt(&ring, &blob(next, length), reached);
                    }
                    drop(ring);
                    epoch += 1;
                    ring = open(&disk, first, epoch);
                    if ring.seqs().end > next {
                        lengths.push(length);
                    }
                }
            }
            prop_assert!(ring.seqs().end >= next);
            prop_assert_eq!(ring.seqs().end - 1, lengths.len() as u64);
        }
        check(&ring, &lengths);
    }
}

/// Writes only some sectors of the next blob.
fn interrupt(ring: &Ring, blob: &[u8], reached: u64) {
    let (count, state) = (sectors(blob.len()), ring.lock());
    let position = state.position(count).unwrap();
    let (place, epoch, length) = (Place { position, ..state.next }, state.epoch, state.length);
    drop(state);
    if position + count > length {
        ring.grow((position + count).next_multiple_of(GROWTH)).unwrap();
    }
    for (at, sector) in ring.encode(place, epoch, blob).chunks(SECTOR).enumerate() {
        if reached >> (at % 64) & 1 == 1 {
            ring.file.write((position + at as u64) * SECTOR as u64, sector).unwrap();
        }
    }
}

#[test]
fn a_blob_that_was_never_written_is_an_error_if_a_later_one_exists() {
    let disk = MemoryDisk::default();
    let ring = open(&disk, Place::FIRST, 1);
    (1..=3).for_each(|seq| ring.append(seq, &blob(seq, 1000)).unwrap());
    let second = ring.place(2).unwrap().position * SECTOR as u64;
    ring.file.write(second, &ring.encode(UNUSED, 0, &[])).unwrap();
    drop(ring);
    let error = find(&disk, Place::FIRST).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("log is corrupt: blob 2 is missing, or log.redb is an older copy"),
        "{error}"
    );
}

/// Symptom: the disk had lost one write, that of the first sector. After a restart, 115 acknowledged blobs were gone.
/// Cause: nothing was read behind the filled sectors of which the first sector knew.
#[test]
fn an_outdated_first_sector_is_an_error() {
    let disk = MemoryDisk::default();
    let ring = open(&disk, Place::FIRST, 1);
    let mut head = vec![0; SECTOR];
    ring.file.read(0, &mut head).unwrap();
    let count = GROWTH / sectors(1000) + 1;
    (1..=count).for_each(|seq| ring.append(seq, &blob(seq, 1000)).unwrap());
    ring.file.write(0, &head).unwrap();
    drop(ring);
    let error = find(&disk, Place::FIRST).unwrap_err();
    assert!(
        error.to_string().contains(&format!("blob {count} is missing")),
        "{error}"
    );
}

#[test]
fn a_damaged_blob_is_an_error_even_if_it_is_the_last_one() {
    let damages = [&[0xAB][..], &[0; SECTOR]];
    for (position, damage) in [0, 3, 6]
        .into_iter()
        .flat_map(|position| damages.map(|damage| (position, damage)))
    {
        let disk = MemoryDisk::default();
        let ring = open(&disk, Place::FIRST, 1);
        (1..=3).for_each(|seq| ring.append(seq, &blob(seq, 1000)).unwrap());
        ring.file.write((1 + position) * SECTOR as u64, damage).unwrap();
        drop(ring);
        let found = find(&disk, Place::FIRST);
        assert_eq!(found.is_ok(), position == 6, "only the last blob may be given up");
        let error = found.and_then(|ring| ring.check_end()).unwrap_err();
        let reason = format!("log is corrupt: blob {} is damaged", position / 3 + 1);
        assert!(error.to_string().contains(&reason), "{error}");
    }
}

#[test]
fn a_start_repairs_the_space_behind_the_last_blob() {
    // The first blob is removed, the second is intact. So the third one may begin at position 1 or 7.
    for position in [1, 7, 8] {
        let disk = MemoryDisk::default();
        let ring = open(&disk, Place::FIRST, 1);
        let last = if position == 1 { 2 } else { 3 };
        (1..=last).for_each(|seq| ring.append(seq, &blob(seq, 1000)).unwrap());
        let first = ring.place(2).unwrap();
        ring.file.write(position * SECTOR as u64, &[0xAB]).unwrap();
        drop(ring);
        assert!(find(&disk, first).unwrap().check_end().is_err());
        drop(open(&disk, first, 2));
        let ring = find(&disk, first).unwrap();
        assert_eq!((ring.check_end(), ring.seqs()), (Ok(()), 2..3));
    }
}

/// A file that records the order of writes and syncs.
#[derive(Debug)]
struct Recorded(Box<dyn DiskFile>, Arc<Mutex<Vec<&'static str>>>);

impl DiskFile for Recorded {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.1.lock().unwrap().push("sync");
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.1.lock().unwrap().push("write");
        self.0.write(offset, data)
    }
}

struct RecordingDisk(MemoryDisk, Arc<Mutex<Vec<&'static str>>>);

impl Disk for RecordingDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(Recorded(self.0.open(name)?, Arc::clone(&self.1))))
    }

    fn pace(&self) -> BoxFuture<'_, ()> {
        self.0.pace()
    }

    fn location(&self) -> String {
        self.0.location()
    }
}

/// Symptom: a node was killed between the write and the sync of a blob, and acknowledged its entries after the restart.
/// Then the machine lost power, and the entries were gone. Cause: a blob that could be read counted as durable.
#[test]
fn the_last_blob_is_durable_after_the_start() {
    let disk = MemoryDisk::default();
    open(&disk, Place::FIRST, 1).append(1, &blob(1, 1000)).unwrap();
    let seen = Arc::<Mutex<Vec<_>>>::default();
    let disk = RecordingDisk(disk, Arc::clone(&seen));
    find(&disk, Place::FIRST).unwrap().start(2).unwrap();
    assert_eq!(*seen.lock().unwrap(), ["write", "write", "sync"]);
}
