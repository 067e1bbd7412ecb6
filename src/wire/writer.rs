//! Writes a protobuf message from borrowed values, with one allocation. The counterpart of [`super::reader`].

use bytes::Bytes;
use prost::encoding::{WireType, encoded_len_varint, key_len};

/// The value of a field. Zero, an empty text and no bytes are the defaults, and are not written.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A `uint64`, `uint32`, `bool` or enum field.
    Varint(u64),
    /// A `fixed64` field.
    Fixed64(u64),
    /// A `string`, `bytes` or message field.
    Bytes(&'a [u8]),
}

impl Value<'_> {
    const fn is_default(self) -> bool {
        match self {
            Self::Varint(value) | Self::Fixed64(value) => value == 0,
            Self::Bytes(bytes) => bytes.is_empty(),
        }
    }

    const fn length(self) -> usize {
        match self {
            Self::Varint(value) => encoded_len_varint(value),
            Self::Fixed64(_) => 8,
            Self::Bytes(bytes) => encoded_len_varint(bytes.len() as u64) + bytes.len(),
        }
    }
}

/// Encodes a message from the numbers and values of its fields.
#[must_use]
pub fn message(fields: &[(u32, Value<'_>)]) -> Bytes {
    let fields = fields.iter().filter(|(_, value)| !value.is_default());
    let length = fields.clone().map(|(number, value)| key_len(*number) + value.length());
    let mut out = Vec::with_capacity(length.sum());
    for (number, value) in fields {
        match value {
            Value::Varint(value) => {
                encode_key(*number, WireType::Varint, &mut out);
                encode_varint(*value, &mut out);
            }
            Value::Fixed64(value) => {
                encode_key(*number, WireType::SixtyFourBit, &mut out);
                out.extend_from_slice(&value.to_le_bytes());
            }
            Value::Bytes(bytes) => {
                encode_key(*number, WireType::LengthDelimited, &mut out);
                encode_varint(bytes.len() as u64, &mut out);
                out.extend_from_slice(bytes);
            }
        }
    }
    out.into()
}

fn encode_key(number: u32, kind: WireType, out: &mut Vec<u8>) {
    encode_varint(u64::from(number) << 3 | kind as u64, out);
}

/// The function of prost works for any buffer, and takes several times as long.
fn encode_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
