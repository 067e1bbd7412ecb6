//! Refuses revocation lists with which a revoked certificate would silently be valid, or a valid one would be refused.

use std::collections::{BTreeMap, BTreeSet};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::num_bigint::BigUint;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use super::explain::{NEW_KEY_ADVICE, SIGNATURE_ADVICE};
use super::issuers::{Issuers, NamedCertificate};
use super::{Configs, Files, Tls};
use crate::security::FileError;

/// Checks the lists in `new`, and that they continue those in the `old` files.
pub fn validate(new: &Configs, old: &Files) -> Result<(), FileError> {
    check_no_rollback(&new.files, old)
        .and_then(|()| verify_signatures(&new.files, old, new.client.crypto_provider()))
        .map_err(|reason| new.files.error(Tls::REVOKED, reason))
}

/// rustls verifies a list only in a handshake. If that fails, it refuses all certificates of that CA.
fn verify_signatures(new: &Files, old: &Files, provider: &CryptoProvider) -> Result<(), String> {
    let (issuers, algorithms) = (Issuers::new(new), provider.signature_verification_algorithms.all);
    for der in encoded_lists(new) {
        let (_, list) = parse_x509_crl(&der).map_err(|error| error.to_string())?;
        let (name, algorithm) = (list.issuer().to_string(), signature_algorithm(&der));
        // rustls does not use such a list.
        if issuers.is_above_trusted(&name) {
            continue;
        }
        if !algorithms
            .iter()
            .any(|known| Some(&*known.signature_alg_id()) == algorithm)
        {
            return Err(format!(
                "the list of {name} has an unsupported signature; {SIGNATURE_ADVICE}"
            ));
        }
        let is_of_known_ca = |list: &[u8]| issuers.named(&name).any(|ca| has_signed(ca, list));
        if !issuers.has(&name) || is_of_known_ca(&der) {
            continue;
        }
        // A list with a distribution point may be only for the certificates of another key. But it must not replace
        // the list of the known key.
        let mut extensions = list.extensions().iter().map(X509Extension::parsed_extension);
        let has_distribution_point = extensions.any(|one| matches!(one, ParsedExtension::IssuingDistributionPoint(_)));
        if !has_distribution_point || encoded_lists(old).any(|old| is_of_known_ca(&old)) {
            return Err(format!(
                "the list of {name} is not signed by the CA with that name in ca.crt or tls.crt; {NEW_KEY_ADVICE}"
            ));
        }
    }
    Ok(())
}

fn has_signed(ca: &NamedCertificate, list: &[u8]) -> bool {
    let parsed = parse_x509_certificate(&ca.der).ok().zip(parse_x509_crl(list).ok());
    parsed.is_some_and(|((_, ca), (_, list))| list.verify_signature(ca.public_key()).is_ok())
}

/// The bytes that rustls compares. A list is a sequence of its content, this algorithm, and the signature.
fn signature_algorithm(list: &[u8]) -> Option<&[u8]> {
    let (_, sequence) = Any::from_der(list).ok()?;
    let (after_content, _) = Any::from_der(sequence.data).ok()?;
    Some(Any::from_der(after_content).ok()?.1.data)
}

fn check_no_rollback(new: &Files, old: &Files) -> Result<(), String> {
    let (old_issuers, new_issuers, new_lists) = (Issuers::new(old), Issuers::new(new), lists(new)?);
    for (issuer, old_list) in &lists(old)? {
        if !may_be_trusted(issuer, &old_issuers, &new_issuers) && !new_issuers.is_above_trusted(issuer) {
            continue;
        }
        let Some(new_list) = new_lists.get(issuer).filter(|list| list.version >= old_list.version) else {
            let advice = match new_issuers.has(issuer) {
                true => "",
                false => {
                    ". If all certificates of that CA have expired, or its root is no longer trusted, restart this process to drop the list"
                }
            };
            return Err(format!(
                "the list of {issuer} is missing, or older than the one in use; the file needs the newest list of each CA{advice}"
            ));
        };
        // Only the lists of `kapu certs` never shrink; other CAs remove expired certificates.
        if is_kapu_ca(issuer) && !new_list.serials.is_superset(&old_list.serials) {
            return Err(format!(
                "the list of {issuer} lacks certificates that are revoked. It was made in an old copy of the folder of the CA; use the \
                 latest copy, or repeat the missing revocations"
            ));
        }
    }
    Ok(())
}

/// Whether the `new` files may accept certificates of this CA. A client can bring an intermediate CA with it.
fn may_be_trusted(name: &str, old: &Issuers, new: &Issuers) -> bool {
    match old.has(name) {
        true => new.has(name) || old.path_to_root(name).any(|ca| new.has(&ca.issuer)),
        // `kapu certs` creates no intermediate CA.
        false => new.has(name) || !is_kapu_ca(name),
    }
}

/// A trusted CA of `kapu certs` whose list is not in `ca.crl`. Unlike other CAs, these always have one.
pub fn ca_without_list(files: &Files) -> Option<String> {
    let (issuers, lists) = (Issuers::new(files), lists(files).ok()?);
    let mut names = issuers.all().iter().map(|entry| &entry.subject);
    names
        .find(|name| is_kapu_ca(name) && !lists.contains_key(*name))
        .cloned()
}

fn is_kapu_ca(name: &str) -> bool {
    name.strip_prefix("CN=")
        .is_some_and(|name| name.starts_with(Tls::KAPU_CA_PREFIX))
}

struct List {
    /// Its number and its time.
    version: (Option<BigUint>, i64),
    serials: BTreeSet<BigUint>,
}

fn encoded_lists(files: &Files) -> impl Iterator<Item = CertificateRevocationListDer<'static>> {
    CertificateRevocationListDer::pem_slice_iter(files.revoked.as_deref().unwrap_or_default().as_bytes()).flatten()
}

/// The list of each issuer.
fn lists(files: &Files) -> Result<BTreeMap<String, List>, String> {
    let mut lists = BTreeMap::new();
    for der in encoded_lists(files) {
        let (_, list) = parse_x509_crl(&der).map_err(|error| error.to_string())?;
        let (name, version) = (
            list.issuer(),
            (list.crl_number().cloned(), list.last_update().timestamp()),
        );
        let serials = list
            .iter_revoked_certificates()
            .map(|one| one.serial().clone())
            .collect();
        if lists.insert(name.to_string(), List { version, serials }).is_some() {
            return Err(format!(
                "it has two lists of {name}. If one key has signed both, keep only the newest one; {NEW_KEY_ADVICE}"
            ));
        }
    }
    Ok(lists)
}
