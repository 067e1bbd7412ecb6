//! The client side: each attempt is one request datagram and at most one reply datagram.
//!
//! It connects once to each process of a node. Only a failure to connect proves that the request was not sent. Nothing
//! is sent twice.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kapu::admin::AdminCaller;
use kapu::client::{CallOptions, Caller};
use kapu::clock::{BoxFuture, Clock};
use kapu::env::Spawn;
use kapu::error::CallError;
use kapu::lock::{Outcome, Request};
use kapu::status::NodeStatus;
use kapu::wire::{decode_reply, decode_status, encode_request, pb};
use prost::Message;
use tokio::sync::oneshot;

use super::frame::{Frame, Kind};
use crate::world::links::Port;
use crate::world::network::CLIENT_PORT;

/// Sends the requests of one client.
pub struct SimCaller(Arc<Shared>);

struct Shared {
    port: Port,
    clock: Arc<dyn Clock>,
    /// Whether the endpoints are the peer addresses of nodes.
    is_between_nodes: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_id: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Frame>>,
    sessions: BTreeMap<SocketAddr, u64>,
}

impl SimCaller {
    /// A caller on `port`. Starts a task that receives the replies.
    #[must_use]
    pub fn new(port: Port, clock: Arc<dyn Clock>, spawn: &dyn Spawn) -> Self {
        Self::start(port, clock, spawn, false)
    }

    /// The same for the requests that a node forwards to the peer addresses of other nodes. In the simulation, these
    /// serve them at their client addresses.
    #[must_use]
    pub fn between_nodes(port: Port, clock: Arc<dyn Clock>, spawn: &dyn Spawn) -> Self {
        Self::start(port, clock, spawn, true)
    }

    fn start(port: Port, clock: Arc<dyn Clock>, spawn: &dyn Spawn, is_between_nodes: bool) -> Self {
        let shared = Arc::new(Shared {
            port,
            clock,
            is_between_nodes,
            // The next process of a node has the same port, and must not use the same ids.
            state: Mutex::new(State {
                last_id: if is_between_nodes { crate::world::true_ns() } else { 0 },
                ..State::default()
            }),
        });
        spawn.spawn("client receive", Box::pin(receive(Arc::clone(&shared))));
        Self(shared)
    }
}

impl AdminCaller for SimCaller {
    fn status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let (shared, endpoint) = (Arc::clone(&self.0), endpoint.to_owned());
        let timer = shared.clock.sleep(timeout);
        Box::pin(async move {
            tokio::select! {
                biased;
                result = shared.status(&endpoint) => result,
                () = timer => Err(lost(&endpoint, "no answer in time")),
            }
        })
    }
}

impl Caller for SimCaller {
    fn call(
        &self,
        endpoint: &str,
        options: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let (shared, endpoint) = (Arc::clone(&self.0), endpoint.to_owned());
        let timer = shared.clock.sleep(timeout);
        Box::pin(async move {
            let has_left = AtomicBool::new(false);
            tokio::select! {
                biased;
                result = shared.call(&endpoint, (options, &request), timeout, &has_left) => result,
                () = timer => Err(timed_out(&endpoint, &has_left)),
            }
        })
    }
}

impl Shared {
    async fn call(
        &self,
        endpoint: &str,
        (options, request): (CallOptions, &Request),
        timeout: Duration,
        has_left: &AtomicBool,
    ) -> Result<Outcome, CallError> {
        let deadline = self.clock.now() + timeout;
        let to = self.parse(endpoint)?;
        let session = self.connect(to).await.ok_or_else(|| refused(endpoint))?;
        let id = self.next_id();
        has_left.store(true, Ordering::Relaxed);
        let request = pb::PipelineRequest {
            cluster_id: options.cluster.0,
            forward: options.forward,
            term: options.term.0,
            ..encode_request(id, request, deadline.saturating_sub(self.clock.now()))
        };
        let body = request.encode_to_vec().into();
        let reply = self.exchange(to, (Kind::Request, session, id), body).await;
        if reply.kind != Kind::Reply {
            self.state().sessions.remove(&to);
            return Err(lost(endpoint, "the connection was reset"));
        }
        let malformed = |_| lost(endpoint, "the answer is malformed");
        let reply = pb::PipelineReply::decode(reply.body).map_err(malformed)?;
        match decode_reply(reply) {
            (answered, Ok(result)) if answered == id => result.map_err(CallError::from),
            _ => Err(lost(endpoint, "the answer is malformed")),
        }
    }

    async fn status(&self, endpoint: &str) -> Result<NodeStatus, CallError> {
        let to = self.parse(endpoint)?;
        if self.port.is_refused(to) {
            return Err(refused(endpoint));
        }
        let id = self.next_id();
        let reply = self.exchange(to, (Kind::AskStatus, 0, id), Bytes::new()).await;
        let status = pb::StatusReply::decode(reply.body).ok();
        let status = status.and_then(|status| decode_status(status).ok());
        status.ok_or_else(|| lost(endpoint, "the answer is malformed"))
    }

    /// The session of the node at `to`. Requests one if none is known. `None` if the node refuses connections.
    async fn connect(&self, to: SocketAddr) -> Option<u64> {
        let known = self.state().sessions.get(&to).copied();
        if known.is_some() || self.port.is_refused(to) {
            return known;
        }
        let id = self.next_id();
        let welcome = self.exchange(to, (Kind::Hello, 0, id), Bytes::new()).await;
        self.state().sessions.insert(to, welcome.session);
        Some(welcome.session)
    }

    /// Sends one datagram and waits for the answer, without a timeout.
    async fn exchange(&self, to: SocketAddr, (kind, session, id): (Kind, u64, u64), body: Bytes) -> Frame {
        let (answer, answered) = oneshot::channel();
        self.state().waiting.insert(id, answer);
        let _waiting = Waiting { shared: self, id };
        let frame = Frame {
            kind,
            session,
            id,
            body,
        };
        self.port.send(to, frame.encode());
        match answered.await {
            Ok(frame) => frame,
            Err(_) => std::future::pending().await,
        }
    }

    fn parse(&self, endpoint: &str) -> Result<SocketAddr, CallError> {
        let mut address = parse(endpoint)?;
        if self.is_between_nodes {
            address.set_port(CLIENT_PORT);
        }
        Ok(address)
    }

    fn next_id(&self) -> u64 {
        let mut state = self.state();
        state.last_id += 1;
        state.last_id
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes a pending exchange when its future is dropped.
struct Waiting<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.shared.state().waiting.remove(&self.id);
    }
}

/// Passes each answer to the exchange that waits for it. Duplicated answers are dropped.
async fn receive(shared: Arc<Shared>) {
    loop {
        let (_, bytes) = shared.port.recv().await;
        let Some(frame) = Frame::decode(&bytes) else { continue };
        let waiting = shared.state().waiting.remove(&frame.id);
        if let Some(answer) = waiting {
            // The receiver may have been dropped in the meantime.
            let _ = answer.send(frame);
        }
    }
}

fn parse(endpoint: &str) -> Result<SocketAddr, CallError> {
    endpoint.parse().map_err(|_| CallError::Unreachable {
        endpoint: endpoint.to_owned(),
        reason: "this is no address".to_owned(),
    })
}

/// The outcome is definite only if the request was never sent.
fn timed_out(endpoint: &str, has_left: &AtomicBool) -> CallError {
    if has_left.load(Ordering::Relaxed) {
        return lost(endpoint, "no answer in time");
    }
    refused(endpoint)
}

fn refused(endpoint: &str) -> CallError {
    let (endpoint, reason) = (endpoint.to_owned(), "it accepts no connections".to_owned());
    CallError::Unreachable { endpoint, reason }
}

fn lost(endpoint: &str, reason: &str) -> CallError {
    let (endpoint, reason) = (endpoint.to_owned(), reason.to_owned());
    CallError::Lost { endpoint, reason }
}
