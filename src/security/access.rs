//! What one identity may do.

use std::fmt;

use super::{Denied, Identity};

/// A permission for locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Get, list and watch. The other two permissions include this one.
    See,
    /// Take a lock, and renew and release the holds of the same identity.
    Use,
    /// End the hold of any identity.
    Force,
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::See => "see",
            Self::Use => "use",
            Self::Force => "force",
        })
    }
}

/// An identity with its permissions. Each identity may read the status of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The name.
    pub identity: Identity,
    /// Each permission applies to the locks whose names begin with its text.
    pub prefixes: Vec<(Permission, String)>,
    /// Whether it may add and remove nodes, and move leaders.
    pub is_admin: bool,
}

impl Access {
    /// An identity with all permissions.
    #[must_use]
    pub fn unlimited(identity: Identity) -> Self {
        let prefixes = vec![(Permission::Use, String::new()), (Permission::Force, String::new())];
        Self {
            identity,
            prefixes,
            is_admin: true,
        }
    }

    /// Whether it has `permission` for all locks whose names begin with `name`.
    #[must_use]
    pub fn allows(&self, permission: Permission, name: &str) -> bool {
        match (Identity::of_session(name), permission) {
            // Clients of etcd need private sessions, whatever their prefixes are.
            (Some(identity), Permission::See | Permission::Use) if identity == self.identity.as_str() => {
                self.has_any(permission)
            }
            // With this, a client could break the leases of another identity.
            (Some(_), Permission::Use) => false,
            _ => self.prefixes_of(permission).any(|prefix| name.starts_with(prefix)),
        }
    }

    /// Whether it has `permission` for at least one prefix.
    #[must_use]
    pub fn has_any(&self, permission: Permission) -> bool {
        self.prefixes_of(permission).next().is_some()
    }

    pub(crate) fn prefixes_of(&self, permission: Permission) -> impl Iterator<Item = &String> {
        let including = self
            .prefixes
            .iter()
            .filter(move |(given, _)| *given == permission || permission == Permission::See);
        including.map(|(_, prefix)| prefix)
    }

    /// The error for a missing permission.
    #[must_use]
    pub fn lacks(&self, permission: impl fmt::Display) -> Denied {
        Denied::Forbidden(format!(
            "the identity {:?} lacks the permission {permission}",
            self.identity.as_str()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::Permission::{Force, See, Use};
    use super::*;

    #[test]
    fn a_permission_applies_to_its_prefix_and_to_private_sessions() {
        for (given, prefix, name, expected) in [
            (Use, "a/", "a/1", &[See, Use][..]),
            (Use, "a/", "a", &[]),
            (Use, "a/", "", &[]),
            (See, "", "a", &[See]),
            (Force, "a", "ab", &[See, Force]),
            (Use, "a/", ".session/3/@me/x", &[See, Use]),
            (See, "a/", ".session/3/@me/x", &[See]),
            (Use, "a/", ".session/3/@me", &[]),
            (Use, "a/", ".session/3/x", &[]),
            (Use, "a/", ".session/3/@you/x", &[]),
            (Use, "", ".session/3/@you/x", &[See]),
        ] {
            let access = Access {
                identity: Identity::new("me").unwrap(),
                prefixes: vec![(given, prefix.to_owned())],
                is_admin: true,
            };
            let allowed = [See, Use, Force]
                .into_iter()
                .filter(|wanted| access.allows(*wanted, name));
            assert_eq!(allowed.collect::<Vec<_>>(), expected, "{given} {prefix:?} {name:?}");
        }
    }
}
