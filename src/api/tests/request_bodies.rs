//! Tests of request bodies that arrive late, or never.

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::entry_points::grpc_methods;
use super::*;

const GET: &str = "/kapu.v1.LockService/Get";
/// Its request for the resource "a", after the prefix of gRPC.
const GET_OF_A: &str = "\0\0\0\0\x03\x0a\x01a";

/// A body that the test writes. The channel has room for one frame.
fn open_body() -> (mpsc::Sender<Result<&'static str, Status>>, Body) {
    let (sender, frames) = mpsc::channel(1);
    (
        sender,
        Body::new(axum::body::Body::from_stream(ReceiverStream::new(frames))),
    )
}

/// Returns the status, and whether the client may use the connection again.
async fn send_http1(port: &CheckedRoutes, path: &str, body: Body) -> (u16, bool) {
    let request = http::Request::post(path)
        .extension(ConnectionState::default())
        .body(body)
        .unwrap();
    let response = port.clone().oneshot(request).await.unwrap();
    (
        response.status().as_u16(),
        !response.headers().contains_key("connection"),
    )
}

pub async fn json_of(response: http::Response<Body>) -> serde_json::Value {
    serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap()
}

async fn read_until_closed(request: &str) -> String {
    let served = start().await;
    let (mut stream, mut reply) = (TcpStream::connect(served.address).await.unwrap(), String::new());
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut reply).await.unwrap();
    reply
}

/// Symptom: such calls stayed open for ever, and no limit of the node counted them.
#[tokio::test(start_paused = true)]
async fn a_call_is_refused_if_its_only_request_does_not_end() {
    let ((port, _stop), connection) = (port_of(Double::unused()), ConnectionState::default());
    for (path, _) in grpc_methods()
        .into_iter()
        .filter(|(_, method)| !method.client_streaming())
    {
        // Nothing, a part of a message, and a whole one.
        for sent in ["", "\0\0", "\0\0\0\0\0"] {
            let (frames, body) = open_body();
            frames.send(Ok(sent)).await.unwrap();
            let response = within(2 * limits::BODY_TIME_MAX, send(&port, &connection, &path, body)).await;
            let response = response.expect(&path);
            assert_eq!(code_of(&response), Some(Code::Unavailable), "{path}");
            assert_eq!(response.headers()["kapu-failure"], "expired", "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn single_bytes_do_not_extend_the_time_for_a_body() {
    let ((port, _stop), connection) = (port_of(Double::unused()), ConnectionState::default());
    let (frames, body) = open_body();
    let write = async {
        while frames.send(Ok(" ")).await.is_ok() {
            paused::clock().sleep(limits::BODY_TIME_MAX / 3).await;
        }
    };
    let (response, ()) = tokio::join!(send(&port, &connection, "/v1/lock", body), write);
    assert_eq!(response.status(), 503);
    let problem = json_of(response).await;
    assert!(
        problem["detail"]
            .as_str()
            .unwrap()
            .starts_with("the body did not arrive"),
        "{problem}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_requests_may_be_idle_for_any_time() {
    let (port, _stop) = port_of(Double::unused());
    for (path, _) in grpc_methods()
        .into_iter()
        .filter(|(_, method)| method.client_streaming())
    {
        let (_frames, body) = open_body();
        let replies = send(&port, &ConnectionState::default(), &path, body).await.into_body();
        assert!(
            within(10 * limits::BODY_TIME_MAX, replies.collect()).await.is_none(),
            "{path}"
        );
    }
}

/// Symptom: after some hundred refused calls, a client lost its connection, and with it the stream of its keep-alives.
#[tokio::test(start_paused = true)]
async fn the_late_requests_of_a_refused_call_are_read_for_a_limited_time() {
    let (port, _stop) = port_of(Double::unused());
    let connection = ConnectionState::at_port_full_of_streams();
    let _open = [(); limits::CONNECTION_STREAMS_RESERVED].map(|()| connection.open_stream());
    for (path, code) in [
        (PIPELINE, Code::ResourceExhausted),
        ("/etcdserverpb.Watch/Watch", Code::Unimplemented),
    ] {
        let (late, body) = open_body();
        assert_eq!(code_of(&send(&port, &connection, path, body).await), Some(code));
        for _ in 0..3 {
            late.send(Ok("request")).await.unwrap();
        }
        late.closed().await;
    }
}

/// Symptom: a stream that failed during a burst of keep-alives closed its connection.
#[tokio::test(start_paused = true)]
async fn the_late_requests_of_a_failed_stream_are_read_until_the_node_stops() {
    let ((port, stop), (late, body)) = (port_of(Double::unused()), open_body());
    let path = "/etcdserverpb.Lease/LeaseKeepAlive";
    let response = send(&port, &ConnectionState::default(), path, body).await;
    late.send(Ok("no message")).await.unwrap();
    response.into_body().collect().await.unwrap();
    for _ in 0..3 {
        late.send(Ok("request")).await.unwrap();
    }
    drop(stop);
    let _ = late.send(Ok("request")).await;
    assert!(late.send(Ok("request")).await.is_err());
}

/// Symptom: if a client omitted the body after an early reply, its next request was read in place of that body.
#[tokio::test(start_paused = true)]
async fn an_early_reply_of_http_1_is_the_last_one_and_the_late_body_is_read() {
    let (port, _stop) = port_of(Double::unused());
    for (path, status) in [("/wrong", 404), ("/v1/lock", 503)] {
        let (late, body) = open_body();
        assert_eq!(send_http1(&port, path, body).await, (status, false));
        for _ in 0..3 {
            late.send(Ok("part")).await.unwrap();
        }
    }
    assert_eq!(send_http1(&port, "/wrong", Body::empty()).await, (404, true));
    assert_eq!(
        send_http1(&port, "/v1/lock", Body::new("{}".to_owned())).await,
        (400, true)
    );
}

/// Symptom: the reply said "close, keep-alive".
#[tokio::test]
async fn an_early_reply_also_closes_a_connection_of_http_1_0() {
    let reply =
        read_until_closed("POST /wrong HTTP/1.0\r\nConnection: keep-alive\r\nContent-Length: 2\r\n\r\n{}").await;
    assert!(
        reply.contains("connection: close\r\n") && !reply.contains("keep-alive"),
        "{reply}"
    );
}

#[tokio::test]
async fn the_error_for_a_broken_body_names_the_cause() {
    let reply = read_until_closed("POST /v1/lock HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n").await;
    assert!(reply.contains("connection: close"), "{reply}");
    assert!(
        reply.starts_with("HTTP/1.1 400") && reply.contains("chunk size"),
        "{reply}"
    );
}

/// Symptom: a client cancelled a `TryLock` before the end of its request, and that took the lock.
#[tokio::test(start_paused = true)]
async fn a_cancellation_does_not_execute_an_unfinished_request() {
    for (end, is_executed) in [(Ok(""), true), (Err(Status::cancelled("reset")), false)] {
        let (double, asked) = mpsc::unbounded_channel();
        let (port, _stop) = port_of(Double::new(double));
        let frames = tokio_stream::iter([Ok(GET_OF_A), end]);
        let body = Body::new(axum::body::Body::from_stream(frames));
        within(
            Duration::from_secs(1),
            send(&port, &ConnectionState::default(), GET, body),
        )
        .await;
        assert_eq!(!asked.is_empty(), is_executed);
    }
}

/// A body that hangs after its first part.
fn unfinished_body(part: impl Into<Bytes>) -> Body {
    let frames = stream::iter([Ok::<_, Status>(part.into())]).chain(stream::pending());
    Body::new(axum::body::Body::from_stream(frames))
}

/// Symptom: 9,000 unfinished REST requests took 1 GiB, and so did 120,000 gRPC calls without a message.
#[tokio::test(start_paused = true)]
async fn unfinished_requests_count_until_their_calls_end() {
    let (port, _stop) = port_of(Double::unused());
    for (path, bytes) in [("/v1/lock", limits::BODY_BYTES_MAX), ("/Locker/TryLock", 0)] {
        let connection = ConnectionState::with_limits();
        let call = |()| send(&port, &connection, path, unfinished_body(vec![b' '; bytes]));
        let mut calls = join_all([(); 100].map(call));
        assert!(within(Duration::from_secs(1), &mut calls).await.is_none());
        let for_each_call = connection.port_usage().unfinished.bytes / 100;
        assert!(
            for_each_call.abs_diff(limits::CALL_COST_BYTES + bytes) < 512,
            "{path}: {for_each_call}"
        );
        calls.await;
        paused::clock().sleep(2 * limits::ENDED_CALL_READ_TIME_MAX).await;
        assert_eq!(connection.port_usage().unfinished.bytes, 0, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_complete_request_does_not_count_while_it_waits_for_its_reply() {
    let (double, mut asked) = mpsc::unbounded_channel();
    let ((port, _stop), connection) = (port_of(Double::new(double)), ConnectionState::with_limits());
    // The usage is rounded down to steps. This makes one more byte visible.
    let mut others = connection.new_request_counter();
    others.add(limits::BACKLOG_STEP_BYTES - 1);
    for (path, request) in [(GET, GET_OF_A), ("/v1/locks/get-info", r#"{"resource": "a"}"#)] {
        let (frames, body) = open_body();
        frames.send(Ok(request)).await.unwrap();
        let mut call = Box::pin(send(&port, &connection, path, body));
        within(Duration::from_secs(1), &mut call).await;
        assert_ne!(connection.port_usage().unfinished.bytes, 0);
        drop(frames);
        assert!(within(Duration::from_secs(1), &mut call).await.is_none() && asked.try_recv().is_ok());
        assert_eq!(connection.port_usage().unfinished.bytes, 0);
    }
}

/// Symptom: one body of 60,000 frames with one byte each took 490 MiB.
#[tokio::test(start_paused = true)]
async fn an_unfinished_body_keeps_no_buffer_of_the_transport() {
    let ((port, _stop), connection) = (port_of(Double::unused()), ConnectionState::default());
    for path in ["/v1/lock", GET] {
        let buffer = Bytes::from(vec![0; 1024]);
        let mut call = Box::pin(send(&port, &connection, path, unfinished_body(buffer.slice(..1))));
        assert!(within(Duration::from_secs(1), &mut call).await.is_none());
        assert!(buffer.is_unique(), "{path}");
    }
}

/// Symptom: after SIGSTOP and SIGCONT, a node refused the bodies that had reached its sockets in time.
#[tokio::test(start_paused = true)]
async fn a_pause_of_the_node_does_not_use_up_the_time_for_a_body() {
    let ((port, _stop), connection) = (port_of(Double::unused()), ConnectionState::default());
    for times in [[6_600, 60_000, 1_000], [9_600, 60_000, 50], [9_600, 600, 50]] {
        let [before, pause, after] = times.map(Duration::from_millis);
        let mut call = Box::pin(send(&port, &connection, "/v1/lock", unfinished_body("")));
        assert!(within(before, &mut call).await.is_none());
        paused::clock().sleep(pause).await;
        assert!(within(after, &mut call).await.is_none(), "{times:?}");
        assert_eq!(call.await.status(), 503);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_body_of_kahuna_gets_must_retry() {
    let ((port, _stop), connection) = (port_of(Double::unused()), ConnectionState::default());
    let response = send(&port, &connection, "/v1/locks/try-lock", unfinished_body("{")).await;
    assert_eq!(response.status(), 200);
    assert_eq!(json_of(response).await["type"], 101);
}

/// Symptom: 800 unfinished calls took 227 MiB as decoded messages, and counted as 18 MiB.
#[tokio::test(start_paused = true)]
async fn a_message_is_decoded_only_when_its_call_is_complete() {
    let ((port, _stop), connection) = (port_of(Double::unused()), ConnectionState::default());
    let invalid = "\0\0\0\0\x01\0";
    let complete = send(&port, &connection, GET, Body::new(invalid.to_owned())).await;
    assert_eq!(code_of(&complete), Some(Code::Internal));
    let unfinished = send(&port, &connection, GET, unfinished_body(invalid)).await;
    assert_eq!(code_of(&unfinished), Some(Code::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn a_body_above_the_limit_is_refused_before_its_end() {
    let ((port, _stop), connection) = (port_of(Double::unused()), ConnectionState::default());
    let body = |limit| unfinished_body(vec![0; limit + 1]);
    // This also checks that `is_grpc` knows each service.
    for (path, _) in grpc_methods().iter().filter(|(_, method)| !method.client_streaming()) {
        let response = send(&port, &connection, path, body(limits::GRPC_BODY_BYTES_MAX)).await;
        assert_eq!(code_of(&response), Some(Code::OutOfRange), "{path}");
    }
    let problem = json_of(send(&port, &connection, "/v1/lock", body(limits::BODY_BYTES_MAX)).await).await;
    assert_eq!(problem["status"], 400);
    assert!(
        problem["detail"].as_str().unwrap().contains("at most 98304 bytes"),
        "{problem}"
    );
}

/// Symptom: 4,000 connections with unfinished headers took 1.6 GiB.
#[tokio::test]
async fn the_head_of_a_request_has_a_limit() {
    let start = "GET /livez HTTP/1.1\r\nConnection: close\r\nCookie: ";
    let cookie = "x".repeat(limits::http1_head_bytes_max(1) - start.len() - 4);
    for (end, status) in [("\r\n\r\n", "HTTP/1.1 200"), ("more", "HTTP/1.1 431")] {
        let reply = read_until_closed(&format!("{start}{cookie}{end}")).await;
        assert!(reply.starts_with(status), "{reply}");
    }
}

/// Symptom: refused calls whose bodies did not end took 450 MB, and no connection was closed.
#[tokio::test(start_paused = true)]
async fn a_refused_call_counts_as_unfinished_while_the_node_reads_its_rest() {
    let ((port, _stop), connection) = (port_of(Double::unused()), ConnectionState::with_limits());
    for _ in 0..10 {
        send(&port, &connection, "/v1/nothing", unfinished_body("")).await;
    }
    assert_eq!(connection.port_usage().unfinished.bytes, 10 * limits::CALL_COST_BYTES);
    paused::clock().sleep(2 * limits::ENDED_CALL_READ_TIME_MAX).await;
    assert_eq!(connection.port_usage().unfinished.bytes, 0);
}
