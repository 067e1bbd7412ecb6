//! Turns PEM files into the settings of rustls, and verifies certificates with them.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};

use super::explain::{explain, explain_lists};
use super::revocation_lists::RevocationLists;
use super::{Files, Tls};
use crate::security::{Certificate, FileError};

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

/// Verifies the certificates of others.
pub struct Trust {
    pub node_name: ServerName<'static>,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
    revocations: RevocationLists,
    /// Whether each CA is revoked. The verifiers still have them, because rustls needs at least one.
    all_cas_revoked: bool,
}

impl Trust {
    fn new(files: &Files, node_name: &str, provider: &Arc<CryptoProvider>) -> Result<Self, FileError> {
        let cas = files.parse(Tls::CA, &files.ca, "a certificate")?;
        let lists = match &files.revoked {
            Some(text) => files.parse(Tls::REVOKED, text, "a revocation list")?,
            None => Vec::new(),
        };
        let (revocations, mut roots) = (RevocationLists::new(&lists), RootCertStore::empty());
        let valid_cas = revocations.valid_cas(&cas);
        let all_cas_revoked = valid_cas.is_empty();
        for root in if all_cas_revoked { cas } else { valid_cas } {
            roots.add(root).map_err(|error| files.error(Tls::CA, error))?;
        }
        // A CA without a list has revoked nothing.
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone().into(), Arc::clone(provider))
            .with_crls(lists.clone())
            .allow_unknown_revocation_status();
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(provider))
            .with_crls(lists)
            .allow_unknown_revocation_status()
            .allow_unauthenticated();
        let bad_name = |_| FileError::new(&files.folder, format!("the node name {node_name:?} is not a DNS name"));
        let bad_lists = |error| files.error(Tls::REVOKED, explain_lists(&error));
        Ok(Self {
            node_name: node_name.to_owned().try_into().map_err(bad_name)?,
            servers: servers.build().map_err(bad_lists)?,
            clients: clients.build().map_err(bad_lists)?,
            revocations,
            all_cas_revoked,
        })
    }

    /// Verifies the chain of the side that has accepted a connection.
    pub fn verify_server(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let (first, rest) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.servers
            .verify_server_cert(first, rest, &self.node_name, &[], UnixTime::now())?;
        self.check_not_revoked(chain)
    }

    /// Verifies the chain of the side that has opened a connection. A client with a token has none.
    pub fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let Some((first, rest)) = chain.split_first() else {
            return Ok(());
        };
        self.clients.verify_client_cert(first, rest, UnixTime::now())?;
        self.check_not_revoked(chain)
    }

    /// The checks that the handshake of rustls lacks; see [`RevocationLists`].
    pub fn check_not_revoked(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        match chain
            .first()
            .is_some_and(|first| self.all_cas_revoked || self.revocations.revokes(first))
        {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }

    /// The first certificate of a chain.
    pub fn certificate(&self, chain: &[CertificateDer<'_>]) -> Option<Certificate> {
        Some(Certificate::new(chain.first()?, &self.node_name.to_str()))
    }

    /// Checks that other nodes accept this chain in both directions.
    fn verify_node(&self, chain: &[CertificateDer<'_>], files: &Files) -> Result<(), Refusal> {
        if !self.certificate(chain).is_some_and(|own| own.is_node()) {
            let name = self.node_name.to_str();
            let reason = format!(
                "a node needs a certificate with the DNS name {name} as a subjectAltName; `kapu certs node` creates one. --tls-node-name sets another name"
            );
            return Err(Refusal::Certificate(files.error(Tls::CERTIFICATE, reason)));
        }
        let verified = self.verify_server(chain).and_then(|()| self.verify_client(chain));
        verified.map_err(|error| {
            let why = explain(&error);
            if matches!(error, Error::InvalidCertRevocationList(_)) {
                let reason = format!("with it, this node would refuse its own certificate: {why}");
                return Refusal::List(files.error(Tls::REVOKED, reason));
            }
            let reason = format!("this node would refuse it from another node: {why}");
            Refusal::Certificate(files.error(Tls::CERTIFICATE, reason))
        })
    }
}

/// Why other nodes would refuse the certificate of a node.
pub enum Refusal {
    /// It is revoked, expired, or wrong in another way.
    Certificate(FileError),
    /// The list of one of its CAs cannot be verified, so all certificates of that CA would be refused.
    List(FileError),
}

/// Everything that follows from one version of the files.
pub struct Configs {
    pub files: Files,
    pub trust: Trust,
    /// The own certificate and its CAs, in the order in which they expire.
    #[cfg(feature = "node")]
    pub by_expiry: Vec<Certificate>,
    /// Why other nodes refuse that chain, if it is that of a node.
    pub refusal: Option<Refusal>,
    /// See [`Tls::ca_without_list`].
    #[cfg(feature = "node")]
    pub ca_without_list: Option<String>,
    own: Option<Arc<CertifiedKey>>,
    /// With this and with `server`, call [`Trust::check_not_revoked`] after each handshake.
    pub client: ClientConfig,
    /// `None` without an own certificate.
    #[cfg_attr(not(feature = "node"), expect(dead_code, reason = "only nodes accept connections"))]
    pub server: Option<Arc<ServerConfig>>,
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
        let (trust, own) = (Trust::new(&files, node_name, &provider)?, files.own(&provider)?);
        let chain = own.as_ref().map_or(&[][..], |own| &own.cert);
        let refusal = (role == Role::Node)
            .then(|| trust.verify_node(chain, &files).err())
            .flatten();
        let resolver = own.clone().map(|own| Arc::new(SingleCertAndKey::from(own)));
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect(VERSIONS_ARE_SUPPORTED)
            .with_webpki_verifier(Arc::clone(&trust.servers));
        let mut client = match resolver.clone() {
            Some(resolver) => client.with_client_cert_resolver(resolver),
            None => client.with_no_client_auth(),
        };
        // A resumed session is not verified again, so it would outlive its certificate.
        client.resumption = Resumption::disabled();
        let server = resolver.map(|resolver| {
            let mut server = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .expect(VERSIONS_ARE_SUPPORTED)
                .with_client_cert_verifier(Arc::clone(&trust.clients))
                .with_cert_resolver(resolver);
            server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            Arc::new(server)
        });
        Ok(Self {
            #[cfg(feature = "node")]
            by_expiry: by_expiry(chain, &files, node_name),
            #[cfg(feature = "node")]
            ca_without_list: super::list_validation::ca_without_list(&files),
            files,
            trust,
            refusal,
            own,
            client,
            server,
        })
    }

    /// Verifies a refused chain again, because the cause may have been a wrong clock.
    pub fn is_still_refused(&self) -> bool {
        let chain = self.own.as_ref().map_or(&[][..], |own| &own.cert);
        self.refusal.is_some() && self.trust.verify_node(chain, &self.files).is_err()
    }
}

/// The own `chain` and its CAs in `ca.crt`. kapu accepts an expired CA in that file, but clients with OpenSSL do not.
#[cfg(feature = "node")]
fn by_expiry(chain: &[CertificateDer<'_>], files: &Files, node_name: &str) -> Vec<Certificate> {
    let issuers = super::issuers::Issuers::new(files);
    let own = issuers.all().iter().find(|one| Some(&one.der) == chain.first());
    let cas = own.into_iter().flat_map(|own| issuers.path_to_root(&own.issuer));
    let ders = chain.iter().chain(cas.map(|ca| &ca.der));
    let mut all: Vec<_> = ders.map(|der| Certificate::new(der, node_name)).collect();
    all.sort_by_cached_key(Certificate::expires_at);
    all
}
