//! Lets clients of gRPC's C library (C++, Python, PHP, Ruby) connect with a list of addresses.
//!
//! For the target `ipv4:10.0.0.1:2070,10.0.0.2:2070`, they send the whole list as the header `:authority`. etcd accepts
//! that, and its C++ client relies on it. The crate `h2` refuses such calls, and has no setting for it (hyperium/h2,
//! pull request 487). So `a:1,b:2` becomes `a:1,,,,` before `h2` reads it. The length does not change, so the frames
//! and the table of compressed headers remain valid.
//!
//! The C library does not compress this header. So it is enough to search the frames with headers for its name.

/// The name of the header after its length, as RFC 7541 encodes it.
const NAME: &[u8] = b"\x0a:authority";
/// A length takes seven bits of each byte.
const LENGTH_BITS: u8 = 0x7f;
/// Three further bytes are enough for a length of two megabytes.
const LENGTH_SHIFT_MAX: u32 = 14;

/// Follows the headers that the client of one HTTP/2 connection sends.
pub struct AuthorityRepair(Scan);

/// What the next byte in a block of headers is.
#[derive(Clone, Copy)]
enum Scan {
    /// This many bytes of [`NAME`] have matched.
    Name(usize),
    Length,
    LongLength {
        sum: usize,
        shift: u32,
    },
    Value {
        left: usize,
        has_comma: bool,
    },
}

impl AuthorityRepair {
    pub const fn new() -> Self {
        Self(Scan::Name(0))
    }

    /// Repairs the next bytes of headers.
    pub fn apply(&mut self, headers: &mut [u8]) {
        self.0 = headers.iter_mut().fold(self.0, Scan::after);
    }
}

impl Scan {
    /// The state after `byte`. Replaces the byte with a comma if it belongs to a further address.
    fn after(self, byte: &mut u8) -> Self {
        let (bits, has_high_bit) = (usize::from(*byte & LENGTH_BITS), *byte > LENGTH_BITS);
        match self {
            Self::Name(matched) if *byte != NAME[matched] => Self::Name(usize::from(*byte == NAME[0])),
            Self::Name(matched) if matched + 1 < NAME.len() => Self::Name(matched + 1),
            Self::Name(_) => Self::Length,
            // The value is compressed.
            Self::Length if has_high_bit => Self::Name(0),
            Self::Length if *byte == LENGTH_BITS => Self::LongLength { sum: bits, shift: 0 },
            Self::Length => Self::value(bits, false),
            Self::LongLength { sum, shift } if !has_high_bit => Self::value(sum + (bits << shift), false),
            Self::LongLength { sum, shift } if shift < LENGTH_SHIFT_MAX => Self::LongLength {
                sum: sum + (bits << shift),
                shift: shift + 7,
            },
            Self::LongLength { .. } => Self::Name(0),
            Self::Value { left, has_comma } => {
                if has_comma {
                    *byte = b',';
                }
                Self::value(left - 1, *byte == b',')
            }
        }
    }

    const fn value(left: usize, has_comma: bool) -> Self {
        match left {
            0 => Self::Name(0),
            _ => Self::Value { left, has_comma },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::server::frames::tests::DATA;
    use crate::server::frames::{self, CONTINUATION, Frames, HEADERS, PREFACE_BYTES};

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        frames::tests::frame(kind, 0, 1, payload)
    }

    /// The header `:authority` with this value, and another one with a comma.
    fn headers(authority: &str) -> Vec<u8> {
        let byte = |number| u8::try_from(number).unwrap();
        let length = match authority.len().checked_sub(127) {
            None => vec![byte(authority.len())],
            Some(more) if more < 128 => vec![127, byte(more)],
            Some(more) => vec![127, byte(more % 128 + 128), byte(more / 128)],
        };
        [b"@", NAME, &length, authority.as_bytes(), b"@\x02te\x03a,b"].concat()
    }

    fn repaired(frames: &[u8], read_bytes: usize) -> Vec<u8> {
        let (mut bytes, mut repair) = ([&[1; PREFACE_BYTES], frames].concat(), AuthorityRepair::new());
        let mut position = Frames::new();
        for read in bytes.chunks_mut(read_bytes) {
            position.advance(read, |headers| repair.apply(headers));
        }
        bytes.split_off(PREFACE_BYTES)
    }

    proptest! {
        #[test]
        fn only_the_further_addresses_in_headers_change(
            first in prop::sample::select(&["10.0.0.1:2070", "[fd00::1]:2070", "kapu"]),
            count in 1..40_usize,
            cut in 0..25_usize,
            read_bytes in 1..100_usize,
        ) {
            let list = vec![first; count].join(",");
            let expected = format!("{first:,<0$}", list.len());
            let call = |authority| {
                let block = headers(authority);
                let (start, end) = block.split_at(cut);
                let data = frame(DATA, &headers(&list));
                [frame(HEADERS, start), frame(CONTINUATION, end), frame(DATA, &[]), data].concat()
            };
            prop_assert_eq!(repaired(&call(&list).repeat(2), read_bytes), call(&expected).repeat(2));
            prop_assert!(http::uri::Authority::try_from(expected.as_str()).is_ok());
        }

        #[test]
        fn no_bytes_after_the_name_cause_a_panic(
            rest in prop::collection::vec(prop_oneof![any::<u8>(), Just(127), Just(255)], 0..40),
        ) {
            repaired(&[frame(HEADERS, &[NAME, &rest].concat()), rest].concat(), 7);
        }
    }
}
