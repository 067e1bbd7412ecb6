//! The boundaries of the HTTP/2 frames that a client sends. The crate `h2` does not expose them.

/// The length of the HTTP/2 connection preface. A request of HTTP/1.1 is longer.
pub const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const CONTINUATION: u8 = 9;

/// The position in the bytes of one connection.
pub struct Frames {
    /// The head of the current frame, and how many of its bytes have arrived.
    head: ([u8; HEAD_BYTES], usize),
    /// The number of bytes before the next head.
    left: usize,
    /// Whether the client has ever cancelled a call.
    pub has_seen_cancellation: bool,
}

impl Frames {
    pub const fn new() -> Self {
        Self {
            head: ([0; HEAD_BYTES], 0),
            left: PREFACE_BYTES,
            has_seen_cancellation: false,
        }
    }

    /// Moves over the next bytes of the connection, and passes those of headers to `on_headers`.
    /// Returns the number of new `HEADERS` frames. Each call begins with one.
    pub fn advance(&mut self, mut bytes: &mut [u8], mut on_headers: impl FnMut(&mut [u8])) -> usize {
        let mut calls = 0;
        while !bytes.is_empty() {
            let (head, filled) = &mut self.head;
            let wanted = if self.left > 0 { self.left } else { HEAD_BYTES - *filled };
            let (part, rest) = bytes.split_at_mut(wanted.min(bytes.len()));
            if self.left > 0 {
                self.left -= part.len();
                if matches!(head[3], HEADERS | CONTINUATION) {
                    on_headers(part);
                }
            } else {
                head[*filled..][..part.len()].copy_from_slice(part);
                *filled = (*filled + part.len()) % HEAD_BYTES;
                if *filled == 0 {
                    self.left = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
                    calls += usize::from(head[3] == HEADERS);
                    self.has_seen_cancellation |= head[3] == RST_STREAM;
                }
            }
            bytes = rest;
        }
        calls
    }
}

#[cfg(test)]
pub mod tests {
    use proptest::prelude::*;

    use super::*;

    pub const DATA: u8 = 0;

    pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    }

    proptest! {
        #[test]
        fn each_call_counts_once(
            sent in prop::collection::vec((DATA..=HEADERS, prop_oneof![Just(0), 0..40_usize]), 0..40),
            read_bytes in 1..200_usize,
        ) {
            let mut bytes = vec![HEADERS; PREFACE_BYTES];
            bytes.extend(sent.iter().flat_map(|(kind, length)| frame(*kind, 0, 1, &vec![HEADERS; *length])));
            let mut frames = Frames::new();
            let total: usize = bytes.chunks_mut(read_bytes).map(|read| frames.advance(read, |_| {})).sum();
            prop_assert_eq!(total, sent.iter().filter(|(kind, _)| *kind == HEADERS).count());
        }
    }
}
