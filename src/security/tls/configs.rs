//! Turns PEM files into the settings of rustls, and verifies certificates with them.

use std::fmt::Display;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, CertRevocationListError, CertificateError, ClientConfig, Error, RootCertStore, ServerConfig,
};

use super::revoked::Revoked;
use super::{Files, Tls};
use crate::date::date;
use crate::security::{Certificate, FileError};

const VERSIONS_ARE_SUPPORTED: &str = "ring supports TLS 1.2 and 1.3";
/// What ring can verify.
pub const SIGNATURES: &str = "sign with SHA-256 or SHA-384, and with a key of the type P-256, P-384, Ed25519, or RSA with at least 2048 bits. \
                              For RSA-PSS, the salt must be as long as the digest";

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
    revoked: Revoked,
    /// Whether each CA is revoked. The verifiers still have them, because rustls needs at least one.
    trusts_nobody: bool,
}

impl Trust {
    fn new(files: &Files, node_name: &str, provider: &Arc<CryptoProvider>) -> Result<Self, FileError> {
        let cas = files.parse(Tls::CA, &files.ca, "a certificate")?;
        let lists = match &files.revoked {
            Some(text) => files.parse(Tls::REVOKED, text, "a revocation list")?,
            None => Vec::new(),
        };
        let (revoked, mut roots) = (Revoked::new(&lists), RootCertStore::empty());
        let valid_cas = revoked.valid_cas(&cas);
        let trusts_nobody = valid_cas.is_empty();
        for root in if trusts_nobody { cas } else { valid_cas } {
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
            revoked,
            trusts_nobody,
        })
    }

    /// Verifies the chain of the side that has accepted a connection.
    pub fn verify_server(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let (first, rest) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.servers
            .verify_server_cert(first, rest, &self.node_name, &[], UnixTime::now())?;
        self.check_lists(chain)
    }

    /// Verifies the chain of the side that has opened a connection. A client with a token has none.
    pub fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let Some((first, rest)) = chain.split_first() else {
            return Ok(());
        };
        self.clients.verify_client_cert(first, rest, UnixTime::now())?;
        self.check_lists(chain)
    }

    /// The checks that the handshake of rustls lacks; see [`Revoked`].
    pub fn check_lists(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        match chain
            .first()
            .is_some_and(|first| self.trusts_nobody || self.revoked.contains(first))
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
    fn verify_node(&self, chain: &[CertificateDer<'_>], files: &Files) -> Result<(), FileError> {
        if !self.certificate(chain).is_some_and(|own| own.is_node()) {
            let name = self.node_name.to_str();
            let reason = format!(
                "a node needs a certificate with the DNS name {name} as a subjectAltName; `kapu certs node` creates one. --tls-node-name sets another name"
            );
            return Err(files.error(Tls::CERTIFICATE, reason));
        }
        let verified = self.verify_server(chain).and_then(|()| self.verify_client(chain));
        verified.map_err(|error| {
            let (file, effect) = match error {
                Error::InvalidCertRevocationList(_) => {
                    (Tls::REVOKED, "with it, this node would refuse its own certificate")
                }
                _ => (Tls::CERTIFICATE, "this node would refuse it from another node"),
            };
            files.error(file, format!("{effect}: {}", explain(&error)))
        })
    }
}

fn explain_lists(error: &VerifierBuilderError) -> String {
    match error {
        VerifierBuilderError::InvalidCrl(CertRevocationListError::ParseError) => {
            "a list is damaged, or has version 1. For version 2, `openssl ca` needs `crlnumber` in its settings"
                .to_owned()
        }
        error => error.to_string(),
    }
}

/// An error of TLS in words for operators.
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "no CA in ca.crt has issued the certificate. If an intermediate CA has, append that one to tls.crt".to_owned()
        }
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => format!("the certificate or its CA has an unsupported signature; {SIGNATURES}"),
        Error::InvalidCertRevocationList(CertRevocationListError::BadSignature) => {
            "the list of its CA in ca.crl is from another key; a CA with a new key needs a new name".to_owned()
        }
        Error::InvalidCertificate(CertificateError::Revoked) => "the certificate is revoked".to_owned(),
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            "the certificate lacks the node name as a DNS name; a wildcard or an IP address is not enough".to_owned()
        }
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
            format!("{error}; if the nodes or their load balancer have another DNS name, give it as --tls-node-name")
        }
        // The texts of rustls contain the current time, so each repetition would be logged as a new error.
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => format!(
            "the certificate is not valid before {}; check the clock of this machine, and of the one that has created it",
            date_of(*not_before)
        ),
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            format!(
                "the certificate has expired at {}; renew it, or check the clock of this machine",
                date_of(*not_after)
            )
        }
        Error::InvalidCertificate(CertificateError::Other(other))
            if matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
        {
            "the certificate is that of a CA; use one with basicConstraints=CA:FALSE".to_owned()
        }
        Error::InvalidCertificate(CertificateError::Other(other))
            if matches!(other.0.downcast_ref(), Some(webpki::Error::NameConstraintViolation)) =>
        {
            "the CA may not issue a name in the certificate. If that is the node name, choose another one with --tls-node-name".to_owned()
        }
        Error::InvalidCertificate(error) => error.to_string(),
        Error::AlertReceived(alert) if refuses_our_certificate(error) => {
            let advice = match alert {
                AlertDescription::UnknownCA => "; it does not trust our CA, or tls.crt lacks an intermediate CA",
                AlertDescription::UnsupportedCertificate => "; check that tls.crt and its CAs allow the usage clientAuth",
                _ => "",
            };
            format!("the other side refuses our certificate ({alert:?}){advice}")
        }
        Error::AlertReceived(alert) => format!("the other side has ended the handshake ({alert:?})"),
        Error::InvalidMessage(_) => "the other side does not use TLS; give --tls-dir to both sides".to_owned(),
        error => error.to_string(),
    }
}

/// Whether the other side has sent an alert about our certificate. It sends other alerts if it has no certificate for
/// the name that we ask for.
pub const fn refuses_our_certificate(error: &Error) -> bool {
    use rustls::AlertDescription::{
        AccessDenied, BadCertificate, CertificateExpired, CertificateRequired, CertificateRevoked, CertificateUnknown,
        DecryptError, UnknownCA, UnsupportedCertificate,
    };
    matches!(
        error,
        Error::AlertReceived(
            AccessDenied
                | BadCertificate
                | CertificateExpired
                | CertificateRequired
                | CertificateRevoked
                | CertificateUnknown
                | DecryptError
                | UnknownCA
                | UnsupportedCertificate
        )
    )
}

fn date_of(time: UnixTime) -> impl Display {
    date(time.as_secs().saturating_mul(1000))
}

/// Everything that follows from one version of the files.
pub struct Configs {
    pub files: Files,
    pub trust: Trust,
    /// The own certificate and its CAs, in the order in which they expire.
    #[cfg(feature = "node")]
    pub chain: Vec<Certificate>,
    /// Why other nodes refuse that chain, if it is that of a node.
    pub refusal: Option<FileError>,
    /// See [`Tls::ca_without_list`].
    #[cfg(feature = "node")]
    pub ca_without_list: Option<String>,
    own: Option<Arc<CertifiedKey>>,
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
            chain: with_its_cas(chain, &files, node_name),
            #[cfg(feature = "node")]
            ca_without_list: super::revocations::ca_without_list(&files),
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

/// kapu accepts an expired CA in `ca.crt`, but clients with OpenSSL do not.
#[cfg(feature = "node")]
fn with_its_cas(chain: &[CertificateDer<'_>], files: &Files, node_name: &str) -> Vec<Certificate> {
    let issuers = super::issuers::Issuers::new(files);
    let own = issuers.all().first().filter(|_| !chain.is_empty());
    let cas = own.into_iter().flat_map(|own| issuers.up_from(&own.issuer));
    let ders = chain.iter().chain(cas.map(|ca| &ca.der));
    let mut all: Vec<_> = ders.map(|der| Certificate::new(der, node_name)).collect();
    all.sort_by_cached_key(Certificate::expires_at);
    all
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Symptom: a node logged the same refused certificate every second.
    #[test]
    fn the_text_for_a_certificate_outside_its_time_does_not_change() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let texts = |time| {
            let (not_before, not_after) = (at(253_402_300_799), at(60));
            [
                CertificateError::NotValidYetContext { time, not_before },
                CertificateError::ExpiredContext { time, not_after },
            ]
            .map(|error| explain(&error.into()))
        };
        let [early, late] = texts(at(100));
        assert!(early.contains("before 9999-12-31T23:59:59Z"), "{early}");
        assert!(late.contains("expired at 1970-01-01T00:01:00Z"), "{late}");
        assert_eq!(texts(at(101)), [early, late]);
    }

    /// Symptom: the default of `openssl req -x509` was refused with "Other(OtherError(CaUsedAsEndEntity))".
    #[test]
    fn the_certificate_of_a_ca_at_a_server_gets_advice() {
        let other = rustls::OtherError(Arc::new(webpki::Error::CaUsedAsEndEntity));
        assert!(explain(&CertificateError::Other(other).into()).contains("CA:FALSE"));
    }
}
