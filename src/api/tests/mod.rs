//! Tests of the service over loopback sockets.
//!
//! A test double takes the place of the node, so the test decides when it replies.
//!
//! This file has the double and its clients; the tests are in the other files of the folder.

mod cluster_header;
mod entry_points;
mod health;
mod open_streams;
mod pipeline;
mod request_bodies;
mod serving;
mod unary;
mod unread;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::DropGuard;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use tower::ServiceExt as _;

use super::*;
use crate::admin::{AdminReply, AdminRequest, RemovalStep};
use crate::clock::BoxFuture;
use crate::clock::paused;
use crate::env::TokioSpawn;
use crate::error::{AdminError, LeaderHint, NotLeader, RequestError};
use crate::lock::{Acquire, Command, Outcome, Request as LockRequest};
use crate::raft::Role;
use crate::server::ConnectionState;
use crate::service::OutcomeCallback;
use crate::status::{NodeInfo, NodeStatus, PartitionStatus};
use crate::types::{
    AcquisitionId, ClusterId, FencingToken, Index, InvalidInput, NodeId, Owner, PartitionId, Resource, Term,
};
use crate::wire::{decode_reply, decode_status, encode_request, pb};
use pb::cluster_service_client::ClusterServiceClient;
use pb::lock_service_client::LockServiceClient;

type Asked = (LockRequest, Duration, OutcomeCallback);

/// Passes every request to the test.
struct Double {
    asked: mpsc::UnboundedSender<Asked>,
    /// Whether the double knows its cluster, which is 5.
    has_map: Arc<AtomicBool>,
    partitions: u32,
    readiness_checks: Arc<AtomicUsize>,
}

impl Double {
    /// For tests in which no request reaches the node.
    fn unused() -> Self {
        Self::new(mpsc::unbounded_channel().0)
    }

    fn new(asked: mpsc::UnboundedSender<Asked>) -> Self {
        let has_map = Arc::new(AtomicBool::new(true));
        Self {
            asked,
            has_map,
            partitions: 1,
            readiness_checks: Arc::default(),
        }
    }
}

impl Backend for Double {
    fn submit_locally(&self, request: LockRequest, timeout: Duration, reply: OutcomeCallback) {
        let _ = self.asked.send((request, timeout, reply));
    }

    fn check_cluster(&self, cluster: ClusterId) -> Result<(), RequestError> {
        match cluster.0 {
            0 | 5 => Ok(()),
            _ if self.cluster().is_none() => Ok(()),
            _ => Err(RequestError::OtherCluster(ClusterId(5))),
        }
    }

    fn check_term(&self, _: &LockRequest, _: Term) -> Result<(), RequestError> {
        Ok(())
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.has_map.load(Ordering::Relaxed).then_some(ClusterId(5))
    }

    fn partitions(&self) -> u32 {
        self.partitions
    }

    fn brief_status(&self) -> NodeStatus {
        self.status()
    }

    fn not_ready(&self) -> Option<String> {
        self.readiness_checks.fetch_add(1, Ordering::Relaxed);
        self.cluster().is_none().then(|| "no cluster".to_owned())
    }

    fn status(&self) -> NodeStatus {
        status()
    }

    fn administer(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReply, AdminError>> {
        let answer = match request {
            AdminRequest::Admit { .. } | AdminRequest::Remove(_, RemovalStep::Watch) => Ok(AdminReply::Begun),
            AdminRequest::Remove(..) | AdminRequest::Status(_) | AdminRequest::Backup(_) => {
                Err(AdminError::NotNow("another change".to_owned()))
            }
            AdminRequest::TransferLeader(_, Some(to)) => Ok(AdminReply::HandingOverTo(to)),
            AdminRequest::TransferLeader(partition, None) => Err(AdminError::NoPartition(partition, 1)),
        };
        Box::pin(async move { answer })
    }
}

fn status() -> NodeStatus {
    let partition = PartitionStatus {
        partition: PartitionId(0),
        role: Role::Leader,
        term: Term(2),
        leader: Some(NodeId(1)),
        last: Index(5),
        commit: Index(5),
        applied: Index(4),
        durable: Index(5),
        base: Index(0),
        membership: Arc::default(),
        followers: Arc::new([]),
        applied_at: None,
        state_bytes: 0,
        pause_ms: 0,
        last_token: 0,
        is_catching_up: false,
    };
    NodeStatus {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: "test".to_owned(),
        cluster_id: ClusterId(5),
        node_id: NodeId(1),
        client_address: "127.0.0.1:2070".to_owned(),
        nodes: vec![NodeInfo {
            node: NodeId(1),
            client_address: "127.0.0.1:2070".to_owned(),
            peer_address: "127.0.0.1:2071".to_owned(),
            priority: 1,
            is_leaving: false,
            ..Default::default()
        }],
        partitions: vec![partition],
        clocks_ahead: Vec::new(),
        ..NodeStatus::default()
    }
}

/// A test double that is served on a socket.
struct Served {
    address: SocketAddr,
    has_map: Arc<AtomicBool>,
    asked: mpsc::UnboundedReceiver<Asked>,
    stop: DropGuard,
    ended: oneshot::Receiver<()>,
}

fn options() -> Options {
    Options {
        open_probes: false,
        any_host: true,
        findings: watch::channel(Findings::default()).1,
        reflection: true,
        streams_max: limits::STREAMS_MAX_DEFAULT,
        exporter: None,
        clock: paused::clock(),
        spawn: Arc::new(TokioSpawn),
        seed: 1,
    }
}

fn all_routes(backend: Double, security: Security, stop: CancellationToken) -> CheckedRoutes {
    let proxy_tasks = Semaphore::new(limits::PROXY_TASKS_MAX).into();
    Port::for_clients(Arc::new(backend), security, options(), &proxy_tasks, stop).guard(routes(&options()))
}

async fn start() -> Served {
    start_with(1).await
}

async fn start_with(partitions: u32) -> Served {
    let (double, asked) = mpsc::unbounded_channel();
    let (end, ended) = oneshot::channel();
    let stopped = CancellationToken::new();
    let stop = stopped.clone().drop_guard();
    let backend = Double {
        partitions,
        ..Double::new(double)
    };
    let has_map = Arc::clone(&backend.has_map);
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.0.local_addr().unwrap();
    let all = all_routes(backend, Security::default(), stopped.clone());
    let task = async move {
        listener
            .serve_routes(bounds(&options(), &Security::default()), partitions, all, stopped)
            .await;
        let _ = end.send(());
    };
    TokioSpawn.spawn("api", Box::pin(task));
    Served {
        address,
        has_map,
        asked,
        stop,
        ended,
    }
}

impl Served {
    async fn client(&self) -> LockServiceClient<Channel> {
        LockServiceClient::connect(format!("http://{}", self.address))
            .await
            .unwrap()
    }

    async fn next(&mut self) -> (LockRequest, OutcomeCallback) {
        let (request, _, reply) = self.asked.recv().await.unwrap();
        (request, reply)
    }

    /// Answers the next request, and returns it.
    async fn answer(&mut self, result: Result<Outcome, RequestError>) -> LockRequest {
        let (request, reply) = self.next().await;
        reply(result);
        request
    }

    /// Checks that the service still works: a new client gets a reply.
    async fn expect_good(&mut self) {
        let mut client = self.client().await;
        let (reply, asked) = tokio::join!(client.get(get("good")), self.answer(Ok(Outcome::LockDoesNotExist)));
        let outcome = reply.unwrap().into_inner().outcome();
        assert_eq!(outcome, pb::Outcome::LockDoesNotExist);
        assert_eq!(asked.resource().unwrap().as_str(), "good");
    }
}

fn get(resource: &str) -> pb::GetRequest {
    pb::GetRequest {
        resource: resource.to_owned(),
    }
}

/// One open pipeline.
struct Line {
    requests: mpsc::UnboundedSender<pb::PipelineRequest>,
    replies: Streaming<pb::PipelineReply>,
}

async fn open(client: &mut LockServiceClient<Channel>) -> Line {
    let (requests, stream) = mpsc::unbounded_channel();
    let replies = client.pipeline(UnboundedReceiverStream::new(stream)).await.unwrap();
    Line {
        requests,
        replies: replies.into_inner(),
    }
}

impl Line {
    fn ask(&self, id: u64, resource: &str) {
        let resource = Resource::new(resource).unwrap();
        let request = LockRequest::Query(crate::lock::Query::Get { resource });
        self.requests.send(encode_request(id, &request, Duration::MAX)).unwrap();
    }

    async fn reply(&mut self) -> (u64, Result<Outcome, RequestError>) {
        let (id, result) = decode_reply(self.replies.message().await.unwrap().unwrap());
        (id, result.unwrap())
    }
}

fn locked(token: u64) -> Outcome {
    Outcome::Locked {
        fencing_token: FencingToken(token),
        expires_in_ms: 900,
        slot: 0,
    }
}

const PIPELINE: &str = "/kapu.v1.LockService/Pipeline";

/// A port without a socket. It runs until the guard is dropped.
fn port_of(double: Double) -> (CheckedRoutes, DropGuard) {
    let stop = CancellationToken::new();
    (all_routes(double, Security::default(), stop.clone()), stop.drop_guard())
}

fn grpc_request(path: &str) -> http::request::Builder {
    http::Request::post(path)
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
}

async fn send(port: &CheckedRoutes, connection: &ConnectionState, path: &str, body: Body) -> http::Response<Body> {
    let request = grpc_request(path).extension(connection.clone());
    port.clone().oneshot(request.body(body).unwrap()).await.unwrap()
}

fn code_of(response: &http::Response<Body>) -> Option<Code> {
    Status::from_header_map(response.headers()).map(|status| status.code())
}

/// `None` if `work` takes longer. Only for tests whose clock is paused.
async fn within<T>(time: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = paused::clock().sleep(time) => None,
    }
}
