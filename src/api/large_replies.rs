//! Limits the large replies that the client of one connection has not read.
//!
//! With HTTP/2, a client can make thousands of calls, read no reply, and still answer pings. The transport then keeps
//! all replies in memory.

use axum::body::{Body, to_bytes};
use axum::extract::{Extension, Request};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::Entrance;
use super::rest::{Kind, Problem};
use crate::clock::{Clock, SystemClock};
use crate::limits::CONNECTION_LARGE_REPLIES_MAX;

/// The body of a reply. The transport drops it when the last byte is sent, or when the call is cancelled.
struct Unsent {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The middleware for routes with large replies. Their bodies must not be streams.
pub async fn limit(
    Extension(entrance): Extension<Entrance>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let permit = tokio::select! {
        biased;
        permit = entrance.connection.reply_permits().acquire_owned() => permit.expect("it is never closed"),
        () = SystemClock.sleep(entrance.timeout) => return Err(too_many()),
    };
    let (head, body) = next.run(request).await.into_parts();
    let bytes = to_bytes(body, usize::MAX).await.expect("the body is in memory");
    let body = Body::from(Bytes::from_owner(Unsent { bytes, _permit: permit }));
    Ok(Response::from_parts(head, body))
}

fn too_many() -> Problem {
    let detail = format!(
        "this connection has {CONNECTION_LARGE_REPLIES_MAX} calls whose large replies are not complete or not read; read them, or cancel these calls"
    );
    Problem::new(Kind::Full, detail)
}
