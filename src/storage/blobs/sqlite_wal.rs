//! Finds damage in the write-ahead log of `SQLite`, its `-wal` file.
//!
//! `SQLite` drops a damaged frame and all frames after it, without an error. It reports the number of valid frames only
//! with a checkpoint, which would destroy the evidence of the damage. So this module reads the file itself. It creates
//! an empty one if none exists. The format: <https://www.sqlite.org/fileformat2.html#the_write_ahead_log>.

use std::ops::Range;

use crate::config::LogEngine;
use crate::env::Disk;
use crate::storage::StorageError;
use crate::storage::named_file::NamedFile;

/// The second file of the engine `sqlite`, with its latest blobs.
pub const WAL_FILE: &str = "blobs.sqlite-wal";

const HEADER: usize = 32;
/// The first bytes of the header. The last bit of the fourth one varies.
const MAGIC: [u8; 3] = [0x37, 0x7f, 0x06];
const PAGE_SIZE: Range<usize> = 8..12;
/// The largest page that `SQLite` allows.
const PAGE_MAX: usize = 64 * 1024;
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
    refuse_links(disk)?;
    let file = NamedFile::open(disk, WAL_FILE)?;
    find_damage(&file)?.map_or(Ok(()), |reason| Err(file.corrupt(reason).of_last_commits()))
}

/// `SQLite` keeps the WAL beside the target of a linked database, where no check looks. It cannot open a linked WAL.
fn refuse_links(disk: &dyn Disk) -> Result<(), StorageError> {
    let database = LogEngine::Sqlite.file();
    let is_link = |name: &&str| {
        disk.directory()
            .is_some_and(|directory| directory.join(name).is_symlink())
    };
    let Some(name) = [database, WAL_FILE].into_iter().find(is_link) else {
        return Ok(());
    };
    Err(StorageError::Mismatch {
        file: format!("{}/{name}", disk.location()),
        reason: format!(
            "is a symbolic link. Move the real files {database} and {WAL_FILE} into the data directory. To use another \
             disk, move the whole directory"
        ),
    })
}

/// Reads the file in parts: another program that has read the database may have let it grow to any size.
fn find_damage(file: &NamedFile) -> Result<Option<String>, StorageError> {
    let (length, mut header) = (file.len()?, [0; HEADER]);
    if length < HEADER as u64 {
        return Ok(None);
    }
    file.read(0, &mut header)?;
    let mut checksum = Checksum::new(&header);
    let page = u32::from_be_bytes(word(&header[PAGE_SIZE])) as usize;
    // A header of zeros would pass the checksum.
    let is_intact = header.starts_with(&MAGIC) && checksum.add(&header[HEADER_SUMMED]).is(&header[HEADER_CHECKSUM]);
    if !is_intact || page > PAGE_MAX {
        // The header is durable before the first frame is written.
        let mut has_frames = false;
        each_part(file, PAGE_MAX, |part| has_frames |= part.iter().any(|byte| *byte != 0))?;
        return Ok(has_frames.then(|| "its header is damaged".to_owned()));
    }
    let (mut valid, mut dropped_commits, mut is_valid) = (0_u64, 0_u64, true);
    each_part(file, FRAME_HEADER + page, |frame| {
        if frame.len() < FRAME_HEADER + page {
            return;
        }
        let has_salt = frame[FRAME_SALT] == header[HEADER_SALT];
        let checksum = checksum.add(&frame[FRAME_SUMMED]).add(&frame[FRAME_HEADER..]);
        is_valid = is_valid && has_salt && checksum.is(&frame[FRAME_CHECKSUM]);
        if is_valid {
            valid += 1;
        } else if has_salt && frame[PAGES_AFTER_COMMIT] != [0; 4] {
            dropped_commits += 1;
        }
    })?;
    // One commit may have been interrupted. A second one proves that the first was complete.
    Ok((dropped_commits > 1).then(|| format!("it is damaged after frame {valid}")))
}

/// Visits the bytes after the header. The last part may be shorter than `size`.
fn each_part(file: &NamedFile, size: usize, mut visit: impl FnMut(&[u8])) -> Result<(), StorageError> {
    let (length, mut part) = (file.len()?, vec![0; size]);
    for offset in (HEADER as u64..length).step_by(size) {
        part.truncate(usize::try_from(length - offset).unwrap_or(size));
        file.read(offset, &mut part)?;
        visit(&part);
    }
    Ok(())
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
