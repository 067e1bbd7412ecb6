//! Runs the requests of a stream in a task.
//!
//! The transport polls a stream of replies only while its client reads. A request inside of that stream would never
//! end, and would count towards the limits that all clients of the node share.

use std::future::ready;
use std::sync::Arc;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::clock::BoxFuture;
use crate::env::Spawn;
use crate::limits;
use crate::server::ConnectionState;

/// The task for the requests of one stream. Dropping this cancels them.
///
/// They start in the order in which they arrive, so an unlock can overtake its lock request only while the forwarder
/// looks for a leader, or waits for a full send queue. Separate tasks would start in any order. The caller limits
/// their number.
pub struct StreamTask(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl StreamTask {
    pub fn start(spawn: &dyn Spawn) -> Self {
        let (sender, mut arrived) = mpsc::unbounded_channel();
        let task = async move {
            let mut running = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(()) = running.next() => {}
                    next = arrived.recv() => match next {
                        Some(request) => running.push(request),
                        None => return,
                    },
                }
            }
        };
        spawn.spawn("requests of a stream", Box::pin(task));
        Self(sender)
    }

    pub fn run(&self, request: impl Future<Output = ()> + Send + 'static) {
        // The send fails only if the runtime has stopped.
        let _ = self.0.send(Box::pin(request));
    }
}

/// Replies in any order. An error ends the stream, and the end of the stream cancels its requests. But if a request
/// cannot be read, or gets no permit, the earlier ones get their replies first.
pub fn answer_each<R, T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
    task: StreamTask,
    connection: ConnectionState,
    requests: impl Stream<Item = Result<R, Status>>,
    answer: impl Fn(R) -> F,
) -> impl Stream<Item = Result<T, Status>> {
    let answer = move |request, permit| answer(request).map_ok(|reply| (reply, permit));
    answer_with_permits(limits::STREAM_REQUESTS_MAX, task, connection, requests, answer)
        .map_ok(|(reply, _permit)| reply)
}

/// Like [`answer_each`], with another limit. `answer` gets the permit of the request, and should keep it in the reply:
/// a reply that the client has not read counts too.
///
/// Each stream has one permit of its own. Further requests in progress need the permits of the connection.
/// They do not wait for one: requests for a partition without a leader would delay all others.
pub fn answer_with_permits<R, T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
    requests_max: usize,
    task: StreamTask,
    connection: ConnectionState,
    requests: impl Stream<Item = Result<R, Status>>,
    answer: impl Fn(R, OwnedSemaphorePermit) -> F,
) -> impl Stream<Item = Result<T, Status>> {
    let (own, shared) = (Arc::new(Semaphore::new(1)), connection.stream_permits());
    let admit = move |request: Result<R, Status>| {
        let take = |permits: &Arc<Semaphore>| Arc::clone(permits).try_acquire_owned().ok();
        Ok((request?, take(&own).or_else(|| take(&shared)).ok_or_else(too_many)?))
    };
    let start = move |(request, permit)| {
        let (work, (sender, reply)) = (answer(request, permit), oneshot::channel());
        let mut unread = connection.new_reply_counter();
        task.run(async {
            let result = work.await;
            unread.add(limits::STREAM_REPLY_COST_BYTES);
            drop(sender.send((result, unread)));
        });
        async {
            let (result, _unread) = reply
                .await
                .map_err(|_| Status::unknown("the node dropped the request"))?;
            result
        }
    };
    let (broken, error) = mpsc::channel(1);
    let readable = requests.map(admit).scan(broken, |broken, request| {
        // The error is the last item, so there is room for it.
        ready(request.map_err(|error| broken.try_send(error)).ok())
    });
    let replies = readable.map(start).buffer_unordered(requests_max);
    replies.chain(ReceiverStream::new(error).map(Err))
}

fn too_many() -> Status {
    let limit = limits::CONNECTION_STREAM_REQUESTS_MAX;
    Status::unavailable(format!(
        "the streams of this connection have {limit} requests in progress; wait for their replies before you send more"
    ))
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};

    use super::*;
    use crate::env::TokioSpawn;

    /// The replies of the only stream of a connection.
    fn answer_alone<R, T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
        requests: impl Stream<Item = Result<R, Status>>,
        answer: impl Fn(R) -> F,
    ) -> impl Stream<Item = Result<T, Status>> {
        answer_each(
            StreamTask::start(&TokioSpawn),
            ConnectionState::default(),
            requests,
            answer,
        )
    }

    /// Two requests, each of which ends when the test sends its reply.
    fn two_requests() -> ([oneshot::Sender<u8>; 2], impl Stream<Item = Result<u8, Status>>) {
        let ((first, one), (second, two)) = (oneshot::channel(), oneshot::channel());
        let answer = |reply: oneshot::Receiver<u8>| reply.map(|reply| Ok(reply.unwrap()));
        let replies = answer_alone(stream::iter([Ok(one), Ok(two)]), answer);
        ([first, second], replies)
    }

    /// Symptom: one connection that did not read its replies blocked the requests of all other clients.
    #[tokio::test]
    async fn a_request_ends_while_nobody_reads_the_replies() {
        let ((mut running, is_running), (go, may_end)) = (oneshot::channel::<()>(), oneshot::channel::<()>());
        let answer = async |(_is_running, may_end): (_, oneshot::Receiver<()>)| Ok(may_end.await);
        let requests = stream::iter([Ok((is_running, may_end))]);
        let mut replies = Box::pin(answer_alone(requests, answer));
        assert!(replies.next().now_or_never().is_none());
        go.send(()).unwrap();
        running.closed().await;
    }

    /// Symptom: one connection with 1,000 streams of keep-alives took 1.5 GiB, and the leases of other clients ended.
    #[tokio::test]
    async fn a_stream_ends_at_the_limit_of_its_connection_but_may_always_have_one_request() {
        let connection = ConnectionState::default();
        let shared = connection.stream_permits();
        shared.forget_permits(limits::CONNECTION_STREAM_REQUESTS_MAX - 5);
        let open = |count| {
            let (task, requests) = (StreamTask::start(&TokioSpawn), stream::iter((0..count).map(Ok)));
            let replies = answer_each(task, connection.clone(), requests, async |_| Ok(()));
            replies.map(|reply| reply.map_err(|error| error.code())).boxed()
        };
        let mut unread = open(6);
        assert!(unread.next().now_or_never().is_none());
        assert_eq!(open(1).collect::<Vec<_>>().await, [Ok(())]);
        assert_eq!(
            open(2).collect::<Vec<_>>().await,
            [Ok(()), Err(tonic::Code::Unavailable)]
        );
        assert_eq!(unread.collect::<Vec<_>>().await, [Ok(()); 6]);
        assert_eq!(shared.available_permits(), 5);
    }

    /// Symptom: the unread batches of 30 connections took 453 MiB, and no connection was closed.
    #[tokio::test]
    async fn a_reply_counts_as_unread() {
        let (connection, others) = ConnectionState::with_room_for_unread(limits::STREAM_REPLY_COST_BYTES);
        let (task, requests) = (StreamTask::start(&TokioSpawn), stream::iter([Ok(())]));
        answer_each(task, connection, requests, async |()| Ok(())).count().await;
        assert!(others.is_closing());
    }

    /// Symptom: with several threads, an unlock overtook the lock request before it, and the lock stayed held.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn requests_start_in_their_order() {
        let (started, mut order) = mpsc::unbounded_channel();
        let requests = stream::iter((0..1_000).map(move |number| Ok((number, started.clone()))));
        let answer = async |(number, started): (u32, mpsc::UnboundedSender<u32>)| Ok(started.send(number));
        let replies = answer_alone(requests, answer);
        TokioSpawn.spawn("stream", Box::pin(replies.for_each(async |_| ())));
        for number in 0..1_000 {
            assert_eq!(order.recv().await, Some(number));
        }
    }

    /// Symptom: a lease of etcd in a partition without a leader delayed the replies for all other leases.
    #[tokio::test]
    async fn a_reply_overtakes_an_earlier_request_which_ends_with_the_stream() {
        let ([mut first, second], replies) = two_requests();
        second.send(2).unwrap();
        assert_eq!(Box::pin(replies).next().await.unwrap().unwrap(), 2);
        first.closed().await;
    }

    /// Symptom: after a request of Kahuna that was too large, earlier callers held locks and were not told.
    #[tokio::test]
    async fn a_request_that_cannot_be_read_ends_the_stream_after_the_earlier_replies() {
        let requests = stream::iter([Ok(1), Err(Status::out_of_range("too large")), Ok(3)]);
        let replies = answer_alone(requests, async |number| Ok(number));
        let replies: Vec<_> = replies.map(|reply| reply.map_err(|error| error.code())).collect().await;
        assert_eq!(replies, [Ok(1), Err(tonic::Code::OutOfRange)]);
    }
}
