//! Records every attempt of every client, with true time.
//!
//! The recorder sits between the client library and its caller, so it sees exactly what leaves the client: each retry
//! is a separate attempt, and renewals and background unlocks are included. An attempt is recorded before it is sent,
//! and completed when the client receives the outcome. If the client drops it, its outcome stays unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kapu::admin::AdminCaller;
use kapu::client::{CallOptions, Caller};
use kapu::clock::{BoxFuture, Clock};
use kapu::error::{CallError, RequestError};
use kapu::lock::{Command, HoldId, Outcome, Query, Request};
use kapu::status::NodeStatus;
use kapu::types::Resource;

use super::holds::Acquisitions;
use super::sharer::is_shared;
use crate::history::{FencedWrite, Op, Operation, Seen};

/// The attempts of all clients in a run. Clones share them.
#[derive(Clone)]
pub struct HistoryRecorder {
    truth: Arc<dyn Clock>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Sorted by call time.
    operations: Vec<Operation>,
    /// The hold that each operation names.
    named: Vec<HoldId>,
    /// Attempts whose clients still wait.
    open: BTreeSet<usize>,
    /// The owner of each (resource, token) that a client has received.
    owners: BTreeMap<(String, u64), String>,
    facts: BTreeMap<&'static str, u64>,
}

impl HistoryRecorder {
    /// An empty recorder that uses this clock for true time.
    #[must_use]
    pub fn new(truth: Arc<dyn Clock>) -> Self {
        let state = Arc::default();
        Self { truth, state }
    }

    /// Wraps `caller`, and records its calls as attempts of `client`.
    #[must_use]
    pub fn recording(&self, client: u64, caller: Arc<dyn Caller>) -> Arc<dyn Caller> {
        let recorder = self.clone();
        Arc::new(RecordingCaller {
            recorder,
            client,
            caller,
        })
    }

    /// Increments a counter.
    pub fn note(&self, fact: &'static str) {
        *self.state().facts.entry(fact).or_default() += 1;
    }

    /// The counters.
    #[must_use]
    pub fn facts(&self) -> BTreeMap<&'static str, u64> {
        self.state().facts.clone()
    }

    /// All attempts so far, sorted by call time. If an owner has several acquisitions of a resource, its name includes
    /// the number of the acquisition.
    #[must_use]
    pub fn operations(&self) -> Vec<Operation> {
        let state = self.state();
        let acquisitions = Acquisitions::of(&state.operations, &state.named);
        let mut operations = state.operations.clone();
        for (operation, named) in operations.iter_mut().zip(&state.named) {
            acquisitions.number_owner(operation, *named);
            if let HoldId::Token(token) = named {
                operation.named_token = Some(token.0);
            }
        }
        operations
    }

    /// Names the owners of these writes as in [`HistoryRecorder::operations`].
    #[must_use]
    pub fn name_writers(&self, mut writes: Vec<FencedWrite>) -> Vec<FencedWrite> {
        let state = self.state();
        let acquisitions = Acquisitions::of(&state.operations, &state.named);
        drop(state);
        writes.iter_mut().for_each(|write| acquisitions.number_writer(write));
        writes
    }

    /// The attempts whose clients still wait.
    #[must_use]
    pub fn waiting(&self) -> Vec<Operation> {
        let state = self.state();
        state.open.iter().map(|at| state.operations[*at].clone()).collect()
    }

    /// The current true time in nanoseconds.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.truth.now().as_nanos()).expect("a run ends before 584 years have passed")
    }

    fn open(&self, client: u64, request: &Request) -> Entry {
        let now_ns = self.now_ns();
        let mut state = self.state();
        let first = state.operations.len();
        match request {
            // A renewal of several locks is recorded as one of each.
            Request::Command(Command::KeepAlive { holds, ttl_ms, .. }) => {
                for (resource, token) in holds {
                    let owner = state.owners.get(&(resource.to_string(), token.0)).cloned();
                    state.operations.push(Operation {
                        op: Op::Extend,
                        resource: resource.to_string(),
                        owner: owner.unwrap_or_default(),
                        ttl_ms: *ttl_ms,
                        ..describe(client, request, now_ns)
                    });
                    state.named.push(HoldId::Token(*token));
                }
            }
            _ => {
                state.operations.push(describe(client, request, now_ns));
                state.named.push(named_hold(request));
            }
        }
        let all = first..state.operations.len();
        state.open.extend(all.clone());
        let recorder = self.clone();
        Entry { recorder, all }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An attempt whose client still waits. Dropping it ends the waiting.
struct Entry {
    recorder: HistoryRecorder,
    all: Range<usize>,
}

impl Entry {
    fn close(self, result: &Result<Outcome, CallError>) {
        let now = self.recorder.now_ns();
        match result {
            Ok(Outcome::KeptAlive { failed, .. }) if failed.is_empty() => self.recorder.note("kept_alive_together"),
            Ok(Outcome::KeptAlive { .. }) => self.recorder.note("kept_alive_partly"),
            Err(CallError::Request(RequestError::Expired)) => self.recorder.note("expired"),
            Err(CallError::Request(RequestError::Full(_))) => self.recorder.note("full"),
            _ => {}
        }
        let state = &mut *self.recorder.state();
        for (place, at) in self.all.clone().enumerate() {
            let operation = &mut state.operations[at];
            operation.return_ns = Some(now);
            match (result, state.named[at]) {
                (Ok(Outcome::KeptAlive { lost, failed, .. }), HoldId::Token(token))
                    if !lost.contains(&place) && !failed.contains(&place) =>
                {
                    operation.outcome = Seen::Extended;
                    (operation.token, operation.lease_ms) = (Some(token.0), Some(operation.ttl_ms));
                }
                _ => complete(operation, result),
            }
            if let (Seen::Locked, Some(token)) = (operation.outcome, operation.token) {
                let hold = (operation.resource.clone(), token);
                state.owners.insert(hold, operation.owner.clone());
            }
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut state = self.recorder.state();
        self.all.clone().for_each(|at| _ = state.open.remove(&at));
    }
}

fn named_hold(request: &Request) -> HoldId {
    match request {
        Request::Command(Command::Lock(wanted)) => HoldId::Acquisition(wanted.acquisition),
        Request::Command(Command::Extend { hold, .. } | Command::Unlock { hold, .. }) => *hold,
        Request::Command(Command::ForceRelease { fencing_token, .. }) => HoldId::Token(*fencing_token),
        Request::Command(_) | Request::Query(_) | Request::Watch(_) => HoldId::Any,
    }
}

fn describe(client: u64, request: &Request, call_ns: u64) -> Operation {
    let (op, owner, ttl_ms) = match request {
        Request::Command(Command::Lock(wanted)) => {
            let op = if wanted.waits { Op::Lock } else { Op::TryLock };
            (op, wanted.owner.to_string(), wanted.ttl_ms)
        }
        Request::Command(Command::Extend {
            owner,
            ttl_ms,
            is_final,
            ..
        }) => {
            let op = if *is_final { Op::Finish } else { Op::Extend };
            (op, owner.to_string(), *ttl_ms)
        }
        Request::Command(Command::Unlock { owner, .. }) => (Op::Unlock, owner.to_string(), 0),
        Request::Command(Command::ForceRelease { .. }) => (Op::ForceRelease, String::new(), 0),
        Request::Command(Command::KeepAlive { ttl_ms, .. }) => (Op::Extend, String::new(), *ttl_ms),
        Request::Command(Command::Leave { .. } | Command::SetInfo { .. }) => {
            unreachable!("clients with leases are not recorded")
        }
        Request::Query(Query::Get { .. }) => (Op::Get, String::new(), 0),
        Request::Query(Query::List { .. }) => (Op::List, String::new(), 0),
        Request::Watch(_) => (Op::Watch, String::new(), 0),
    };
    let permits = match request {
        Request::Command(Command::Lock(wanted)) if is_shared(wanted.resource.as_str()) => Some(wanted.permits.0),
        _ => None,
    };
    let token = match request {
        Request::Command(Command::ForceRelease { fencing_token, .. }) => Some(fencing_token.0),
        _ => None,
    };
    Operation {
        client,
        op,
        resource: request.resource().map(Resource::to_string).unwrap_or_default(),
        owner,
        ttl_ms,
        call_ns,
        return_ns: None,
        outcome: Seen::Unknown,
        token,
        lease_ms: None,
        holder: None,
        permits,
        slot: None,
        named_token: None,
    }
}

fn complete(operation: &mut Operation, result: &Result<Outcome, CallError>) {
    let (seen, granted) = match result {
        Ok(Outcome::Locked {
            fencing_token,
            expires_in_ms,
            ..
        }) => (Seen::Locked, Some((fencing_token, expires_in_ms))),
        Ok(Outcome::Extended {
            fencing_token,
            expires_in_ms,
            ..
        }) => (Seen::Extended, Some((fencing_token, expires_in_ms))),
        Ok(Outcome::Got { holder, .. }) => {
            operation.holder = Some(holder.owner.to_string());
            (Seen::Got, Some((&holder.fencing_token, &holder.expires_in_ms)))
        }
        Ok(Outcome::Busy(holder)) => {
            operation.holder = Some(holder.owner.to_string());
            (Seen::Busy, Some((&holder.fencing_token, &holder.expires_in_ms)))
        }
        Ok(Outcome::Paused { .. }) => (Seen::Busy, None),
        Ok(Outcome::Waiting { .. }) => (Seen::Waiting, None),
        Ok(Outcome::Unlocked) => (Seen::Unlocked, None),
        Ok(Outcome::LockDoesNotExist) => (Seen::LockDoesNotExist, None),
        Ok(Outcome::InvalidOwner) => (Seen::InvalidOwner, None),
        Ok(Outcome::Listed { .. } | Outcome::Watched { .. } | Outcome::Compacted { .. }) => (Seen::Listed, None),
        // The hold is lost: it is not known whether the lock is free or has another holder.
        Ok(Outcome::KeptAlive { .. }) => (Seen::Unknown, None),
        Err(error) if error.is_definite() => (Seen::Refused, None),
        Err(_) => (Seen::Unknown, None),
    };
    operation.outcome = seen;
    if let Ok(Outcome::Locked { slot, .. }) = result {
        operation.slot = Some(*slot).filter(|_| operation.permits.is_some());
    }
    operation.token = granted.map(|(token, _)| token.0).or(operation.token);
    operation.lease_ms = granted.map(|(_, lease)| *lease);
}

struct RecordingCaller {
    recorder: HistoryRecorder,
    client: u64,
    caller: Arc<dyn Caller>,
}

impl AdminCaller for RecordingCaller {
    fn status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        self.caller.status(endpoint, timeout)
    }
}

impl Caller for RecordingCaller {
    fn call(
        &self,
        endpoint: &str,
        options: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let entry = self.recorder.open(self.client, &request);
        let call = self.caller.call(endpoint, options, request, timeout);
        Box::pin(async move {
            let result = call.await;
            entry.close(&result);
            result
        })
    }
}

#[cfg(test)]
mod tests;
