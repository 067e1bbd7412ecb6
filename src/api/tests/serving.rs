//! Tests of the listener: connections that are not gRPC, and the shutdown.

use http_body_util::{BodyExt as _, Full};
use tonic::body::Body;
use tower::ServiceExt as _;

use super::*;
use crate::lock::{Holder, Listed};
use crate::types::{Info, Permits};

#[tokio::test]
async fn garbage_and_half_connections_do_not_end_the_service() {
    let mut served = start().await;
    let silent = TcpStream::connect(served.address).await.unwrap();
    let mut half = TcpStream::connect(served.address).await.unwrap();
    half.write_all(b"PRI * HTTP/2.0\r\n\r\nSM").await.unwrap();
    half.shutdown().await.unwrap();
    for garbage in [b"GET / HTTP/9.9\r\n\r\n".as_slice(), &[0xff; 4096], &[0; 64]] {
        let mut stream = TcpStream::connect(served.address).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        // The service closes the connection; the client may see an error instead of the end.
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
    served.expect_good().await;
    drop(silent);
}

#[tokio::test]
async fn a_client_that_disconnects_does_not_disturb_others() {
    let mut served = start().await;
    let line = open(&mut served.client().await).await;
    line.ask(1, "a");
    let (_, reply) = served.next().await;
    drop(line);
    reply(Ok(Outcome::Unlocked));
    served.expect_good().await;
}

#[tokio::test]
async fn a_stopping_service_answers_what_is_in_flight_and_ends() {
    let mut served = start().await;
    let mut line = open(&mut served.client().await).await;
    line.ask(1, "a");
    let (_, reply) = served.next().await;
    drop(served.stop);
    // The listener is closed when new connections are refused.
    while TcpStream::connect(served.address).await.is_ok() {
        tokio::task::yield_now().await;
    }
    reply(Ok(locked(1)));
    assert_eq!(line.reply().await, (1, Ok(locked(1))));
    assert!(line.replies.message().await.unwrap().is_none(), "closed in order");
    served.ended.await.unwrap();
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let served = start().await;
    let Err(error) = Listener::bind(&served.address.to_string()).await else {
        panic!("the port is in use")
    };
    assert!(error.to_string().contains(&served.address.to_string()), "{error}");
    assert!(error.to_string().contains("in use"), "{error}");
}

#[tokio::test]
async fn a_node_returns_its_status() {
    let served = start().await;
    let endpoint = format!("http://{}", served.address);
    let mut client = ClusterServiceClient::connect(endpoint).await.unwrap();
    let reply = client.status(pb::StatusRequest::default()).await.unwrap().into_inner();
    assert_eq!(reply.version, env!("CARGO_PKG_VERSION"));
    assert_eq!(decode_status(reply), Ok(status()));
}

#[tokio::test]
async fn an_unknown_method_is_refused() {
    let served = start().await;
    let channel = served.client().await;
    drop(channel);
    let channel = Channel::from_shared(format!("http://{}", served.address)).unwrap();
    let mut grpc = tonic::client::Grpc::new(channel.connect().await.unwrap());
    grpc.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<pb::GetRequest, pb::LockReply>::default();
    let path = http::uri::PathAndQuery::from_static("/kapu.v1.Nothing/Get");
    let status = grpc
        .unary(tonic::Request::new(get("a")), path, codec)
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
}

#[tokio::test]
async fn grpc_over_http_1_is_refused_before_its_body() {
    let served = start().await;
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    stream
        .write_all(b"POST /Locker/TryLock HTTP/1.1\r\nContent-Length: 50\r\n\r\n")
        .await
        .unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 505");
}

/// Symptom: a client that sent JSON to `TryLock` got the status 200 without the lock.
#[tokio::test]
async fn a_grpc_service_refuses_other_content_types() {
    let (port, _stop) = port_of(Double::unused());
    for (path, content_type) in [
        ("/kapu.v1.LockService/TryLock", "application/json"),
        ("/Locker/TryLock", "application/grpc-web+proto"),
        ("/v3lockpb.Lock/Lock", ""),
    ] {
        let request = http::Request::post(path).version(http::Version::HTTP_2);
        let request = request
            .header("content-type", content_type)
            .body(Body::new("{}".to_owned()));
        assert_eq!(
            port.clone().oneshot(request.unwrap()).await.unwrap().status(),
            415,
            "{path}"
        );
    }
}

/// Symptom: 100 idle watches of 1,000 partitions exceeded the limit of requests. Their retries made leaders lose their
/// partitions.
#[tokio::test]
async fn a_watch_over_rest_is_refused_before_its_requests_exceed_the_limit() {
    let mut served = start_with(limits::PARTITIONS_MAX).await;
    let address = served.address;
    let watch = async || open_watch(address, "prefix=").await;
    let mut open = Vec::new();
    for _ in 0..limits::WATCHED_PARTITIONS_MAX / limits::PARTITIONS_MAX as usize {
        let (status, stream) = watch().await;
        assert_eq!(status, "200");
        open.push((stream, served.next().await));
    }
    assert_eq!(watch().await.0, "429");
    open.pop();
    while watch().await.0 != "200" {}
}

/// Symptom: the watches of one lock at one node took all places for watchers of its partition.
#[tokio::test]
async fn a_watch_of_one_lock_counts_as_several_requests() {
    let room = 3 * limits::WATCH_WEIGHT_MIN;
    let mut served = start_with(u32::try_from(limits::WATCHED_PARTITIONS_MAX).unwrap() - room).await;
    let mut open = Vec::new();
    for selection in ["prefix=", "resource=a", "resource=a", "resource=b"] {
        let (status, stream) = open_watch(served.address, selection).await;
        assert_eq!(status, "200", "{selection}");
        open.push((stream, served.next().await));
    }
    assert_eq!(open_watch(served.address, "resource=c").await.0, "429");
}

/// Returns the status, and the connection that keeps the watch open.
async fn open_watch(address: std::net::SocketAddr, selection: &str) -> (String, TcpStream) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let call = format!("GET /v1/watch?{selection}&after=0000000000000005/0:1.0.1 HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.write_all(call.as_bytes()).await.unwrap();
    let mut head = [0; 12];
    stream.read_exact(&mut head).await.unwrap();
    (String::from_utf8_lossy(&head[9..]).into_owned(), stream)
}

#[tokio::test]
async fn the_lists_of_all_connections_share_one_limit_of_requests() {
    let (mut served, mut connections, mut unanswered) = (start_with(1000).await, Vec::new(), Vec::new());
    for requests in [crate::limits::LIST_REQUESTS_MAX, 1] {
        let mut connection = TcpStream::connect(served.address).await.unwrap();
        connection
            .write_all(b"GET /v1/locks HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await
            .unwrap();
        connections.push(connection);
        let first = Outcome::Listed {
            items: Vec::new(),
            partitions: Some(1000),
            is_last: true,
        };
        served.answer(Ok(first)).await;
        for _ in 0..requests {
            unanswered.push(served.next().await);
        }
        assert!(served.asked.is_empty());
    }
}

/// Answers the reads with which a call finds the sessions of the lease 1000: one in each of 200 partitions.
async fn answer_as_home_of_lease(served: &mut Served) {
    let holder = |info| Holder {
        owner: Owner::new(b"lease").unwrap(),
        info: Info::new(info).unwrap(),
        fencing_token: FencingToken(1),
        held_for_ms: 0,
        expires_in_ms: 60_000,
        is_lost: false,
    };
    let link = |partition| Listed {
        resource: Resource::new(&format!(".session/0/lease/{:016x}/{partition}", 1000)).unwrap(),
        number: 0,
        permits: Permits::EXCLUSIVE,
        holder: holder("1"),
    };
    let home = Outcome::Got {
        holder: holder("60000"),
        holders: 1,
        waiters: 0,
    };
    let links = Outcome::Listed {
        items: (100..300).map(link).collect(),
        partitions: Some(1000),
        is_last: true,
    };
    for outcome in [home.clone(), links, home] {
        served.answer(Ok(outcome)).await;
    }
}

/// Symptom: many calls of `LeaseTimeToLive` overloaded a node, and the lease of another client ended.
#[tokio::test]
async fn the_lease_reads_of_all_connections_share_one_limit_of_requests() {
    let (mut served, mut unanswered) = (start_with(1000).await, Vec::new());
    for requests in [1 + limits::LIST_REQUESTS_MAX, 1] {
        let mut client = etcd_client::Client::connect([served.address.to_string()], None)
            .await
            .unwrap();
        TokioSpawn.spawn(
            "call",
            Box::pin(async move { drop(client.lease_time_to_live(1000, None).await) }),
        );
        answer_as_home_of_lease(&mut served).await;
        for _ in 0..requests {
            unanswered.push(served.next().await);
        }
        assert!(served.asked.is_empty());
    }
}

/// Opens a stream of Kahuna with as many requests as it may have in progress.
async fn full_batch(channel: &Channel) -> Body {
    // `GetLock` of the resource "a", after the prefix of gRPC.
    let get = b"\0\0\0\0\x07\x08\x04\x32\x03\x0a\x01a";
    let body = Body::new(Full::new(bytes::Bytes::from(get.repeat(limits::STREAM_REQUESTS_MAX))));
    let request = http::Request::post("/Locker/BatchClientLockRequests").header("content-type", "application/grpc");
    let response = channel.clone().oneshot(request.body(body).unwrap()).await;
    response.unwrap().into_body()
}

#[tokio::test]
async fn the_streams_of_each_connection_share_a_limit() {
    let (mut served, mut streams, mut unanswered) = (start().await, Vec::new(), Vec::new());
    let endpoint = Channel::from_shared(format!("http://{}", served.address)).unwrap();
    let (full, other) = (endpoint.connect().await.unwrap(), endpoint.connect().await.unwrap());
    let shared = limits::STREAM_REQUESTS_MAX - 1;
    for _ in 0..limits::CONNECTION_STREAM_REQUESTS_MAX / shared {
        streams.push(full_batch(&full).await);
        for _ in 0..limits::STREAM_REQUESTS_MAX {
            unanswered.push(served.next().await);
        }
    }
    let left = limits::CONNECTION_STREAM_REQUESTS_MAX % shared;
    for (channel, admitted, code) in [(full, 1 + left, Code::Unavailable), (other, 1 + shared, Code::Ok)] {
        let (replies, mut asked) = (full_batch(&channel).await, Vec::new());
        for _ in 0..admitted {
            asked.push(served.next().await);
        }
        assert!(served.asked.is_empty());
        for (_, reply) in asked {
            reply(Ok(Outcome::LockDoesNotExist));
        }
        let replies = replies.collect().await.unwrap();
        let status = Status::from_header_map(replies.trailers().unwrap()).unwrap();
        assert_eq!(status.code(), code);
    }
}
