//! The outcome of a single request, as text, as JSON and as a token.

use serde::Serialize;

use crate::cli::output::{Report, add_field, printable};
use crate::lock::{Holder, Outcome};
use crate::types::{FencingToken, Owner, Resource};

/// The printed form of an outcome. A refusal has no `owner` and no `fencing_token`, so that a script cannot mistake
/// those of the holder for its own.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Answer {
    #[serde(skip)]
    pub yes: bool,
    outcome: &'static str,
    resource: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holder_owner: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fencing_token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holder_fencing_token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    held_for_ms: Option<u64>,
    /// Present if the holder has lost the lock, which stays closed for `expires_in_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holders: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waiters: Option<u64>,
    /// Last, because it may have spaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    info: Option<String>,
}

impl Answer {
    pub fn of(name: &Resource, caller: Option<&Owner>, outcome: Outcome) -> Self {
        let answer = |yes, outcome| Self {
            yes,
            outcome,
            resource: name.to_string(),
            ..Self::default()
        };
        let by_caller = |outcome, token: FencingToken, expires_in_ms| Self {
            owner: caller.map(Owner::to_string),
            fencing_token: Some(token.0),
            expires_in_ms: Some(expires_in_ms),
            ..answer(true, outcome)
        };
        match outcome {
            Outcome::Locked {
                fencing_token,
                expires_in_ms,
                slot,
            } => Self {
                slot: Some(slot),
                ..by_caller("locked", fencing_token, expires_in_ms)
            },
            Outcome::Busy(holder) => answer(false, "busy").with_other_holder(&holder),
            Outcome::Paused { ends_in_ms } => Self {
                expires_in_ms: Some(ends_in_ms),
                ..answer(false, "paused")
            },
            Outcome::Waiting { ahead, holder } => Self {
                waiters: Some(ahead),
                ..answer(false, "waiting").with_other_holder(&holder)
            },
            Outcome::Extended {
                fencing_token,
                expires_in_ms,
                waiters,
            } => Self {
                waiters: Some(waiters),
                ..by_caller("extended", fencing_token, expires_in_ms)
            },
            Outcome::Unlocked => Self {
                owner: caller.map(Owner::to_string),
                ..answer(true, "unlocked")
            },
            Outcome::Got {
                holder,
                holders,
                waiters,
            } => {
                let outcome = if holder.is_lost { "closed" } else { "got" };
                Self {
                    holders: Some(holders),
                    waiters: Some(waiters),
                    ..answer(!holder.is_lost, outcome).with(&holder)
                }
            }
            Outcome::LockDoesNotExist => answer(false, "lock_does_not_exist"),
            Outcome::InvalidOwner => answer(false, "invalid_owner"),
            Outcome::KeptAlive { .. }
            | Outcome::Listed { .. }
            | Outcome::Watched { .. }
            | Outcome::Compacted { .. } => {
                unreachable!("no command sends such a request")
            }
        }
    }

    fn with_other_holder(self, holder: &Holder) -> Self {
        let mut answer = self.with(holder);
        (answer.holder_owner, answer.holder_fencing_token) = (answer.owner.take(), answer.fencing_token.take());
        answer
    }

    fn with(self, holder: &Holder) -> Self {
        Self {
            owner: Some(holder.owner.to_string()),
            identity: Some(holder.owner.identity().to_owned()).filter(|identity| !identity.is_empty()),
            fencing_token: Some(holder.fencing_token.0),
            expires_in_ms: Some(holder.expires_in_ms),
            held_for_ms: Some(holder.held_for_ms),
            lost: holder.is_lost.then_some(true),
            info: Some(holder.info.as_str().to_owned()).filter(|info| !info.is_empty()),
            ..self
        }
    }
}

impl Report for Answer {
    fn text(&self) -> String {
        let mut line = format!("{} resource={}", self.outcome, printable(&self.resource));
        add_field(&mut line, "owner", self.owner.as_ref());
        add_field(&mut line, "holder_owner", self.holder_owner.as_ref());
        add_field(&mut line, "identity", self.identity.as_ref());
        add_field(&mut line, "fencing_token", self.fencing_token);
        add_field(&mut line, "holder_fencing_token", self.holder_fencing_token);
        add_field(&mut line, "expires_in_ms", self.expires_in_ms);
        add_field(&mut line, "slot", self.slot);
        add_field(&mut line, "held_for_ms", self.held_for_ms);
        add_field(&mut line, "lost", self.lost);
        add_field(&mut line, "holders", self.holders);
        add_field(&mut line, "waiters", self.waiters);
        add_field(&mut line, "info", self.info.as_deref().map(printable));
        line + "\n"
    }

    fn token(&self) -> Option<u64> {
        self.fencing_token.filter(|_| self.yes)
    }
}
