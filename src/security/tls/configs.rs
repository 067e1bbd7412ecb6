//! Turns PEM files into the settings of rustls.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::Files;
#[cfg(feature = "node")]
use super::contents::Contents;
use super::trust::{Refusal, Trust};
use super::verifier::Verifier;
use crate::security::FileError;

const VERSIONS_ARE_SUPPORTED: &str = "ring supports TLS 1.2 and 1.3";

/// Whose certificate it is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Client,
    Node,
    /// A client of another service, whose certificate may have a wildcard.
    #[cfg(feature = "discovery")]
    RegistryClient,
}

/// Everything that follows from one version of the files.
pub struct Configs {
    pub files: Files,
    #[cfg(feature = "node")]
    pub contents: Contents,
    pub trust: Arc<Trust>,
    /// Why other nodes refuse the own chain, if it is that of a node.
    pub refusal: Option<Refusal>,
    pub provider: Arc<CryptoProvider>,
    own: Option<Arc<CertifiedKey>>,
}

impl Configs {
    pub fn new(files: Files, role: Role, node_name: &str) -> Result<Self, FileError> {
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange; see the decision in ARCHITECTURE.md"
        )]
        let mut provider = rustls::crypto::ring::default_provider();
        // rustls would prefer P-384 in any order, and that doubles the time of a handshake. Nodes accept it, because
        // other clients begin with it.
        if role != Role::Node {
            provider
                .kx_groups
                .retain(|group| group.name() != rustls::NamedGroup::secp384r1);
        }
        let provider = Arc::new(provider);
        let (trust, own) = (Trust::new(&files, role, node_name, &provider)?, files.own(&provider)?);
        let refusal = (role == Role::Node)
            .then(|| trust.verify_node(chain_of(own.as_ref()), &files).err())
            .flatten();
        Ok(Self {
            #[cfg(feature = "node")]
            contents: Contents::new(&files, chain_of(own.as_ref()), node_name)?,
            files,
            trust: trust.into(),
            refusal,
            provider,
            own,
        })
    }

    /// The settings for opening one connection. `protocol` is the name of a version of HTTP in ALPN.
    pub fn client(&self, protocol: &str) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()
            .expect(VERSIONS_ARE_SUPPORTED)
            .dangerous()
            .with_custom_certificate_verifier(Verifier::new(&self.trust));
        let mut config = match self.resolver() {
            Some(resolver) => builder.with_client_cert_resolver(resolver),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![protocol.into()];
        // A resumed session is not verified again, so it would outlive its certificate.
        config.resumption = Resumption::disabled();
        config
    }

    /// The settings for accepting one connection, and their verifier. `None` without an own certificate.
    #[cfg(feature = "node")]
    pub fn server(&self) -> Option<(rustls::ServerConfig, Arc<Verifier>)> {
        let verifier = Verifier::new(&self.trust);
        let mut config = rustls::ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()
            .expect(VERSIONS_ARE_SUPPORTED)
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(self.resolver()?);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Some((config, verifier))
    }

    fn resolver(&self) -> Option<Arc<SingleCertAndKey>> {
        self.own.clone().map(|own| Arc::new(own.into()))
    }

    /// Verifies a refused chain again, because the cause may have been a wrong clock.
    pub fn is_still_refused(&self) -> bool {
        self.refusal.is_some()
            && self
                .trust
                .verify_node(chain_of(self.own.as_ref()), &self.files)
                .is_err()
    }
}

fn chain_of(own: Option<&Arc<CertifiedKey>>) -> &[CertificateDer<'static>] {
    own.map_or(&[], |own| &own.cert)
}
