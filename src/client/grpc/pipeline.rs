//! One stream to one node, and the calls that wait for replies on it, matched by id.
//!
//! A call registers, puts its request into a queue, and waits on its own channel; one task reads the replies.
//!
//! The transport takes requests out of the queue as fast as the node reads them. If a call gives up while its request
//! is still in the queue, the request is dropped, and the call knows that it was never sent. Forwarded requests may
//! also wait in `window.rs`, with the same rule.
//!
//! When the stream breaks, each waiting call gets an error. It is definite if the request was not sent, or if the node
//! reports that it has not read it. A broken stream is not repaired: the connection opens a new one.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::coop;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::stream_time::StreamTime;
use super::window::ForwardWindow;
use super::{Listeners, Target};
use crate::client::CallOptions;
use crate::clock::Clock;
use crate::error::RequestError;
use crate::lock::{Outcome, Request};
use crate::security::channel::Channel;
use crate::trace::{self, Trace};
use crate::wire::{self, pb};

type Answer = Result<Result<Outcome, RequestError>, NoReply>;

/// The stream has broken, or this client cannot decode the reply.
#[derive(Debug, PartialEq, Eq)]
pub struct NoReply {
    pub sent: Sent,
    /// A text for users.
    pub reason: String,
}

/// An open stream. When it is dropped, the node finishes its requests and closes the stream.
pub struct Pipeline {
    channel: Channel,
    queue: mpsc::Sender<Queued>,
    calls: Arc<Calls>,
}

/// Room for one request in the send queue.
pub type SendPermit = mpsc::OwnedPermit<Queued>;

/// A request in the send queue.
pub struct Queued {
    pub id: u64,
    pub options: CallOptions,
    pub request: Request,
    pub trace: Option<Trace>,
    /// The timeout of the call.
    pub deadline: Duration,
}

/// The stream of requests that the transport reads.
pub struct Outgoing {
    queue: mpsc::Receiver<Queued>,
    calls: Arc<Calls>,
    clock: Arc<dyn Clock>,
    target: Target,
}

/// Whether a request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The request may take effect.
    Yes,
    /// The request was not sent and never will be.
    No,
}

/// The calls that wait for a reply.
///
/// - Each id is used once.
/// - Each request that the window holds back has an entry in `answers`.
/// - An entry of `answers` is removed only by its own call, or to get its answer.
/// - `requests_sent` counts exactly the messages that [`Outgoing`] has yielded. The node counts the same messages.
/// - After the stream has broken, no call waits, and `register` fails.
#[derive(Default)]
pub struct Calls(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    last_id: u64,
    requests_sent: u64,
    answers: HashMap<u64, Waiter, BuildHasherDefault<IdHasher>>,
    broken: Option<String>,
    /// `None` unless the stream carries forwarded requests.
    stream_time: Option<StreamTime>,
    /// Empty unless the stream carries forwarded requests.
    window: ForwardWindow,
    /// Wakes [`Outgoing`] when the window has room again.
    outgoing: Option<Waker>,
}

impl Waiting {
    fn remove(&mut self, id: u64) -> Option<Waiter> {
        self.window.cancel(id);
        self.answers.remove(&id)
    }
}

/// The client counts the ids itself, so they need no keyed hash. That took 4 % of its instructions.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, id: &[u8]) {
        self.0 = xxhash_rust::xxh3::xxh3_64(id);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

struct Waiter {
    answer: oneshot::Sender<Answer>,
    /// The number of requests that were sent before this one; `None` until it is sent. The id cannot replace
    /// this number: renewals pass other requests, and some requests are never sent.
    position: Option<u64>,
}

impl Waiter {
    fn sent(&self) -> Sent {
        self.position.map_or(Sent::No, |_| Sent::Yes)
    }
}

/// A call whose request was given to the stream. Dropping it removes it from the waiting calls; the request may still
/// take effect.
pub struct Call {
    calls: Arc<Calls>,
    id: u64,
    answer: oneshot::Receiver<Answer>,
}

impl Pipeline {
    /// A stream whose replies are read by `calls`.
    pub const fn new(channel: Channel, queue: mpsc::Sender<Queued>, calls: Arc<Calls>) -> Self {
        Self { channel, queue, calls }
    }

    /// Room in the send queue, if there is some.
    pub fn try_reserve(&self) -> Option<SendPermit> {
        self.queue.clone().try_reserve_owned().ok()
    }

    /// Waits for room. The error says why the stream has broken.
    pub async fn reserve(&self) -> Result<SendPermit, String> {
        self.queue
            .clone()
            .reserve_owned()
            .await
            .map_err(|_| self.calls.reason())
    }

    /// Puts `request` into the send queue, for a call that waits until `deadline`.
    ///
    /// # Errors
    /// A text for users, if the stream has broken and the request was not sent.
    pub fn send(
        &self,
        permit: SendPermit,
        (options, request): (CallOptions, Request),
        deadline: Duration,
    ) -> Result<Call, String> {
        let call = Calls::register(&self.calls)?;
        let queued = Queued {
            id: call.id,
            options,
            request,
            trace: trace::current(),
            deadline,
        };
        permit.send(queued);
        Ok(call)
    }

    /// Whether a new stream is needed.
    pub fn is_broken(&self) -> bool {
        self.queue.is_closed() || self.calls.lock().broken.is_some()
    }

    /// The number of calls that wait for a reply.
    #[cfg(test)]
    pub fn waiting(&self) -> usize {
        self.calls.lock().answers.len()
    }

    /// The connection of the stream, for unary calls.
    pub const fn channel(&self) -> &Channel {
        &self.channel
    }
}

impl Call {
    /// Waits for the answer.
    pub async fn answer(&mut self) -> Answer {
        (&mut self.answer).await.expect("each waiting call gets an answer")
    }

    /// Stops waiting. Returns whether the request was sent; if not, it never will be.
    pub fn give_up(self) -> Sent {
        let waiter = self.calls.lock().remove(self.id);
        // Without a waiter, an answer has arrived at the same moment.
        waiter.map_or(Sent::Yes, |waiter| waiter.sent())
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.answer.is_terminated() {
            self.calls.lock().remove(self.id);
        }
    }
}

impl Outgoing {
    /// Reads requests from `queue`, for the calls that wait in `calls`.
    pub fn new(queue: mpsc::Receiver<Queued>, calls: Arc<Calls>, clock: Arc<dyn Clock>, target: Target) -> Self {
        Self {
            queue,
            calls,
            clock,
            target,
        }
    }

    /// The next request that the window lets through.
    fn poll_window(&mut self, context: &mut Context<'_>) -> Poll<Option<pb::PipelineRequest>> {
        let (now, mut waiting) = (self.clock.now(), self.calls.lock());
        let mut next = waiting.window.release(now);
        while next.is_none() {
            // Without the budget of tokio, because a renewal may be behind thousands of requests.
            match pin!(coop::unconstrained(self.queue.recv())).poll(context) {
                Poll::Ready(Some(new)) if waiting.answers.contains_key(&new.id) => {
                    next = waiting.window.offer(new, now)
                }
                Poll::Ready(Some(_given_up)) => {}
                Poll::Ready(None) => break,
                Poll::Pending => {
                    waiting.outgoing = Some(context.waker().clone());
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(next.map(|next| {
            self.mark_sent_and_encode(next, waiting)
                .expect("the window has only requests of waiting calls")
        }))
    }

    /// `None` if the call has given up. Its request must then not be sent.
    fn mark_sent_and_encode(&self, next: Queued, mut waiting: MutexGuard<'_, Waiting>) -> Option<pb::PipelineRequest> {
        waiting.answers.get_mut(&next.id)?.position = Some(waiting.requests_sent);
        waiting.requests_sent += 1;
        let stream_time = waiting.stream_time;
        drop(waiting);
        Some(self.encode(next, stream_time))
    }

    fn encode(&self, next: Queued, stream_time: Option<StreamTime>) -> pb::PipelineRequest {
        let timeout = next.deadline.saturating_sub(self.clock.now());
        let request = wire::encode_request(next.id, &next.request, timeout);
        let is_harmful = matches!(&next.request, Request::Command(command) if command.is_harmful_when_late());
        let deadline_ms = stream_time
            .filter(|_| is_harmful && request.timeout_ms > 0)
            .map(|time| time.deadline_ms(self.clock.now_with_suspend(), request.timeout_ms));
        pb::PipelineRequest {
            cluster_id: next.options.cluster.0,
            forward: next.options.forward,
            term: next.options.term.0,
            stream_deadline_ms: deadline_ms.unwrap_or_default(),
            traceparent: next.trace.map(|trace| trace.to_string()).unwrap_or_default(),
            ..request
        }
    }
}

impl Stream for Outgoing {
    type Item = pb::PipelineRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.target == Target::PeerPort {
            return self.poll_window(context);
        }
        while let Some(next) = ready!(self.queue.poll_recv(context)) {
            if let Some(request) = self.mark_sent_and_encode(next, self.calls.lock()) {
                return Poll::Ready(Some(request));
            }
        }
        Poll::Ready(None)
    }
}

impl Calls {
    /// Reads replies and notices until the stream breaks, then fails all waiting calls.
    pub async fn read(
        self: Arc<Self>,
        mut replies: impl Stream<Item = Result<pb::PipelineReply, Status>> + Unpin,
        listeners: Arc<Listeners>,
        clock: Arc<dyn Clock>,
    ) {
        let end = loop {
            // tonic decodes thousands of buffered replies at once. Yield from time to time, so that answered callers
            // can send their next requests, and the node works at the same time as this client.
            coop::consume_budget().await;
            match replies.try_next().await {
                Ok(Some(reply)) => match wire::decode_forced_release(&reply) {
                    Some(release) => listeners.tell(&release),
                    None => self.answered(reply, &*clock),
                },
                Ok(None) => break Status::ok("the node closed the stream"),
                Err(status) => break status,
            }
        };
        self.fail(&end);
    }

    /// Enables deadlines. The node must have opened the stream before `now`.
    pub fn begin_stream_time(&self, now: Duration) {
        self.lock().stream_time = Some(StreamTime {
            leader_ms: 0,
            received_at: now,
        });
    }

    fn register(calls: &Arc<Self>) -> Result<Call, String> {
        let (sender, answer) = oneshot::channel();
        let mut waiting = calls.lock();
        if let Some(reason) = &waiting.broken {
            return Err(reason.clone());
        }
        waiting.last_id += 1;
        let id = waiting.last_id;
        waiting.answers.insert(
            id,
            Waiter {
                answer: sender,
                position: None,
            },
        );
        drop(waiting);
        Ok(Call {
            calls: Arc::clone(calls),
            id,
            answer,
        })
    }

    /// Passes a reply to its call. An unknown id belongs to a call that gave up.
    fn answered(&self, reply: pb::PipelineReply, clock: &dyn Clock) {
        let reading = (reply.stream_time_ms > 0).then(|| StreamTime {
            leader_ms: reply.stream_time_ms,
            received_at: clock.now_with_suspend(),
        });
        let (id, answer) = wire::decode_reply(reply);
        let answer = answer.map_err(|error| NoReply {
            sent: Sent::Yes,
            reason: error.to_string(),
        });
        let mut waiting = self.lock();
        waiting.stream_time = reading.or(waiting.stream_time);
        let waiter = waiting.remove(id);
        if waiting.window.answered(id)
            && let Some(outgoing) = waiting.outgoing.take()
        {
            outgoing.wake();
        }
        drop(waiting);
        if let Some(waiter) = waiter {
            // The send fails if the call gives up at the same moment.
            let _ = waiter.answer.send(answer);
        }
    }

    /// Answers all waiting calls. After this, no request is sent.
    fn fail(&self, end: &Status) {
        let trailer = end.metadata().get(wire::REQUESTS_READ_TRAILER);
        let requests_read = trailer.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        let mut waiting = self.lock();
        waiting.broken = Some(end.message().to_owned());
        waiting.window = ForwardWindow::default();
        let waiters = std::mem::take(&mut waiting.answers);
        drop(waiting);
        for waiter in waiters.into_values() {
            let answer = match requests_read {
                Some(read) if waiter.position.is_none_or(|position| position >= read) => {
                    Ok(Err(RequestError::Stopping))
                }
                _ => Err(NoReply {
                    sent: waiter.sent(),
                    reason: end.message().to_owned(),
                }),
            };
            let _ = waiter.answer.send(answer);
        }
    }

    fn reason(&self) -> String {
        let broken = self.lock().broken.clone();
        broken.unwrap_or_else(|| "the connection broke".to_owned())
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
