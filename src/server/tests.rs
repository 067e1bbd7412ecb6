//! Tests of the accept loop over loopback sockets.

use std::task::{Context, Waker};

use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::frames::tests::{DATA, frame};
use super::frames::{HEADERS, RST_STREAM};
use super::*;
use crate::env::{Spawn as _, TokioSpawn};
use crate::security::Security;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

fn accepted_by(listener: TcpListener, bounds: Bounds) -> mpsc::UnboundedReceiver<Connection> {
    let (sender, connections) = mpsc::unbounded_channel();
    let accepting = accept::accept(listener, bounds, move |connection| drop(sender.send(connection)));
    TokioSpawn.spawn("accept", Box::pin(accepting));
    connections
}

/// Whether the other side keeps the connection open for some time.
async fn stays_open(stream: &mut TcpStream) -> bool {
    let mut byte = [0];
    tokio::select! {
        biased;
        read = stream.read(&mut byte) => !matches!(read, Ok(0) | Err(_)),
        () = SystemClock.sleep(Duration::from_millis(100)) => true,
    }
}

/// Symptom: idle connections took all slots of the port for peers, and a cluster had no leader after a restart of its
/// nodes.
#[tokio::test]
async fn a_connection_to_the_port_for_peers_must_make_a_call() {
    for is_for_peers in [false, true] {
        let listener = bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let bounds = Bounds {
            start_max: Duration::from_millis(50),
            is_for_peers,
            ..Bounds::for_clients(2, &Security::default())
        };
        let mut connections = accepted_by(listener, bounds);
        let mut idle = TcpStream::connect(address).await.unwrap();
        idle.write_all(PREFACE).await.unwrap();
        let mut connection = connections.recv().await.unwrap();
        let mut preface = [0; 24];
        connection.read_exact(&mut preface).await.unwrap();
        let is_closed = tokio::select! {
            biased;
            read = connection.read(&mut preface) => read.is_err(),
            () = SystemClock.sleep(Duration::from_millis(500)) => false,
        };
        assert_eq!(is_closed, is_for_peers);
    }
}

/// Symptom: a node stopped while a client still sent requests. The reset destroyed the last replies.
#[tokio::test]
async fn the_end_of_a_connection_waits_for_the_client_but_not_forever() {
    for client_closes in [true, false] {
        let listener = bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut connections = accepted_by(listener, Bounds::for_clients(2, &Security::default()));
        client.write_all(PREFACE).await.unwrap();
        let mut connection = connections.recv().await.unwrap();
        connection.read_exact(&mut [0; 24]).await.unwrap();
        assert!(connection.shutdown().now_or_never().is_none());
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        client.write_all(b"a late request").await.unwrap();
        if client_closes {
            client.shutdown().await.unwrap();
        }
        connection.shutdown().await.unwrap();
    }
}

/// Symptom: a connection waited for its client to close, and the bursts of all other clients waited behind its own.
#[tokio::test]
async fn a_connection_that_ends_gives_up_its_turn() {
    let listener = bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let mut connections = accepted_by(listener, Bounds::for_clients(2, &Security::default()));
    let mut connection = connections.recv().await.unwrap();
    let (state, count) = (connection.state(), limits::QUEUED_CALLS_MAX);
    let queue = state.queued_calls().unwrap();
    let earlier = Vec::from_iter((0..2 * count).map(|_| queue.add_call()));
    client
        .write_all(&[PREFACE, &burst_of(count, 1)].concat())
        .await
        .unwrap();
    while state.port_usage().delayed_bursts == 0 {
        connection.read(&mut [0; 4096]).now_or_never();
        tokio::task::yield_now().await;
    }
    assert!(connection.shutdown().now_or_never().is_none());
    drop(earlier);
    assert!(queue.wait_for_turn(count).is_none(), "no burst is in the line");
}

#[tokio::test]
async fn a_full_port_closes_new_connections_and_keeps_the_others() {
    let listener = bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut connections = accepted_by(listener, Bounds::for_clients(2, &Security::default()));
    let mut first = TcpStream::connect(address).await.unwrap();
    let held = connections.recv().await.unwrap();
    let mut second = TcpStream::connect(address).await.unwrap();
    let _also_held = connections.recv().await.unwrap();
    let mut third = TcpStream::connect(address).await.unwrap();
    assert!(!stays_open(&mut third).await);
    assert!(stays_open(&mut first).await && stays_open(&mut second).await);
    drop(held);
    let _fourth = TcpStream::connect(address).await.unwrap();
    assert!(connections.recv().await.is_some(), "a slot that is free again is used");
}

/// Symptom: during a storm of new connections, calls on open ones took three times as long. With batches of one,
/// a busy node failed the health check of HAProxy.
#[tokio::test]
async fn other_tasks_run_between_two_batches_of_new_connections() {
    let count = 2 * limits::ACCEPT_BATCH;
    let listener = bind("127.0.0.1:0").await.unwrap();
    let connect = |_| TcpStream::connect(listener.local_addr().unwrap());
    let _clients = futures_util::future::try_join_all((0..count).map(connect))
        .await
        .unwrap();
    let mut connections = accepted_by(listener, Bounds::for_clients(count, &Security::default()));
    connections.recv().await.unwrap();
    assert!(!connections.is_empty(), "a batch of one");
    assert_eq!(1 + connections.len(), limits::ACCEPT_BATCH);
}

/// Serves HTTP/2. Each call reports the number of tasks that exist when it starts, and then reads its body.
fn serve_and_count_tasks(listener: TcpListener) -> mpsc::UnboundedReceiver<usize> {
    let (sender, tasks) = mpsc::unbounded_channel();
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let _ = sender.send(tokio::runtime::Handle::current().metrics().num_alive_tasks());
        request.into_body().collect().map(|_| Ok(http::Response::default()))
    });
    let settings = HttpSettings {
        http1_head_bytes_max: None,
        calls_max: Some(limits::CONNECTION_STREAMS_MAX),
        stream_window_bytes: limits::CLIENT_STREAM_WINDOW_BYTES,
        connection_window_bytes: limits::CLIENT_CONNECTION_WINDOW_BYTES,
        ping_interval: Duration::from_secs(600),
    };
    let (bounds, never) = (Bounds::for_clients(100, &Security::default()), CancellationToken::new());
    TokioSpawn.spawn("serve", Box::pin(serve(settings, listener, bounds, service, never)));
    tasks
}

/// The headers of all calls, and then their bodies. nghttp2 sends them in this order.
fn burst_of(calls: usize, first_stream: u32) -> Vec<u8> {
    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;
    const POST_ROOT: &[u8] = b"\x83\x86\x84";
    let streams = || (first_stream..).step_by(2).take(calls);
    let headers = streams().flat_map(|stream| frame(HEADERS, END_HEADERS, stream, POST_ROOT));
    let bodies = streams().flat_map(|stream| frame(DATA, END_STREAM, stream, b"body"));
    headers.chain(bodies).collect()
}

/// Symptom: 900 connections sent 1,000 calls each. The node took 3 GB, and answered nothing for 11 s.
#[tokio::test]
async fn a_burst_of_calls_waits_in_the_sockets() {
    const CONNECTIONS: usize = 20;
    const CALLS: usize = 500;
    const SETTINGS: u8 = 4;
    let listener = bind("127.0.0.1:0").await.unwrap();
    let connect = |_| TcpStream::connect(listener.local_addr().unwrap());
    let mut clients = futures_util::future::try_join_all((0..CONNECTIONS).map(connect))
        .await
        .unwrap();
    let mut tasks = serve_and_count_tasks(listener);
    let start = [PREFACE, &frame(SETTINGS, 0, 0, &[]), &burst_of(1, 1)].concat();
    for client in &mut clients {
        client.write_all(&start).await.unwrap();
        tasks.recv().await.unwrap();
    }
    let burst = burst_of(CALLS, 3);
    for client in &mut clients {
        client.write_all(&burst).await.unwrap();
    }
    // Each connection also has its own task.
    let tasks_max = limits::QUEUED_CALLS_MAX + CALLS + CONNECTIONS * (limits::QUEUED_CALLS_RESERVED + 1);
    for _ in 0..CONNECTIONS * CALLS {
        let tasks = tasks.recv().await.unwrap();
        assert!(tasks <= tasks_max, "{tasks} tasks");
    }
}

/// Symptom: 21 calls timed out during a pause of the node. It then closed their connection, with its renewals.
/// With 20 or fewer, the connection stayed open, but the cancelled calls took their locks.
/// The other calls must also keep their order.
#[tokio::test]
async fn calls_that_are_cancelled_before_they_are_read_do_not_start_or_close_their_connection() {
    const SETTINGS: u8 = 4;
    const CANCEL: u32 = 8;
    let listener = bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let tasks = serve_and_count_tasks(listener);
    let mut streams = (1..).step_by(2);
    let mut bytes = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    for stream in streams.by_ref().take(limits::CONNECTION_CANCELLED_CALLS_MAX) {
        bytes.extend(burst_of(1, stream));
        bytes.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
    }
    let others = Vec::from_iter(streams.take(4));
    bytes.extend(burst_of(others.len(), others[0]));
    client.write_all(&bytes).await.unwrap();
    let (mut head, mut answered) = ([0; 9], Vec::new());
    while answered.len() < others.len() {
        client.read_exact(&mut head).await.expect("the connection stays open");
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        client.read_exact(&mut vec![0; length as usize]).await.unwrap();
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        answered.extend((head[3] == HEADERS && others.contains(&stream)).then_some(stream));
    }
    assert_eq!(answered, others, "waiters would join a line in another order");
    // A read may end between a call and its cancellation.
    assert!(tasks.len() < 20, "{} calls have started", tasks.len());
}

/// Symptom: clients of HTTP/1.1 that did not read their replies filled the port for ever.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_connection_of_http_1_ends_if_its_client_does_not_read() {
    let listener = bind("127.0.0.1:0").await.unwrap();
    let mut hung = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let bounds = Bounds::for_clients(1, &Security::default());
    let mut connections = accepted_by(listener, bounds);
    let mut request = *b"GET /openapi.json HTTP/1.1\r\n\r\n";
    hung.write_all(&request).await.unwrap();
    let mut connection = connections.recv().await.unwrap();
    connection.read_exact(&mut request).await.unwrap();
    let mut endless = tokio::io::repeat(0);
    tokio::select! {
        biased;
        written = tokio::io::copy(&mut endless, &mut connection) => assert!(written.is_err()),
        () = SystemClock.sleep(Duration::from_secs(120)) => panic!("the connection is still open"),
    }
}

#[test]
fn the_usage_of_a_port_shows_unread_replies_and_the_connections_closed_for_them() {
    let (connection, mut reply) = ConnectionState::with_room_for_unread(1);
    let before = connection.port_usage();
    assert_eq!(
        (before.unread.bytes, before.unread.disconnects),
        (limits::BACKLOG_BYTES_MAX, 0)
    );
    reply.add(1);
    let after = connection.port_usage();
    assert_eq!((after.unread.bytes, after.unread.disconnects), (0, 1));
}

#[test]
fn unfinished_requests_have_their_own_limit_which_closes_the_connection() {
    let (connection, _replies) = ConnectionState::with_room_for_unread(1);
    let must_close = || {
        connection
            .poll_must_close(&Context::from_waker(Waker::noop()))
            .is_ready()
    };
    let mut requests = connection.new_request_counter();
    requests.add(limits::BACKLOG_BYTES_MAX);
    assert!(!must_close());
    requests.add(limits::BACKLOG_STEP_BYTES);
    assert!(must_close());
    let usage = connection.port_usage();
    assert_eq!((usage.unfinished.disconnects, usage.unread.disconnects), (1, 0));
}

impl ConnectionState {
    /// The only connection of a port for clients.
    pub(crate) fn with_limits() -> Self {
        let port = port_limits::PortLimits::new(limits::STREAMS_MAX_DEFAULT);
        Self::new(([127, 0, 0, 1], 1).into(), Some(&port))
    }

    /// A new connection at a port that has no room for streams.
    pub(crate) fn at_port_full_of_streams() -> Self {
        let port = port_limits::PortLimits::new(0);
        Self::new(([127, 0, 0, 1], 1).into(), Some(&port))
    }

    /// A connection that is closed after this many more unread bytes, and the counter of its earlier ones.
    pub(crate) fn with_room_for_unread(bytes: usize) -> (Self, BacklogBytes) {
        let connection = Self::with_limits();
        let mut earlier = connection.new_reply_counter();
        earlier.add(limits::BACKLOG_BYTES_MAX + limits::BACKLOG_STEP_BYTES - bytes);
        assert!(!earlier.is_closing());
        (connection, earlier)
    }
}
