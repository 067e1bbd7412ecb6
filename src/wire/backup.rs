//! The calls of a backup, and its file.
//!
//! ```text
//! file     "kapu backup 1\n", a record with the header, then the parts of each partition, in order
//! record   length u32, checksum u64, a protobuf message
//! ```
//!
//! Numbers are little-endian. Each checksum has the one before as its seed, so no record can be left out or moved.

use bytes::{Buf as _, Bytes};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{DecodeError, decode_status, encode_status, pb};
use crate::admin::{BackupCursor, BackupHeader, BackupPart, BackupStep};
use crate::limits;
use crate::types::{FeatureLevel, LogTime, NodeId, PartitionId};
use pb::backup_request::Step;

/// The beginning of each file.
pub const MAGIC: &[u8] = b"kapu backup 1\n";

/// Why a file cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBackup {
    /// It is another kind of file.
    #[error("it is not a file of `kapu backup`; if it is compressed, unpack it first")]
    OtherFile,
    /// It has no bytes.
    #[error("it is empty, so the command that wrote it has probably failed; use another backup")]
    Empty,
    /// It may contain rows that this version does not know.
    #[error("its cluster uses feature level {0}; use a newer kapu")]
    Newer(FeatureLevel),
    /// The end is missing.
    #[error("it ends too early; copy it again, or use another backup")]
    Truncated,
    /// The record at this position is wrong.
    #[error("it is damaged after byte {0}; copy it again, or use another backup")]
    Damaged(usize),
    /// The backup is complete with this length, but the file is longer.
    #[error("other data follows the end of the backup; `head -c {0} FILE >NEW_FILE` copies only the backup")]
    TooLong(usize),
    /// Another backup follows, which may be incomplete.
    #[error(
        "it contains several backups, as after `>>`. `tail -c +{} FILE >NEW_FILE` copies the newer ones. If they are \
         incomplete, `head -c {end} FILE >NEW_FILE` copies the oldest",
        next + 1
    )]
    Several {
        /// The length of the first backup.
        end: usize,
        /// The position of the second one.
        next: usize,
    },
}

/// Encodes the records of one file.
#[derive(Debug, Default)]
pub struct BackupEncoder {
    checksum: u64,
}

impl BackupEncoder {
    /// The beginning of the file.
    pub fn header(&mut self, header: BackupHeader) -> Vec<u8> {
        let header = pb::BackupHeader {
            created_at_ms: header.created_at_ms,
            partitions: header.partitions,
            status: Some(encode_status(header.status)),
        };
        [MAGIC, &self.record(&header)].concat()
    }

    /// The next record.
    pub fn part(&mut self, part: BackupPart) -> Vec<u8> {
        self.record(&pb::BackupPart::from(part))
    }

    fn record(&mut self, message: &impl Message) -> Vec<u8> {
        let payload = message.encode_to_vec();
        let length = u32::try_from(payload.len()).expect("a record fits into one gRPC reply");
        self.checksum = xxh3_64_with_seed(&payload, self.checksum);
        [&length.to_le_bytes()[..], &self.checksum.to_le_bytes(), &payload].concat()
    }
}

/// Decodes and checks a file.
#[derive(Debug)]
pub struct BackupDecoder {
    rest: Bytes,
    length: usize,
    checksum: u64,
    partitions_left: u32,
}

impl BackupDecoder {
    /// Reads the header.
    ///
    /// # Errors
    /// [`BadBackup`].
    pub fn open(file: &Bytes) -> Result<(BackupHeader, Self), BadBackup> {
        if file.is_empty() {
            return Err(BadBackup::Empty);
        }
        let rest = file.slice_ref(file.strip_prefix(MAGIC).ok_or(BadBackup::OtherFile)?);
        let mut decoder = Self {
            rest,
            length: file.len(),
            checksum: 0,
            partitions_left: 0,
        };
        let pb::BackupHeader {
            created_at_ms,
            partitions,
            status,
        } = decoder.record()?;
        let status = status.and_then(|status| decode_status(status).ok());
        let status = status.filter(|_| (1..=limits::PARTITIONS_MAX).contains(&partitions));
        let status = status.ok_or(BadBackup::Damaged(MAGIC.len()))?;
        if status.level > FeatureLevel::CURRENT {
            return Err(BadBackup::Newer(status.level));
        }
        decoder.partitions_left = partitions;
        Ok((
            BackupHeader {
                created_at_ms,
                partitions,
                status,
            },
            decoder,
        ))
    }

    /// The next part; `None` at the end of a complete file.
    ///
    /// # Errors
    /// [`BadBackup`].
    pub fn part(&mut self) -> Result<Option<BackupPart>, BadBackup> {
        if self.partitions_left == 0 {
            let end = self.position();
            return match self.rest.windows(MAGIC.len()).position(|bytes| bytes == MAGIC) {
                Some(gap) => Err(BadBackup::Several { end, next: end + gap }),
                None if self.rest.is_empty() => Ok(None),
                None => Err(BadBackup::TooLong(end)),
            };
        }
        let part: pb::BackupPart = self.record()?;
        self.partitions_left -= u32::from(part.next.is_none());
        Ok(Some(part.into()))
    }

    fn record<M: Message + Default>(&mut self) -> Result<M, BadBackup> {
        let damaged = BadBackup::Damaged(self.position());
        let head = self.rest.try_get_u32_le().ok().zip(self.rest.try_get_u64_le().ok());
        let (length, checksum) = head
            .filter(|(length, _)| *length as usize <= self.rest.len())
            .ok_or(BadBackup::Truncated)?;
        let payload = self.rest.split_to(length as usize);
        self.checksum = xxh3_64_with_seed(&payload, self.checksum);
        if self.checksum != checksum {
            return Err(damaged);
        }
        M::decode(payload).map_err(|_| damaged)
    }

    const fn position(&self) -> usize {
        self.length - self.rest.len()
    }
}

impl From<BackupStep> for Step {
    fn from(step: BackupStep) -> Self {
        match step {
            BackupStep::Open(partition) => Self::Open(partition.0),
            BackupStep::Read(cursor) => Self::Read(cursor.into()),
        }
    }
}

impl TryFrom<pb::BackupRequest> for BackupStep {
    type Error = DecodeError;

    fn try_from(request: pb::BackupRequest) -> Result<Self, DecodeError> {
        Ok(match request.step.ok_or(DecodeError::Missing("the step"))? {
            Step::Open(partition) => Self::Open(PartitionId(partition)),
            Step::Read(cursor) => Self::Read(cursor.into()),
        })
    }
}

impl From<BackupCursor> for pb::BackupCursor {
    fn from(BackupCursor { node, copy, after }: BackupCursor) -> Self {
        Self {
            node_id: node.0,
            copy,
            after,
        }
    }
}

impl From<pb::BackupCursor> for BackupCursor {
    fn from(pb::BackupCursor { node_id, copy, after }: pb::BackupCursor) -> Self {
        Self {
            node: NodeId(node_id),
            copy,
            after,
        }
    }
}

impl From<BackupPart> for pb::BackupPart {
    fn from(part: BackupPart) -> Self {
        let row = |(key, value)| pb::backup_part::Row { key, value };
        Self {
            log_time: part.log_time.0,
            rows: part.rows.into_iter().map(row).collect(),
            next: part.next.map(Into::into),
        }
    }
}

impl From<pb::BackupPart> for BackupPart {
    fn from(part: pb::BackupPart) -> Self {
        Self {
            log_time: LogTime(part.log_time),
            rows: part.rows.into_iter().map(|row| (row.key, row.value)).collect(),
            next: part.next.map(Into::into),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(file: &[u8]) -> Result<Vec<BackupPart>, BadBackup> {
        let (_, mut decoder) = BackupDecoder::open(&Bytes::copy_from_slice(file))?;
        std::iter::from_fn(|| decoder.part().transpose()).collect()
    }

    #[test]
    fn each_change_of_a_file_is_found() {
        let cursor = BackupCursor {
            node: NodeId(1),
            copy: 1,
            after: "k".into(),
        };
        let part = |next| BackupPart {
            log_time: LogTime(7),
            rows: vec![("k".into(), "v".into())],
            next,
        };
        let parts = vec![part(Some(cursor)), part(None), BackupPart::default()];
        let mut encoder = BackupEncoder::default();
        let mut header = BackupHeader::default();
        (header.partitions, header.status.node_id) = (2, NodeId(1));
        let mut records = vec![encoder.header(header)];
        records.extend(parts.iter().map(|part| encoder.part(part.clone())));
        let file = records.concat();
        assert_eq!(decode(&file), Ok(parts));
        assert_eq!(decode(&[]), Err(BadBackup::Empty));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(decode(&changed).is_err() && decode(&file[..at]).is_err(), "byte {at}");
        }
        let (end, next) = (file.len(), file.len());
        assert_eq!(decode(&file.repeat(2)), Err(BadBackup::Several { end, next }));
        let with_message = [&file[..], b"done"].concat();
        assert_eq!(decode(&with_message), Err(BadBackup::TooLong(file.len())));
        // Symptom: the advice for two backups in one file led to the older one.
        assert_eq!(
            decode(&with_message.repeat(2)),
            Err(BadBackup::Several {
                end: file.len(),
                next: with_message.len()
            })
        );
        records.remove(1);
        assert_eq!(decode(&records.concat()), Err(BadBackup::Damaged(records[0].len())));
    }
}
