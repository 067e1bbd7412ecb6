//! The place where the requests of all protocols enter the node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use tokio::sync::watch;
use tonic::Status;

use super::forced::{Pipelines, Port};
use super::{Backend, Options};
use crate::admin::AdminCaller;
use crate::client::proxy::Proxy;
use crate::client::{CallOptions, Caller, Client, ClientEnv, ClientError};
use crate::clock::{BoxFuture, SystemClock};
use crate::config::CLIENT_ADDRESS_DEFAULT;
use crate::error::{CallError, NotLeader, RequestError};
use crate::lock::{Command, ForcedRelease, Outcome, Request};
use crate::service::OutcomeCallback;
use crate::status::NodeStatus;
use crate::types::{ClusterId, NodeId, PartitionId};
use crate::wire::timeout_for_node;

/// The header or metadata with the cluster that a call is for.
pub const CLUSTER_KEY: &str = "kapu-cluster";
/// The header or metadata with the client address of the leader.
pub const LEADER_KEY: &str = "kapu-leader-address";

const STOPPING: &str = "this node is stopping; repeat the call at another node";

/// The replies of a gRPC stream.
pub type Replies<T> = BoxStream<'static, Result<T, Status>>;

/// What the protocols of one port share.
#[derive(Clone)]
pub struct Entrance {
    pub backend: Arc<dyn Backend>,
    pub pipelines: Arc<Pipelines>,
    pub port: Port,
    pub node: NodeId,
    pub partitions: u32,
    /// Its sender is dropped when the node stops.
    pub running: watch::Receiver<()>,
}

/// An outcome, and where it comes from.
pub struct Answered {
    pub outcome: Outcome,
    /// The client address of the leader, if that is another node.
    pub leader: Option<String>,
}

impl Entrance {
    /// The entrance of the port for clients.
    pub fn new(backend: Arc<dyn Backend>, running: watch::Receiver<()>) -> Self {
        Self {
            node: backend.status().node_id,
            partitions: backend.partitions(),
            backend,
            pipelines: Arc::default(),
            port: Port::Clients,
            running,
        }
    }

    /// Creates a proxy whose requests enter here.
    pub fn proxy(self: &Arc<Self>, options: &Options) -> Proxy {
        let env = ClientEnv {
            caller: Arc::new(OwnNode(Arc::clone(self))),
            clock: Arc::new(SystemClock),
            spawn: Arc::clone(&options.spawn),
            seed: options.seed,
        };
        // Only errors show the endpoint, and the node may advertise an address that is not a valid one.
        let client = Client::new(env.clone(), [self.backend.status().client_address])
            .or_else(|_| Client::new(env, [CLIENT_ADDRESS_DEFAULT]));
        Proxy::new(client.expect("the default is a valid endpoint"), self.partitions)
    }

    /// Checks the cluster of a request that may be forwarded. A node without a cluster refuses it, because the node may
    /// join another cluster before the request is executed.
    pub fn require_cluster(&self, cluster: ClusterId) -> Result<(), RequestError> {
        if self.backend.cluster().is_none() {
            return Err(RequestError::NotLeader(NotLeader {
                partition: PartitionId::default(),
                partitions: self.partitions,
                leader: None,
            }));
        }
        self.backend.check_cluster(cluster)
    }

    /// As [`Backend::submit`]. Notifies all clients of a forced release.
    pub fn submit(&self, request: Request, timeout: Duration, reply: OutcomeCallback) {
        let Some(release) = self.notice_of(&request) else {
            return self.backend.submit(request, timeout, reply);
        };
        let pipelines = Arc::clone(&self.pipelines);
        let notify = move |result| {
            pipelines.notify_if_gone(&release, &result);
            reply(result);
        };
        self.backend.submit(request, timeout, Box::new(notify));
    }

    /// As [`Backend::request`]. Notifies all clients of a forced release.
    pub async fn request(&self, request: Request, timeout: Duration) -> Result<Answered, RequestError> {
        let (notice, partition) = (self.notice_of(&request), request.partition(self.partitions));
        let result = self.backend.request(request, timeout).await;
        if let Some(release) = notice {
            self.pipelines.notify_if_gone(&release, &result);
        }
        Ok(Answered {
            outcome: result?,
            leader: self.backend.leader_address(partition),
        })
    }

    /// What clients must know if this request succeeds.
    fn notice_of(&self, request: &Request) -> Option<ForcedRelease> {
        let Request::Command(Command::ForceRelease {
            resource,
            fencing_token,
            ..
        }) = request
        else {
            return None;
        };
        Some(ForcedRelease {
            cluster: self.backend.cluster()?,
            resource: resource.clone(),
            fencing_token: *fencing_token,
        })
    }

    /// Completes when the node stops.
    pub fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut running = self.running.clone();
        async move { drop(running.changed().await) }
    }

    /// Ends a call that waits with an error when the node stops.
    pub async fn until_stopped<T>(&self, call: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
        tokio::select! {
            biased;
            result = call => result,
            () = self.stopped() => Err(ClientError::Unknown { last: STOPPING.to_owned() }),
        }
    }

    /// Ends a gRPC stream with an error when the node stops.
    pub fn replies<T: Send + 'static>(
        &self,
        replies: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> Replies<T> {
        let running = self.running.clone();
        let error = std::iter::once_with(move || {
            running
                .has_changed()
                .is_err()
                .then(|| Err(Status::unavailable(STOPPING)))
        });
        replies
            .take_until(self.stopped())
            .chain(stream::iter(error.flatten()))
            .boxed()
    }
}

/// The transport of the client in [`Entrance::proxy`]. Its only endpoint is this node, which forwards the requests.
struct OwnNode(Arc<Entrance>);

impl AdminCaller for OwnNode {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let mut status = self.0.backend.status();
        status.nodes.clear();
        Box::pin(async { Ok(status) })
    }
}

impl Caller for OwnNode {
    fn call(
        &self,
        _: &str,
        _: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let entrance = Arc::clone(&self.0);
        Box::pin(async move { Ok(entrance.request(request, timeout_for_node(timeout)).await?.outcome) })
    }
}
