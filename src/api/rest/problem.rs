//! The errors of the REST API, as in RFC 9457.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa::openapi::{self, Content, OpenApi, Ref, RefOr, ResponseBuilder};

use super::Json;
use super::queries::Holder;
use crate::client::ClientError;
use crate::error::{AdminError, Denied, RequestError};
use crate::lock::Outcome;
use crate::status::describe_pause;
use crate::types::InvalidInput;

const MEDIA_TYPE: &str = "application/problem+json";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    InvalidInput,
    Unauthenticated,
    Forbidden,
    WrongPath,
    NotHeld,
    WrongMethod,
    OtherHolder,
    Compacted,
    OtherCluster,
    Busy,
    Full,
    Unavailable,
    Paused,
    Unknown,
}

/// Each kind with its status, the end of its type, and its title.
#[rustfmt::skip]
const KINDS: [(Kind, u16, &str, &str); 14] = [
    (Kind::InvalidInput, 400, "invalid-input", "The call is invalid"),
    (Kind::Unauthenticated, 401, "unauthenticated", "The client is not known"),
    (Kind::Forbidden, 403, "forbidden", "The call is not allowed"),
    (Kind::WrongPath, 404, "wrong-path", "There is no such path"),
    (Kind::NotHeld, 404, "not-held", "The lock is not held"),
    (Kind::WrongMethod, 405, "wrong-method", "The path has no such method"),
    (Kind::OtherHolder, 409, "other-holder", "The lock has another holder"),
    (Kind::Compacted, 410, "compacted", "Some events are not known any more"),
    (Kind::OtherCluster, 421, "other-cluster", "The node belongs to another cluster"),
    (Kind::Busy, 423, "busy", "The lock is busy"),
    (Kind::Full, 429, "full", "A limit is reached"),
    (Kind::Unavailable, 503, "unavailable", "The call had no effect; repeat it at any node"),
    (Kind::Paused, 503, "paused", "The cluster pauses after a recovery or a restore; the call had no effect"),
    (Kind::Unknown, 504, "unknown", "The call may have taken effect; repeat it at any node"),
];

/// Why a call has failed. Only with the status 504 may it have taken effect.
#[derive(Serialize, ToSchema)]
pub struct Problem {
    #[serde(skip)]
    pub kind: Kind,
    /// The kind of the error, for programs.
    #[schema(example = "urn:kapu:busy")]
    r#type: String,
    title: &'static str,
    status: u16,
    /// What was wrong, for people.
    pub detail: String,
    /// The first holder of a busy lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<Box<Holder>>,
    /// For the type `paused`: the remaining time of the pause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pause_ms: Option<u64>,
}

impl Problem {
    pub fn new(kind: Kind, detail: impl ToString) -> Self {
        let (_, status, name, title) = KINDS
            .into_iter()
            .find(|row| row.0 == kind)
            .expect("each kind has a row");
        Self {
            kind,
            r#type: format!("urn:kapu:{name}"),
            title,
            status,
            detail: detail.to_string(),
            holder: None,
            pause_ms: None,
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).expect("the table has valid codes");
        let challenge = (status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
        (status, challenge, [(CONTENT_TYPE, MEDIA_TYPE)], Json(self)).into_response()
    }
}

/// Adds the errors to the description. Returns each status, or range of them, with a reference to its response. 503
/// and 504 are separate, because a generated client must know whether its call may have taken effect.
pub fn add_error_responses(description: &mut OpenApi) -> [(String, RefOr<openapi::Response>); 3] {
    let responses = &mut description.components.get_or_insert_default().responses;
    let groups = [
        ("4XX", 400..=499, "Refused"),
        ("503", 503..=503, "Unavailable"),
        ("504", 504..=504, "Unknown"),
    ];
    groups.map(|(key, statuses, group)| {
        let kinds = KINDS.iter().filter(|(_, status, ..)| statuses.contains(status));
        let lines = kinds.map(|(_, status, name, title)| format!("- {status} `urn:kapu:{name}`: {title}.\n"));
        let response = ResponseBuilder::new()
            .description(lines.collect::<String>())
            .content(MEDIA_TYPE, Content::new(Some(Ref::from_schema_name("Problem"))));
        responses.insert(group.to_owned(), response.build().into());
        (key.to_owned(), Ref::from_response_name(group).into())
    })
}

impl From<InvalidInput> for Problem {
    fn from(error: InvalidInput) -> Self {
        Self::new(Kind::InvalidInput, error)
    }
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Unauthenticated(detail) => Self::new(Kind::Unauthenticated, detail),
            Denied::Forbidden(detail) => Self::new(Kind::Forbidden, detail),
        }
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        let kind = match error {
            RequestError::InvalidInput(_) => Kind::InvalidInput,
            RequestError::Denied(denied) => return denied.into(),
            RequestError::Full(_) => Kind::Full,
            RequestError::OtherCluster(_) => Kind::OtherCluster,
            RequestError::NotLeader(_) => {
                let detail = format!(
                    "{error}; if that lasts, `kapu status` shows which nodes are missing. If all are up, look for `cannot forward` in the log of this node"
                );
                return Self::new(Kind::Unavailable, detail);
            }
            _ if error.is_definite() => Kind::Unavailable,
            _ => Kind::Unknown,
        };
        Self::new(kind, error)
    }
}

impl From<AdminError> for Problem {
    fn from(error: AdminError) -> Self {
        let kind = match error {
            AdminError::Denied(denied) => return denied.into(),
            AdminError::Unknown(_) => Kind::Unknown,
            _ if error.is_retryable() => Kind::Unavailable,
            _ => Kind::InvalidInput,
        };
        Self::new(kind, error)
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        let kind = match error {
            ClientError::InvalidInput(_) => Kind::InvalidInput,
            ClientError::Denied(denied) => return denied.into(),
            ClientError::Full(_) => Kind::Full,
            ClientError::Compacted => Kind::Compacted,
            _ if error.is_definite() => Kind::Unavailable,
            _ => Kind::Unknown,
        };
        Self::new(kind, error)
    }
}

/// An outcome that is not the one that the call wanted.
impl From<Outcome> for Problem {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Busy(holder) => {
                let (owner, ms) = (&holder.owner, holder.expires_in_ms);
                let detail = match holder.is_lost {
                    true => format!("{owner} has lost the lock, which stays closed for {ms} ms"),
                    false => format!("the lock is held by {owner}, whose lease ends in {ms} ms"),
                };
                Self {
                    holder: Some(Box::new(holder.into())),
                    ..Self::new(Kind::Busy, detail)
                }
            }
            Outcome::Paused { ends_in_ms } => {
                let detail = format!(
                    "{}. To get a lock, give a longer wait_ms. A holder can extend its lock with the fencing_token or the acquisition of its own grant. Never extend a lock that you have released or lost",
                    describe_pause(ends_in_ms)
                );
                Self {
                    pause_ms: Some(ends_in_ms),
                    ..Self::new(Kind::Paused, detail)
                }
            }
            Outcome::LockDoesNotExist => Self::new(
                Kind::NotHeld,
                "it was never taken, it was released, or its lease has ended",
            ),
            Outcome::InvalidOwner => Self::new(
                Kind::OtherHolder,
                "another owner, another identity or a later hold has the lock, or its lock delay runs; if you held it, you have lost it. GET /v1/locks shows all holders and their tokens",
            ),
            outcome => ClientError::unexpected(&outcome).into(),
        }
    }
}
