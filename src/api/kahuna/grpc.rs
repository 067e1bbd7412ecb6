//! Kahuna's gRPC service `Locker`.

use std::time::Duration;

use axum::Router;
use futures_util::FutureExt as _;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::pb::batch_client_lock_request::Payload as Asked;
use super::pb::batch_client_lock_response::Payload as Answer;
use super::pb::locker_server::{Locker, LockerServer};
use super::pb::{self, BatchType};
use super::{Call, Failure, Operation, Reply};
use crate::api::entrance::{Entrance, Replies};
use crate::api::grpc::timeout_of;
use crate::api::grpc_routes::route;
use crate::api::streams::answer_each;
use crate::limits;

pub fn router() -> Router {
    route(LockerServer::new(LockerApi).max_decoding_message_size(limits::REQUEST_BYTES_MAX))
}

struct LockerApi;

fn wrong_payload(kind: BatchType) -> Answer {
    let reply = Reply::from(Failure::invalid(
        "Type is missing or does not match the payload; set both",
    ));
    match kind {
        BatchType::TryLock | BatchType::None => Answer::TryLock(reply.into()),
        BatchType::ExtendLock => Answer::ExtendLock(reply.into()),
        BatchType::Unlock => Answer::Unlock(reply.into()),
        BatchType::GetLock => Answer::GetLock(reply),
    }
}

async fn reply_to(call: Call<'_>, entrance: &Entrance, timeout: Duration) -> Reply {
    call.answer(entrance, timeout).await.unwrap_or_else(Reply::from)
}

async fn answer_unary<T, R: From<Reply>>(request: Request<T>) -> Response<R>
where
    for<'a> &'a T: Into<Call<'a>>,
{
    let (entrance, timeout) = (Entrance::of(&request), timeout_of(request.metadata()));
    let asked = request.into_inner();
    Response::new(reply_to((&asked).into(), &entrance, timeout).await.into())
}

async fn answer_in_batch(entrance: Entrance, request: pb::BatchClientLockRequest) -> pb::BatchClientLockResponse {
    let reply = |call| reply_to(call, &entrance, entrance.timeout);
    let answer = match (request.r#type(), &request.payload) {
        (BatchType::TryLock, Some(Asked::TryLock(asked))) => Answer::TryLock(reply(asked.into()).await.into()),
        (BatchType::ExtendLock, Some(Asked::ExtendLock(asked))) => Answer::ExtendLock(reply(asked.into()).await.into()),
        (BatchType::Unlock, Some(Asked::Unlock(asked))) => Answer::Unlock(reply(asked.into()).await.into()),
        (BatchType::GetLock, Some(Asked::GetLock(asked))) => Answer::GetLock(reply(asked.into()).await),
        (kind, _) => wrong_payload(kind),
    };
    pb::BatchClientLockResponse {
        r#type: request.r#type,
        request_id: request.request_id,
        payload: Some(answer),
    }
}

#[async_trait]
impl Locker for LockerApi {
    async fn try_lock(&self, request: Request<pb::TryLockRequest>) -> Result<Response<pb::TryLockResponse>, Status> {
        Ok(answer_unary(request).await)
    }

    async fn try_extend_lock(
        &self,
        request: Request<pb::ExtendLockRequest>,
    ) -> Result<Response<pb::ExtendLockResponse>, Status> {
        Ok(answer_unary(request).await)
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockResponse>, Status> {
        Ok(answer_unary(request).await)
    }

    async fn get_lock(&self, request: Request<pb::GetLockRequest>) -> Result<Response<pb::GetLockResponse>, Status> {
        Ok(answer_unary(request).await)
    }

    type BatchClientLockRequestsStream = Replies<pb::BatchClientLockResponse>;

    async fn batch_client_lock_requests(
        &self,
        requests: Request<Streaming<pb::BatchClientLockRequest>>,
    ) -> Result<Response<Self::BatchClientLockRequestsStream>, Status> {
        let mut entrance = Entrance::of(&requests);
        // Without this limit, requests for one partition without a leader could fill the stream.
        entrance.leader_wait_permits = Some(Semaphore::new(limits::BATCH_LEADER_WAITS_MAX).into());
        let (connection, task) = (entrance.connection.clone(), entrance.stream_task());
        // At a stop, read no further requests, but answer those in progress: they may have taken locks.
        let requests = entrance.until_stop(requests.into_inner());
        let answer = move |request| answer_in_batch(entrance.clone(), request).map(Ok);
        Ok(Response::new(Box::pin(answer_each(task, connection, requests, answer))))
    }
}

impl<'a> From<&'a pb::TryLockRequest> for Call<'a> {
    fn from(request: &'a pb::TryLockRequest) -> Self {
        Self {
            operation: Operation::TryLock,
            resource: &request.resource,
            owner: &request.owner,
            expires_ms: request.expires_ms,
            durability: request.durability,
        }
    }
}

impl<'a> From<&'a pb::ExtendLockRequest> for Call<'a> {
    fn from(request: &'a pb::ExtendLockRequest) -> Self {
        Self {
            operation: Operation::Extend,
            resource: &request.resource,
            owner: request.owner(),
            expires_ms: request.expires_ms,
            durability: request.durability,
        }
    }
}

impl<'a> From<&'a pb::UnlockRequest> for Call<'a> {
    fn from(request: &'a pb::UnlockRequest) -> Self {
        Self {
            operation: Operation::Unlock,
            resource: &request.resource,
            owner: request.owner(),
            expires_ms: 0,
            durability: request.durability,
        }
    }
}

impl<'a> From<&'a pb::GetLockRequest> for Call<'a> {
    fn from(request: &'a pb::GetLockRequest) -> Self {
        Self {
            operation: Operation::Get,
            resource: &request.resource,
            owner: &[],
            expires_ms: 0,
            durability: request.durability,
        }
    }
}

impl From<Reply> for pb::TryLockResponse {
    fn from(reply: Reply) -> Self {
        Self {
            served_from: reply.served_from,
            r#type: reply.r#type,
            detail: reply.detail,
            fencing_token: reply.fencing_token,
        }
    }
}

impl From<Reply> for pb::ExtendLockResponse {
    fn from(reply: Reply) -> Self {
        Self {
            served_from: reply.served_from,
            r#type: reply.r#type,
            detail: reply.detail,
            fencing_token: reply.fencing_token,
        }
    }
}

impl From<Reply> for pb::UnlockResponse {
    fn from(reply: Reply) -> Self {
        Self {
            served_from: reply.served_from,
            r#type: reply.r#type,
            detail: reply.detail,
        }
    }
}
