//! The certificates in `tls.crt` and `ca.crt`, and which of them has issued which.

use std::iter::successors;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::parse_x509_certificate;

use super::Files;

/// One certificate in the files.
pub struct NamedCertificate {
    pub der: CertificateDer<'static>,
    pub subject: String,
    pub issuer: String,
    expires_at: i64,
    /// Whether it is in `ca.crt`.
    is_trusted: bool,
}

/// All certificates in both files, also the own one.
pub struct Issuers(Vec<NamedCertificate>);

impl Issuers {
    pub fn new(files: &Files) -> Self {
        let own = files.pair.iter().flatten().flat_map(|(chain, _)| parse(chain, false));
        Self(own.chain(parse(&files.ca, true)).collect())
    }

    pub fn all(&self) -> &[NamedCertificate] {
        &self.0
    }

    pub fn named(&self, name: &str) -> impl Iterator<Item = &NamedCertificate> {
        self.0.iter().filter(move |entry| entry.subject == name)
    }

    pub fn has(&self, name: &str) -> bool {
        self.named(name).next().is_some()
    }

    /// Whether this CA has issued one in `ca.crt`, and is not in that file itself.
    pub fn is_above_trusted(&self, name: &str) -> bool {
        let trusted = || self.0.iter().filter(|entry| entry.is_trusted);
        trusted().any(|ca| ca.issuer == name) && trusted().all(|ca| ca.subject != name)
    }

    /// The certificate with this name, its issuer, and so on. Of those with one name, this takes the last to expire.
    pub fn path_to_root(&self, name: &str) -> impl Iterator<Item = &NamedCertificate> {
        let find = |name: &str| self.named(name).max_by_key(|entry| entry.expires_at);
        let above = move |entry: &&NamedCertificate| find(&entry.issuer).filter(|_| entry.issuer != entry.subject);
        // Two CAs may have issued each other.
        successors(find(name), above).take(self.0.len())
    }
}

fn parse(text: &str, is_trusted: bool) -> impl Iterator<Item = NamedCertificate> {
    CertificateDer::pem_slice_iter(text.as_bytes())
        .flatten()
        .filter_map(move |der| {
            let (_, parsed) = parse_x509_certificate(&der).ok()?;
            Some(NamedCertificate {
                subject: parsed.subject().to_string(),
                issuer: parsed.issuer().to_string(),
                expires_at: parsed.validity().not_after.timestamp(),
                is_trusted,
                der,
            })
        })
}
