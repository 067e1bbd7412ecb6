//! Why an operation of the client has no outcome, after all its attempts.
//!
//! Each variant is either definite or indefinite.

use std::time::Duration;

use crate::error::Denied;
use crate::lock::Outcome;
use crate::security::FileError;
use crate::types::{Full, InvalidInput, Owner, SESSION_PREFIX};

/// Why an operation has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// Definite: the request is invalid.
    #[error("invalid input: {0}")]
    InvalidInput(#[from] InvalidInput),
    /// Definite: the client is not known, or lacks the permission.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// Definite: the text is not a valid endpoint.
    #[error("bad endpoint {text:?}: {reason}")]
    BadEndpoint {
        /// The text, as given.
        text: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// Definite: a file with certificates or a token cannot be used.
    #[error(transparent)]
    BadCredentials(#[from] FileError),
    /// Definite: the client could not determine which cluster to use. No request was sent.
    #[error("{0}")]
    WhichCluster(String),
    /// Definite: the request did not take effect within the timeout.
    #[error("the cluster is not reachable at {endpoints} within {timeout:?}: {last}")]
    Unreachable {
        /// The configured endpoints.
        endpoints: String,
        /// The timeout.
        timeout: Duration,
        /// Why the last attempt failed.
        last: String,
    },
    /// Definite: the partition of the lock has no leader. The request did not take effect.
    #[error("{reason}; tried for {timeout:?}")]
    NoLeader {
        /// The timeout.
        timeout: Duration,
        /// The partition, the nodes that answer, and why the others do not.
        reason: String,
    },
    /// Definite: the cluster was overloaded until the timeout. The request did not take effect.
    #[error("the cluster is overloaded: the request was not executed within {timeout:?}: {last}")]
    Overloaded {
        /// The timeout.
        timeout: Duration,
        /// Why the last attempt failed.
        last: String,
    },
    /// Definite: the request is not possible at the moment. Only a node gets this, when it acts for another client.
    #[doc(hidden)]
    #[error("{0}")]
    NotNow(String),
    /// Definite: the lock stayed busy for the whole wait.
    #[error("the lock {resource:?} is busy; wait longer, or try again later")]
    #[non_exhaustive]
    Busy {
        /// The name of the lock. With `lock_all`, the lock that ended the acquisition.
        resource: String,
    },
    /// Definite: a limit is reached: for memory, for the locks of an owner or a session, for waiters, or for watchers.
    #[error(transparent)]
    Full(#[from] Full),
    /// Definite: the owner is the name of a session that does not exist in the partition of the lock. Only REST and the
    /// command line return this.
    #[error(
        "the owner {0} is the name of a session, but the partition of this lock has no such session; it has ended, or was never opened. \
         Open one, or choose an owner that does not begin with {SESSION_PREFIX}"
    )]
    NoSession(Owner),
    /// Definite: a session cannot own a guard. The guard could not renew the lock, or notice the end of the session.
    #[error(
        "the owner {0} is the name of a session, which cannot own a lock that this program renews; choose an owner that does not begin with {SESSION_PREFIX}"
    )]
    SessionAsOwner(Owner),
    /// The cluster does not keep the events at the position of a watch any more, or never had them. The state of the
    /// locks can be read with a list.
    #[error(
        "some events are missing. Nodes keep only the latest events, and drop them at a restart or ten minutes after the \
         last watch has ended. Or the position comes from another cluster, from before a restore, or from a watch of other locks"
    )]
    Compacted,
    /// Definite: the list cannot continue, because a restore has moved the locks to other partitions.
    #[error("the cluster was restored with another number of partitions while the list was read; begin a new list")]
    PartitionsChanged,
    /// Indefinite: the result of an attempt is not known.
    #[error("unknown whether the request took effect: {last}")]
    Unknown {
        /// Why the last indefinite attempt has no outcome.
        last: String,
    },
    /// Indefinite: the lock was lost before the work was complete. A part of the work, or all of it, has run. Only
    /// [`LockBuilder::with_lock`](super::LockBuilder::with_lock) returns this.
    #[error("the lock was lost before the work was complete; a part of the work may have run without it")]
    LockLost,
}

/// Turns [`ClientError::Busy`] into `None`.
pub(super) fn none_if_busy<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Busy { .. }) => Ok(None),
        result => result.map(Some),
    }
}

impl ClientError {
    /// The node has answered a request with an outcome that it cannot have.
    pub(crate) fn unexpected(outcome: &Outcome) -> Self {
        Self::Unknown {
            last: format!("the node sent a reply of the wrong kind: {outcome:?}"),
        }
    }

    /// The same error for a call that has made several requests within `total`.
    pub(super) const fn with_elapsed(mut self, total: Duration) -> Self {
        if let Self::Unreachable { timeout, .. } | Self::NoLeader { timeout, .. } | Self::Overloaded { timeout, .. } =
            &mut self
        {
            *timeout = total;
        }
        self
    }

    /// Whether the cluster did not answer, or was overloaded. [`ClientError::Busy`] and [`ClientError::Full`] do not
    /// count.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. } | Self::NoLeader { .. } | Self::Overloaded { .. } | Self::Unknown { .. }
        )
    }

    /// Whether a command that waits tries again after this error.
    #[cfg(feature = "cli")]
    pub(crate) const fn is_retryable_or_full(&self) -> bool {
        self.is_retryable() || matches!(self, Self::Full(_))
    }

    /// Whether the request has not taken effect and never will.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown { .. } | Self::LockLost)
    }
}
