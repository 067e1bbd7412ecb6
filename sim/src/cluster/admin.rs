//! Administration calls of an operator or of a joining node.
//!
//! They use real clients of the library, with a caller that goes directly to the node.
//!
//! In production these are rare single gRPC calls, and their latency does not matter. So a call reaches the node's
//! handle in one step, after a short delay, if the link is not cut and the node runs. Request and reply may both be
//! lost. The wire format has its own tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kapu::admin::{AdminCaller, AdminReply, AdminRequest, Administrator};
use kapu::clock::{BoxFuture, Clock};
use kapu::error::{AdminError, CallError};
use kapu::status::NodeStatus;
use kapu::types::ClusterId;

use super::Cluster;
use crate::world::clock::SimClock;
use crate::world::links::Place;
use crate::world::network::{CLIENT_PORT, node_address};
use crate::world::true_sleep;

/// The delay of a call in each direction.
const WAY: Duration = Duration::from_millis(1);
/// The operator's machine. No fault cuts its links.
const OPERATOR: Place = Place::Client(1_000);

/// Carries administration calls from one machine.
struct Links {
    cluster: Cluster,
    place: Place,
    clock: Arc<dyn Clock>,
}

type Wrap = fn(Arc<dyn AdminCaller>) -> Arc<dyn AdminCaller>;

impl Cluster {
    /// The client library on the operator's machine, which has an exact clock.
    pub(super) fn operator(&self) -> Administrator {
        self.operator_through(|links| links)
    }

    /// The same, but its calls pass through another caller.
    pub(super) fn operator_through(&self, wrap: Wrap) -> Administrator {
        self.administrator(OPERATOR, Arc::new(SimClock::new(Duration::ZERO, 0)), wrap)
    }

    /// The client library on the machine of a joining node.
    pub(super) fn newcomer(&self, node: u64) -> Administrator {
        let machine = self.machine(node);
        self.administrator(machine.place(), Arc::new(machine.clock.clone()), |links| links)
    }

    fn administrator(&self, place: Place, clock: Arc<dyn Clock>, wrap: Wrap) -> Administrator {
        let links = Links {
            cluster: self.clone(),
            place,
            clock: Arc::clone(&clock),
        };
        Administrator::new(wrap(Arc::new(links)), clock, self.endpoints()).of_cluster(self.id())
    }

    /// The node with this client address.
    fn node_at(&self, endpoint: &str) -> Option<u64> {
        let at: SocketAddr = endpoint.parse().ok()?;
        self.nodes().find(|node| node_address(*node, CLIENT_PORT) == at)
    }

    /// Delays a call, or never returns if the link is cut.
    async fn pass(&self, from: Place, to: Place) {
        true_sleep(WAY).await;
        if self.links().is_cut(from, to) {
            std::future::pending::<()>().await;
        }
    }
}

impl Links {
    /// Makes one call.
    async fn ask(cluster: Cluster, place: Place, node: u64, request: AdminRequest) -> Result<AdminReply, AdminError> {
        let own = Place::Node(node);
        cluster.pass(place, own).await;
        let Some(handle) = cluster.handle(node) else {
            return Err(AdminError::Unreachable(format!("node {node} does not listen")));
        };
        let answer = handle.administer(request).await;
        cluster.pass(own, place).await;
        answer
    }
}

impl AdminCaller for Links {
    fn administer(
        &self,
        endpoint: &str,
        _: ClusterId,
        request: AdminRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        let Some(node) = self.cluster.node_at(endpoint) else {
            let why = AdminError::Unreachable(format!("no node has the address {endpoint}"));
            return Box::pin(async move { Err(why) });
        };
        let timer = self.clock.sleep(timeout);
        let asked = Self::ask(self.cluster.clone(), self.place, node, request);
        Box::pin(async move {
            tokio::select! {
                biased;
                answer = asked => answer,
                () = timer => Err(AdminError::Unknown("timeout".to_owned())),
            }
        })
    }

    fn status(&self, endpoint: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let (endpoint, reason) = (endpoint.to_owned(), "the operator requests no status".to_owned());
        Box::pin(async move { Err(CallError::Unreachable { endpoint, reason }) })
    }
}
