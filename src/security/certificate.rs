//! The names in a certificate.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;

/// An X.509 certificate. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Certificate {
    der: Arc<[u8]>,
    is_node: bool,
}

impl Certificate {
    /// A certificate in a cluster whose nodes have the DNS name `node_name`. This does not verify it.
    #[must_use]
    pub fn new(der: &[u8], node_name: &str) -> Self {
        Self {
            der: der.into(),
            is_node: has_dns_name(der, node_name),
        }
    }

    /// The encoded certificate.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Whether it belongs to a node.
    #[must_use]
    pub const fn is_node(&self) -> bool {
        self.is_node
    }

    /// Whether `name` is one of its alternative names. Wildcards do not count.
    #[must_use]
    pub fn has_dns_name(&self, name: &str) -> bool {
        has_dns_name(&self.der, name)
    }

    /// The common name of its subject, if it has exactly one.
    #[cfg(feature = "node")]
    #[must_use]
    pub fn common_name(&self) -> Option<String> {
        let (_, parsed) = x509_parser::parse_x509_certificate(&self.der).ok()?;
        let mut names = parsed.subject().iter_common_name();
        let name = names.next()?.as_str().ok()?;
        names.next().is_none().then(|| name.to_owned())
    }

    /// The end of its validity, in seconds since the Unix epoch.
    #[cfg(feature = "node")]
    #[must_use]
    pub fn expires_at(&self) -> Option<i64> {
        let (_, parsed) = x509_parser::parse_x509_certificate(&self.der).ok()?;
        Some(parsed.validity().not_after.timestamp())
    }

    /// A text for users in the last 30 days of its validity, or in the last quarter if that is shorter. It changes once
    /// a day. `now` counts from the Unix epoch.
    #[cfg(feature = "node")]
    #[must_use]
    pub fn expiry_warning(&self, now: std::time::Duration) -> Option<String> {
        const DAY: i64 = 24 * 60 * 60;
        let (_, parsed) = x509_parser::parse_x509_certificate(&self.der).ok()?;
        let (start, end) = (parsed.validity().not_before, parsed.validity().not_after);
        let left = end.timestamp() - now.as_secs().cast_signed();
        let state = match left {
            ..0 => "has expired".to_owned(),
            _ => format!("expires within {} d", left / DAY + 1),
        };
        let is_late = left < (30 * DAY).min((end.timestamp() - start.timestamp()) / 4);
        is_late.then(|| format!("the certificate {} {state}, on {end}; renew it", parsed.subject()))
    }
}

fn has_dns_name(der: &[u8], name: &str) -> bool {
    let der = CertificateDer::from(der);
    let parsed = webpki::EndEntityCert::try_from(&der);
    parsed.is_ok_and(|parsed| parsed.valid_dns_names().any(|found| found.eq_ignore_ascii_case(name)))
}
