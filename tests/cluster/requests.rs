//! Requests of the tests, sent through the client library or directly to one node.

use std::sync::Arc;
use std::time::Duration;

use kapu::client::{Caller, Client, ClientError, GrpcCaller};
use kapu::clock::SystemClock;
use kapu::env::TokioSpawn;
use kapu::error::CallError;
use kapu::lock::{Acquire, Command, HoldId, Outcome, Query, Request};
use kapu::types::{AcquisitionId, ClusterId, FencingToken, Owner, Resource};

use crate::process::until;

pub fn name(text: &str) -> Resource {
    Resource::new(text).expect("a name of the tests")
}

pub fn owner(text: &str) -> Owner {
    Owner::new(text.as_bytes()).expect("an owner of the tests")
}

pub fn try_lock(resource: &Resource, owner: &Owner, ttl: Duration) -> Request {
    let (resource, owner) = (resource.clone(), owner.clone());
    Request::Command(Command::Lock(Acquire::new(
        resource,
        owner,
        millis(ttl),
        AcquisitionId::default(),
    )))
}

pub fn extend(resource: &Resource, owner: &Owner, ttl: Duration) -> Request {
    let (resource, owner) = (resource.clone(), owner.clone());
    Request::Command(Command::Extend {
        resource,
        owner,
        ttl_ms: millis(ttl),
        hold: HoldId::Any,
        is_final: false,
    })
}

pub fn unlock(resource: &Resource, owner: &Owner) -> Request {
    Request::Command(Command::Unlock {
        resource: resource.clone(),
        owner: owner.clone(),
        hold: HoldId::Any,
    })
}

pub fn get(resource: &Resource) -> Request {
    Request::Query(Query::Get {
        resource: resource.clone(),
    })
}

pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("a short duration")
}

/// Locks a free lock.
pub async fn must_lock(client: &Client, resource: &Resource, owner: &Owner, ttl: Duration) -> FencingToken {
    match client.request(try_lock(resource, owner, ttl)).await {
        Ok(Outcome::Locked { fencing_token, .. }) => fencing_token,
        other => panic!("{resource} should be free: {other:?}"),
    }
}

/// Retries with the same owner until the lock is granted.
pub async fn lock_when_free(client: &Client, resource: &Resource, owner: &Owner, ttl: Duration) -> FencingToken {
    until("a lock is granted", async || {
        match client.request(try_lock(resource, owner, ttl)).await {
            Ok(Outcome::Locked { fencing_token, .. }) => Some(fencing_token),
            Ok(Outcome::Busy(_))
            | Err(
                ClientError::Unreachable { .. }
                | ClientError::NoLeader { .. }
                | ClientError::Overloaded { .. }
                | ClientError::Unknown { .. },
            ) => None,
            other => panic!("no answer to a try-lock: {other:?}"),
        }
    })
    .await
}

/// The holder of a lock, with token and remaining lease.
pub async fn holder(client: &Client, resource: &Resource) -> Option<(Owner, FencingToken, Duration)> {
    until("the cluster answers", async || {
        match client.request(get(resource)).await {
            Ok(Outcome::Got { holder, .. }) => {
                let left = Duration::from_millis(holder.expires_in_ms);
                Some(Some((holder.owner, holder.fencing_token, left)))
            }
            Ok(Outcome::LockDoesNotExist) => Some(None),
            Err(
                ClientError::Unreachable { .. }
                | ClientError::NoLeader { .. }
                | ClientError::Overloaded { .. }
                | ClientError::Unknown { .. },
            ) => None,
            other => panic!("no answer to a get: {other:?}"),
        }
    })
    .await
}

/// Sends single requests to one node, and does not follow redirects.
#[derive(Clone)]
pub struct Direct {
    caller: Arc<GrpcCaller>,
    endpoint: String,
}

impl Direct {
    pub fn new(endpoint: &str) -> Self {
        let caller = GrpcCaller::new(Arc::new(SystemClock), Arc::new(TokioSpawn), Default::default());
        Self {
            caller: Arc::new(caller),
            endpoint: endpoint.to_owned(),
        }
    }

    pub async fn ask(&self, request: Request, timeout: Duration) -> Result<Outcome, CallError> {
        let any = ClusterId::default();
        self.caller.call(&self.endpoint, any.into(), request, timeout).await
    }
}
