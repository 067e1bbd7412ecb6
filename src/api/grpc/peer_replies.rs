//! The order of the replies to a node that forwards requests.
//!
//! All clients of that node share one stream. Their watches may get hundreds of megabytes of events at once, and a
//! renewal must not wait behind them. So other replies pass those of watches.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll};

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::coop;

/// After this many other replies, a watch has its turn. So a stream that is always busy still delivers events.
const PASSES_MAX: usize = 16;

pub struct PeerReplies<T> {
    is_of_watch: fn(&T) -> bool,
    /// The replies of watches that have left the queue, in their order.
    of_watches: VecDeque<T>,
    /// The number of replies that have passed the first of them.
    passes: usize,
}

impl<T> PeerReplies<T> {
    pub const fn new(is_of_watch: fn(&T) -> bool) -> Self {
        Self {
            is_of_watch,
            of_watches: VecDeque::new(),
            passes: 0,
        }
    }

    /// The next reply to send. `queue` must stay open.
    pub fn poll_next(&mut self, queue: &mut UnboundedReceiver<T>, context: &mut Context<'_>) -> Poll<Option<T>> {
        // tokio lets a task receive 128 messages, and then runs all other tasks. This stream is exempt. Otherwise its
        // many clients would get 128 replies while the local clients get thousands.
        while self.passes < PASSES_MAX
            && let Poll::Ready(Some(reply)) = pin!(coop::unconstrained(queue.recv())).poll(context)
        {
            if !(self.is_of_watch)(&reply) {
                self.passes += usize::from(!self.of_watches.is_empty());
                return Poll::Ready(Some(reply));
            }
            self.of_watches.push_back(reply);
        }
        self.passes = 0;
        let reply = self.of_watches.pop_front();
        reply.map_or(Poll::Pending, |reply| Poll::Ready(Some(reply)))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    /// Each letter is a reply. Capital letters are those of watches.
    fn order_of(replies: &str) -> String {
        let ((sender, mut queue), mut order) = (unbounded_channel(), String::new());
        replies.chars().for_each(|reply| sender.send(reply).unwrap());
        let mut replies = PeerReplies::new(char::is_ascii_uppercase);
        while let Poll::Ready(Some(reply)) = replies.poll_next(&mut queue, &mut Context::from_waker(Waker::noop())) {
            order.push(reply);
        }
        order
    }

    /// Symptom: behind the replies to 80,000 watches of one node, its renewals timed out.
    #[test]
    fn other_replies_pass_those_of_watches() {
        assert_eq!(order_of("aABbCc"), "abcABC");
    }

    #[test]
    fn a_watch_has_its_turn_in_a_busy_stream() {
        let many = "a".repeat(PASSES_MAX);
        assert_eq!(
            order_of(&format!("{many}AB{many}{many}b")),
            format!("{many}{many}A{many}Bb")
        );
    }
}
