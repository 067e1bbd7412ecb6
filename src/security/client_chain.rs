//! The certificates of a connected client, for requests that the node makes in its name.
//!
//! A [`Stream`](super::Stream) notices a revocation only when it reads or writes. A call that waits for a lock does
//! neither, so a revoked client would get the whole lease.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustls::pki_types::CertificateDer;

use super::Denied;
use super::tls::{Revision, Tls, explain};

pub struct ClientChain {
    tls: Tls,
    certificates: Vec<CertificateDer<'static>>,
    /// The revision of the files with which they were last verified.
    verified: AtomicU64,
}

impl ClientChain {
    pub(super) fn new(tls: Tls, certificates: Vec<CertificateDer<'static>>, verified: Revision) -> Self {
        Self {
            tls,
            certificates,
            verified: verified.files().into(),
        }
    }

    /// Verifies the certificates again if the files of the node have changed.
    pub fn verify(&self) -> Result<(), Denied> {
        let files = self.tls.revision().files();
        if self.verified.load(Relaxed) != files {
            let result = self.tls.configs().trust.verify_client(&self.certificates);
            result.map_err(|error| Denied::Unauthenticated(explain(&error)))?;
            self.verified.store(files, Relaxed);
        }
        Ok(())
    }
}
