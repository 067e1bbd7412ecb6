//! Tests of request bodies that arrive late, or never.

use http_body_util::BodyExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::entry_points::grpc_methods;
use super::*;

/// A body that the test writes. The channel has room for one frame.
fn open_body() -> (mpsc::Sender<Result<&'static str, Status>>, Body) {
    let (sender, frames) = mpsc::channel(1);
    (
        sender,
        Body::new(axum::body::Body::from_stream(ReceiverStream::new(frames))),
    )
}

/// Returns the status, and whether the client may use the connection again.
async fn send_http1(port: &Guarded, request: http::request::Builder, body: Body) -> (u16, bool) {
    let request = request.extension(ConnectionState::default()).body(body).unwrap();
    let response = port.clone().oneshot(request).await.unwrap();
    (
        response.status().as_u16(),
        !response.headers().contains_key("connection"),
    )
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
    let problem = response.into_body().collect().await.unwrap().to_bytes();
    let problem: serde_json::Value = serde_json::from_slice(&problem).unwrap();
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

/// Symptom: the request after a POST to a wrong path sometimes found its HTTP/1.1 connection closed.
#[tokio::test(start_paused = true)]
async fn a_late_body_of_http_1_is_read_unless_the_client_may_omit_it() {
    let (port, _stop) = port_of(Double::unused());
    for (header, value, is_read) in [("accept", "*/*", true), ("expect", "100-continue", false)] {
        let (late, body) = open_body();
        let request = http::Request::post("/wrong").header(header, value);
        assert_eq!(send_http1(&port, request, body).await, (404, is_read));
        for _ in 0..3 {
            assert_eq!(late.send(Ok("part")).await.is_ok(), is_read, "{header}");
        }
    }
}

/// Symptom: a retry on the same connection was read as the rest of the old body.
#[tokio::test(start_paused = true)]
async fn a_body_of_http_1_is_not_read_after_its_deadline() {
    let ((port, _stop), (late, body)) = (port_of(Double::unused()), open_body());
    assert_eq!(
        send_http1(&port, http::Request::post("/v1/lock"), body).await,
        (503, false)
    );
    assert!(late.is_closed());
}

#[tokio::test]
async fn the_error_for_a_broken_body_names_the_cause() {
    let served = start().await;
    let (mut stream, mut reply) = (TcpStream::connect(served.address).await.unwrap(), String::new());
    let request = b"POST /v1/lock HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n";
    stream.write_all(request).await.unwrap();
    stream.read_to_string(&mut reply).await.unwrap();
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
        // `Get` of the resource "a", after the prefix of gRPC.
        let frames = tokio_stream::iter([Ok("\0\0\0\0\x03\x0a\x01a"), end]);
        let body = Body::new(axum::body::Body::from_stream(frames));
        let path = "/kapu.v1.LockService/Get";
        within(
            Duration::from_secs(1),
            send(&port, &ConnectionState::default(), path, body),
        )
        .await;
        assert_eq!(!asked.is_empty(), is_executed);
    }
}
