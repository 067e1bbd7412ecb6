//! Tests of the limit for the open streams of all clients.

use super::entry_points::grpc_methods;
use super::*;

/// The response to an empty call, or `None` if the limit has refused it.
async fn call(port: &CheckedRoutes, connection: &ConnectionState, path: &str) -> Option<http::Response<Body>> {
    let response = send(port, connection, path, Body::empty()).await;
    (code_of(&response) != Some(Code::ResourceExhausted)).then_some(response)
}

/// Symptom: clients that never closed their streams could take all memory of a node.
#[tokio::test]
async fn a_full_node_serves_unary_calls_and_a_few_streams_of_each_connection() {
    let (port, _stop) = port_of(Double::unused());
    let (connection, mut open) = (ConnectionState::at_port_full_of_streams(), Vec::new());
    for _ in 0..limits::CONNECTION_STREAMS_RESERVED {
        open.push(call(&port, &connection, PIPELINE).await.unwrap().into_body());
    }

    let mut refusals = 0;
    for (path, method) in grpc_methods() {
        let is_refused = call(&port, &connection, &path).await.is_none();
        assert_eq!(is_refused, method.server_streaming(), "is {path} in `CallKind::of`?");
        refusals += u64::from(is_refused);
    }
    assert_eq!(connection.port_usage().refused_streams, refusals);

    open.pop();
    assert!(call(&port, &connection, PIPELINE).await.is_some());
}
