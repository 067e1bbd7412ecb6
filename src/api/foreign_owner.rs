//! The owners in the protocols of Kahuna and Terraform, which have no sessions.

use crate::types::Owner;

/// Validates an owner. It must not be the name of a session: the lock would end with that session, before its lease.
pub fn foreign_owner(bytes: &[u8]) -> Result<Owner, String> {
    let owner = Owner::new(bytes).map_err(|error| error.to_string())?;
    match owner.session() {
        None => Ok(owner),
        Some(_) => Err("this owner is the name of a session; choose another one".to_owned()),
    }
}
