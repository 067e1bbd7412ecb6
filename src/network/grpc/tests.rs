//! Tests of frames over loopback sockets, and of other connections to the port.

use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use tonic::Code;

use super::*;
use crate::env::{Refusal, RefusalReason, Spawn as _, TokioSpawn};
use crate::types::{ClusterId, NodeId};

/// Reports received frames to the test, and refuses those that start with `no`.
struct Recorder(mpsc::UnboundedSender<Bytes>);

impl FrameHandler for Recorder {
    fn receive(&self, frame: Bytes) -> Result<(), Refusal> {
        if frame.starts_with(b"no") {
            return Err(refusal());
        }
        self.0.send(frame).map_err(|_| refusal())
    }
}

fn refusal() -> Refusal {
    Refusal {
        by: NodeId(1),
        cluster: ClusterId(2),
        client_address: "a:1".to_owned(),
        sender: NodeId(3),
        reason: RefusalReason::Removed,
    }
}

/// A listener on a free port.
struct Listening {
    address: String,
    frames: mpsc::UnboundedReceiver<Bytes>,
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

async fn listen() -> Listening {
    listen_on("127.0.0.1:0").await
}

async fn listen_on(address: &str) -> Listening {
    let listener = server::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (recorder, frames) = mpsc::unbounded_channel();
    let (stop, stopped) = oneshot::channel();
    let (end, ended) = oneshot::channel();
    let stopped = async move { stopped.await.unwrap_or_default() };
    let serving = serve(
        listener,
        Arc::new(Recorder(recorder)),
        GrpcNetwork::default(),
        Box::pin(stopped),
    );
    let task = async move {
        serving.await;
        let _ = end.send(());
    };
    TokioSpawn.spawn("listener", Box::pin(task));
    Listening {
        address,
        frames,
        stop,
        ended,
    }
}

async fn dial(address: &str) -> Box<dyn FrameSink> {
    GrpcNetwork::default().dial(address.to_owned()).await.unwrap()
}

/// Sends until the stream is broken, and returns the reason.
async fn send_until_broken(sink: &mut dyn FrameSink) -> NetworkError {
    loop {
        if let Err(error) = sink.send(Bytes::from_static(b"more")).await {
            return error;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn frames_arrive_in_order_and_unchanged() {
    let mut listening = listen().await;
    let mut sink = dial(&listening.address).await;
    let frames = [
        Bytes::from_static(b"first"),
        Bytes::new(),
        vec![7; limits::FRAME_BYTES_MAX].into(),
    ];
    for frame in &frames {
        sink.send(frame.clone()).await.unwrap();
    }
    for frame in &frames {
        assert!(listening.frames.recv().await.unwrap() == frame);
    }
}

#[tokio::test]
async fn a_refusal_comes_back_with_its_reason() {
    let listening = listen().await;
    let mut sink = dial(&listening.address).await;
    sink.send(Bytes::from_static(b"no thanks")).await.unwrap();
    let refused = NetworkError::Refused {
        address: listening.address,
        refusal: refusal(),
    };
    assert_eq!(send_until_broken(&mut *sink).await, refused);
    assert_eq!(sink.send(Bytes::new()).await, Err(refused), "and it stays so");
}

#[tokio::test]
async fn an_address_without_listener_is_unreachable() {
    let listener = server::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let Err(error) = GrpcNetwork::default().dial(address.clone()).await else {
        panic!("there is no listener")
    };
    let NetworkError::Unreachable { address: named, reason } = error else {
        panic!("{error}")
    };
    assert_eq!(named, address);
    assert!(reason.contains("refused"), "{reason}");
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let listening = listen().await;
    let (recorder, _frames) = mpsc::unbounded_channel();
    let stop = Box::pin(std::future::pending());
    let again = GrpcNetwork::default().listen(listening.address.clone(), Arc::new(Recorder(recorder)), stop);
    let Err(NetworkError::Listen { address, reason }) = again.await else {
        panic!("the port is in use")
    };
    assert_eq!(address, listening.address);
    assert!(reason.contains("in use"), "{reason}");
}

#[tokio::test]
async fn a_listener_stops_with_streams_open_and_another_takes_its_place() {
    let mut listening = listen().await;
    let mut sink = dial(&listening.address).await;
    sink.send(Bytes::from_static(b"first")).await.unwrap();
    listening.frames.recv().await.unwrap();
    listening.stop.send(()).unwrap();
    listening.ended.await.unwrap();
    assert!(matches!(
        send_until_broken(&mut *sink).await,
        NetworkError::Unreachable { .. }
    ));

    let mut listening = listen_on(&listening.address).await;
    let mut sink = dial(&listening.address).await;
    sink.send(Bytes::from_static(b"second")).await.unwrap();
    assert_eq!(listening.frames.recv().await.unwrap(), "second");
}

#[tokio::test]
async fn a_frame_over_the_limit_ends_its_stream_only() {
    let mut listening = listen().await;
    let mut other = dial(&listening.address).await;
    let mut sink = dial(&listening.address).await;
    let huge = vec![7; limits::FRAME_BYTES_MAX + 1];
    sink.send(huge.into()).await.unwrap();
    assert!(matches!(
        send_until_broken(&mut *sink).await,
        NetworkError::Unreachable { .. }
    ));
    other.send(Bytes::from_static(b"good")).await.unwrap();
    assert_eq!(listening.frames.recv().await.unwrap(), "good");
}

#[tokio::test]
async fn garbage_and_half_connections_do_not_end_the_listener() {
    let mut listening = listen().await;
    let silent = TcpStream::connect(&listening.address).await.unwrap();
    let mut half = TcpStream::connect(&listening.address).await.unwrap();
    half.write_all(b"PRI * HTTP/2.0\r\n\r\nSM").await.unwrap();
    half.shutdown().await.unwrap();
    for garbage in [b"GET / HTTP/1.1\r\n\r\n".as_slice(), &[0xff; 4096], &[0; 64]] {
        let mut stream = TcpStream::connect(&listening.address).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        // The listener closes the connection; the client may see an error instead of the end.
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
    let mut sink = dial(&listening.address).await;
    sink.send(Bytes::from_static(b"good")).await.unwrap();
    assert_eq!(listening.frames.recv().await.unwrap(), "good");
    drop(silent);
}

#[tokio::test]
async fn a_peer_port_says_what_it_is_to_a_client() {
    let listening = listen().await;
    let channel = Endpoint::from_shared(format!("http://{}", listening.address))
        .unwrap()
        .connect_lazy();
    let mut client = crate::wire::pb::cluster_service_client::ClusterServiceClient::new(channel);
    let status = client
        .status(crate::wire::pb::StatusRequest::default())
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert!(status.message().contains("other kapu nodes"), "{status}");
}

/// Symptom: the reply was a gRPC error, with the status 200. HAProxy used the port, and Terraform believed that it had
/// the lock.
#[tokio::test]
async fn a_rest_call_fails_at_a_peer_port() {
    let listening = listen().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", listening.address)).unwrap();
    for (method, path) in [
        ("GET", "/livez"),
        ("POST", "/v1/lock"),
        ("LOCK", "/v1/terraform/A"),
        ("LOCK", "/forwarded/v1/terraform/A"),
    ] {
        let request = http::Request::builder().method(method).uri(path);
        let reply = tower::ServiceExt::oneshot(endpoint.connect_lazy(), request.body(Body::empty()).unwrap());
        assert_eq!(reply.await.unwrap().status(), 421, "{path}");
    }
}

#[test]
fn the_path_is_that_of_the_schema() {
    let service = crate::wire::pb::raft_service_server::SERVICE_NAME;
    assert_eq!(PeerProtocol::Grpc.path(), format!("/{service}/Frames"));
}

#[tokio::test]
async fn frames_and_refusals_pass_through_json_unchanged() {
    use crate::wire::json;
    let mut listening = listen().await;
    let network = GrpcNetwork::new(Security::default(), PeerProtocol::Rest);
    let mut sink = network.dial(listening.address.clone()).await.unwrap();
    let empty = String::from_utf8(json::encode_frame(Bytes::new()).to_vec()).unwrap();
    // Each of these bytes takes three in JSON.
    let payload = "%0A".repeat(limits::FRAME_BYTES_MAX - 100);
    let message =
        format!(r#""messages":[{{"partition":1,"term":2,"body":{{"snapshot_request":{{"after":"{payload}"}}}}}}]"#);
    let largest = json::decode_frame(empty.replace(r#""messages":[]"#, &message).as_bytes()).unwrap();
    assert!(largest.len() > payload.len() / 3);
    for frame in [Bytes::new(), largest] {
        sink.send(frame.clone()).await.unwrap();
        assert!(listening.frames.recv().await.unwrap() == frame);
    }
    drop(listening.frames);
    sink.send(Bytes::new()).await.unwrap();
    let (address, refusal) = (listening.address, refusal());
    assert_eq!(sink.ended().await, NetworkError::Refused { address, refusal });
}

#[tokio::test]
async fn a_line_over_the_limit_ends_its_stream() {
    let frames = rest::frames(Body::new(" ".repeat(limits::JSON_FRAME_BYTES_MAX + 1)));
    let read: Vec<_> = futures_util::StreamExt::collect(frames).await;
    assert_eq!(read, [Err("a line has more than 16777216 bytes".to_owned())]);
}
