//! One stream to one node, and the calls that wait for replies on it, matched by id.
//!
//! A call registers, puts its request into a queue, and waits on its own channel; one task reads the replies. When the
//! stream breaks, all registered calls get an error. A broken stream is not repaired: the connection opens a new one.
//!
//! The transport takes requests out of the queue as fast as the node reads them. If a call gives up while its request
//! is still in the queue, the request is dropped, and the call knows that it was never sent.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::coop;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::Listeners;
use super::stream_time::StreamTime;
use crate::client::CallOptions;
use crate::clock::Clock;
use crate::error::RequestError;
use crate::lock::{Outcome, Request};
use crate::security::channel::Channel;
use crate::trace::{self, Trace};
use crate::wire::{self, pb};

/// The reply of the node, or a text if this client cannot decode it.
type Answer = Result<Result<Outcome, RequestError>, String>;

/// An open stream. When it is dropped, the node finishes its requests and closes the stream.
pub struct Pipeline {
    channel: Channel,
    queue: mpsc::Sender<Queued>,
    calls: Arc<Calls>,
}

/// Room for one request in the send queue.
pub type Place = mpsc::OwnedPermit<Queued>;

/// A request in the send queue.
pub struct Queued {
    id: u64,
    options: CallOptions,
    request: Request,
    trace: Option<Trace>,
    /// The timeout of the call.
    deadline: Duration,
}

/// The stream of requests that the transport reads.
pub struct Outgoing {
    queue: mpsc::Receiver<Queued>,
    calls: Arc<Calls>,
    clock: Arc<dyn Clock>,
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
/// - After the stream has broken, no call waits, and `register` fails.
#[derive(Default)]
pub struct Calls(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    last_id: u64,
    answers: HashMap<u64, Waiter, BuildHasherDefault<IdHasher>>,
    broken: Option<String>,
    /// `None` unless the stream carries forwarded requests.
    stream_time: Option<StreamTime>,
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
    sent: Sent,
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

    /// A place in the send queue, if one is free.
    pub fn try_reserve(&self) -> Option<Place> {
        self.queue.clone().try_reserve_owned().ok()
    }

    /// Waits for such a place. The error says why the stream has broken.
    pub async fn reserve(&self) -> Result<Place, String> {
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
        place: Place,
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
        place.send(queued);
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
    ///
    /// # Errors
    /// A text for users, if the stream breaks first or the reply cannot be decoded.
    pub async fn answer(&mut self) -> Answer {
        (&mut self.answer).await.unwrap_or_else(|_| Err(self.calls.reason()))
    }

    /// Stops waiting. Returns whether the request was sent; if not, it never will be.
    pub fn give_up(self) -> Sent {
        let waiter = self.calls.lock().answers.remove(&self.id);
        // After the stream has broken, it is not known any more which requests were sent.
        waiter.map_or(Sent::Yes, |waiter| waiter.sent)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.answer.is_terminated() {
            self.calls.lock().answers.remove(&self.id);
        }
    }
}

impl Outgoing {
    /// Reads requests from `queue`, for the calls that wait in `calls`.
    pub fn new(queue: mpsc::Receiver<Queued>, calls: Arc<Calls>, clock: Arc<dyn Clock>) -> Self {
        Self { queue, calls, clock }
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
        loop {
            let Some(next) = ready!(self.queue.poll_recv(context)) else {
                return Poll::Ready(None);
            };
            let mut waiting = self.calls.lock();
            // If the call has given up, its request must not be sent.
            let Some(waiter) = waiting.answers.get_mut(&next.id) else {
                continue;
            };
            waiter.sent = Sent::Yes;
            let stream_time = waiting.stream_time;
            drop(waiting);
            return Poll::Ready(Some(self.encode(next, stream_time)));
        }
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
        let reason = loop {
            // tonic decodes thousands of buffered replies at once. Yield from time to time, so that answered callers
            // can send their next requests, and the node works at the same time as this client.
            coop::consume_budget().await;
            match replies.try_next().await {
                Ok(Some(reply)) => match wire::decode_forced_release(&reply) {
                    Some(release) => listeners.tell(&release),
                    None => self.answered(reply, &*clock),
                },
                Ok(None) => break "the node closed the stream".to_owned(),
                Err(status) => break status.message().to_owned(),
            }
        };
        self.fail(reason);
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
        let sent = Sent::No;
        waiting.answers.insert(id, Waiter { answer: sender, sent });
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
        let answer = answer.map_err(|error| error.to_string());
        let mut waiting = self.lock();
        waiting.stream_time = reading.or(waiting.stream_time);
        let waiter = waiting.answers.remove(&id);
        drop(waiting);
        if let Some(waiter) = waiter {
            // The send fails if the call gives up at the same moment.
            let _ = waiter.answer.send(answer);
        }
    }

    /// Closes the channels of all waiting calls, and keeps the reason for them.
    fn fail(&self, reason: String) {
        let mut waiting = self.lock();
        waiting.broken = Some(reason);
        waiting.answers = HashMap::default();
    }

    fn reason(&self) -> String {
        let broken = self.lock().broken.clone();
        broken.unwrap_or_else(|| "the connection broke".to_owned())
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::clock::SystemClock;
    use crate::lock::Query;
    use crate::types::Resource;

    fn queued(call: &Call) -> Queued {
        let resource = Resource::new("a").unwrap();
        Queued {
            id: call.id,
            options: CallOptions::default(),
            trace: None,
            request: Request::Query(Query::Get { resource }),
            deadline: Duration::MAX,
        }
    }

    /// Symptom: a client with thousands of requests in progress treated an overloaded leader as dead, and the leader
    /// executed requests whose callers were gone.
    /// Cause: a request that was still in the client's queue at its timeout was sent anyway, and counted as lost.
    #[tokio::test]
    async fn a_request_whose_call_gave_up_in_the_queue_is_never_sent() {
        let calls = Arc::<Calls>::default();
        let (queue, requests) = mpsc::channel(3);
        let mut outgoing = Outgoing::new(requests, Arc::clone(&calls), Arc::new(SystemClock));
        let [first, second, third] = [(); 3].map(|()| Calls::register(&calls).unwrap());
        for call in [&first, &second, &third] {
            queue.try_send(queued(call)).ok().unwrap();
        }
        let (second_id, third_id) = (second.id, third.id);
        assert_eq!(first.give_up(), Sent::No);
        assert_eq!(outgoing.next().await.unwrap().id, second_id);
        assert_eq!(second.give_up(), Sent::Yes);
        assert_eq!(outgoing.next().await.unwrap().id, third_id);
    }

    /// Replies that never make their reader wait, like those in the buffer of a connection. `tokio_stream::iter` would
    /// yield by itself.
    struct Buffered(std::vec::IntoIter<pb::PipelineReply>);

    impl Stream for Buffered {
        type Item = Result<pb::PipelineReply, Status>;

        fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
            Poll::Ready(self.0.next().map(Ok))
        }
    }

    /// Symptom: with 1,024 workers, the client and the leader took turns, and each was idle while the other worked.
    #[tokio::test]
    async fn the_first_caller_continues_before_all_buffered_replies_are_read() {
        let calls = Arc::<Calls>::default();
        let mut waiting: Vec<_> = (0..1024).map(|_| Calls::register(&calls).unwrap()).collect();
        let reply = |call: &Call| wire::encode_reply(call.id, &Ok(Outcome::Unlocked));
        let replies: Vec<_> = waiting.iter().map(reply).collect();
        let reader = Arc::clone(&calls).read(Buffered(replies.into_iter()), Arc::default(), Arc::new(SystemClock));
        let mut reader = pin!(reader);
        tokio::select! {
            biased;
            answer = waiting[0].answer() => assert_eq!(answer, Ok(Ok(Outcome::Unlocked))),
            () = &mut reader => panic!("all replies were read at once"),
        }
        reader.await;
        assert_eq!(waiting[1023].answer().await, Ok(Ok(Outcome::Unlocked)));
    }
}
