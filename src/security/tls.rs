//! The certificates of one client or node, which can be replaced while it runs.
//!
//! The certificates of all nodes share one DNS name, the *node name*. It distinguishes nodes from clients of the same
//! CA. Clients and peers verify that name and not the address, so nodes can move, and discovery can return IP
//! addresses.

mod configs;
#[cfg(feature = "node")]
mod contents;
mod explain;
mod files;
#[cfg(feature = "node")]
mod issuers;
#[cfg(feature = "node")]
mod list_validation;
mod revocation_lists;
mod trust;
mod verifier;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use super::FileError;
use crate::clock::{Clock as _, SystemClock};
use configs::{Configs, Role};
pub(super) use explain::{explain, refuses_our_certificate};
use files::Files;
use trust::Refusal;

/// The DNS name in the certificates of all nodes, unless another one is set.
pub const NODE_NAME_DEFAULT: &str = "node.kapu.internal";

/// The PEM files in one folder. Their names are those of a Kubernetes secret. Clones share the reloads.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    folder: PathBuf,
    node_name: String,
    role: Role,
    current: RwLock<Arc<Configs>>,
    /// Open connections verify their certificates again when this changes.
    revision: AtomicU64,
    /// The time of the last reload in seconds, so that connections need not read the clock.
    reloaded_at: AtomicU64,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.0.folder).finish()
    }
}

impl Tls {
    /// The file with the trusted CAs.
    pub const CA: &str = "ca.crt";
    /// The file with the lists of revoked certificates. It is optional.
    pub const REVOKED: &str = "ca.crl";
    /// The file with the own certificate, followed by intermediate ones. A client with a token needs none.
    pub const CERTIFICATE: &str = "tls.crt";
    /// The file with the key of the own certificate.
    pub const KEY: &str = "tls.key";
    /// The beginning of the name of a CA that `kapu certs` has created. Its revocation lists only grow.
    pub const KAPU_CA_PREFIX: &str = "kapu CA ";

    /// Reads the files of a client. It accepts servers whose certificates have the DNS name `node_name`.
    ///
    /// # Errors
    /// [`FileError`] if a file is missing or invalid, or if the key does not match the certificate.
    pub fn load(folder: &Path, node_name: &str) -> Result<Self, FileError> {
        Self::load_as(Role::Client, folder, node_name)
    }

    /// Reads the files of a node. Call [`Tls::reload`] every few seconds after that.
    ///
    /// # Errors
    /// As [`Tls::load`], and if other nodes would refuse the certificate.
    pub fn load_for_node(folder: &Path, node_name: &str) -> Result<Self, FileError> {
        Self::load_as(Role::Node, folder, node_name)
    }

    /// Reads the files for the connection to a service registry at `host`.
    ///
    /// # Errors
    /// As [`Tls::load`].
    #[cfg(feature = "discovery")]
    pub fn load_for_registry(folder: &Path, host: &str) -> Result<Self, FileError> {
        Self::load_as(Role::RegistryClient, folder, host)
    }

    fn load_as(role: Role, folder: &Path, node_name: &str) -> Result<Self, FileError> {
        let configs = Configs::new(Files::read(folder)?, role, node_name)?;
        #[cfg(feature = "node")]
        list_validation::validate(&configs, &configs)?;
        if let Some(Refusal::Certificate(error) | Refusal::List(error)) = configs.refusal {
            return Err(error);
        }
        Ok(Self(Arc::new(Shared {
            folder: folder.to_owned(),
            node_name: node_name.to_owned(),
            role,
            current: Arc::new(configs).into(),
            revision: AtomicU64::default(),
            reloaded_at: SystemClock.now().as_secs().into(),
        })))
    }

    /// Reads the files again, and returns whether they have changed. Open connections whose certificates are revoked or
    /// have expired are closed before their next bytes. This blocks.
    ///
    /// # Errors
    /// As for the first load. The old certificates stay in use.
    pub fn reload(&self) -> Result<bool, FileError> {
        self.0.reloaded_at.store(SystemClock.now().as_secs(), Ordering::Relaxed);
        let files = Files::read(&self.0.folder)?;
        let parts = files.parts(&self.configs().files);
        self.apply(files).inspect_err(|error| {
            if parts.into_iter().any(|part| self.apply(part) == Ok(true)) {
                tracing::warn!("the other new files are in use, except for {error}");
            }
        })
    }

    fn apply(&self, files: Files) -> Result<bool, FileError> {
        let (shared, old) = (&*self.0, self.configs());
        if files == old.files {
            return Ok(false);
        }
        let configs = Configs::new(files, shared.role, &shared.node_name)?;
        #[cfg(feature = "node")]
        list_validation::validate(&configs, &old)?;
        let only_revokes = configs.files.pair == old.files.pair && configs.files.ca == old.files.ca;
        match &configs.refusal {
            // A node whose own certificate is revoked or has expired must still refuse revoked clients and peers.
            Some(Refusal::Certificate(_)) if only_revokes => {}
            Some(Refusal::Certificate(error) | Refusal::List(error)) => return Err(error.clone()),
            None => {}
        }
        *shared.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(configs);
        shared.revision.fetch_add(1, Ordering::Release);
        Ok(true)
    }

    /// The text of the CAs and the revocation lists in use.
    #[must_use]
    pub fn trust(&self) -> String {
        let files = &self.configs().files;
        files.ca.clone() + files.revoked.as_deref().unwrap_or_default()
    }

    /// The end of the own certificate, or of one of its CAs if that is earlier. In seconds since the Unix epoch.
    #[cfg(feature = "node")]
    #[must_use]
    pub fn expires_at(&self) -> Option<i64> {
        self.configs().contents.by_expiry.first()?.expires_at()
    }

    /// A text for users if the own certificate or one of its CAs ends soon. `now` counts from the Unix epoch.
    #[cfg(feature = "node")]
    #[must_use]
    pub fn expiry_warning(&self, now: Duration) -> Option<String> {
        self.configs()
            .contents
            .by_expiry
            .iter()
            .find_map(|one| one.expiry_warning(now))
    }

    /// Whether the certificate of this node was invalid at the last change of the files, and still is.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.configs().is_still_refused()
    }

    /// The name of a CA of `kapu certs` that is in `ca.crt`, but not in `ca.crl`. Its revoked certificates are valid.
    #[cfg(feature = "node")]
    #[must_use]
    pub fn ca_without_list(&self) -> Option<String> {
        self.configs().contents.ca_without_list().cloned()
    }

    /// The names of the CAs whose lists are past their `nextUpdate`. These lists stay in use. `now` counts from the
    /// Unix epoch.
    #[cfg(feature = "node")]
    #[must_use]
    pub fn cas_with_outdated_list(&self, now: Duration) -> Vec<String> {
        let (configs, now) = (self.configs(), now.as_secs().cast_signed());
        configs.contents.cas_with_outdated_list(now).cloned().collect()
    }

    /// A client has no task that reloads its files, so it does that before it connects.
    pub(super) fn reload_for_connection(&self) {
        if self.0.role != Role::Node
            && let Err(error) = self.reload()
        {
            tracing::warn!("the old certificates stay in use: {error}");
        }
    }

    pub(super) fn configs(&self) -> Arc<Configs> {
        Arc::clone(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn revision(&self) -> Revision {
        Revision {
            files: self.0.revision.load(Ordering::Acquire),
            seconds: self.0.reloaded_at.load(Ordering::Relaxed),
        }
    }
}

/// The files and the time of a check of a certificate.
#[derive(Clone, Copy)]
pub(super) struct Revision {
    files: u64,
    seconds: u64,
}

impl Revision {
    #[cfg(feature = "node")]
    pub const fn files(self) -> u64 {
        self.files
    }

    /// Whether a check must be repeated. Each connection has its own time, so they do not all compute at once.
    pub const fn is_outdated_by(self, now: Self, interval: Duration) -> bool {
        self.files != now.files || now.seconds >= self.seconds + interval.as_secs()
    }
}
