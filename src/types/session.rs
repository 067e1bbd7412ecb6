//! The names of sessions.
//!
//! A session is a lock that owns other locks. `lock/table/sessions.rs` has the rules.

use std::borrow::Borrow;

use super::{Owner, Resource};

/// The beginning of the name of a session. The number of its partition and a slash follow: `.session/7/worker`.
pub const SESSION_PREFIX: &str = ".session/";

impl Resource {
    /// The number of the partition, if this is the name of a session.
    pub(super) fn named_partition(&self) -> Option<u32> {
        let (number, _) = self.0.strip_prefix(SESSION_PREFIX)?.split_once('/')?;
        number.parse().ok()
    }
}

impl Owner {
    /// The name of the session, if this owner is one.
    #[must_use]
    pub fn session(&self) -> Option<&str> {
        let is_session = self.0.starts_with(SESSION_PREFIX.as_bytes());
        is_session.then(|| str::from_utf8(&self.0).ok())?
    }
}

/// So a map with owners can be searched for the name of a session.
impl Borrow<[u8]> for Owner {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::PartitionId;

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
