//! The certificates and the revocation lists in the files, parsed once.
//!
//! This needs the parser of the feature `node`. Other programs have only [`super::revocation_lists`].

use std::collections::{BTreeMap, BTreeSet};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::num_bigint::BigUint;
use x509_parser::parse_x509_crl;

use super::explain::NEW_KEY_ADVICE;
use super::issuers::Issuers;
use super::{Files, Tls};
use crate::security::{Certificate, FileError};

pub struct Contents {
    pub issuers: Issuers,
    /// The list of each issuer.
    pub lists: BTreeMap<String, List>,
    /// The own certificate and its CAs, in the order in which they expire.
    pub by_expiry: Vec<Certificate>,
}

pub struct List {
    pub der: Vec<u8>,
    /// Its number and its time.
    pub version: (Option<BigUint>, i64),
    /// The latest time for the next list of its CA, in seconds since the Unix epoch.
    next_update: Option<i64>,
    pub has_distribution_point: bool,
    /// The serials that all later lists must have. Only the lists of `kapu certs` never shrink; other CAs remove
    /// expired certificates.
    pub permanent_serials: BTreeSet<BigUint>,
}

impl Contents {
    pub fn new(files: &Files, own_chain: &[CertificateDer<'_>], node_name: &str) -> Result<Self, FileError> {
        let issuers = Issuers::new(files);
        Ok(Self {
            lists: parse_lists(files).map_err(|reason| files.error(Tls::REVOKED, reason))?,
            by_expiry: by_expiry(own_chain, &issuers, node_name),
            issuers,
        })
    }

    /// A trusted CA of `kapu certs` whose list is not in `ca.crl`. Unlike other CAs, these always have one.
    pub fn ca_without_list(&self) -> Option<&String> {
        let mut names = self.issuers.all().iter().map(|entry| &entry.subject);
        names.find(|name| is_kapu_ca(name) && !self.lists.contains_key(*name))
    }

    /// The CAs whose lists are past their `nextUpdate`. `now` is in seconds since the Unix epoch.
    pub fn cas_with_outdated_list(&self, now: i64) -> impl Iterator<Item = &String> {
        let is_outdated = move |list: &List| list.next_update.is_some_and(|next| next < now);
        self.lists
            .iter()
            .filter(move |(_, list)| is_outdated(list))
            .map(|(name, _)| name)
    }
}

pub fn is_kapu_ca(name: &str) -> bool {
    name.strip_prefix("CN=")
        .is_some_and(|name| name.starts_with(Tls::KAPU_CA_PREFIX))
}

/// The own `chain` and its CAs in `ca.crt`. kapu accepts an expired CA in that file, but clients with OpenSSL do not.
fn by_expiry(chain: &[CertificateDer<'_>], issuers: &Issuers, node_name: &str) -> Vec<Certificate> {
    let own = issuers.all().iter().find(|one| Some(&one.der) == chain.first());
    let cas = own.into_iter().flat_map(|own| issuers.path_to_root(&own.issuer));
    let ders = chain.iter().chain(cas.map(|ca| &ca.der));
    let mut all: Vec<_> = ders.map(|der| Certificate::new(der, node_name)).collect();
    all.sort_by_cached_key(Certificate::expires_at);
    all
}

fn parse_lists(files: &Files) -> Result<BTreeMap<String, List>, String> {
    let (text, mut lists) = (files.revoked.as_deref().unwrap_or_default(), BTreeMap::new());
    for der in CertificateRevocationListDer::pem_slice_iter(text.as_bytes()).flatten() {
        let (name, list) = parse_list(&der)?;
        if lists.insert(name.clone(), list).is_some() {
            return Err(format!(
                "it has two lists of {name}. If one key has signed both, keep only the newest one; {NEW_KEY_ADVICE}"
            ));
        }
    }
    Ok(lists)
}

/// A list, and the name of its issuer.
fn parse_list(der: &CertificateRevocationListDer<'_>) -> Result<(String, List), String> {
    let (_, parsed) = parse_x509_crl(der).map_err(|error| error.to_string())?;
    let name = parsed.issuer().to_string();
    let mut extensions = parsed.extensions().iter().map(X509Extension::parsed_extension);
    let serials = parsed.iter_revoked_certificates().map(|one| one.serial().clone());
    let list = List {
        version: (parsed.crl_number().cloned(), parsed.last_update().timestamp()),
        next_update: parsed.next_update().map(|time| time.timestamp()),
        has_distribution_point: extensions.any(|one| matches!(one, ParsedExtension::IssuingDistributionPoint(_))),
        permanent_serials: if is_kapu_ca(&name) {
            serials.collect()
        } else {
            BTreeSet::new()
        },
        der: der.to_vec(),
    };
    Ok((name, list))
}
