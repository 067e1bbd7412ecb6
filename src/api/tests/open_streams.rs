//! Tests of the limit for the open streams of all clients.

use http_body_util::BodyExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::entry_points::grpc_methods;
use super::*;
use crate::server::ConnectionState;

const PIPELINE: &str = "/kapu.v1.LockService/Pipeline";

async fn send(port: &Guarded, connection: &ConnectionState, path: &str, body: Body) -> http::Response<Body> {
    let request = http::Request::post(path)
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .extension(connection.clone());
    port.clone().oneshot(request.body(body).unwrap()).await.unwrap()
}

fn code_of(response: &http::Response<Body>) -> Option<Code> {
    Status::from_header_map(response.headers()).map(|status| status.code())
}

/// The response to an empty call, or `None` if the limit has refused it.
async fn call(port: &Guarded, connection: &ConnectionState, path: &str) -> Option<http::Response<Body>> {
    let response = send(port, connection, path, Body::empty()).await;
    (code_of(&response) != Some(Code::ResourceExhausted)).then_some(response)
}

/// Symptom: clients that never closed their streams could take all memory of a node.
#[tokio::test]
async fn a_full_node_serves_unary_calls_and_a_few_streams_of_each_connection() {
    let ((double, _asked), (_stop, running)) = (mpsc::unbounded_channel(), watch::channel(()));
    let port = all_routes(Double::new(double), Security::default(), running);
    let (connection, mut open) = (ConnectionState::at_port_full_of_streams(), Vec::new());
    for _ in 0..limits::CONNECTION_STREAMS_RESERVED {
        open.push(call(&port, &connection, PIPELINE).await.unwrap().into_body());
    }

    let mut refusals = 0;
    for (path, method) in grpc_methods() {
        let is_refused = call(&port, &connection, &path).await.is_none();
        assert_eq!(is_refused, method.server_streaming(), "is {path} in STREAM_PATHS?");
        refusals += u64::from(is_refused);
    }
    assert_eq!(connection.port_usage().refused_streams, refusals);

    open.pop();
    assert!(call(&port, &connection, PIPELINE).await.is_some());
}

/// Symptom: after some hundred refused calls, a client lost its connection, and with it the stream of its keep-alives.
#[tokio::test(start_paused = true)]
async fn the_late_requests_of_a_refused_call_are_read_for_a_limited_time() {
    let ((double, _asked), (_stop, running)) = (mpsc::unbounded_channel(), watch::channel(()));
    let port = all_routes(Double::new(double), Security::default(), running);
    let connection = ConnectionState::at_port_full_of_streams();
    let _open = [(); limits::CONNECTION_STREAMS_RESERVED].map(|()| connection.open_stream());
    for (path, code) in [
        (PIPELINE, Code::ResourceExhausted),
        ("/etcdserverpb.Watch/Watch", Code::Unimplemented),
    ] {
        let (late, frames) = mpsc::channel::<Result<&str, Status>>(1);
        let body = Body::new(axum::body::Body::from_stream(ReceiverStream::new(frames)));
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
    let ((double, _asked), (stop, running)) = (mpsc::unbounded_channel(), watch::channel(()));
    let port = all_routes(Double::new(double), Security::default(), running);
    let (late, frames) = mpsc::channel::<Result<&str, Status>>(1);
    let body = Body::new(axum::body::Body::from_stream(ReceiverStream::new(frames)));
    let response = send(
        &port,
        &ConnectionState::default(),
        "/etcdserverpb.Lease/LeaseKeepAlive",
        body,
    )
    .await;
    late.send(Ok("no message")).await.unwrap();
    response.into_body().collect().await.unwrap();
    for _ in 0..3 {
        late.send(Ok("request")).await.unwrap();
    }
    drop(stop);
    // The channel has room for one.
    let _ = late.send(Ok("request")).await;
    assert!(late.send(Ok("request")).await.is_err());
}
