//! Finds damage in the write-ahead log of `SQLite`, its `-wal` file.
//!
//! `SQLite` drops a damaged frame and all frames after it, without an error. It reports the number of valid frames only
//! with a checkpoint, which changes the database. A start that is refused must change nothing, so this reads the file
//! itself. The format: <https://www.sqlite.org/fileformat2.html#the_write_ahead_log>.

use std::ops::Range;

use super::StorageError;
use super::named_file::NamedFile;
use crate::env::Disk;

/// The second file of the engine `sqlite`, with its latest blobs.
pub(super) const WAL_FILE: &str = "blobs.sqlite-wal";

const HEADER: usize = 32;
/// The first bytes of the header. The last bit of the fourth one varies.
const MAGIC: [u8; 3] = [0x37, 0x7f, 0x06];
const PAGE_SIZE: Range<usize> = 8..12;
const HEADER_SALT: Range<usize> = 16..24;
const HEADER_SUMMED: Range<usize> = 0..24;
const HEADER_CHECKSUM: Range<usize> = 24..32;

/// The part of a frame before its page.
const FRAME_HEADER: usize = 24;
const FRAME_SUMMED: Range<usize> = 0..8;
/// Zero, except in the last frame of a commit.
const PAGES_AFTER_COMMIT: Range<usize> = 4..8;
/// Frames with another salt than the header are left from an earlier use of the file.
const FRAME_SALT: Range<usize> = 8..16;
const FRAME_CHECKSUM: Range<usize> = 16..24;

/// Checks that `SQLite` will drop no commit that was complete. Only the receipt can show that for the last one.
pub(super) fn check(disk: &dyn Disk) -> Result<(), StorageError> {
    let file = NamedFile::open(disk, WAL_FILE)?;
    let mut bytes = vec![0; usize::try_from(file.len()?).expect("the file fits into memory")];
    file.read(0, &mut bytes)?;
    find_damage(&bytes).map_or(Ok(()), |reason| Err(file.corrupt(reason).of_last_commits()))
}

fn find_damage(bytes: &[u8]) -> Option<String> {
    let (header, frames) = bytes.split_at_checked(HEADER)?;
    let mut checksum = Checksum::new(header);
    // A header of zeros would pass the checksum.
    if !header.starts_with(&MAGIC) || !checksum.add(&header[HEADER_SUMMED]).is(&header[HEADER_CHECKSUM]) {
        // The header is durable before the first frame is written.
        let has_frames = frames.iter().any(|byte| *byte != 0);
        return has_frames.then(|| "its header is damaged".to_owned());
    }
    let page = u32::from_be_bytes(word(&header[PAGE_SIZE])) as usize;
    let frames = frames.chunks_exact(FRAME_HEADER + page);
    let has_salt = |frame: &[u8]| frame[FRAME_SALT] == header[HEADER_SALT];
    let valid = frames.clone().take_while(|frame| {
        let checksum = checksum.add(&frame[FRAME_SUMMED]).add(&frame[FRAME_HEADER..]);
        has_salt(frame) && checksum.is(&frame[FRAME_CHECKSUM])
    });
    let valid = valid.count();
    let is_commit = |frame: &&[u8]| has_salt(frame) && frame[PAGES_AFTER_COMMIT] != [0; 4];
    // One commit may have been interrupted. A second one proves that the first was complete.
    let dropped_commits = frames.skip(valid).filter(is_commit).count();
    (dropped_commits > 1).then(|| format!("it is damaged after frame {valid}"))
}

/// The checksum of the header and of all frames so far.
struct Checksum {
    read: fn([u8; 4]) -> u32,
    sums: [u32; 2],
}

impl Checksum {
    /// The last bit of the magic number selects the byte order.
    fn new(header: &[u8]) -> Self {
        let read = match header[3] & 1 {
            0 => u32::from_le_bytes,
            _ => u32::from_be_bytes,
        };
        Self { read, sums: [0; 2] }
    }

    fn add(&mut self, bytes: &[u8]) -> &mut Self {
        let (read, [first, second]) = (self.read, &mut self.sums);
        for pair in bytes.chunks_exact(8) {
            *first = first.wrapping_add(read(word(&pair[..4]))).wrapping_add(*second);
            *second = second.wrapping_add(read(word(&pair[4..]))).wrapping_add(*first);
        }
        self
    }

    fn is(&self, stored: &[u8]) -> bool {
        self.sums.map(u32::to_be_bytes).as_flattened() == stored
    }
}

fn word(bytes: &[u8]) -> [u8; 4] {
    bytes.try_into().expect("four bytes")
}
