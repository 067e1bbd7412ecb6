//! What to do after a failed attempt: follow a hint, pause, or give up with an error.
//!
//! Time and randomness are arguments. [`super::router`] chooses the next endpoint. No attempt changes the owner, so
//! retries are idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::{Rng, RngExt};

use super::ClientError;
use crate::error::{CallError, Denied, RequestError};
use crate::lock::Request;
use crate::types::PartitionId;

/// The maximum timeout of an attempt, so that a node that hangs does not use up the whole timeout. For one node it
/// doubles after each attempt that may have been too short, because replies take longer with a slow disk.
const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// The minimum timeout of one attempt; it is otherwise a third of the time that is left.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(250);
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Exponential backoff with a limit. Each pause is random in the upper half of its range, so that many clients do not
/// retry at the same time.
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// Pauses from `min` to `max`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { next: min, max }
    }

    /// The next pause.
    pub fn pause(&mut self, rng: &mut impl Rng) -> Duration {
        let most = self.next;
        self.next = most.saturating_mul(2).min(self.max);
        rng.random_range(most / 2..=most)
    }
}

/// What to do after a failed attempt.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Make another attempt immediately.
    Follow,
    /// Make another attempt after this time.
    Pause(Duration),
    /// Make no further attempt; [`Retry::into_error`] has the error.
    GiveUp,
}

/// The attempts of one operation.
///
/// - After an indefinite attempt of a command, the result is uncertain until a later attempt has an outcome.
/// - At most one attempt in a row follows a hint without a pause.
pub struct Retry {
    start: Duration,
    /// The beginning of the current attempt.
    attempt_start: Duration,
    timeout: Duration,
    /// The timeout of an attempt, if it is not a share of the time that is left.
    fixed_attempt_timeout: Option<Duration>,
    /// The endpoints that needed more time than an attempt had, each with the number of such attempts.
    slow: BTreeMap<String, u32>,
    is_command: bool,
    backoff: Backoff,
    followed: bool,
    doubt: Option<CallError>,
    last: Option<CallError>,
    /// The result of the latest attempt at each endpoint.
    seen: Vec<(String, Seen)>,
    /// The endpoints that have not accepted the credentials.
    refusing: BTreeSet<String>,
    /// The endpoints that do not count when this decides that the credentials are wrong.
    ignored: BTreeSet<String>,
}

/// The result of an attempt at one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Seen {
    /// The node says that this partition has no leader, or that the node at this address leads it.
    NotLeader(PartitionId, Option<String>),
    /// The node sent another reply.
    Answers,
    /// The node did not reply, with the reason.
    Silent(String),
}

impl Retry {
    /// The attempts of `request`, from `now` for `timeout`.
    pub const fn new(request: &Request, now: Duration, timeout: Duration) -> Self {
        Self {
            start: now,
            attempt_start: now,
            timeout,
            fixed_attempt_timeout: None,
            slow: BTreeMap::new(),
            is_command: matches!(request, Request::Command(_)),
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            followed: false,
            doubt: None,
            last: None,
            seen: Vec::new(),
            refusing: BTreeSet::new(),
            ignored: BTreeSet::new(),
        }
    }

    /// The beginning of the first attempt.
    pub const fn start(&self) -> Duration {
        self.start
    }

    const fn deadline(&self) -> Duration {
        self.start.saturating_add(self.timeout)
    }

    /// The timeout of the whole operation.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Each attempt may take this time, for example because the request waits for a lock or for events.
    pub const fn with_attempt_timeout(mut self, timeout: Duration) -> Self {
        self.fixed_attempt_timeout = Some(timeout);
        self
    }

    /// The timeout of an attempt at `endpoint` that begins at `now`. A slow node gets more time: one that took a
    /// request and did not execute it in time. Nodes that do not answer at all must not use up the time.
    pub fn attempt_timeout(&self, endpoint: &str, now: Duration) -> Duration {
        let left = self.deadline().saturating_sub(now);
        let slower = self.slow.get(endpoint).map(|doublings| 1 << doublings.min(&8));
        if let Some(timeout) = self.fixed_attempt_timeout {
            return timeout.saturating_mul(slower.unwrap_or(1)).min(left);
        }
        let (share, max) = match slower {
            None => (left / 3, ATTEMPT_TIMEOUT_MAX),
            Some(times) => (left / 2, ATTEMPT_TIMEOUT_MAX.saturating_mul(times)),
        };
        share.clamp(ATTEMPT_TIMEOUT_MIN, max).min(left)
    }

    /// Sets whether the failures at `endpoint` say anything about the credentials. By default, they do.
    pub fn set_tests_credentials(&mut self, endpoint: &str, tests: bool) {
        match tests {
            true => self.ignored.remove(endpoint),
            false => self.ignored.insert(endpoint.to_owned()),
        };
    }

    /// Records a failed attempt at `endpoint`. `redirected` means that the reply named another node to ask.
    pub fn failed(
        &mut self,
        endpoint: &str,
        error: CallError,
        redirected: bool,
        now: Duration,
        rng: &mut impl Rng,
    ) -> Next {
        // Such an attempt says nothing about the node, and must not hide the earlier reason.
        if self.had_no_time_to_send(&error, now) {
            return Next::GiveUp;
        }
        self.see(endpoint, &error);
        if self.was_too_short(endpoint, &error, now) {
            *self.slow.entry(endpoint.to_owned()).or_default() += 1;
        }
        let is_ignored = error.is_unauthenticated() && self.ignored.contains(endpoint);
        let final_ = match error.is_unauthenticated() {
            true if is_ignored => false,
            // When an endpoint refuses again, the others were tried in between.
            true => !self.refusing.insert(endpoint.to_owned()) && self.do_most_refuse(),
            false => !error.is_retryable(),
        };
        if self.is_command && !error.is_definite() {
            self.doubt = Some(error.clone());
        }
        if !is_ignored || self.last.is_none() {
            self.last = Some(error);
        }
        if final_ {
            return Next::GiveUp;
        }
        self.followed = redirected && !self.followed;
        let pause = if self.followed {
            Duration::ZERO
        } else {
            self.backoff.pause(rng)
        };
        self.attempt_start = now.saturating_add(pause);
        match self.attempt_start >= self.deadline() {
            true => Next::GiveUp,
            false if self.followed => Next::Follow,
            false => Next::Pause(pause),
        }
    }

    /// Whether the attempt began in the last tenth of the timeout, and was not sent before its end.
    fn had_no_time_to_send(&self, error: &CallError, now: Duration) -> bool {
        let began_late = self.deadline().saturating_sub(self.attempt_start) < self.timeout / 10;
        let is_unsent = matches!(error, CallError::QueueFull { .. } | CallError::Unreachable { .. });
        began_late && now >= self.deadline() && is_unsent
    }

    /// Whether the attempt that has failed at `now` needed more time.
    fn was_too_short(&self, endpoint: &str, error: &CallError, now: Duration) -> bool {
        match error {
            CallError::Lost { .. } | CallError::Request(RequestError::Expired) => true,
            // A node that forwards gives up shortly before the timeout. An earlier reply has another cause.
            CallError::Request(RequestError::Unknown(_)) => {
                now.saturating_sub(self.attempt_start) >= self.attempt_timeout(endpoint, self.attempt_start) / 4 * 3
            }
            _ => false,
        }
    }

    fn do_most_refuse(&self) -> bool {
        let counted = self
            .seen
            .iter()
            .filter(|(endpoint, _)| !self.ignored.contains(endpoint));
        2 * self.refusing.len() > counted.count()
    }

    fn see(&mut self, endpoint: &str, error: &CallError) {
        let seen = match error {
            CallError::Request(RequestError::NotLeader(error)) => {
                let leader = error.leader.as_ref().map(|leader| leader.address.clone());
                Seen::NotLeader(error.partition, leader)
            }
            CallError::Unreachable { .. }
            | CallError::Tls { .. }
            | CallError::Lost { .. }
            | CallError::Request(RequestError::Denied(Denied::Unauthenticated(_))) => Seen::Silent(error.reason()),
            CallError::Request(_) | CallError::QueueFull { .. } => Seen::Answers,
        };
        match self.seen.iter_mut().find(|(known, _)| known == endpoint) {
            Some((_, latest)) => *latest = seen,
            None => self.seen.push((endpoint.to_owned(), seen)),
        }
    }

    /// A text that says which partition has no leader, or one that does not answer, and which endpoints answer. `None`
    /// if no node has answered that it does not lead.
    fn no_leader(&self) -> Option<String> {
        let (partition, leader) = self.seen.iter().find_map(|(_, seen)| match seen {
            Seen::NotLeader(partition, leader) => Some((partition, leader.as_ref())),
            Seen::Answers | Seen::Silent(_) => None,
        })?;
        let silent_leader = self.seen.iter().find_map(|(endpoint, seen)| match seen {
            Seen::Silent(reason) if Some(endpoint) == leader => Some((endpoint, reason)),
            _ => None,
        });
        if let Some((endpoint, reason)) = silent_leader {
            return Some(format!(
                "partition {partition} is led by the node at {endpoint}, which does not answer this client: {reason}"
            ));
        }
        let answers = self.seen.iter().map(|(endpoint, seen)| match seen {
            Seen::Silent(reason) => (endpoint.as_str(), Some(reason.as_str())),
            Seen::NotLeader(..) | Seen::Answers => (endpoint.as_str(), None),
        });
        Some(format!(
            "partition {partition} has no leader: {}",
            count_answers(answers)
        ))
    }

    /// Whether an earlier attempt may have taken effect, or may still do so.
    pub const fn in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// The error of the whole operation.
    pub fn into_error(self, endpoints: &str) -> ClientError {
        if let Some(doubt) = self.doubt {
            let last = match doubt {
                // Only the reason: `ClientError::Unknown` already says that the result is unknown.
                CallError::Request(RequestError::Unknown(reason)) => reason.to_owned(),
                other => other.to_string(),
            };
            return ClientError::Unknown { last };
        }
        let refusal = self.last.as_ref().and_then(CallError::unauthenticated);
        if let Some(denied) = refusal.filter(|_| self.do_most_refuse()) {
            return denied.into();
        }
        let is_busy = match self.last {
            Some(CallError::Request(RequestError::InvalidInput(invalid))) => return ClientError::InvalidInput(invalid),
            Some(CallError::Request(RequestError::Full(full))) => return ClientError::Full(full),
            Some(CallError::Request(RequestError::Denied(denied @ Denied::Forbidden(_)))) => return denied.into(),
            Some(CallError::Request(RequestError::Overloaded(_) | RequestError::Expired)) => true,
            Some(CallError::QueueFull { .. }) => true,
            _ => false,
        };
        if !is_busy && let Some(reason) = self.no_leader() {
            return ClientError::NoLeader {
                timeout: self.timeout,
                reason,
            };
        }
        let (timeout, last) = (self.timeout, self.last);
        let last = last.map_or_else(|| "no attempt was made".to_owned(), |error| error.to_string());
        if is_busy {
            return ClientError::Overloaded { timeout, last };
        }
        ClientError::Unreachable {
            endpoints: endpoints.to_owned(),
            timeout,
            last,
        }
    }
}

/// The endpoints that answer, and why the others do not: "1 of 3 endpoints answers (a:1); b:1 and c:1: timeout".
/// If none answers, only the reasons. Two endpoints may be two names of one node.
pub fn count_answers<'a>(answers: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> String {
    let mut silent: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut answering = Vec::new();
    for (endpoint, reason) in answers {
        match reason {
            Some(reason) => silent.entry(reason).or_default().push(endpoint),
            None => answering.push(endpoint),
        }
    }
    let verb = if answering.len() == 1 { "answers" } else { "answer" };
    let all = answering.len() + silent.values().map(Vec::len).sum::<usize>();
    let count = format!("{} of {all} endpoints {verb} ({})", answering.len(), join(&answering));
    let silent = silent
        .into_iter()
        .map(|(reason, endpoints)| format!("{}: {reason}", join(&endpoints)));
    let count = Some(count).filter(|_| !answering.is_empty());
    count.into_iter().chain(silent).collect::<Vec<_>>().join("; ")
}

/// `A`, `A and B`, `A, B and C`.
fn join(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [word] => (*word).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests;
