//! The connection to one endpoint: one stream for new calls, and one attempt to connect at a time.
//!
//! All calls that wait for the same connection attempt get its error, and so do calls in the next moment: otherwise
//! each call would try to reach a node that is down. After a stream breaks, only the next call connects again.
//!
//! An attempt outlives its calls. If thousands of clients connect at once, a TLS handshake takes longer than a call
//! waits; if they all started again, none would ever complete.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::Uri;
use http::uri::PathAndQuery;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::pipeline::{Calls, NoReply, Outgoing, Pipeline, SendPermit, Sent};
use super::{GrpcCaller, Listeners, Target};
use crate::client::CallOptions;
use crate::clock::{BoxFuture, Clock};
use crate::env::Spawn;
use crate::error::{CallError, Denied, RequestError};
use crate::limits;
use crate::lock::{Outcome, Request};
use crate::security::channel::{self, Channel};
use crate::security::{Credentials, Destination, Resolver, TlsFailure};
use crate::status::NodeStatus;
use crate::wire::{self, pb};
use pb::cluster_service_client::ClusterServiceClient;
use pb::lock_service_client::LockServiceClient;

/// How long calls get the error of a failed connection attempt instead of a new attempt.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
/// A stream that still works is replaced at most once in this time.
const REPLACE_INTERVAL: Duration = Duration::from_secs(1);
/// After this time without data, a client sends a keep-alive ping.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Without a reply to the ping within this time, the connection is closed.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Flow control window: room for thousands of replies while this process is busy.
const WINDOW_BYTES: u32 = 8 * 1024 * 1024;

const NOT_GRPC: &str = "its reply is not gRPC. If it is a load balancer, it may have no node that passes the health \
                        check. Otherwise check the address";

const TASK_DROPPED: &str = "the attempt to connect was aborted; this process may be at its limit of threads";

const SLOW_DNS: &str = "the DNS lookup of its name has not ended yet; check the name servers";

/// The connection to one endpoint, open or not.
pub struct Connection {
    endpoint: String,
    target: Target,
    credentials: Credentials,
    clock: Arc<dyn Clock>,
    spawn: Arc<dyn Spawn>,
    listeners: Arc<Listeners>,
    resolver: Resolver,
    live: Mutex<Option<Arc<Pipeline>>>,
    last_attempt: Mutex<Option<Attempt>>,
    last_reconnect: Mutex<Option<Duration>>,
    was_open: AtomicBool,
}

/// An attempt to connect, which runs in its own task.
#[derive(Clone)]
struct Attempt {
    began: Duration,
    end: watch::Receiver<Option<Ended>>,
}

struct Ended {
    at: Duration,
    result: Result<(), CallError>,
}

impl Attempt {
    fn is_over(&self, now: Duration) -> bool {
        match &*self.end.borrow() {
            Some(ended) => ended.result.is_ok() || now >= ended.at + RECONNECT_PAUSE,
            None => is_dropped(&self.end) && now >= self.began + RECONNECT_PAUSE,
        }
    }
}

/// Whether the task of an attempt is gone. tokio panics in it if it cannot start a thread for the DNS lookup.
fn is_dropped(end: &watch::Receiver<Option<Ended>>) -> bool {
    end.has_changed().is_err()
}

impl Connection {
    /// A connection of `caller` to an endpoint, not open yet.
    pub fn new(endpoint: &str, caller: &GrpcCaller) -> Self {
        Self {
            endpoint: endpoint.to_owned(),
            target: caller.target,
            credentials: caller.credentials.clone(),
            clock: Arc::clone(&caller.clock),
            spawn: Arc::clone(&caller.spawn),
            listeners: Arc::clone(&caller.listeners),
            resolver: Resolver::default(),
            live: Mutex::default(),
            last_attempt: Mutex::default(),
            last_reconnect: Mutex::default(),
            was_open: AtomicBool::new(false),
        }
    }

    /// Makes one attempt that ends when `timer` completes, at `deadline`.
    ///
    /// # Errors
    /// [`CallError::Lost`] if the node may have read the request. If it was not sent: [`CallError::Unreachable`] or
    /// [`CallError::Tls`] without a stream, or [`CallError::QueueFull`] at the timeout.
    pub fn call(
        self: Arc<Self>,
        options: CallOptions,
        request: Request,
        deadline: Duration,
        mut timer: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        Box::pin(async move {
            // The future that waits is boxed: it is large and rarely needed.
            let (pipeline, permit) = match self
                .live()
                .and_then(|live| live.try_reserve().map(|permit| (live, permit)))
            {
                Some(ready) => ready,
                None => Box::pin(self.wait_for_room(&mut timer)).await?,
            };
            let mut call = pipeline
                .send(permit, (options, request), deadline)
                .map_err(|reason| self.unreachable(reason))?;
            let answer = tokio::select! {
                biased;
                answer = call.answer() => answer,
                () = &mut timer => match call.give_up() {
                    Sent::Yes => return Err(self.lost("no reply within the timeout".to_owned())),
                    Sent::No => return Err(self.queue_full()),
                },
            };
            let result = answer.map_err(|NoReply { sent, reason }| match sent {
                Sent::Yes => self.lost(reason),
                Sent::No => self.unreachable(reason),
            })?;
            match result {
                Err(RequestError::Denied(Denied::Unauthenticated(reason))) => Err(self.refused(&pipeline, reason)),
                result => Ok(result?),
            }
        })
    }

    /// Waits for an open stream, and for room in its send queue.
    async fn wait_for_room(
        self: &Arc<Self>,
        timer: &mut BoxFuture<'static, ()>,
    ) -> Result<(Arc<Pipeline>, SendPermit), CallError> {
        let pipeline = tokio::select! {
            biased;
            pipeline = self.pipeline() => pipeline?,
            () = &mut *timer => return Err(self.unreachable(self.timeout_reason("the timeout ended before a connection was open"))),
        };
        let permit = tokio::select! {
            biased;
            permit = pipeline.reserve() => permit.map_err(|reason| self.unreachable(reason))?,
            () = timer => return Err(self.queue_full()),
        };
        Ok((pipeline, permit))
    }

    /// Requests the status of the node until `timer` completes.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn status(self: &Arc<Self>, brief: bool, timer: BoxFuture<'static, ()>) -> Result<NodeStatus, CallError> {
        let ask = async {
            let pipeline = self.pipeline_despite_slow_dns().await?;
            let request = pb::StatusRequest {
                brief,
                ..Default::default()
            };
            let reply = self.ask_status(&pipeline, request).await;
            reply.map_err(|status| match status.code() {
                Code::Unauthenticated => self.refused(&pipeline, status.message().to_owned()),
                _ => self.lost(status.message().to_owned()),
            })
        };
        tokio::select! {
            biased;
            status = ask => status,
            () = timer => Err(self.lost(self.timeout_reason("no reply within the timeout"))),
        }
    }

    /// Requests the status. The generated client would allocate gigabytes for a reply with millions of partitions.
    pub(super) async fn ask_status(
        &self,
        pipeline: &Pipeline,
        request: pb::StatusRequest,
    ) -> Result<NodeStatus, Status> {
        let mut grpc = Grpc::with_origin(pipeline.channel().clone(), self.target.origin())
            .max_decoding_message_size(limits::STATUS_BYTES_MAX);
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::unknown(error.to_string()))?;
        let path = PathAndQuery::from_static("/kapu.v1.ClusterService/Status");
        let request = tonic::Request::new(request.encode_to_vec().into());
        let reply = grpc.unary(request, path, wire::RawCodec).await?;
        wire::decode_status_bytes(reply.get_ref()).map_err(|error| Status::internal(error.to_string()))
    }

    /// The client of the other administration calls, on the connection of `pipeline`. Their largest reply is a part of
    /// a backup, which has as many rows as a frame of a snapshot.
    pub(super) fn cluster_client(&self, pipeline: &Pipeline) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::with_origin(pipeline.channel().clone(), self.target.origin())
            .max_decoding_message_size(limits::FRAME_BYTES_MAX)
    }

    /// The open stream; opens one if there is none.
    pub(super) async fn pipeline(self: &Arc<Self>) -> Result<Arc<Pipeline>, CallError> {
        let Attempt { began, mut end } = {
            let mut last = self.last_attempt.lock().unwrap_or_else(PoisonError::into_inner);
            last.take_if(|last| last.is_over(self.clock.now()));
            if let Some(live) = self.live() {
                return Ok(live);
            }
            last.get_or_insert_with(|| self.start_attempt()).clone()
        };
        // After this time, calls go to other nodes.
        let left = (began + 2 * limits::CONNECT_TIMEOUT).saturating_sub(self.clock.now());
        tokio::select! {
            biased;
            _ = end.wait_for(Option::is_some) => {}
            () = self.clock.sleep(left) => {}
        }
        self.live()
            .ok_or_else(|| match end.borrow().as_ref().map(|ended| &ended.result) {
                Some(Err(error)) => error.clone(),
                Some(Ok(())) => self.unreachable("it has closed the connection".to_owned()),
                None if is_dropped(&end) => self.unreachable(TASK_DROPPED.to_owned()),
                None => self.unreachable(self.timeout_reason("it does not answer")),
            })
    }

    /// Like [`Self::pipeline`], but waits for a slow DNS lookup. For status requests, which cannot go to another node.
    async fn pipeline_despite_slow_dns(self: &Arc<Self>) -> Result<Arc<Pipeline>, CallError> {
        let result = self.pipeline().await;
        if result.is_ok() || !self.resolver.waits_for_dns() {
            return result;
        }
        let attempt = self.last_attempt.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(mut attempt) = attempt {
            // This fails if the task of the attempt is gone. The call below reports that.
            let _ = attempt.end.wait_for(Option::is_some).await;
        }
        self.pipeline().await
    }

    fn start_attempt(self: &Arc<Self>) -> Attempt {
        let (this, (ended, end)) = (Arc::clone(self), watch::channel(None));
        let attempt = async move {
            let result = this.open().await.map(|pipeline| {
                *this.live.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(pipeline));
            });
            ended.send_replace(Some(Ended {
                at: this.clock.now(),
                result,
            }));
        };
        self.spawn.spawn("client connect", Box::pin(attempt));
        Attempt {
            began: self.clock.now(),
            end,
        }
    }

    /// Opens a new stream in the background. Calls use the old one until that succeeds; it closes after its last call.
    pub fn reconnect(self: &Arc<Self>) {
        let now = self.clock.now();
        let mut attempt = self.last_attempt.lock().unwrap_or_else(PoisonError::into_inner);
        let mut last = self.last_reconnect.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|last| now >= last + REPLACE_INTERVAL);
        if is_due && attempt.as_ref().is_none_or(|attempt| attempt.is_over(now)) {
            (*attempt, *last) = (Some(self.start_attempt()), Some(now));
        }
    }

    fn live(&self) -> Option<Arc<Pipeline>> {
        let mut live = self.live.lock().unwrap_or_else(PoisonError::into_inner);
        live.take_if(|pipeline| pipeline.is_broken());
        live.clone()
    }

    /// The number of calls that wait for a reply on the open stream.
    #[cfg(test)]
    pub fn waiting(&self) -> usize {
        self.live().map_or(0, |pipeline| pipeline.waiting())
    }

    async fn open(&self) -> Result<Pipeline, CallError> {
        let to = self.resolver.resolve(&self.endpoint, &*self.clock).await;
        let mut to = to.map_err(|error| self.unreachable(error.to_string()))?;
        // Earlier connections continue beside later ones, because all nodes may be slow.
        let mut opening = FuturesUnordered::from_iter([self.open_at(to.clone())]);
        let (mut pause, mut first_error) = (self.clock.sleep(limits::NEXT_ADDRESS_AFTER), None);
        loop {
            let may_add = to.second_was_never_first && opening.len() < limits::ADDRESSES_AT_ONCE_MAX;
            tokio::select! {
                biased;
                Some(opened) = opening.next() => match opened {
                    Ok(pipeline) => return Ok(pipeline),
                    Err(error) if opening.is_empty() => return Err(first_error.unwrap_or(error)),
                    Err(error) => first_error = first_error.or(Some(error)),
                },
                () = &mut pause, if may_add => {
                    to = self.resolver.reorder(to);
                    opening.push(self.open_at(to.clone()));
                    pause = self.clock.sleep(limits::NEXT_ADDRESS_AFTER);
                }
            }
        }
    }

    /// The timeout is for the connection and the stream together: a suspended node accepts connections but sends
    /// nothing.
    async fn open_at(&self, to: Destination) -> Result<Pipeline, CallError> {
        let timeout = match (&self.credentials.tls, self.target) {
            (Some(_), Target::ClientPort) => limits::CLIENT_HANDSHAKE_TIMEOUT,
            (Some(_), Target::PeerPort) => limits::PEER_HANDSHAKE_TIMEOUT,
            (None, _) => limits::CONNECT_TIMEOUT,
        };
        let failure = TlsFailure::default();
        let pipeline = tokio::select! {
            biased;
            pipeline = self.connect(to, &failure) => pipeline,
            () = self.clock.sleep(timeout) => Err(Status::unavailable("it does not answer")),
        };
        let was_open = self.was_open.fetch_or(pipeline.is_ok(), Ordering::Relaxed);
        pipeline.map_err(|status| match (failure.get(), status.code()) {
            // Our settings were right before. So the other side has a fault, which its operator can repair.
            (Some(reason), _) if was_open && !failure.is_refusal() => {
                self.unreachable(format!("TLS has worked before, but now fails: {reason}"))
            }
            (Some(reason), _) => CallError::Tls {
                endpoint: self.endpoint.clone(),
                reason: reason.to_owned(),
            },
            (None, Code::Unauthenticated) => unauthenticated(status.message().to_owned()),
            (None, _) => self.unreachable(status.message().to_owned()),
        })
    }

    async fn connect(&self, to: Destination, failure: &TlsFailure) -> Result<Pipeline, Status> {
        let configure = |endpoint| self.target.configure(endpoint);
        let channel = channel::connect(to, &self.credentials, failure, configure)
            .await
            .map_err(Status::unavailable)?;
        let (writer, requests) = mpsc::channel(limits::PIPELINE_REQUESTS_MAX);
        let client = LockServiceClient::with_origin(channel.clone(), self.target.origin());
        let mut client = client.max_decoding_message_size(limits::REPLY_BYTES_MAX);
        let calls = Arc::new(Calls::default());
        let outgoing = Outgoing::new(requests, Arc::clone(&calls), Arc::clone(&self.clock), self.target);
        let (headers, replies, _) = client.pipeline(outgoing).await?.into_parts();
        // tonic does not check this. Requests that go into such a stream would have an unknown result.
        let content_type = headers.get("content-type");
        if !content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
            return Err(Status::unavailable(NOT_GRPC));
        }
        if self.target == Target::PeerPort {
            calls.begin_stream_time(self.clock.now_with_suspend());
        }
        let reader = Arc::clone(&calls).read(replies, Arc::clone(&self.listeners), Arc::clone(&self.clock));
        self.spawn.spawn("client replies", Box::pin(reader));
        Ok(Pipeline::new(channel, writer, calls))
    }

    /// Forgets a stream whose credentials the node does not accept any more. The files may have new ones.
    fn refused(&self, pipeline: &Arc<Pipeline>, reason: String) -> CallError {
        let mut live = self.live.lock().unwrap_or_else(PoisonError::into_inner);
        live.take_if(|live| Arc::ptr_eq(live, pipeline));
        unauthenticated(reason)
    }

    /// Names DNS if the connection still waits for it.
    pub(super) fn timeout_reason(&self, default: &str) -> String {
        let is_dns = self.resolver.waits_for_dns() && self.live().is_none();
        if is_dns { SLOW_DNS } else { default }.to_owned()
    }

    fn unreachable(&self, reason: String) -> CallError {
        let endpoint = self.endpoint.clone();
        CallError::Unreachable { endpoint, reason }
    }

    fn queue_full(&self) -> CallError {
        let endpoint = self.endpoint.clone();
        CallError::QueueFull { endpoint }
    }

    fn lost(&self, reason: String) -> CallError {
        let endpoint = self.endpoint.clone();
        CallError::Lost { endpoint, reason }
    }
}

fn unauthenticated(reason: String) -> CallError {
    RequestError::from(Denied::Unauthenticated(reason)).into()
}

impl Target {
    fn origin(self) -> Uri {
        match self {
            Self::ClientPort => Uri::default(),
            Self::PeerPort => Uri::from_static(wire::FORWARDED_PATH),
        }
    }

    /// A client tries another node if an attempt takes too long. A forwarder has only one connection to the leader, so
    /// it must notice sooner that this one is dead.
    fn configure(self, endpoint: Endpoint) -> Endpoint {
        let (interval, timeout) = match self {
            Self::ClientPort => (KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT),
            Self::PeerPort => (limits::FORWARD_PING_INTERVAL, limits::FORWARD_PING_TIMEOUT),
        };
        endpoint
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .http2_keep_alive_interval(interval)
            .keep_alive_timeout(timeout)
            .keep_alive_while_idle(true)
    }
}
