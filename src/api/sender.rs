//! The permissions of the client of one call, and which of them each request needs.

use std::sync::{Arc, Mutex, PoisonError};

use super::kahuna::EPHEMERAL_PREFIX;
use crate::lock::{Command, Query, Request};
use crate::security::{Access, Authenticator, Denied, Evidence, Identity, Permission};
use crate::types::Resource;

/// Who has sent a call.
pub enum Sender {
    /// A node. It has checked its client, whose identity is in the request.
    Peer,
    /// A client of a node without authentication.
    Anyone,
    Known(Authenticated),
}

/// A client that was known at the beginning of its call. A stream may outlive that.
pub struct Authenticated {
    authenticator: Arc<dyn Authenticator>,
    evidence: Evidence,
    /// The last result, with the revision of the authenticator.
    checked: Mutex<(u64, Arc<Access>)>,
    identity: Identity,
}

impl Authenticated {
    pub fn new(authenticator: Arc<dyn Authenticator>, evidence: Evidence) -> Result<Self, Denied> {
        let (revision, access) = (authenticator.revision(), authenticator.client(&evidence)?);
        Ok(Self {
            authenticator,
            evidence,
            identity: access.identity.clone(),
            checked: Mutex::new((revision, access)),
        })
    }

    fn access(&self) -> Result<Arc<Access>, Denied> {
        let (revision, mut checked) = (
            self.authenticator.revision(),
            self.checked.lock().unwrap_or_else(PoisonError::into_inner),
        );
        if checked.0 != revision {
            let access = self.authenticator.client(&self.evidence)?;
            if access.identity != self.identity {
                return Err(Denied::Unauthenticated(
                    "the identity has changed; repeat the call".to_owned(),
                ));
            }
            *checked = (revision, access);
        }
        Ok(Arc::clone(&checked.1))
    }
}

impl Sender {
    pub fn identity(&self) -> Identity {
        match self {
            Self::Peer | Self::Anyone => Identity::default(),
            Self::Known(client) => client.identity.clone(),
        }
    }

    /// Checks a request, and replaces the identity in it.
    pub fn permit(&self, request: Request) -> Result<Request, Denied> {
        match self {
            Self::Peer => Ok(request),
            Self::Anyone => Ok(request.sent_by(&Identity::default())),
            Self::Known(client) => {
                check(&*client.access()?, &request)?;
                Ok(request.sent_by(&client.identity))
            }
        }
    }

    /// Checks the permission `admin`.
    pub fn permit_admin(&self) -> Result<(), Denied> {
        let Self::Known(client) = self else { return Ok(()) };
        let access = client.access()?;
        access.is_admin.then_some(()).ok_or_else(|| access.lacks("`admin`"))
    }

    pub fn may_see(&self, name: &str) -> bool {
        let Self::Known(client) = self else { return true };
        client
            .access()
            .is_ok_and(|access| allows(&access, Permission::See, name))
    }
}

fn check(access: &Access, request: &Request) -> Result<(), Denied> {
    let require = |permission, what: &str, name: &str| match allows(access, permission, name) {
        true => Ok(()),
        // A name with control characters becomes six times as long, and the text must fit into a header.
        false => Err(access.lacks(format_args!("`{permission}` for {what} {:.200}", format!("{name:?}")))),
    };
    let for_lock = |permission, name: &Resource| require(permission, "the lock", name.as_str());
    let for_prefix = |prefix| require(Permission::See, "all locks that begin with", prefix);
    match request {
        Request::Query(Query::Get { resource }) => for_lock(Permission::See, resource),
        Request::Query(Query::List { range, .. }) => for_prefix(&range.prefix),
        Request::Watch(watch) => for_prefix(&watch.prefix),
        Request::Command(command) => match command {
            Command::ForceRelease { resource, .. } => for_lock(Permission::Force, resource),
            Command::KeepAlive { holds, .. } => holds.iter().try_for_each(|(name, _)| for_lock(Permission::Use, name)),
            Command::Lock(_)
            | Command::Extend { .. }
            | Command::Unlock { .. }
            | Command::Leave { .. }
            | Command::SetInfo { .. } => for_lock(Permission::Use, command.resource()),
        },
    }
}

/// Kahuna's ephemeral locks have the permissions of the names that its clients use.
fn allows(access: &Access, permission: Permission, name: &str) -> bool {
    access.allows(permission, name.strip_prefix(EPHEMERAL_PREFIX).unwrap_or(name))
}
