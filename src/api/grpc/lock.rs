//! `LockService`: the unary calls, and the start of pipelines.
//!
//! A unary call returns one outcome. Clients that need more than a few thousand requests a second should use the
//! pipeline.

use tonic::{Request, Response, Status, Streaming, async_trait};

use super::failure::{put, status_of};
use super::pipeline::Pipeline;
use super::{check_owner, timeout_of};
use crate::api::entrance::{Answered, Entrance, LEADER_KEY};
use crate::wire::{decode_operation, outcome_to_reply, pb};
use pb::lock_service_server::LockService;
use pb::pipeline_request::Operation;

type UnaryResult = Result<Response<pb::LockReply>, Status>;

pub(super) struct LockApi;

impl LockApi {
    async fn answer(&self, request: Request<Operation>) -> UnaryResult {
        let (entrance, timeout) = (Entrance::of(&request), timeout_of(request.metadata()));
        let answered = async {
            // A node without a cluster refuses at once, so that the client tries another one.
            entrance.check_joined()?;
            let request = check_owner(&entrance, decode_operation(request.into_inner())?)?;
            entrance.request(request, timeout).await
        };
        let Answered { outcome, leader } = answered.await.map_err(|error| status_of(&error))?;
        let mut response = Response::new(outcome_to_reply(&outcome));
        put(response.metadata_mut(), LEADER_KEY, &leader.unwrap_or_default());
        Ok(response)
    }
}

#[async_trait]
impl LockService for LockApi {
    async fn try_lock(&self, request: Request<pb::LockRequest>) -> UnaryResult {
        self.answer(request.map(Operation::TryLock)).await
    }

    async fn lock(&self, request: Request<pb::LockRequest>) -> UnaryResult {
        self.answer(request.map(Operation::Lock)).await
    }

    async fn extend(&self, request: Request<pb::ExtendRequest>) -> UnaryResult {
        self.answer(request.map(Operation::Extend)).await
    }

    async fn keep_alive(&self, request: Request<pb::KeepAliveRequest>) -> UnaryResult {
        self.answer(request.map(Operation::KeepAlive)).await
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> UnaryResult {
        self.answer(request.map(Operation::Unlock)).await
    }

    async fn leave(&self, request: Request<pb::LeaveRequest>) -> UnaryResult {
        self.answer(request.map(Operation::Leave)).await
    }

    async fn set_info(&self, request: Request<pb::SetInfoRequest>) -> UnaryResult {
        self.answer(request.map(Operation::SetInfo)).await
    }

    async fn force_release(&self, request: Request<pb::ForceReleaseRequest>) -> UnaryResult {
        self.answer(request.map(Operation::ForceRelease)).await
    }

    async fn get(&self, request: Request<pb::GetRequest>) -> UnaryResult {
        self.answer(request.map(Operation::Get)).await
    }

    async fn list(&self, request: Request<pb::ListRequest>) -> UnaryResult {
        self.answer(request.map(Operation::List)).await
    }

    async fn watch(&self, request: Request<pb::WatchRequest>) -> UnaryResult {
        self.answer(request.map(Operation::Watch)).await
    }

    type PipelineStream = Pipeline;

    async fn pipeline(&self, requests: Request<Streaming<pb::PipelineRequest>>) -> Result<Response<Pipeline>, Status> {
        Ok(Response::new(Pipeline::new(
            Entrance::of(&requests),
            requests.into_inner(),
        )))
    }
}
