//! Refuses revocation lists with which a revoked certificate would silently be valid.

use std::collections::{BTreeMap, BTreeSet};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::num_bigint::BigUint;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use super::{Files, Tls};
use crate::security::FileError;

/// Checks the lists in the `new` files, and that they continue those in the `old` files.
pub fn check(new: &Files, old: &Files) -> Result<(), FileError> {
    compare(new, old).map_err(|reason| new.error(Tls::REVOKED, reason))
}

fn compare(new: &Files, old: &Files) -> Result<(), String> {
    let (old_subjects, new_subjects, new_lists) = (subjects(old), subjects(new), lists(new)?);
    for (issuer, old_list) in &lists(old)? {
        let is_trusted = new_subjects.contains(issuer);
        // An issuer that is in none of the files may be the intermediate CA of a client. `kapu certs` creates none.
        if !is_trusted && (old_subjects.contains(issuer) || is_kapu_ca(issuer)) {
            continue;
        }
        let Some(new_list) = new_lists.get(issuer).filter(|list| list.version >= old_list.version) else {
            let advice = match is_trusted {
                true => "",
                false => ". If that CA is no longer used, restart this process",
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

/// A trusted CA of `kapu certs` whose list is not in `ca.crl`. Unlike other CAs, these always have one.
pub fn ca_without_list(files: &Files) -> Option<String> {
    let mut kapu_cas = subjects(files).into_iter().filter(|name| is_kapu_ca(name));
    kapu_cas.find(|name| lists(files).is_ok_and(|lists| !lists.contains_key(name)))
}

fn is_kapu_ca(name: &str) -> bool {
    name.strip_prefix("CN=")
        .is_some_and(|name| name.starts_with(Tls::KAPU_CA_PREFIX))
}

/// The names in `ca.crt`, and those of the intermediate CAs in `tls.crt`.
fn subjects(files: &Files) -> BTreeSet<String> {
    let texts = files.pair.iter().flatten().map(|(chain, _)| chain).chain([&files.ca]);
    let certificates = texts
        .flat_map(|text| CertificateDer::pem_slice_iter(text.as_bytes()))
        .flatten();
    certificates
        .filter_map(|der| Some(parse_x509_certificate(&der).ok()?.1.subject().to_string()))
        .collect()
}

struct List {
    /// Its number and its time.
    version: (Option<BigUint>, i64),
    serials: BTreeSet<BigUint>,
}

/// The list of each issuer.
fn lists(files: &Files) -> Result<BTreeMap<String, List>, String> {
    let (text, mut lists) = (files.revoked.as_deref().unwrap_or_default(), BTreeMap::new());
    for der in CertificateRevocationListDer::pem_slice_iter(text.as_bytes()).flatten() {
        let (_, list) = parse_x509_crl(&der).map_err(|error| error.to_string())?;
        let version = (list.crl_number().cloned(), list.last_update().timestamp());
        let serials = list
            .iter_revoked_certificates()
            .map(|one| one.serial().clone())
            .collect();
        if lists
            .insert(list.issuer().to_string(), List { version, serials })
            .is_some()
        {
            return Err(format!(
                "it has two lists of {}; keep only the newest one",
                list.issuer()
            ));
        }
    }
    Ok(lists)
}
