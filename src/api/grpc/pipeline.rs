//! One pipeline stream: each reply is sent as soon as its outcome is known, in any order.
//!
//! The reply stream reads the requests itself when the transport polls it, so a pipeline needs no task, lock or
//! wake-up of its own; only forwarded requests need a task. A request is in progress from when it is read until its
//! reply was given to the transport. At the limit no more requests are read, and HTTP/2 flow control slows the client
//! down. Requests are not cancelled: if the client disconnects, they may still take effect. But forwarded requests that
//! wait for a lock leave its line.
//!
//! Requests that wait for locks or events do not count as in progress: otherwise they could block the request that
//! frees the lock. They have a limit of their own, above which they are refused.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::Stream;
use tonic::{Status, Streaming};

use super::check_owner;
use super::peer_replies::PeerReplies;
use crate::api::backend::DROPPED;
use crate::api::entrance::{Answered, Entrance};
use crate::api::forced::Notices;
use crate::api::streams::StreamTask;
use crate::client::proxy::STOPPING;
use crate::clock::{BoxFuture, Clock as _, SystemClock, millis};
use crate::error::{LeaderHint, NotLeader, Overloaded, RequestError};
use crate::limits;
use crate::lock::{Outcome, Request};
use crate::server::BacklogBytes;
use crate::trace::{self, Trace};
use crate::types::{ClusterId, Term};
use crate::wire::{REQUESTS_READ_TRAILER, decode_request, encode_reply, memory_of_reply, pb, timeout_of};
use pb::pipeline_request::Operation;

/// While replies are waiting, a pipeline checks for requests and for a stop only once per `REPLIES_PER_READ` replies.
/// A check locks the HTTP/2 connection, and usually finds nothing. Without any check, a client that reads slowly could
/// not renew its leases.
const REPLIES_PER_READ: u64 = 16;

/// The replies of one pipeline.
///
/// - The stream ends when the requests have ended and all have a reply. If the node stops or the stream is broken, it
///   does not wait for locks.
pub(super) struct Pipeline {
    entrance: Entrance,
    /// `None` after the last request was read.
    requests: Option<Streaming<pb::PipelineRequest>>,
    /// Includes invalid and refused requests, because the forwarder counts all that it sends.
    requests_read: u64,
    replies_sent: u64,
    stop: BoxFuture<'static, ()>,
    open: Open,
    is_stopped: bool,
    /// The last cluster that was checked against the cluster map: usually all requests of a stream are for the same
    /// cluster.
    cluster: ClusterId,
    ready: mpsc::UnboundedReceiver<QueuedReply>,
    /// Stays empty in the pipeline of a client.
    peer_replies: PeerReplies<QueuedReply>,
    notices: Notices,
    reply_queue: ReplyQueue,
    /// Runs the requests that may be forwarded; `None` until the first one. Each puts its reply into the queue.
    forwards: Option<StreamTask>,
    /// Returned after the last reply: the error that ended the requests, or the notice of a stop for another node.
    final_status: Option<Status>,
    /// When another node has opened this stream; `None` for a client.
    peer_since: Option<Duration>,
}

type ReplyQueue = mpsc::UnboundedSender<QueuedReply>;

struct QueuedReply {
    reply: pb::PipelineReply,
    kind: Kind,
    /// Counts the reply until it leaves the queue. `api/response.rs` then counts its encoded bytes.
    _unread: BacklogBytes,
}

/// How a request is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    InFlight,
    /// It waits for a lock.
    Waiting,
    /// It waits for events.
    Watching,
}

/// The numbers of requests without a yielded reply.
#[derive(Debug)]
struct Open {
    /// At most [`limits::PIPELINE_REQUESTS_MAX`].
    in_flight: usize,
    waiting: usize,
    watching: usize,
    /// The limit of `waiting`, and separately of `watching`. Above it, such requests are refused.
    waiting_max: usize,
}

impl Open {
    const fn new(is_peer: bool) -> Self {
        Self {
            in_flight: 0,
            waiting: 0,
            watching: 0,
            waiting_max: match is_peer {
                true => limits::PEER_PIPELINE_WAITERS_MAX,
                false => limits::PIPELINE_WAITERS_MAX,
            },
        }
    }

    /// Counts a request until its reply was yielded.
    fn add(&mut self, request: &pb::PipelineRequest) -> (Kind, Result<(), RequestError>) {
        let limit = self.waiting_max;
        let (kind, what) = match request.operation {
            Some(Operation::Lock(_)) => (Kind::Waiting, "the number of waiters in one pipeline"),
            Some(Operation::Watch(_)) => (Kind::Watching, "the number of watches in one pipeline"),
            _ => {
                self.in_flight += 1;
                return (Kind::InFlight, Ok(()));
            }
        };
        if *self.count(kind) >= limit {
            self.in_flight += 1;
            return (Kind::InFlight, Err(Overloaded { what, limit }.into()));
        }
        *self.count(kind) += 1;
        (kind, Ok(()))
    }

    fn remove(&mut self, kind: Kind) {
        *self.count(kind) -= 1;
    }

    const fn count(&mut self, kind: Kind) -> &mut usize {
        match kind {
            Kind::InFlight => &mut self.in_flight,
            Kind::Waiting => &mut self.waiting,
            Kind::Watching => &mut self.watching,
        }
    }
}

impl Pipeline {
    pub fn new(entrance: Entrance, requests: Streaming<pb::PipelineRequest>) -> Self {
        let (reply_queue, ready) = mpsc::unbounded_channel();
        let notices = entrance.notices();
        Self {
            requests: Some(requests),
            requests_read: 0,
            replies_sent: 0,
            stop: Box::pin(entrance.stopped()),
            peer_since: entrance.is_peer().then(|| SystemClock.now_with_suspend()),
            open: Open::new(entrance.is_peer()),
            entrance,
            is_stopped: false,
            cluster: ClusterId::default(),
            ready,
            peer_replies: PeerReplies::new(|reply| reply.kind == Kind::Watching),
            notices,
            reply_queue,
            forwards: None,
            final_status: None,
        }
    }

    /// Reads and submits the requests that have arrived, up to the limit.
    fn read_requests(&mut self, context: &mut Context<'_>) {
        if self.requests.is_some() && self.stop.as_mut().poll(context).is_ready() {
            self.requests = None;
            self.is_stopped = true;
            self.final_status = self.entrance.is_peer().then(|| self.status_of_stop());
        }
        while self.open.in_flight < limits::PIPELINE_REQUESTS_MAX
            && let Some(requests) = &mut self.requests
        {
            match Pin::new(requests).poll_next(context) {
                Poll::Ready(Some(Ok(request))) => self.submit(request),
                Poll::Ready(end) => {
                    self.final_status = end.and_then(Result::err);
                    self.requests = None;
                }
                Poll::Pending => return,
            }
        }
    }

    /// Call this only after the last read.
    fn status_of_stop(&self) -> Status {
        let mut status = Status::unavailable(STOPPING);
        status
            .metadata_mut()
            .insert(REQUESTS_READ_TRAILER, self.requests_read.into());
        status
    }

    fn submit(&mut self, request: pb::PipelineRequest) {
        self.requests_read += 1;
        let (timeout, forward, cluster) = (timeout_of(&request), request.forward, ClusterId(request.cluster_id));
        let accepted = match forward {
            true => self
                .entrance
                .check_joined()
                .and_then(|()| self.entrance.check_cluster(cluster)),
            false => self.check_cluster(cluster),
        };
        let (kind, counted) = self.open.add(&request);
        let (trace, term) = (Trace::parse(&request.traceparent), Term(request.term));
        let is_late = request.stream_deadline_ms > 0 && self.stream_time_ms() > request.stream_deadline_ms;
        let (id, checked) = decode_request(request);
        let answer = PendingReply {
            id,
            kind,
            unread: Some(self.entrance.connection.new_reply_counter()),
            queue: self.reply_queue.clone(),
        };
        // Of the refusals here, only a full pipeline is an overload, which operators must see.
        if let (Ok(()), Err(error), Ok(request)) = (&accepted, &counted, &checked) {
            self.entrance.record_refusal(request, error.clone());
        }
        let checked = accepted
            .and(counted)
            .and_then(|()| Ok(check_owner(&self.entrance, checked?)?));
        match checked.and_then(|request| self.entrance.check_term(&request, term).map(|()| request)) {
            Ok(request) if is_late => answer.send(&Err(self.redirect_to_self(&request, term).into()), None),
            Ok(request) if forward => self.forward(request, timeout, trace, answer),
            Ok(request) => {
                let reply = move |result| answer.send(&result, None);
                trace::call_in(trace, || self.entrance.submit_locally(request, timeout, reply));
            }
            Err(error) => answer.send(&Err(error), None),
        }
    }

    fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Option<QueuedReply>> {
        match self.entrance.is_peer() {
            true => self.peer_replies.poll_next(&mut self.ready, context),
            false => self.ready.poll_recv(context),
        }
    }

    /// How long the stream of another node has been open (see `client/grpc/stream_time.rs`). Zero for a client.
    fn stream_time_ms(&self) -> u64 {
        self.peer_since
            .map_or(0, |since| millis(SystemClock.now_with_suspend() - since))
    }

    /// The refusal of a late request. A forwarder that still waits repeats the request with a new deadline.
    /// `term` is that of the request, and has passed `check_term`.
    fn redirect_to_self(&self, request: &Request, term: Term) -> NotLeader {
        let (node, partitions) = (self.entrance.node(), self.entrance.partitions());
        NotLeader {
            partition: request.partition(partitions),
            partitions,
            leader: Some(LeaderHint {
                node,
                term,
                address: String::new(),
            }),
        }
    }

    fn forward(&mut self, request: Request, timeout: Duration, trace: Option<Trace>, answer: PendingReply) {
        let entrance = self.entrance.clone();
        let task = self.forwards.get_or_insert_with(|| entrance.stream_task());
        task.run(async move {
            match trace::poll_in(trace, entrance.request(request, timeout)).await {
                Ok(Answered { outcome, leader }) => answer.send(&Ok(outcome), leader),
                Err(error) => answer.send(&Err(error), None),
            }
        });
    }

    /// Checks the cluster of a request, and remembers it if later requests for it need no check.
    fn check_cluster(&mut self, cluster: ClusterId) -> Result<(), RequestError> {
        if cluster == self.cluster {
            return Ok(());
        }
        // Read this before the check: a node without a cluster accepts all requests, and may join a cluster in between.
        let is_final = self.entrance.cluster().is_some();
        self.entrance.check_cluster(cluster)?;
        if is_final {
            self.cluster = cluster;
        }
        Ok(())
    }
}

impl Stream for Pipeline {
    type Item = Result<pb::PipelineReply, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ready.is_empty() || self.replies_sent.is_multiple_of(REPLIES_PER_READ) {
            self.read_requests(context);
        }
        if let Poll::Ready(Some(QueuedReply { mut reply, kind, .. })) = self.poll_reply(context) {
            reply.stream_time_ms = self.stream_time_ms();
            self.open.remove(kind);
            self.replies_sent += 1;
            return Poll::Ready(Some(Ok(reply)));
        }
        if let Poll::Ready(Some(notice)) = self.notices.queue.poll_recv(context) {
            return Poll::Ready(Some(Ok(pb::PipelineReply::clone(&notice))));
        }
        // A client whose stream is broken must be told, so that it can release a lock.
        let leaves_waiters = self.is_stopped || self.final_status.is_some();
        if self.requests.is_none()
            && self.open.in_flight == 0
            && (self.open.waiting + self.open.watching == 0 || leaves_waiters)
        {
            return Poll::Ready(self.final_status.take().map(Err));
        }
        Poll::Pending
    }
}

/// Sends the reply to one request. If it is dropped unused, the reply is `Unknown`, so that no client waits forever.
/// A connection that is being closed gets no reply.
struct PendingReply {
    id: u64,
    kind: Kind,
    /// `None` after the reply.
    unread: Option<BacklogBytes>,
    queue: ReplyQueue,
}

impl PendingReply {
    /// Sends the result, and the address of the leader if the request was forwarded to it.
    fn send(mut self, result: &Result<Outcome, RequestError>, leader: Option<String>) {
        self.reply(result, leader);
    }

    fn reply(&mut self, result: &Result<Outcome, RequestError>, leader: Option<String>) {
        // A partition may answer thousands of requests before the task of a closing connection runs.
        if let Some(mut unread) = self.unread.take()
            && !unread.is_closing()
        {
            let reply = pb::PipelineReply {
                leader_address: leader.unwrap_or_default(),
                ..encode_reply(self.id, result)
            };
            unread.add(memory_of_reply(&reply));
            // The send fails if the client has gone.
            let _ = self.queue.send(QueuedReply {
                reply,
                kind: self.kind,
                _unread: unread,
            });
        }
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        self.reply(&Err(DROPPED), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: the waiters of one client filled the pipeline to the leader. The other clients of that node could not
    /// even take free locks. Its `Observe` streams did the same, and the streams of others ended.
    #[test]
    fn a_peer_may_send_all_waiters_and_watches_that_it_has_accepted() {
        let (lock, watch) = (pb::LockRequest::default(), pb::WatchRequest::default());
        for operation in [Operation::Lock(lock), Operation::Watch(watch)] {
            let request = pb::PipelineRequest {
                operation: Some(operation),
                ..Default::default()
            };
            let accepted = [false, true].map(|is_peer| {
                let mut open = Open::new(is_peer);
                std::iter::from_fn(|| open.add(&request).1.ok()).count()
            });
            assert_eq!(accepted, [limits::PIPELINE_WAITERS_MAX, limits::FORWARDED_REQUESTS_MAX]);
        }
    }
}
