//! Tests of the send queue and of the reader of replies, without a connection.

use futures_util::FutureExt as _;
use futures_util::stream::FuturesUnordered;

use super::*;
use crate::clock::SystemClock;
use crate::limits::FORWARD_WINDOW_REQUESTS;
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
    let mut outgoing = Outgoing::new(requests, Arc::clone(&calls), Arc::new(SystemClock), Target::ClientPort);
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

#[tokio::test]
async fn only_a_reply_makes_room_in_the_window() {
    let (calls, count) = (Arc::<Calls>::default(), FORWARD_WINDOW_REQUESTS + 2);
    let (queue, requests) = mpsc::channel(count);
    let mut outgoing = Outgoing::new(requests, Arc::clone(&calls), Arc::new(SystemClock), Target::PeerPort);
    let mut sent = Vec::from_iter((0..count).map(|_| Calls::register(&calls).unwrap()));
    assert!(sent.iter().all(|call| queue.try_send(queued(call)).is_ok()));
    let (last, given_up, first_id) = (sent.pop().unwrap(), sent.pop().unwrap(), sent[0].id);
    for call in sent {
        assert_eq!(outgoing.next().now_or_never().flatten().unwrap().id, call.id);
        assert_eq!(call.give_up(), Sent::Yes);
    }
    // This set polls a future again only if it was woken.
    let mut next = FuturesUnordered::from_iter([outgoing.next()]);
    assert!(next.next().now_or_never().is_none());
    assert_eq!(given_up.give_up(), Sent::No);
    calls.answered(wire::encode_reply(first_id, &Ok(Outcome::Unlocked)), &SystemClock);
    assert_eq!(next.next().now_or_never().flatten().flatten().unwrap().id, last.id);
}

/// Sends two of three requests, against the order of their ids, and then ends the stream.
async fn answers_after(end: &Status) -> [Answer; 3] {
    let (calls, (queue, requests)) = (Arc::<Calls>::default(), mpsc::channel(3));
    let mut outgoing = Outgoing::new(requests, Arc::clone(&calls), Arc::new(SystemClock), Target::PeerPort);
    let mut waiting = [(); 3].map(|()| Calls::register(&calls).unwrap());
    waiting.reverse();
    assert!(waiting.iter().all(|call| queue.try_send(queued(call)).is_ok()));
    for _ in 0..2 {
        outgoing.next().await.unwrap();
    }
    calls.fail(end);
    assert!(outgoing.next().now_or_never().is_none(), "sent after the end");
    waiting.map(|mut call| call.answer().now_or_never().unwrap())
}

fn no_reply(sent: Sent) -> Answer {
    let reason = "ended".to_owned();
    Err(NoReply { sent, reason })
}

/// Symptom: a leader was killed, and requests that had never left the follower had an unknown result.
#[tokio::test]
async fn a_broken_stream_loses_only_the_requests_that_were_sent() {
    let answers = answers_after(&Status::unavailable("ended")).await;
    assert_eq!(answers, [Sent::Yes, Sent::Yes, Sent::No].map(no_reply));
}

/// Symptom: the planned stop of a leader gave unknown results to the clients of other nodes.
#[tokio::test]
async fn the_requests_that_a_stopping_node_has_not_read_are_refused() {
    let mut end = Status::unavailable("ended");
    end.metadata_mut().insert(wire::REQUESTS_READ_TRAILER, 1.into());
    let refused = || Ok(Err(RequestError::Stopping));
    assert_eq!(answers_after(&end).await, [no_reply(Sent::Yes), refused(), refused()]);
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
