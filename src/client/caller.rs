//! The transport interface of the client: one request, one endpoint, one attempt.
//!
//! In production the transport is gRPC; the simulation has its own, with faults. A caller does not retry, does not
//! choose endpoints, and does not interpret outcomes.

use std::sync::Weak;
use std::time::Duration;

use crate::admin::AdminCaller;
use crate::clock::BoxFuture;
use crate::error::CallError;
use crate::lock::{ForcedRelease, Outcome, Request};
use crate::types::{ClusterId, Term};

/// Learns of forced releases.
pub trait OnForcedRelease: Send + Sync {
    /// A hold was ended by force. It may be that of another client.
    fn forced(&self, release: &ForcedRelease);
}

/// What a node must know of a request, besides the request itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallOptions {
    /// Nodes of other clusters refuse the request; zero means any cluster.
    pub cluster: ClusterId,
    /// Whether a node that does not lead the partition forwards the request to the leader.
    pub forward: bool,
    /// The leader of a later term refuses the request; zero means any term. Only a node that forwards a request
    /// names a term.
    pub term: Term,
}

impl From<ClusterId> for CallOptions {
    fn from(cluster: ClusterId) -> Self {
        Self {
            cluster,
            ..Self::default()
        }
    }
}

/// Sends one request to one endpoint and returns its outcome, or the reason why there is none.
///
/// - A call completes within `timeout`; if the request was sent by then, the error is [`CallError::Lost`].
/// - A call whose future is dropped may still take effect.
pub trait Caller: AdminCaller {
    /// Sends `request` to `endpoint` (`host:port`) and waits for the reply, for at most `timeout`.
    fn call(
        &self,
        endpoint: &str,
        options: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>>;
    /// Whether all calls go to one node, which forwards them to the leader and detects a failed leader. An early retry
    /// then gains nothing, so the first attempt gets the whole timeout.
    fn finds_leader(&self) -> bool {
        false
    }
    /// If an attempt has got no reply lately: a future that completes when it cannot take effect any more. Only the
    /// transport of a proxy can know that.
    fn late_requests(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }
    /// Tells `listener` of each forced release that a node reports, as long as it exists. A transport may do without
    /// this: then the client finds out with its next renewal.
    fn on_forced_release(&self, _listener: Weak<dyn OnForcedRelease>) {}
}
