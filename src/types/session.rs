//! The names of sessions.
//!
//! A session is a lock that owns other locks. `lock/table/sessions.rs` has the rules.

use super::{Identity, Owner, PartitionId, Resource};

/// The beginning of the name of a session. The number of its partition and a slash follow: `.session/7/worker`.
pub const SESSION_PREFIX: &str = ".session/";

impl Resource {
    /// Whether this is the name of a session.
    pub(crate) fn is_session(&self) -> bool {
        self.0.starts_with(SESSION_PREFIX)
    }

    /// Whether a list or a watch with this prefix hides the lock from people. A lease of etcd consists of several
    /// sessions, which would outnumber the other locks. So only a prefix selects them.
    #[must_use]
    pub fn is_hidden_from(&self, prefix: &str) -> bool {
        prefix.is_empty() && self.is_session()
    }

    /// Sorts after every `.session/N/..`, and before every greater name without that prefix.
    pub(crate) fn after_sessions() -> Self {
        Self::new(&format!("{SESSION_PREFIX}{}", char::MAX)).expect("the name is short")
    }

    /// The number of the partition, if this is the name of a session.
    pub(super) fn named_partition(&self) -> Option<u32> {
        partition_in(&self.0)
    }
}

impl Owner {
    /// The name of the session, if this owner is one.
    #[must_use]
    pub fn session(&self) -> Option<&str> {
        let is_session = self.as_bytes().starts_with(SESSION_PREFIX.as_bytes());
        is_session.then(|| str::from_utf8(self.as_bytes()).ok())?
    }

    /// The partition that this owner names, if it is a session.
    #[cfg(feature = "node")]
    pub(crate) fn session_partition(&self) -> Option<PartitionId> {
        partition_in(self.session()?).map(PartitionId)
    }
}

/// The 7 in `.session/7/worker`.
fn partition_in(session: &str) -> Option<u32> {
    let (number, _) = session.strip_prefix(SESSION_PREFIX)?.split_once('/')?;
    number.parse().ok()
}

impl Identity {
    /// The beginning of the names of its private sessions, which no other identity may use: `.session/7/@billing/`.
    #[doc(hidden)]
    #[must_use]
    pub fn sessions_prefix(&self, partition: PartitionId) -> String {
        match self.as_str() {
            "" => format!("{SESSION_PREFIX}{partition}/"),
            name => format!("{SESSION_PREFIX}{partition}/@{name}/"),
        }
    }

    /// The name of the identity, if `name` begins like a private session.
    #[doc(hidden)]
    #[must_use]
    pub fn of_session(name: &str) -> Option<&str> {
        let (_, rest) = name.strip_prefix(SESSION_PREFIX)?.split_once('/')?;
        Some(rest.strip_prefix('@')?.split_once('/')?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_in_the_partition_that_it_names() {
        let partition = |name| Resource::new(name).unwrap().partition(1000);
        assert_eq!(partition(".session/7/a"), PartitionId(7));
        assert_eq!(partition(".session/1007/a/b"), PartitionId(7));
        for other in [".session/7", ".session/x/a", "a/.session/7/a"] {
            assert_eq!(partition(other), PartitionId::of_key(other.as_bytes(), 1000));
        }
    }
}
