//! The step between a connection of HTTP/2 and the crate `h2`: it repairs headers, and holds back bursts of calls.
//!
//! In its turn (see `queued_calls.rs`), a connection reads all that has arrived. A burst must not be passed in parts:
//! - Many clients send the headers of all calls before the first body. These calls would count as unfinished.
//! - `h2` drops the calls of a client that has gone, but only if it reads them together with the end of the connection.
//!
//! A burst that is larger than the buffer of the socket still needs several turns.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::ReadBuf;

use super::authority::AuthorityRepair;
use super::frames::Frames;
use super::queued_calls::QueueOfConnection;
use crate::clock::BoxFuture;

pub struct CallReader {
    frames: Frames,
    authority: AuthorityRepair,
    /// `None` for a peer, whose calls never wait.
    queue: Option<Arc<QueueOfConnection>>,
    turn: Turn,
    /// The read in which a waiting burst has begun. Later bytes stay in the socket.
    held_back: Option<Bytes>,
}

enum Turn {
    /// With the number of calls since the socket was empty. `h2` reads them all before hyper queues the first one.
    NotNeeded(usize),
    Waiting(BoxFuture<'static, ()>),
    Granted,
}

impl CallReader {
    pub const fn new(queue: Option<Arc<QueueOfConnection>>) -> Self {
        Self {
            frames: Frames::new(),
            authority: AuthorityRepair::new(),
            queue,
            turn: Turn::NotNeeded(0),
            held_back: None,
        }
    }

    pub const fn has_seen_cancellation(&self) -> bool {
        self.frames.has_seen_cancellation
    }

    /// Repairs the bytes that were just read, which `buffer` has after `start`. Takes them back if they must wait.
    pub fn inspect(&mut self, buffer: &mut ReadBuf<'_>, start: usize) {
        let bytes = &mut buffer.filled_mut()[start..];
        let new_calls = self.frames.advance(bytes, |headers| self.authority.apply(headers));
        let (Some(queue), Turn::NotNeeded(calls), 1..) = (&self.queue, &mut self.turn, new_calls) else {
            return;
        };
        *calls += new_calls;
        if queue.is_burst(*calls) {
            self.turn = queue.wait_for_turn(*calls).map_or(Turn::Granted, Turn::Waiting);
        }
        if let Turn::Waiting(_) = self.turn {
            self.held_back = Some(Bytes::copy_from_slice(bytes));
            buffer.set_filled(start);
        }
    }

    /// Call this when the socket is empty.
    pub fn end_turn(&mut self) {
        self.turn = Turn::NotNeeded(0);
    }

    /// Completes unless a burst still waits.
    pub fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Turn::Waiting(wait) = &mut self.turn {
            ready!(wait.as_mut().poll(context));
            self.turn = Turn::Granted;
        }
        Poll::Ready(())
    }

    pub const fn has_held_back(&self) -> bool {
        self.held_back.is_some()
    }

    /// Moves the bytes that were held back into `buffer`, if there are any.
    pub fn poll_held_back(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<()> {
        ready!(self.poll_turn(context));
        if let Some(mut bytes) = self.held_back.take() {
            buffer.put_slice(&bytes.split_to(buffer.remaining().min(bytes.len())));
            self.held_back = (!bytes.is_empty()).then_some(bytes);
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::limits::QUEUED_CALLS_RESERVED;
    use crate::server::frames::tests::{DATA, frame};
    use crate::server::frames::{HEADERS, PREFACE_BYTES};
    use crate::server::queued_calls::QueueOfPort;
    use crate::server::queued_calls::tests::{connect, fill};

    fn reader_at(port: &Arc<QueueOfPort>) -> CallReader {
        let mut reader = CallReader::new(Some(connect(port)));
        assert!(passes(&mut reader, &[0; PREFACE_BYTES]));
        reader
    }

    fn passes(reader: &mut CallReader, read: &[u8]) -> bool {
        let mut bytes = read.to_vec();
        let mut buffer = ReadBuf::new(&mut bytes);
        buffer.advance(read.len());
        reader.inspect(&mut buffer, 0);
        !buffer.filled().is_empty()
    }

    fn calls(count: usize) -> Vec<u8> {
        frame(HEADERS, 0, 1, b"call").repeat(count)
    }

    #[test]
    fn messages_and_a_few_calls_do_not_wait() {
        let port = QueueOfPort::new();
        let (_others, mut reader) = (fill(&port), reader_at(&port));
        for _ in 0..2 {
            reader.end_turn();
            assert!(passes(&mut reader, &calls(QUEUED_CALLS_RESERVED)));
            assert!(passes(&mut reader, &frame(DATA, 0, 1, b"renew").repeat(100)));
        }
        assert!(!passes(&mut reader, &calls(1)));
    }

    /// Symptom: the node held back the bodies of started calls, and then closed their connections as unfinished.
    #[tokio::test(start_paused = true)]
    async fn a_turn_lasts_until_the_socket_is_empty() {
        let (port, burst, mut passed) = (QueueOfPort::new(), calls(100), Vec::new());
        let (others, mut reader) = (fill(&port), reader_at(&port));
        assert!(!passes(&mut reader, &burst));
        drop(others);
        while reader.has_held_back() {
            let mut bytes = [0; 7];
            let mut buffer = ReadBuf::new(&mut bytes);
            poll_fn(|context| reader.poll_held_back(context, &mut buffer)).await;
            passed.extend_from_slice(buffer.filled());
        }
        assert_eq!(passed, burst);
        let _others = fill(&port);
        assert!(passes(&mut reader, &burst));
        reader.end_turn();
        assert!(!passes(&mut reader, &burst));
    }
}
