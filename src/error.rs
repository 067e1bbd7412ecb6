//! The errors of requests, classified by what the caller must do.
//!
//! After a *definite* error, the request has had no effect and never will. After an *indefinite* one, it may or may not
//! take effect, now or later. Each variant is either definite or indefinite. An outcome such as `Busy` is not an error.

use crate::limits;
use crate::types::{ClusterId, Full, InvalidInput, NodeId, PartitionId, Term};

/// The last known leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader.
    pub node: NodeId,
    /// Its term; zero if that is not known.
    pub term: Term,
    /// Its client address; empty if this node does not know it yet.
    pub address: String,
}

/// Another node is the leader of a partition, or there is none at the moment.
/// Between nodes, a leader also names itself to refuse a request that is late or names an earlier term.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.describe())]
pub struct NotLeader {
    /// The partition.
    pub partition: PartitionId,
    /// The number of partitions of the cluster, so that clients can compute the partition of a lock.
    pub partitions: u32,
    /// The leader, if known.
    pub leader: Option<LeaderHint>,
}

impl NotLeader {
    /// The error for a partition whose leader is not known.
    #[must_use]
    pub const fn without_leader(partition: PartitionId, partitions: u32) -> Self {
        Self {
            partition,
            partitions,
            leader: None,
        }
    }

    fn describe(&self) -> String {
        let name = match self.partition {
            PartitionId(number) if number > 0 && number == self.partitions => "the system partition".to_owned(),
            partition => format!("partition {partition}"),
        };
        match &self.leader {
            Some(hint) if hint.address.is_empty() => format!("{name} is led by node {}", hint.node),
            Some(hint) => format!("{name} is led by node {} at {}", hint.node, hint.address),
            None if self.partition.0 > self.partitions => {
                format!("this node knows only {} partitions, and no {name}", self.partitions)
            }
            None => format!("{name} has no leader at the moment"),
        }
    }
}

/// A queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("overloaded: {what} is at its limit of {limit}; try again later")]
pub struct Overloaded {
    /// The name of the queue.
    pub what: &'static str,
    /// Its limit.
    pub limit: usize,
}

/// Why a node refuses a client. The text is for the user of that client, and never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The node does not know the client.
    #[error("{0}")]
    Unauthenticated(String),
    /// The node knows the client, which lacks the permission.
    #[error("{0}")]
    Forbidden(String),
}

/// Why a request has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Definite: the request is invalid.
    #[error("invalid input: {0}")]
    InvalidInput(#[from] InvalidInput),
    /// Definite: the client is not known, or lacks the permission.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// Definite: another node is the leader of the partition, or there is none at the moment.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// Definite: a queue is full.
    #[error(transparent)]
    Overloaded(#[from] Overloaded),
    /// Definite: a limit is reached: for held locks, for the waiters of a lock, or for watchers. A retry can succeed
    /// only after some of them have ended.
    #[error(transparent)]
    Full(#[from] Full),
    /// Definite: the caller's timeout ended before the request entered the log.
    #[error("the node is overloaded: the request was dropped, because its timeout ended before it was processed")]
    Expired,
    /// Definite: the request is for another cluster than that of this node.
    #[error(
        "this node belongs to another cluster, {0}; check the endpoints and the cluster id. Only if that cluster has \
         replaced yours, restart the client for it"
    )]
    OtherCluster(ClusterId),
    /// Definite: the node is stopping.
    #[error("this node is stopping")]
    Stopping,
    /// Indefinite: the request may or may not take effect.
    #[error("unknown whether the request takes effect: {0}; send the same request again")]
    Unknown(&'static str),
}

impl RequestError {
    /// Whether the request has not taken effect and never will.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown(_))
    }

    /// Whether the same request of the same owner may succeed if it is sent again, to this node or another.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        !matches!(self, Self::InvalidInput(_) | Self::Full(_) | Self::Denied(_))
    }
}

/// Why a call to one endpoint has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Definite: the request was not sent (connection refused, unknown host name).
    #[error("cannot reach {endpoint}: {reason}")]
    Unreachable {
        /// The endpoint.
        endpoint: String,
        /// The error of the operating system.
        reason: String,
    },
    /// Definite: the request was not sent, because one side does not accept the certificate of the other.
    #[error("TLS with {endpoint} has failed: {reason}")]
    Tls {
        /// The endpoint.
        endpoint: String,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// Definite: the request was still in the client's send queue when its timeout ended. The node may be healthy.
    #[error(
        "the send queue to {endpoint} was full until the timeout: this client sends more requests than the node answers"
    )]
    QueueFull {
        /// The endpoint.
        endpoint: String,
    },
    /// Indefinite: the request was sent, and no reply came.
    #[error("no answer from {endpoint}: {reason}")]
    Lost {
        /// The endpoint.
        endpoint: String,
        /// Why no reply can arrive any more.
        reason: String,
    },
    /// The node replied with an error; [`RequestError::is_definite`] classifies it.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl CallError {
    /// Whether the node and the client do not accept each other. Other nodes may still accept the client: this one may
    /// have old files, or belong to another cluster.
    #[must_use]
    pub fn is_unauthenticated(&self) -> bool {
        self.unauthenticated().is_some()
    }

    /// The reason for users, if [`CallError::is_unauthenticated`].
    #[must_use]
    pub fn unauthenticated(&self) -> Option<Denied> {
        match self {
            Self::Tls { .. } => Some(Denied::Unauthenticated(self.to_string())),
            Self::Request(RequestError::Denied(denied @ Denied::Unauthenticated(_))) => Some(denied.clone()),
            _ => None,
        }
    }

    /// Why there is no outcome, without the endpoint.
    #[must_use]
    pub fn reason(&self) -> String {
        match self {
            Self::Unreachable { reason, .. } | Self::Lost { reason, .. } => reason.clone(),
            Self::Tls { reason, .. } => format!("TLS has failed: {reason}"),
            error => error.to_string(),
        }
    }

    /// Whether the request has not taken effect and never will.
    #[must_use]
    pub fn is_definite(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Tls { .. } | Self::QueueFull { .. } => true,
            Self::Lost { .. } => false,
            Self::Request(error) => error.is_definite(),
        }
    }

    /// Whether the same request of the same owner may succeed if it is sent again, to this endpoint or another.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::QueueFull { .. } | Self::Lost { .. } => true,
            Self::Tls { .. } => false,
            Self::Request(error) => error.is_retryable(),
        }
    }
}

/// Why a partition did not execute a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PartitionError {
    /// Definite: the partition does not exist.
    #[error("there is no partition {0}; the cluster has {1} partitions, numbered from 0")]
    NoPartition(PartitionId, u32),
    /// Definite: the command is too long; the number is its length. Split it.
    #[error("the command has {0} bytes; the limit is {max}", max = limits::COMMAND_BYTES_MAX)]
    LongCommand(usize),
    /// Definite: another node is the leader of the partition, there is none at the moment, or this leader does not
    /// serve requests yet. Send the request to the leader, or retry.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// Definite: a queue is full. Retry later.
    #[error(transparent)]
    Overloaded(#[from] Overloaded),
    /// Definite: a limit of the state machine or of watchers is reached. A retry can succeed only after something has
    /// ended.
    #[error(transparent)]
    Full(#[from] Full),
    /// Definite: the caller's timeout ended before the command entered the log.
    #[error("the node is overloaded: the command was dropped, because its timeout ended before it was processed")]
    Expired,
    /// Definite: the node is stopping or has failed. Send the request to another node.
    #[error("this node is stopping")]
    Stopping,
    /// Indefinite: the command may or may not take effect. Retry only if it is idempotent.
    #[error("unknown whether the command takes effect: {0}")]
    Unknown(&'static str),
    /// The state machine has answered, so the command has taken effect, but the caller expects another type.
    #[error("the state machine answered with a value of another type than the caller expects")]
    WrongType,
}

impl PartitionError {
    /// Whether the request has not taken effect and never will.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown(_) | Self::WrongType)
    }

    /// Whether the same request may succeed if it is sent again, to this node or another.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        !matches!(
            self,
            Self::NoPartition(..) | Self::LongCommand(_) | Self::Full(_) | Self::WrongType
        )
    }
}

/// Why an administration request was not executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// Definite: the partition does not exist.
    #[error("there is no partition {0}; the cluster has {1} partitions, numbered from 0")]
    NoPartition(PartitionId, u32),
    /// Definite: another node is the leader of the partition, or there is none at the moment. Send the request to the
    /// leader, or retry.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// Definite: another change of members is in progress, or the node is not up to date yet. Retry.
    #[error("{0}")]
    NotNow(String),
    /// Definite: the request cannot be executed.
    #[error("{0}")]
    Refused(String),
    /// Definite: the client is not known, or lacks the permission.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// Definite: the node is unreachable or stopping. Send the request to another node.
    #[error("{0}")]
    Unreachable(String),
    /// Indefinite: the request may or may not take effect. Retry.
    #[error("unknown whether the request takes effect: {0}")]
    Unknown(String),
}

impl AdminError {
    /// Whether the same request may succeed if it is sent again, to this node or another.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        !matches!(self, Self::NoPartition(..) | Self::Refused(_) | Self::Denied(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: a partition that does not exist had "no leader at the moment", so the user waited for one.
    #[test]
    fn a_partition_beyond_the_last_one_is_not_called_leaderless() {
        let text = |partition| NotLeader::without_leader(PartitionId(partition), 16).to_string();
        assert_eq!(text(15), "partition 15 has no leader at the moment");
        assert_eq!(text(17), "this node knows only 16 partitions, and no partition 17");
    }
}
