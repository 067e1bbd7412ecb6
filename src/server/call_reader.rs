//! The step between a connection of HTTP/2 and the crate `h2`: it repairs headers, and holds back calls.

use std::task::{Context, Poll};

use tokio::io::ReadBuf;

use super::ConnectionState;
use super::authority::AuthorityRepair;
use super::frames::Frames;
use super::queued_calls::Throttle;

pub struct CallReader {
    frames: Frames,
    authority: AuthorityRepair,
    /// `None` for a peer.
    throttle: Option<Throttle>,
    /// The rest of one read that had more calls than the throttle allows.
    held_back: Vec<u8>,
}

impl CallReader {
    pub fn new(connection: &ConnectionState) -> Self {
        Self {
            frames: Frames::new(),
            authority: AuthorityRepair::new(),
            throttle: connection.queued_calls().cloned().map(Throttle::new),
            held_back: Vec::new(),
        }
    }

    /// As [`Throttle::poll_allowed_calls`].
    pub fn poll_allowed_calls(&mut self, context: &mut Context<'_>) -> Poll<usize> {
        let throttle = self.throttle.as_mut();
        throttle.map_or(Poll::Ready(usize::MAX), |throttle| throttle.poll_allowed_calls(context))
    }

    /// Writes must call this, because `h2` may stop reading while it cannot write. Otherwise the connection would still
    /// count as paused, and reduce the share of the others.
    pub fn end_expired_pause(&mut self, context: &mut Context<'_>) {
        if let Some(throttle) = &mut self.throttle {
            let _ = throttle.poll_pause(context);
        }
    }

    pub const fn has_held_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    pub fn read_held_back(&mut self, buffer: &mut ReadBuf<'_>) {
        let (part, rest) = self.held_back.split_at(buffer.remaining().min(self.held_back.len()));
        buffer.put_slice(part);
        // A copy, so that an idle connection keeps no buffer.
        self.held_back = rest.to_vec();
    }

    /// Repairs the headers that `buffer` has after `start`, and takes back the calls above `allowed_calls`.
    pub fn pass(&mut self, buffer: &mut ReadBuf<'_>, start: usize, allowed_calls: usize) {
        let end = buffer.filled().len();
        let repair = |headers: &mut [u8]| self.authority.apply(headers);
        let (calls, rest) = self
            .frames
            .advance(&mut buffer.filled_mut()[start..], allowed_calls, repair);
        if let Some(throttle) = &mut self.throttle {
            throttle.count_read(calls);
        }
        // At the front, because these bytes may have come from there.
        self.held_back.splice(..0, rest.iter().copied());
        let end = end - rest.len();
        buffer.set_filled(end);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::server::frames::tests::frame;
    use crate::server::frames::{HEADERS, PREFACE_BYTES};

    proptest! {
        #[test]
        fn held_back_bytes_keep_their_order(reads in prop::collection::vec((1..200_usize, 1..4_usize), 1..9)) {
            let mut sent = vec![0; PREFACE_BYTES];
            sent.extend((0..40).flat_map(|stream| frame(HEADERS, 0, stream, b"call")));
            let (mut reader, mut passed) = (CallReader::new(&ConnectionState::default()), Vec::new());
            reader.held_back.clone_from(&sent);
            let mut reads = reads.into_iter().cycle();
            while reader.has_held_back() {
                let (length, allowed_calls) = reads.next().unwrap();
                let mut bytes = vec![0; length];
                let mut buffer = ReadBuf::new(&mut bytes);
                reader.read_held_back(&mut buffer);
                reader.pass(&mut buffer, 0, allowed_calls);
                prop_assert!(!buffer.filled().is_empty(), "an empty read means the end of the connection");
                passed.extend_from_slice(buffer.filled());
            }
            prop_assert_eq!(passed, sent);
        }
    }
}
