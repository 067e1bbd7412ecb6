//! The history of a run: every operation of the clients, with its call, return and outcome in true time.
//!
//! The file format has one JSON object per line; `sim/README.md` documents it for external checkers. The history is
//! not checked here, so it may contain contradictions.

use std::fmt;
use std::io::{self, BufRead, Write};

use serde::{Deserialize, Serialize};

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Takes a lock.
    TryLock,
    /// Takes a lock, or waits for it.
    Lock,
    /// Extends the lease, and never shortens it.
    Extend,
    /// Sets the lease to exactly `ttl_ms`, after the work is done.
    Finish,
    /// Releases the lock.
    Unlock,
    /// Queries the holder.
    Get,
    /// Ends the hold with `token`, whoever has it.
    ForceRelease,
    /// Lists holds or waiters.
    List,
    /// Waits for events.
    Watch,
}

impl Op {
    /// Whether this operation may take a lock.
    #[must_use]
    pub const fn takes(self) -> bool {
        matches!(self, Self::TryLock | Self::Lock)
    }
}

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seen {
    /// The caller holds the lock: `token`, `lease_ms`.
    Locked,
    /// Another owner holds the lock: `holder`, `token`, `lease_ms`. These are missing while the cluster grants no
    /// locks.
    Busy,
    /// Another owner holds the lock, and the caller waits in its line. It may get the lock at any later time.
    Waiting,
    /// The lease was extended: `token`, `lease_ms`.
    Extended,
    /// The lock was released.
    Unlocked,
    /// `holder` holds the lock: `token`, `lease_ms`.
    Got,
    /// The lock is free.
    LockDoesNotExist,
    /// The lock that the caller tried to extend or unlock has another owner.
    InvalidOwner,
    /// A part of a list, or events.
    Listed,
    /// Definite: the operation had no effect and never will.
    Refused,
    /// The operation may take effect at any time after the call, or never. Also used for clients that crashed.
    Unknown,
}

/// One attempt of one client at one endpoint. Each retry is a separate operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client, counted from zero.
    pub client: u64,
    /// The kind of the operation.
    pub op: Op,
    /// The lock.
    pub resource: String,
    /// The owner; empty for `Get`.
    pub owner: String,
    /// The requested lease; zero if the operation has none.
    pub ttl_ms: u64,
    /// When the request left the client, in true nanoseconds since the start.
    pub call_ns: u64,
    /// When the client received the outcome or, with `Unknown`, gave up; none if it crashed or dropped the operation.
    /// An operation with outcome `Unknown` may still take effect after this time.
    pub return_ns: Option<u64>,
    /// The outcome.
    pub outcome: Seen,
    /// The fencing token, if the outcome has one.
    pub token: Option<u64>,
    /// The remaining lease, if the outcome has one.
    pub lease_ms: Option<u64>,
    /// The fencing token with which the request names its hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named_token: Option<u64>,
    /// The holder, with `Got` and `Busy`.
    pub holder: Option<String>,
    /// How many holders the caller allows, if it tries to take a lock that others may share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permits: Option<u32>,
    /// The slot, with `Locked`, if others may share the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            client,
            op,
            resource,
            call_ns,
            outcome,
            ..
        } = self;
        write!(f, "client {client} called {op:?} for {resource}")?;
        if !self.owner.is_empty() {
            write!(f, " as {}", self.owner)?;
        }
        write!(f, " at {call_ns} ns: {outcome:?}")?;
        if let Some(holder) = &self.holder {
            write!(f, " {holder}")?;
        }
        if let (Some(token), Some(lease_ms)) = (self.token, self.lease_ms) {
            write!(f, " with token {token} for {lease_ms} ms")?;
        }
        self.return_ns.map_or(Ok(()), |ns| write!(f, " at {ns} ns"))
    }
}

/// One write to the resource that a lock protects. The resource refuses tokens that are lower than one it has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedWrite {
    /// The client.
    pub client: u64,
    /// The resource.
    pub resource: String,
    /// The owner.
    pub owner: String,
    /// The fencing token.
    pub token: u64,
    /// Arrival time, in true nanoseconds.
    pub at_ns: u64,
    /// Whether the client's guard said at that time that it holds the lock.
    pub guard_held: bool,
    /// Whether the resource accepted the write.
    pub accepted: bool,
}

/// An error while reading a history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file cannot be read.
    #[error("cannot read the history: {0}")]
    Io(#[from] io::Error),
    /// A line is malformed.
    #[error("line {line} of the history is not an operation: {reason}")]
    Line {
        /// The line number, counted from one.
        line: usize,
        /// The error of the parser.
        reason: serde_json::Error,
    },
}

/// Writes one JSON object per line.
///
/// # Errors
/// `to` fails.
pub fn write_jsonl(mut to: impl Write, operations: &[Operation]) -> io::Result<()> {
    for operation in operations {
        serde_json::to_writer(&mut to, operation)?;
        to.write_all(b"\n")?;
    }
    to.flush()
}

/// Reads the output of [`write_jsonl`]. Empty lines are ignored.
///
/// # Errors
/// [`HistoryError`] for the first line that is not an operation.
pub fn read_jsonl(from: impl BufRead) -> Result<Vec<Operation>, HistoryError> {
    let mut operations = Vec::new();
    for (index, line) in from.lines().enumerate() {
        let line = line?;
        if line.trim().is_empty() {
            continue;
        }
        let operation = serde_json::from_str(&line);
        operations.push(operation.map_err(|reason| HistoryError::Line {
            line: index + 1,
            reason,
        })?);
    }
    Ok(operations)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(outcome: Seen, return_ns: Option<u64>) -> Operation {
        Operation {
            client: 3,
            op: Op::TryLock,
            resource: "hot \"0\"\n".to_owned(),
            owner: "0a".to_owned(),
            ttl_ms: 250,
            call_ns: 1_000_000_007,
            return_ns,
            outcome,
            token: (outcome == Seen::Locked).then_some(u64::MAX),
            lease_ms: (outcome == Seen::Locked).then_some(250),
            holder: (outcome == Seen::Got).then(|| "holder".to_owned()),
            permits: None,
            slot: None,
            named_token: None,
        }
    }

    #[test]
    fn operations_are_read_as_written() {
        let all = [
            Seen::Locked,
            Seen::Busy,
            Seen::Waiting,
            Seen::Extended,
            Seen::Unlocked,
            Seen::Got,
            Seen::LockDoesNotExist,
            Seen::InvalidOwner,
            Seen::Listed,
            Seen::Refused,
        ];
        let mut operations: Vec<_> = all.map(|outcome| operation(outcome, Some(2_000_000_009))).into();
        operations.push(operation(Seen::Unknown, None));
        let mut file = Vec::new();
        write_jsonl(&mut file, &operations).unwrap();
        assert_eq!(file.iter().filter(|byte| **byte == b'\n').count(), operations.len());
        assert_eq!(read_jsonl(&file[..]).unwrap(), operations);
    }

    #[test]
    fn a_line_has_the_documented_fields() {
        let mut file = Vec::new();
        write_jsonl(&mut file, &[operation(Seen::Unknown, None)]).unwrap();
        let line = String::from_utf8(file).unwrap();
        let expected = concat!(
            r#"{"client":3,"op":"try_lock","resource":"hot \"0\"\n","owner":"0a","ttl_ms":250,"call_ns":1000000007,"#,
            r#""return_ns":null,"outcome":"unknown","token":null,"lease_ms":null,"holder":null}"#,
            "\n"
        );
        assert_eq!(line, expected);
    }

    #[test]
    fn the_error_names_a_malformed_line() {
        let text = b"\n{\"client\":1}\n";
        let error = read_jsonl(&text[..]).unwrap_err().to_string();
        assert!(
            error.starts_with("line 2 of the history is not an operation: missing field"),
            "{error}"
        );
    }
}
