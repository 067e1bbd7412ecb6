//! Encoding and validation: converts between bytes and types of the domain.
//!
//! Values that this module returns are valid: ids are not zero, names and ttls are within their limits, entries are
//! consecutive. Encoding uses the types that prost generates from `proto/`, except for commands: `writer` copies their
//! texts once and not twice. The bytes of peers and logs are decoded with [`reader`], field by field, because a
//! generated decoder allocates memory before the limits can be checked (two bytes may become a hundred in memory).
//!
//! This module does no I/O. Each decoder returns a valid value or a [`DecodeError`].

pub mod admin;
pub mod backup;
pub mod batch;
mod codec;
mod failure;
pub mod frame;
mod heartbeat;
#[cfg(feature = "node")]
pub mod json;
pub mod lock;
pub mod map;
mod message;
pub mod placement;
pub mod reader;
mod refusal;
pub mod reply;
pub mod request;
mod snapshot;
pub mod status;
#[cfg(test)]
mod tests;
mod writer;

pub use batch::{Batch, decode_batch, encode_batch};
pub(crate) use codec::RawCodec;
pub use frame::{Frame, FrameHeader, decode_frame, encode_frame};
pub use lock::{Logged, decode_logged, decode_query, encode_command, encode_query, encode_succession};
pub use map::{decode_map, decode_map_command, encode_map, encode_map_command};
pub use refusal::{decode_refusal, encode_refusal};
pub use reply::{
    decode_forced_release, decode_reply, encode_forced_release, encode_reply, memory_of_reply, outcome_from_reply,
    outcome_to_reply,
};
pub use request::{decode_operation, decode_request, encode_request, timeout_for_node, timeout_for_wait, timeout_of};
pub use status::{decode_status, decode_status_bytes, encode_status};

use crate::types::InvalidInput;

/// The first part of the path of requests that a node forwards to the peer port of another one.
pub const FORWARDED_PATH: &str = "/forwarded";
/// A node that stops ends a pipeline of forwarded requests with this trailer. It has the number of requests that the
/// node has read from that pipeline. The later ones have no effect, so they may go to the next leader.
pub const REQUESTS_READ_TRAILER: &str = "kapu-requests-read";
/// The reply of a peer port to a client. The search for a second cluster recognizes nodes by it, so it must not change.
pub const ONLY_FOR_PEERS: &str = "this port is only for other kapu nodes";

/// The types that prost and tonic generate from `proto/kapu/v1`. `cargo run -p kapu-proto-generator` writes them.
#[expect(missing_docs, clippy::all, reason = "generated; the comments are in the proto files")]
pub mod pb {
    include!("../../proto/kapu/v1/generated.rs");
}

/// Why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not valid protobuf, or are truncated.
    #[error("malformed bytes: {0}")]
    Malformed(&'static str),
    /// A field has the wrong wire type.
    #[error("field {0} has the wrong type")]
    WrongType(u32),
    /// A required value is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A number, a length or a count is above its limit.
    #[error("{what} is {value}; the limit is {limit}")]
    OverLimit {
        /// The name of the value.
        what: &'static str,
        /// The value.
        value: u64,
        /// The limit.
        limit: u64,
    },
    /// The fields are valid, but contradict each other.
    #[error("{0}")]
    Inconsistent(&'static str),
    /// A name, an owner or a ttl is invalid.
    #[error("invalid input: {0}")]
    InvalidInput(#[from] InvalidInput),
}

fn decode_address(field: reader::Field<'_>) -> Result<String, DecodeError> {
    let (text, limit) = (field.text()?, crate::limits::ADDRESS_BYTES_MAX as u64);
    check_limit("the length of an address", text.len() as u64, limit)?;
    Ok(text.to_owned())
}

/// Checks that `value` is at most `limit`.
fn check_limit(what: &'static str, value: u64, limit: u64) -> Result<u64, DecodeError> {
    if value <= limit {
        Ok(value)
    } else {
        Err(DecodeError::OverLimit { what, value, limit })
    }
}
