//! The messages between nodes as lines of JSON, with the names in `raft.proto`.
//!
//! This module only translates. A frame becomes protobuf again, so both protocols pass the same checks. All fields
//! except nested messages are required, so a short text cannot become a large value.

use bytes::Bytes;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{check_limit, pb};
use crate::env::Refusal;
use crate::limits::FRAME_BYTES_MAX;

/// Translates a frame.
///
/// # Panics
/// If the bytes do not come from [`super::encode_frame`].
#[must_use]
pub fn encode_frame(frame: Bytes) -> Bytes {
    to_line::<pb::Frame>(frame)
}

/// Translates a line to the input of [`super::decode_frame`].
///
/// # Errors
/// Why the line is not a frame.
pub fn decode_frame(line: &[u8]) -> Result<Bytes, String> {
    from_line::<pb::Frame>(line)
}

/// Encodes a refusal.
#[must_use]
pub fn encode_refusal(refusal: &Refusal) -> Bytes {
    to_line::<pb::Refusal>(super::encode_refusal(refusal).into())
}

/// Decodes a refusal.
///
/// # Errors
/// Why the line is not a refusal.
pub fn decode_refusal(line: &[u8]) -> Result<Refusal, String> {
    super::decode_refusal(&from_line::<pb::Refusal>(line)?).map_err(|error| error.to_string())
}

fn to_line<M: Message + Default + Serialize>(bytes: Bytes) -> Bytes {
    let message = M::decode(bytes).expect("this node has encoded it");
    let mut line = serde_json::to_vec(&message).expect("it has only numbers and texts");
    line.push(b'\n');
    line.into()
}

fn from_line<M: Message + DeserializeOwned>(line: &[u8]) -> Result<Bytes, String> {
    let message: M = serde_json::from_slice(line).map_err(|error| format!("{:.200}", error.to_string()))?;
    check_limit(
        "the size of the message",
        message.encoded_len() as u64,
        FRAME_BYTES_MAX as u64,
    )
    .map_err(|error| error.to_string())?;
    Ok(message.encode_to_vec().into())
}

/// Bytes as in a URL, and not in base64, so that the names of locks stay readable.
pub(super) mod text {
    use bytes::Bytes;
    use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
    use serde::{Deserialize as _, Deserializer, Serializer};

    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

    pub fn serialize<S: Serializer>(bytes: &Bytes, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&percent_encode(bytes, ESCAPED))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(source: D) -> Result<Bytes, D::Error> {
        Ok(percent_decode_str(&String::deserialize(source)?).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Body;
    use crate::wire::reader::Fields;
    use crate::wire::snapshot;

    #[test]
    fn a_heartbeat_of_an_earlier_version_is_read() {
        let bytes = from_line::<pb::Heartbeat>(br#"{"commit":3,"round":2,"compact":1}"#).unwrap();
        let heartbeat = pb::Heartbeat::decode(bytes).unwrap();
        assert_eq!((heartbeat.compact, heartbeat.held_by_all), (1, 0));
    }

    #[test]
    fn a_request_for_rows_of_an_earlier_version_has_no_limit() {
        let bytes = from_line::<pb::SnapshotRequest>(br#"{"at":null,"after":"key"}"#).unwrap();
        let request = snapshot::decode_request(Fields::of(&bytes)).unwrap();
        assert!(matches!(
            request,
            Body::SnapshotRequest {
                bytes_max: usize::MAX,
                ..
            }
        ));
    }
}
