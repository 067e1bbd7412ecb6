//! Follows one request through the client, the leader and the followers.
//!
//! ```text
//!  client/grpc ──traceparent──▶ api/entrance ──▶ service/handle ──log entry──▶ service/machine, on each replica
//!  client span "unlock"         server span "unlock"                           span "apply"
//! ```
//!
//! The caller decides: a request is traced if it is part of a sampled trace. Inside a process, the trace belongs to the
//! current task, so no function needs a parameter for it. Each build passes traces on, but only the feature
//! `opentelemetry` records spans.

#[cfg(feature = "opentelemetry")]
mod recording;

use std::fmt;

use tokio::task::futures::TaskLocalFuture;

#[cfg(feature = "opentelemetry")]
pub use recording::Span;

tokio::task_local! {
    static CURRENT: Option<Trace>;
}

/// A position in a sampled trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The trace.
    pub id: [u8; 16],
    /// The parent of further spans.
    pub span: [u8; 8],
}

impl Trace {
    /// Reads a `traceparent` of W3C Trace Context. `None` if it is invalid or not sampled.
    #[must_use]
    #[inline]
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix("00-")?.splitn(3, '-');
        let mut number = |digits| {
            let field = fields.next().filter(|field| field.len() == digits)?;
            u128::from_str_radix(field, 16).ok().filter(|number| *number > 0)
        };
        let (id, span) = (number(32)?.to_be_bytes(), (number(16)? as u64).to_be_bytes());
        (number(2)? & 1 == 1).then_some(Self { id, span })
    }
}

/// Writes a `traceparent`.
impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "00-{:032x}-{:016x}-01",
            u128::from_be_bytes(self.id),
            u64::from_be_bytes(self.span)
        )
    }
}

/// The trace of the current task.
#[must_use]
#[inline]
pub fn current() -> Option<Trace> {
    let own = CURRENT.try_with(|trace| *trace).ok().flatten();
    #[cfg(feature = "opentelemetry")]
    let own = own.or_else(recording::of_program);
    own
}

/// Calls `work` as a part of `trace`, if there is one.
#[inline]
pub fn call_in<T>(trace: Option<Trace>, work: impl FnOnce() -> T) -> T {
    match trace {
        Some(_) => CURRENT.sync_scope(trace, work),
        None => work(),
    }
}

/// A future that is a part of a trace.
pub type Traced<F> = TaskLocalFuture<Option<Trace>, F>;

/// Polls `work` as a part of `trace`.
pub fn poll_in<F: Future>(trace: Option<Trace>, work: F) -> Traced<F> {
    CURRENT.scope(trace, work)
}

/// Where a span is recorded.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    /// At the sender of a request.
    Client,
    /// At its receiver.
    Server,
    /// At a replica that applies it.
    Replica,
}

/// Records nothing.
#[cfg(not(feature = "opentelemetry"))]
pub struct Span(Trace);

#[cfg(not(feature = "opentelemetry"))]
impl Span {
    pub(crate) const fn start(parent: Trace, _: Side, _name: &'static str) -> Self {
        Self(parent)
    }

    pub(crate) const fn trace(&self) -> Trace {
        self.0
    }

    pub(crate) fn set(&mut self, _key: &'static str, _value: impl fmt::Display) {}

    pub(crate) fn end<T>(self, _: &Result<T, impl fmt::Display>) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_and_sampled_parent_counts() {
        let text = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        assert_eq!(Trace::parse(text).unwrap().to_string(), text);
        for (right, wrong) in [
            ("-01", "-02"),
            ("-01", "-01-"),
            ("00-", "ff-"),
            ("0a", "é"),
            ("b7ad6b7169203331", "0000000000000000"),
        ] {
            assert_eq!(Trace::parse(&text.replace(right, wrong)), None, "{wrong}");
        }
        assert!((0..text.len()).all(|end| Trace::parse(&text[..end]).is_none()));
    }
}
