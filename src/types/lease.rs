//! The names of the locks that a lease of etcd consists of.
//!
//! `client/proxy/leases.rs` has the rules.

use std::fmt;

use super::{Identity, Owner, PartitionId, Resource, SESSION_PREFIX};

/// What follows the partition and the identity in the name of a session.
const LEASES: &str = "lease/";
/// The number of hexadecimal digits of an id in a name.
const ID_DIGITS: usize = 16;

/// Identifies a lease. Its home partition is this number modulo the number of partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseId(pub u64);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0ID_DIGITS$x}", self.0)
    }
}

impl LeaseId {
    /// The lease that a session with this name belongs to.
    #[must_use]
    pub fn of_session(name: &str) -> Option<Self> {
        let (_partition, mut rest) = name.strip_prefix(SESSION_PREFIX)?.split_once('/')?;
        if Identity::of_session(name).is_some() {
            rest = rest.split_once('/')?.1;
        }
        let id = rest.strip_prefix(LEASES)?;
        let number = u64::from_str_radix(id, 16).ok()?;
        (id.len() == ID_DIGITS).then_some(Self(number))
    }

    /// The beginning of the names of all sessions that the leases of `identity` have in a partition.
    #[must_use]
    pub fn sessions_prefix(identity: &Identity, partition: PartitionId) -> String {
        identity.sessions_prefix(partition) + LEASES
    }

    /// The owner of its session in a partition. The owners differ, so that the limit of locks for one owner does not
    /// limit the sessions.
    #[must_use]
    pub fn session_owner(self, partition: PartitionId) -> Owner {
        Owner::new(format!("lease {self} in {partition}").as_bytes()).expect("the name is short")
    }
}

impl Resource {
    /// The beginning of the names of all links of this home session. The number of a partition follows.
    #[doc(hidden)]
    #[must_use]
    pub fn links_prefix(&self) -> String {
        format!("{self}/")
    }

    /// The partition that this lock links to, if it is the link of a lease.
    #[doc(hidden)]
    #[must_use]
    pub fn linked_partition(&self) -> Option<PartitionId> {
        // Each lock and unlock comes here, so do not search through other names.
        if !self.is_session() {
            return None;
        }
        let (home, partition) = self.as_str().rsplit_once('/')?;
        LeaseId::of_session(home)?;
        partition.parse().ok().map(PartitionId)
    }

    /// Whether this is the link of a lease, and `owner` is not its home session.
    #[doc(hidden)]
    #[must_use]
    pub fn is_link_of_another(&self, owner: &Owner) -> bool {
        self.linked_partition().is_some() && self.as_str().rsplit_once('/').map(|(home, _)| home) != owner.session()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_sessions_and_links_are_recognized_for_each_identity() {
        for identity in ["", "billing", "lease"] {
            let prefix = LeaseId::sessions_prefix(&Identity::new(identity).unwrap(), PartitionId(2));
            let session = Resource::new(&format!("{prefix}{}", LeaseId(7))).unwrap();
            let link = Resource::new(&(session.links_prefix() + "5")).unwrap();
            let read = |name: &Resource| (LeaseId::of_session(name.as_str()), name.linked_partition());
            assert_eq!(read(&session), (Some(LeaseId(7)), None));
            assert_eq!(read(&link), (None, Some(PartitionId(5))));
        }
    }

    #[test]
    fn other_names_are_no_links() {
        for name in [
            "a/lease/0000000000000007/5",
            ".session/2/lease/7/5",
            ".session/2/a/5",
            ".session/2/jobs/lease/0000000000000007/5",
        ] {
            assert_eq!(Resource::new(name).unwrap().linked_partition(), None, "{name}");
        }
    }
}
