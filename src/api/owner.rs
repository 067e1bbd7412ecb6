//! The owners in the protocols of Kahuna and Terraform, which have no sessions.

use crate::types::{Owner, SESSION_PREFIX};

/// Validates an owner. It must not be the name of a session: the lock would end with that session, before its lease.
pub fn owner_without_session(bytes: &[u8]) -> Result<Owner, String> {
    let owner = Owner::new(bytes).map_err(|error| error.to_string())?;
    match owner.session() {
        None => Ok(owner),
        Some(name) => Err(format!(
            "the owner {name:?} is the name of a session; choose one that does not begin with {SESSION_PREFIX}"
        )),
    }
}
