//! Verifies the certificates of others, in a handshake and later on the open connection.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error, RootCertStore};

use super::configs::Role;
use super::explain::{explain, explain_lists};
use super::revocation_lists::RevocationLists;
use super::{Files, Tls};
use crate::security::{Certificate, FileError};

/// The verifiers of rustls, and the checks that they lack.
pub struct Trust {
    pub node_name: ServerName<'static>,
    servers_are_nodes: bool,
    pub(super) servers: Arc<WebPkiServerVerifier>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    revocations: RevocationLists,
    /// Whether each CA is revoked. The verifiers still have them, because rustls needs at least one.
    all_cas_revoked: bool,
}

impl Trust {
    pub fn new(files: &Files, role: Role, node_name: &str, provider: &Arc<CryptoProvider>) -> Result<Self, FileError> {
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
            .allow_unknown_revocation_status();
        let bad_name = |_| FileError::new(&files.folder, format!("the node name {node_name:?} is not a DNS name"));
        let bad_lists = |error| files.error(Tls::REVOKED, explain_lists(&error));
        Ok(Self {
            node_name: node_name.to_owned().try_into().map_err(bad_name)?,
            servers_are_nodes: matches!(role, Role::Client | Role::Node),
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
        self.check_not_revoked(first)?;
        // rustls also accepts a wildcard, and a company may have given one to many machines.
        match self.servers_are_nodes && !self.begins_with_node(chain) {
            true => Err(CertificateError::NotValidForName.into()),
            false => Ok(()),
        }
    }

    /// Verifies the chain of the side that has opened a connection. A client with a token has none.
    pub fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let Some((first, rest)) = chain.split_first() else {
            return Ok(());
        };
        self.clients.verify_client_cert(first, rest, UnixTime::now())?;
        self.check_not_revoked(first)
    }

    /// rustls misses some revocations; see [`RevocationLists`].
    fn check_not_revoked(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        match self.all_cas_revoked || self.revocations.revokes(certificate) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }

    /// The first certificate of a chain.
    pub fn certificate(&self, chain: &[CertificateDer<'_>]) -> Option<Certificate> {
        Some(Certificate::new(chain.first()?, &self.node_name.to_str()))
    }

    fn begins_with_node(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.certificate(chain).is_some_and(|first| first.is_node())
    }

    /// Checks that other nodes accept this chain in both directions.
    pub fn verify_node(&self, chain: &[CertificateDer<'_>], files: &Files) -> Result<(), Refusal> {
        if !self.begins_with_node(chain) {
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
