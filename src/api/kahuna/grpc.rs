//! Kahuna's gRPC service `Locker`.

use axum::Router;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::pb::batch_client_lock_request::Payload as Asked;
use super::pb::batch_client_lock_response::Payload as Answer;
use super::pb::locker_server::{Locker, LockerServer};
use super::pb::{self, BatchType};
use super::{Call, Failure, Operation, Reply};
use crate::api::entrance::{Entrance, Replies};
use crate::api::grpc::timeout_of;
use crate::api::services::route;
use crate::api::streams::answer_each;
use crate::limits;

pub fn router() -> Router {
    route(LockerServer::new(LockerApi).max_decoding_message_size(limits::REQUEST_BYTES_MAX))
}

struct LockerApi;

/// One request of a batch, as a call of the same sender.
fn single<T>(entrance: Entrance, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(entrance);
    request
}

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

impl LockerApi {
    /// Answers one request of a batch, and never fails.
    async fn answer(
        self,
        entrance: Entrance,
        request: pb::BatchClientLockRequest,
    ) -> Result<pb::BatchClientLockResponse, Status> {
        let answer = match (request.r#type(), request.payload) {
            (BatchType::TryLock, Some(Asked::TryLock(asked))) => {
                Answer::TryLock(self.try_lock(single(entrance, asked)).await?.into_inner())
            }
            (BatchType::ExtendLock, Some(Asked::ExtendLock(asked))) => {
                Answer::ExtendLock(self.try_extend_lock(single(entrance, asked)).await?.into_inner())
            }
            (BatchType::Unlock, Some(Asked::Unlock(asked))) => {
                Answer::Unlock(self.unlock(single(entrance, asked)).await?.into_inner())
            }
            (BatchType::GetLock, Some(Asked::GetLock(asked))) => {
                Answer::GetLock(self.get_lock(single(entrance, asked)).await?.into_inner())
            }
            (kind, _) => wrong_payload(kind),
        };
        Ok(pb::BatchClientLockResponse {
            r#type: request.r#type,
            request_id: request.request_id,
            payload: Some(answer),
        })
    }
}

#[async_trait]
impl Locker for LockerApi {
    async fn try_lock(&self, request: Request<pb::TryLockRequest>) -> Result<Response<pb::TryLockResponse>, Status> {
        let entrance = Entrance::of(&request);
        let (timeout, request) = (timeout_of(request.metadata()), request.into_inner());
        let call = Call {
            operation: Operation::TryLock,
            resource: &request.resource,
            owner: &request.owner,
            expires_ms: request.expires_ms,
            durability: request.durability,
        };
        let reply = call.answer(&entrance, timeout).await.unwrap_or_else(Reply::from);
        Ok(Response::new(reply.into()))
    }

    async fn try_extend_lock(
        &self,
        request: Request<pb::ExtendLockRequest>,
    ) -> Result<Response<pb::ExtendLockResponse>, Status> {
        let entrance = Entrance::of(&request);
        let (timeout, request) = (timeout_of(request.metadata()), request.into_inner());
        let call = Call {
            operation: Operation::Extend,
            resource: &request.resource,
            owner: request.owner(),
            expires_ms: request.expires_ms,
            durability: request.durability,
        };
        let reply = call.answer(&entrance, timeout).await.unwrap_or_else(Reply::from);
        Ok(Response::new(reply.into()))
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockResponse>, Status> {
        let entrance = Entrance::of(&request);
        let (timeout, request) = (timeout_of(request.metadata()), request.into_inner());
        let call = Call {
            operation: Operation::Unlock,
            resource: &request.resource,
            owner: request.owner(),
            expires_ms: 0,
            durability: request.durability,
        };
        let reply = call.answer(&entrance, timeout).await.unwrap_or_else(Reply::from);
        Ok(Response::new(reply.into()))
    }

    async fn get_lock(&self, request: Request<pb::GetLockRequest>) -> Result<Response<pb::GetLockResponse>, Status> {
        let entrance = Entrance::of(&request);
        let (timeout, request) = (timeout_of(request.metadata()), request.into_inner());
        let call = Call {
            operation: Operation::Get,
            resource: &request.resource,
            owner: &[],
            expires_ms: 0,
            durability: request.durability,
        };
        Ok(Response::new(
            call.answer(&entrance, timeout).await.unwrap_or_else(Reply::from),
        ))
    }

    type BatchClientLockRequestsStream = Replies<pb::BatchClientLockResponse>;

    async fn batch_client_lock_requests(
        &self,
        requests: Request<Streaming<pb::BatchClientLockRequest>>,
    ) -> Result<Response<Self::BatchClientLockRequestsStream>, Status> {
        let (entrance, mut sender) = (Entrance::of(&requests), Entrance::of(&requests));
        sender.leader_waiters = Some(Semaphore::new(limits::BATCH_LEADER_WAITERS_MAX).into());
        let answer = move |request| Self.answer(sender.clone(), request);
        let connection = entrance.connection.clone();
        let answers = answer_each(entrance.stream_task(), connection, requests.into_inner(), answer);
        Ok(Response::new(entrance.replies(answers)))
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
