//! Refuses revocation lists with which a revoked certificate would silently be valid, or a valid one would be refused.

use rustls::crypto::CryptoProvider;
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use super::contents::{Contents, List, is_kapu_ca};
use super::explain::{NEW_KEY_ADVICE, SIGNATURE_ADVICE};
use super::issuers::{Issuers, NamedCertificate};
use super::{Configs, Tls};
use crate::security::FileError;

/// Checks the lists in `new`, and that they continue those in the `old` files.
pub fn validate(new: &Configs, old: &Configs) -> Result<(), FileError> {
    check_no_rollback(&new.contents, &old.contents)
        .and_then(|()| verify_signatures(&new.contents, &old.contents, &new.provider))
        .map_err(|reason| new.files.error(Tls::REVOKED, reason))
}

/// rustls verifies a list only in a handshake. If that fails, it refuses all certificates of that CA.
fn verify_signatures(new: &Contents, old: &Contents, provider: &CryptoProvider) -> Result<(), String> {
    let (issuers, algorithms) = (&new.issuers, provider.signature_verification_algorithms.all);
    for (name, list) in &new.lists {
        // rustls does not use such a list.
        if issuers.is_above_trusted(name) {
            continue;
        }
        let algorithm = signature_algorithm(&list.der);
        if !algorithms
            .iter()
            .any(|known| Some(&*known.signature_alg_id()) == algorithm)
        {
            return Err(format!(
                "the list of {name} has an unsupported signature; {SIGNATURE_ADVICE}"
            ));
        }
        let is_of_known_ca = |list: &List| issuers.named(name).any(|ca| has_signed(ca, &list.der));
        if !issuers.has(name) || is_of_known_ca(list) {
            continue;
        }
        // A list with a distribution point may be only for the certificates of another key. But it must not replace
        // the list of the known key.
        if !list.has_distribution_point || old.lists.values().any(is_of_known_ca) {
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

fn check_no_rollback(new: &Contents, old: &Contents) -> Result<(), String> {
    for (issuer, old_list) in &old.lists {
        if !may_be_trusted(issuer, &old.issuers, &new.issuers) && !new.issuers.is_above_trusted(issuer) {
            continue;
        }
        let Some(new_list) = new.lists.get(issuer).filter(|list| list.version >= old_list.version) else {
            let advice = match new.issuers.has(issuer) {
                true => "",
                false => {
                    ". If all certificates of that CA have expired, or its root is no longer trusted, restart this process to drop the list"
                }
            };
            return Err(format!(
                "the list of {issuer} is missing, or older than the one in use; the file needs the newest list of each CA{advice}"
            ));
        };
        if !new_list.permanent_serials.is_superset(&old_list.permanent_serials) {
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
