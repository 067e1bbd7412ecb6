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
    let written = fields.iter().filter(|(_, value)| !value.is_default());
    let mut out = Vec::with_capacity(written.map(|(number, value)| key_len(*number) + value.length()).sum());
    append(&mut out, fields);
    out.into()
}

/// Adds fields to a message.
pub fn append(out: &mut Vec<u8>, fields: &[(u32, Value<'_>)]) {
    for (number, value) in fields.iter().filter(|(_, value)| !value.is_default()) {
        match value {
            Value::Varint(value) => {
                encode_key(*number, WireType::Varint, out);
                encode_varint(*value, out);
            }
            Value::Fixed64(value) => {
                encode_key(*number, WireType::SixtyFourBit, out);
                out.extend_from_slice(&value.to_le_bytes());
            }
            Value::Bytes(bytes) => {
                encode_key(*number, WireType::LengthDelimited, out);
                encode_varint(bytes.len() as u64, out);
                out.extend_from_slice(bytes);
            }
        }
    }
}

/// Adds a field that is a message or a packed list. prost would compute its length again at each level.
pub fn nested(out: &mut Vec<u8>, number: u32, content: impl FnOnce(&mut Vec<u8>)) {
    encode_key(number, WireType::LengthDelimited, out);
    let start = out.len();
    content(out);
    let length = out.len() - start;
    encode_varint(length as u64, out);
    out[start..].rotate_left(length);
}

fn encode_key(number: u32, kind: WireType, out: &mut Vec<u8>) {
    encode_varint(u64::from(number) << 3 | kind as u64, out);
}

/// The function of prost works for any buffer, and takes several times as long.
pub fn encode_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
