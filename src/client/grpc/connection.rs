//! The connection to one endpoint: at most one open stream, and one attempt to connect at a time.
//!
//! All calls that wait for the same connection attempt get its error, and so do calls in the next moment: otherwise
//! each call would try to reach a node that is down. There is no reconnect in the background; the next call connects.

use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::Uri;
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tonic::transport::{Channel, Endpoint};

use super::Listeners;
use super::pipeline::{Calls, Outgoing, Pipeline, Sent};
use crate::client::CallOptions;
use crate::clock::{BoxFuture, Clock};
use crate::env::Spawn;
use crate::error::CallError;
use crate::limits;
use crate::lock::{Outcome, Request};
use crate::status::NodeStatus;
use crate::wire::{self, pb};
use pb::cluster_service_client::ClusterServiceClient;
use pb::lock_service_client::LockServiceClient;

/// Timeout for the connection and the stream together: a suspended node accepts connections but sends nothing.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long calls get the error of a failed connection attempt instead of a new attempt.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
/// After this time without data, a keep-alive ping is sent.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Without a reply to the ping within this time, the connection is closed.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Flow control window: room for thousands of replies while this process is busy.
const WINDOW_BYTES: u32 = 8 * 1024 * 1024;

/// The connection to one endpoint, open or not.
pub struct Connection {
    endpoint: String,
    origin: Uri,
    clock: Arc<dyn Clock>,
    spawn: Arc<dyn Spawn>,
    listeners: Arc<Listeners>,
    live: Mutex<Option<Arc<Pipeline>>>,
    /// Locked while connecting; contains the last attempt that failed.
    connecting: AsyncMutex<Option<Failed>>,
}

struct Failed {
    at: Duration,
    reason: String,
}

impl Connection {
    /// A connection to an endpoint, not open yet. The paths of its requests begin with that of `origin`.
    pub fn new(
        (endpoint, origin): (&str, Uri),
        clock: Arc<dyn Clock>,
        spawn: Arc<dyn Spawn>,
        listeners: Arc<Listeners>,
    ) -> Self {
        let endpoint = endpoint.to_owned();
        Self {
            endpoint,
            origin,
            clock,
            spawn,
            listeners,
            live: Mutex::default(),
            connecting: AsyncMutex::default(),
        }
    }

    /// Makes one attempt that ends when `timer` completes, at `deadline`.
    ///
    /// # Errors
    /// [`CallError::Unreachable`] if no stream could be opened, [`CallError::QueueFull`] if the request was still in
    /// the queue, [`CallError::Lost`] if the request was sent.
    pub async fn call(
        &self,
        request: (CallOptions, Request),
        deadline: Duration,
        mut timer: BoxFuture<'static, ()>,
    ) -> Result<Outcome, CallError> {
        let pipeline = tokio::select! {
            biased;
            pipeline = self.pipeline() => pipeline.map_err(|reason| self.unreachable(reason))?,
            () = &mut timer => return Err(self.unreachable("the timeout ended before a connection was open".to_owned())),
        };
        let mut call = tokio::select! {
            biased;
            call = pipeline.send(request, deadline) => call.map_err(|reason| self.unreachable(reason))?,
            () = &mut timer => return Err(self.queue_full()),
        };
        let answer = tokio::select! {
            biased;
            answer = call.answer() => answer,
            () = &mut timer => match call.give_up() {
                Sent::Yes => Err("no reply within the timeout".to_owned()),
                Sent::No => return Err(self.queue_full()),
            },
        };
        answer.map_err(|reason| self.lost(reason))?.map_err(CallError::Request)
    }

    /// Requests the status of the node until `timer` completes.
    ///
    /// # Errors
    /// [`CallError::Unreachable`] or [`CallError::Lost`].
    pub async fn status(&self, timer: BoxFuture<'static, ()>) -> Result<NodeStatus, CallError> {
        let ask = async {
            let pipeline = self.pipeline().await.map_err(|reason| self.unreachable(reason))?;
            let mut client = self
                .cluster_client(&pipeline)
                .max_decoding_message_size(limits::STATUS_BYTES_MAX);
            let reply = client.status(pb::StatusRequest::default()).await;
            let reply = reply.map_err(|status| self.lost(status.message().to_owned()))?;
            wire::decode_status(reply.into_inner()).map_err(|error| self.lost(error.to_string()))
        };
        tokio::select! {
            biased;
            status = ask => status,
            () = timer => Err(self.lost("no reply within the timeout".to_owned())),
        }
    }

    /// The client of the administration calls, on the connection of `pipeline`.
    pub(super) fn cluster_client(&self, pipeline: &Pipeline) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::with_origin(pipeline.channel().clone(), self.origin.clone())
    }

    /// The open stream; opens one if there is none. The error is a text for users.
    pub(super) async fn pipeline(&self) -> Result<Arc<Pipeline>, String> {
        if let Some(live) = self.live() {
            return Ok(live);
        }
        let mut failed = self.connecting.lock().await;
        if let Some(live) = self.live() {
            return Ok(live);
        }
        if let Some(failed) = &*failed
            && self.clock.now() < failed.at + RECONNECT_PAUSE
        {
            return Err(failed.reason.clone());
        }
        // Boxed, because it is large and rarely needed, and each request would contain it otherwise.
        match Box::pin(self.open()).await {
            Ok(pipeline) => {
                let pipeline = Arc::new(pipeline);
                *self.live.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&pipeline));
                Ok(pipeline)
            }
            Err(reason) => {
                let at = self.clock.now();
                *failed = Some(Failed {
                    at,
                    reason: reason.clone(),
                });
                Err(reason)
            }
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

    async fn open(&self) -> Result<Pipeline, String> {
        tokio::select! {
            biased;
            pipeline = self.connect() => pipeline,
            () = self.clock.sleep(CONNECT_TIMEOUT) => Err("it does not answer".to_owned()),
        }
    }

    async fn connect(&self) -> Result<Pipeline, String> {
        let channel = connect_channel(&self.endpoint)
            .await
            .map_err(|error| innermost_text(&error))?;
        let (writer, requests) = mpsc::channel(limits::PIPELINE_REQUESTS_MAX);
        let client = LockServiceClient::with_origin(channel.clone(), self.origin.clone());
        let mut client = client.max_decoding_message_size(limits::REPLY_BYTES_MAX);
        let calls = Arc::new(Calls::default());
        let outgoing = Outgoing::new(requests, Arc::clone(&calls), Arc::clone(&self.clock));
        let replies = client.pipeline(outgoing).await;
        let replies = replies.map_err(|status| status.message().to_owned())?.into_inner();
        self.spawn.spawn(
            "client replies",
            Box::pin(Arc::clone(&calls).read(replies, Arc::clone(&self.listeners))),
        );
        Ok(Pipeline::new(channel, writer, calls))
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

async fn connect_channel(endpoint: &str) -> Result<Channel, tonic::transport::Error> {
    Endpoint::from_shared(format!("http://{endpoint}"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect()
        .await
}

/// The text of the innermost cause: the outer errors only say "transport error" and the like.
fn innermost_text(error: &dyn Error) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    deepest.to_string()
}
