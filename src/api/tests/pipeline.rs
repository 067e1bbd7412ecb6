//! Tests of pipelines: replies in any order, limits, and invalid requests that do not affect others.

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;

use super::*;

#[tokio::test]
async fn a_lost_answer_is_unknown_and_not_a_hang() {
    let mut served = start().await;
    let mut client = served.client().await;
    let mut line = open(&mut client).await;
    line.ask(1, "a");
    drop(served.next().await);
    assert_eq!(
        line.reply().await,
        (1, Err(RequestError::Unknown("the node does not know the outcome")))
    );
    let (reply, _) = tokio::join!(client.get(get("a")), async { drop(served.next().await) });
    assert_eq!(reply.unwrap_err().code(), Code::Unknown);
}

#[tokio::test]
async fn a_pipeline_answers_out_of_order() {
    let mut served = start().await;
    let mut line = open(&mut served.client().await).await;
    for (id, name) in [(10, "a"), (11, "b"), (12, "c")] {
        line.ask(id, name);
    }
    let mut replies = Vec::new();
    for _ in 0..3 {
        replies.push(served.next().await.1);
    }
    for (id, reply) in [12, 11, 10].into_iter().zip(replies.into_iter().rev()) {
        reply(Ok(locked(id)));
        assert_eq!(line.reply().await, (id, Ok(locked(id))));
    }
    drop(line.requests);
    assert!(
        line.replies.message().await.unwrap().is_none(),
        "ends with its requests"
    );
}

#[tokio::test]
async fn a_wrong_request_fails_alone_and_the_pipeline_goes_on() {
    let mut served = start().await;
    let mut line = open(&mut served.client().await).await;
    let nameless = pb::pipeline_request::Operation::Get(get(""));
    for (id, operation) in [(1, None), (2, Some(nameless))] {
        line.requests
            .send(pb::PipelineRequest {
                id,
                operation,
                ..Default::default()
            })
            .unwrap();
    }
    line.ask(3, "a");
    assert_eq!(line.reply().await, (1, Err(InvalidInput::NoOperation.into())));
    assert_eq!(line.reply().await, (2, Err(InvalidInput::EmptyResource.into())));
    served.answer(Ok(Outcome::Unlocked)).await;
    assert_eq!(line.reply().await, (3, Ok(Outcome::Unlocked)));
}

#[tokio::test]
async fn a_pipeline_takes_no_more_than_its_limit() {
    let mut served = start().await;
    let mut client = served.client().await;
    let mut line = open(&mut client).await;
    let limit = limits::PIPELINE_REQUESTS_MAX as u64;
    for id in 0..limit + 3 {
        line.ask(id, "a");
    }
    let mut waiting = Vec::new();
    for _ in 0..limit {
        waiting.push(served.next().await.1);
    }
    // A complete call on the same connection: all pipeline requests that can be read have been read by then.
    let (reply, asked) = tokio::join!(client.get(get("aside")), served.answer(Ok(Outcome::Unlocked)));
    assert_eq!(
        asked.resource().unwrap().as_str(),
        "aside",
        "nothing more of the pipeline"
    );
    reply.unwrap();
    for reply in waiting {
        reply(Ok(Outcome::Unlocked));
    }
    for _ in 0..3 {
        served.answer(Ok(Outcome::Unlocked)).await;
    }
    for _ in 0..limit + 3 {
        assert_eq!(line.reply().await.1, Ok(Outcome::Unlocked));
    }
}

/// If requests that wait for a lock took the places of others, a client with many of them could never release the lock.
#[tokio::test]
async fn requests_that_wait_for_a_lock_do_not_hold_up_others() {
    let mut served = start().await;
    let mut line = open(&mut served.client().await).await;
    let limit = limits::PIPELINE_WAITERS_MAX as u64;
    let wait = wait_for("a");
    let mut waiting = Vec::new();
    for id in 0..limit {
        line.requests.send(encode_request(id, &wait, Duration::MAX)).unwrap();
        waiting.push(served.next().await.1);
    }
    line.ask(limit, "a");
    served.answer(Ok(Outcome::Unlocked)).await;
    assert_eq!(line.reply().await, (limit, Ok(Outcome::Unlocked)));

    line.requests
        .send(encode_request(limit + 1, &wait, Duration::MAX))
        .unwrap();
    let (id, result) = line.reply().await;
    assert!(
        id == limit + 1 && matches!(result, Err(RequestError::Overloaded(_))),
        "{result:?}"
    );
    let last = waiting.pop().unwrap();
    last(Ok(locked(7)));
    assert_eq!(line.reply().await, (limit - 1, Ok(locked(7))));
    // When the node stops, it does not wait for locks.
    drop(served.stop);
    assert!(line.replies.message().await.is_ok_and(|reply| reply.is_none()));
}

/// Symptom: a client got no more replies, and could not release its lock. Cause: the end of a broken stream waited for
/// a request that waited for a lock.
#[tokio::test]
async fn a_broken_stream_ends_although_a_request_waits_for_a_lock() {
    let mut served = start().await;
    let mut line = open(&mut served.client().await).await;
    line.requests
        .send(encode_request(1, &wait_for("a"), Duration::MAX))
        .unwrap();
    let _waits = served.next().await;
    let huge = get(&"a".repeat(limits::REQUEST_BYTES_MAX));
    line.requests
        .send(pb::PipelineRequest {
            id: 2,
            operation: Some(pb::pipeline_request::Operation::Get(huge)),
            ..Default::default()
        })
        .unwrap();
    assert_eq!(line.replies.message().await.unwrap_err().code(), Code::OutOfRange);
}

fn wait_for(name: &str) -> LockRequest {
    LockRequest::Command(Command::Lock(
        Acquire::new(
            Resource::new(name).unwrap(),
            Owner::new(b"me").unwrap(),
            1000,
            AcquisitionId(1),
        )
        .waiting(),
    ))
}

#[tokio::test]
async fn a_message_over_the_limit_ends_its_stream_only() {
    let mut served = start().await;
    let mut client = served.client().await;
    let mut line = open(&mut client).await;
    line.ask(1, "a");
    let (_, reply) = served.next().await;
    let huge = get(&"a".repeat(limits::REQUEST_BYTES_MAX));
    let operation = Some(pb::pipeline_request::Operation::Get(huge.clone()));
    line.requests
        .send(pb::PipelineRequest {
            id: 2,
            operation,
            ..Default::default()
        })
        .unwrap();
    reply(Ok(Outcome::Unlocked));
    assert_eq!(
        line.reply().await,
        (1, Ok(Outcome::Unlocked)),
        "what was in flight is answered"
    );
    assert_eq!(line.replies.message().await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(client.get(huge).await.unwrap_err().code(), Code::OutOfRange);
    served.expect_good().await;
}

/// Symptom: a node served requests for another cluster on a stream that was opened before the node had its cluster map.
/// Cause: the stream cached the result of the first check, which was made without the map.
#[tokio::test]
async fn a_cluster_that_was_taken_without_the_map_is_checked_again() {
    let mut served = start().await;
    let mut line = open(&mut served.client().await).await;
    let ask = |id| pb::PipelineRequest {
        id,
        cluster_id: 9,
        operation: Some(pb::pipeline_request::Operation::Get(get("a"))),
        ..Default::default()
    };
    served.has_map.store(false, Ordering::Relaxed);
    line.requests.send(ask(1)).unwrap();
    served.answer(Ok(Outcome::Unlocked)).await;
    assert_eq!(line.reply().await, (1, Ok(Outcome::Unlocked)));
    served.has_map.store(true, Ordering::Relaxed);
    line.requests.send(ask(2)).unwrap();
    tokio::select! {
        reply = line.reply() => assert_eq!(reply, (2, Err(RequestError::OtherCluster(ClusterId(5))))),
        _ = served.next() => panic!("a request for another cluster was taken"),
    }
}

/// Symptom: a busy leader answered 20,000 calls a second of its own clients, and 2,500 of each follower.
#[tokio::test]
async fn a_peer_gets_all_its_replies_in_one_round_of_the_scheduler() {
    const COUNT: u64 = 500;
    // Requests without an operation are refused at once.
    let body = body_of((1..=COUNT).map(|id| pb::PipelineRequest {
        id,
        ..Default::default()
    }));
    let backend = Arc::new(Double::unused());
    let port = Port::for_clients(
        backend.clone(),
        Security::default(),
        options(),
        &Semaphore::new(0).into(),
        CancellationToken::new(),
    );
    let port = port.for_peers(backend).guard(forwarded_routes());
    let response = send(&port, &ConnectionState::default(), PIPELINE, body).await;
    let replies = response
        .into_body()
        .collect()
        .now_or_never()
        .expect("all replies are ready");
    assert!(replies.unwrap().to_bytes().len() as u64 > 5 * COUNT);
}

/// A client that reads its replies slowly must still be able to renew its leases.
#[tokio::test]
async fn requests_are_read_while_replies_are_ready() {
    let (double, mut asked) = mpsc::unbounded_channel();
    let (port, _running) = port_of(Double::new(double));
    let request = |id| pb::PipelineRequest {
        id,
        operation: Some(pb::pipeline_request::Operation::Get(get("a"))),
        ..Default::default()
    };
    let body = body_of((0..=limits::PIPELINE_REQUESTS_MAX as u64).map(request));
    let mut replies = send(&port, &ConnectionState::default(), PIPELINE, body).await;
    assert!(replies.frame().now_or_never().is_none());
    while let Ok((_, _, reply)) = asked.try_recv() {
        reply(Ok(Outcome::Unlocked));
    }
    // This frame has at most 128 replies (tokio's budget for a task), so the others are still waiting.
    replies.frame().await.unwrap().unwrap();
    assert_eq!(asked.len(), 1, "the request above the limit");
}

fn body_of(requests: impl Iterator<Item = pb::PipelineRequest>) -> Body {
    let framed = |message: Vec<u8>| [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()], &message[..]].concat();
    let bytes = requests.flat_map(|request| framed(request.encode_to_vec()));
    Body::new(Full::<Bytes>::from(Vec::from_iter(bytes)))
}
