//! The errors of rustls, in words for operators.

use std::fmt::Display;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::VerifierBuilderError;
use rustls::{AlertDescription, CertRevocationListError, CertificateError, Error};

use crate::date::date;

/// What ring can verify.
pub const SIGNATURE_ADVICE: &str = "sign with SHA-256 or SHA-384, and with a key of the type P-256, P-384, Ed25519, or RSA with at least 2048 bits. \
                              For RSA-PSS, the salt must be as long as the digest";
pub const NEW_KEY_ADVICE: &str = "a CA with a new key needs a new name";

/// Why rustls cannot use the lists in `ca.crl`.
pub fn explain_lists(error: &VerifierBuilderError) -> String {
    match error {
        VerifierBuilderError::InvalidCrl(CertRevocationListError::ParseError) => {
            "a list is damaged, or has version 1. For version 2, `openssl ca` needs `crlnumber` in its settings"
                .to_owned()
        }
        error => error.to_string(),
    }
}

/// Why a connection has failed, or why a certificate is refused.
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "no CA in ca.crt has issued the certificate. If an intermediate CA has issued it, append that CA to the tls.crt that contains the certificate".to_owned()
        }
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => format!("the certificate or its CA has an unsupported signature; {SIGNATURE_ADVICE}"),
        Error::InvalidCertRevocationList(CertRevocationListError::BadSignature) => {
            format!("the list of its CA in ca.crl is from another key; {NEW_KEY_ADVICE}")
        }
        Error::InvalidCertificate(CertificateError::Revoked) => "the certificate is revoked".to_owned(),
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            "the certificate lacks the node name as a DNS name; a wildcard or an IP address is not enough".to_owned()
        }
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
            format!("{error}; if the node or a load balancer has another name, give its DNS name as --tls-node-name")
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
            "the nameConstraints of the CA forbid a name in the certificate. If that is the node name, choose another one with --tls-node-name".to_owned()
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

/// The common name and the serial of a certificate, for the log. It is not verified, so this uses only the parser of
/// rustls, and escapes and limits the text.
pub fn describe_unverified(der: &CertificateDer<'_>) -> String {
    /// The limit of RFC 5280.
    const SERIAL_BYTES_MAX: usize = 20;
    let Ok(certificate) = webpki::EndEntityCert::try_from(der) else {
        return "it cannot be read".to_owned();
    };
    // As `openssl x509 -serial` prints it: without the zero that keeps the number positive.
    let serial = certificate.serial();
    let serial = serial
        .strip_prefix(&[0])
        .filter(|rest| !rest.is_empty())
        .unwrap_or(serial);
    let digits: Vec<_> = serial
        .iter()
        .take(SERIAL_BYTES_MAX)
        .map(|byte| format!("{byte:02X}"))
        .collect();
    let name = String::from_utf8_lossy(common_name(certificate.subject()).unwrap_or_default());
    format!("it has the name {name:?} and the serial {}", digits.concat())
}

/// The first common name in an encoded subject, if it is shorter than 128 bytes.
fn common_name(subject: &[u8]) -> Option<&[u8]> {
    /// The object identifier 2.5.4.3, with its tag and its length.
    const ID: &[u8] = &[6, 3, 0x55, 4, 3];
    let start = subject.windows(ID.len()).position(|bytes| bytes == ID)? + ID.len();
    match subject.get(start..)? {
        [_tag, length @ ..128, text @ ..] => text.get(..usize::from(*length)),
        _ => None,
    }
}

fn date_of(time: UnixTime) -> impl Display {
    date(time.as_secs().saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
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

    #[test]
    fn a_common_name_is_read_only_if_it_is_complete_and_short() {
        let subject = b"\x31\x0a\x30\x08\x06\x03\x55\x04\x03\x0c\x03app";
        assert_eq!(common_name(subject), Some(&b"app"[..]));
        assert!((0..subject.len()).all(|end| common_name(&subject[..end]).is_none()));
        assert_eq!(common_name(&[&subject[..10], &[0x81; 200]].concat()), None);
    }

    /// Symptom: the default of `openssl req -x509` was refused with "Other(OtherError(CaUsedAsEndEntity))".
    #[test]
    fn the_certificate_of_a_ca_at_a_server_gets_advice() {
        let other = rustls::OtherError(Arc::new(webpki::Error::CaUsedAsEndEntity));
        assert!(explain(&CertificateError::Other(other).into()).contains("CA:FALSE"));
    }
}
