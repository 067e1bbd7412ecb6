//! Limits the large replies that the client of one connection has not read.
//!
//! With HTTP/2, a client can make thousands of calls, read no reply, and still answer pings. The transport then keeps
//! all replies in memory. So such a call takes a permit before it builds its reply, and puts the permit into the
//! extensions of its response. [`super::response`] then ties the permit to the bytes of the body.
//!
//! This limit only delays the calls of one connection. `server/backlog.rs` limits the sum, and closes connections.

use std::sync::Arc;

use axum::extract::{Extension, Request, State};
use axum::middleware::Next;
use axum::response::IntoResponse;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use super::Entrance;
use super::grpc::status_of_full;
use super::rest::{Kind, Problem};
use crate::limits::CONNECTION_LARGE_REPLIES_MAX;

/// Each kind has its own permits, so that lists which wait for a leader do not block the monitoring.
#[derive(Clone, Copy)]
pub enum LargeReply {
    /// It needs other nodes: a list, a part of a backup, the status of another node.
    Remote,
    /// This node answers alone: its status, its metrics, a fixed document.
    Local,
}

/// The permit of one call, shared by the parts of its body.
#[derive(Clone)]
pub struct Permit {
    _shared: Arc<OwnedSemaphorePermit>,
}

impl LargeReply {
    /// The middleware for a route of HTTP.
    pub async fn limit_http(
        State(kind): State<Self>,
        Extension(entrance): Extension<Entrance>,
        request: Request,
        next: Next,
    ) -> Result<impl IntoResponse, Problem> {
        let permit = kind.permit(&entrance).await;
        let permit = permit.map_err(|detail| Problem::new(Kind::Full, detail))?;
        Ok((Extension(permit), next.run(request).await))
    }

    /// The response of a gRPC call. `reply` runs when the call has its permit.
    pub async fn limit_grpc<T>(
        self,
        entrance: &Entrance,
        reply: impl Future<Output = Result<T, Status>>,
    ) -> Result<tonic::Response<T>, Status> {
        let permit = self.permit(entrance).await.map_err(|detail| status_of_full(&detail))?;
        let mut response = tonic::Response::new(reply.await?);
        response.extensions_mut().insert(permit);
        Ok(response)
    }

    /// The error is a text for the client.
    async fn permit(self, entrance: &Entrance) -> Result<Permit, String> {
        let permits = match self {
            Self::Remote => entrance.connection.remote_reply_permits(),
            Self::Local => entrance.connection.local_reply_permits(),
        };
        tokio::select! {
            biased;
            Ok(permit) = permits.acquire_owned() => Ok(Permit { _shared: Arc::new(permit) }),
            () = entrance.clock().sleep(entrance.timeout) => Err(format!(
                "this connection has {CONNECTION_LARGE_REPLIES_MAX} calls whose large replies are not complete or not read; read them, or cancel these calls"
            )),
        }
    }
}
