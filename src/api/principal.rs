//! The permissions of the client of one call, and which of them each request needs.

use std::sync::Arc;

use super::kahuna::EPHEMERAL_PREFIX;
use crate::lock::{Command, Query, Request};
use crate::security::{Access, Authenticated, Denied, Identity, Permission};
use crate::types::{Resource, SESSION_PREFIX};

/// Who has sent a call.
pub enum Principal {
    /// A node. It has checked its client, whose identity is in the request.
    Peer,
    /// A client of a node without authentication.
    Anyone,
    Client(Arc<Authenticated>),
}

impl Principal {
    pub fn identity(&self) -> Identity {
        match self {
            Self::Peer | Self::Anyone => Identity::default(),
            Self::Client(client) => client.identity.clone(),
        }
    }

    /// Checks a request, and replaces the identity in it.
    #[inline]
    pub fn authorize(&self, request: Request) -> Result<Request, Denied> {
        match self {
            Self::Peer => Ok(request),
            Self::Anyone => Ok(request.with_identity(&Identity::default())),
            Self::Client(client) => {
                check(&*client.access()?, &request)?;
                Ok(request.with_identity(&client.identity))
            }
        }
    }

    /// Checks the permission `admin`.
    pub fn authorize_admin(&self) -> Result<(), Denied> {
        let Self::Client(client) = self else { return Ok(()) };
        let access = client.access()?;
        access.is_admin.then_some(()).ok_or_else(|| access.lacks("`admin`"))
    }

    /// A backup changes nothing, and contains what a list of all locks shows.
    pub fn authorize_backup(&self) -> Result<(), Denied> {
        let Self::Client(client) = self else { return Ok(()) };
        let access = client.access()?;
        if access.is_admin {
            return Ok(());
        }
        require_prefix(&access, "")
            .map_err(|_| access.lacks("for a backup; give it `see` with the empty prefix, or `admin`"))
    }

    /// Checks the permission `use` for one lock.
    pub fn authorize_using(&self, name: &Resource) -> Result<(), Denied> {
        let Self::Client(client) = self else { return Ok(()) };
        require(&*client.access()?, Permission::Use, "the lock", name.as_str())
    }

    /// Checks the permission `see` for all locks whose names begin with `prefix`.
    pub fn authorize_seeing(&self, prefix: &str) -> Result<(), Denied> {
        let Self::Client(client) = self else { return Ok(()) };
        require_prefix(&*client.access()?, prefix)
    }
}

fn require(access: &Access, permission: Permission, what: &str, name: &str) -> Result<(), Denied> {
    match allows(access, permission, name) {
        true => Ok(()),
        // The text must fit into a header.
        false => Err(access.lacks(format_args!(
            "`{permission}` for {what} {:.200}{}",
            format!("{name:?}"),
            advice(permission, name)
        ))),
    }
}

/// Without this, an operator would give all clients the permission for all sessions.
fn advice(permission: Permission, name: &str) -> &'static str {
    let is_public_session = name.starts_with(SESSION_PREFIX) && Identity::of_session(name).is_none();
    match permission == Permission::Use && is_public_session {
        true => " (a private session needs only `use` for any prefix: name it .session/PARTITION/@IDENTITY/NAME)",
        false => "",
    }
}

fn require_prefix(access: &Access, prefix: &str) -> Result<(), Denied> {
    require(access, Permission::See, "all locks that begin with", prefix)
}

fn check(access: &Access, request: &Request) -> Result<(), Denied> {
    let for_lock = |permission, name: &Resource| require(access, permission, "the lock", name.as_str());
    match request {
        Request::Query(Query::Get { resource }) => for_lock(Permission::See, resource),
        Request::Query(Query::List { range, .. }) => require_prefix(access, &range.prefix),
        Request::Watch(watch) => require_prefix(access, &watch.prefix),
        Request::Command(command) => match command {
            Command::ForceRelease { resource, .. } => for_lock(Permission::Force, resource),
            // It reaches only the holds of this identity. One lost prefix must not end the other holds of the request.
            Command::KeepAlive { .. } if access.has_any(Permission::Use) => Ok(()),
            Command::KeepAlive { .. }
            | Command::Lock(_)
            | Command::Extend { .. }
            | Command::Unlock { .. }
            | Command::Leave { .. }
            | Command::SetInfo { .. } => for_lock(Permission::Use, command.resource()),
        },
    }
}

/// Kahuna's ephemeral locks have the permissions of the names that its clients use.
fn allows(access: &Access, permission: Permission, name: &str) -> bool {
    access.allows(permission, name)
        || name
            .strip_prefix(EPHEMERAL_PREFIX)
            .is_some_and(|name| access.allows(permission, name))
}
